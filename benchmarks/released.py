"""The code of a released version, as a baseline. Requires a Git checkout."""

from __future__ import annotations

import subprocess
from pathlib import Path


def released_code(directory: Path, commit: str) -> Path:
    """Extract a released version into a new subdirectory of ``directory`` and return its path."""
    code = directory / "released"
    code.mkdir()
    archive = subprocess.run(["git", "archive", commit], check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x", "-C", str(code)], input=archive, check=True)
    return code
