"""
The web UI's modules as one script. Requesting them one by one takes a third of a browser test's CPU time.

Only ``visit`` and ``sign_in`` use it, and not in the full tier. A reload requests the daemon's own modules, and
``tests/browser/test_modules.py`` loads every one of them.
"""

import subprocess
import tempfile
from functools import cache
from pathlib import Path

from callfs.web.ui.assets import page_files
from tests.support.npm import package_file


@cache
def bundle():
    """Return a script that can be served in place of ``app.js``."""
    with tempfile.TemporaryDirectory() as directory:
        for name, file in page_files().items():
            own_url = f'new URL("{name}", import.meta.url).href'.encode()
            path = Path(directory, name)
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(file.content.replace(b"import.meta.url", own_url))
        esbuild = package_file("esbuild", "0.28.2", "bin/esbuild")
        return subprocess.check_output([esbuild, "app.js", "--bundle", "--format=esm"], cwd=directory)
