"""The code of earlier releases, which ``etc/dev/releases.txt`` lists. It comes from the Git history."""

import atexit
import compileall
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

_REPOSITORY = Path(__file__).resolve().parents[2]
_LINES = (_REPOSITORY / "etc/dev/releases.txt").read_text().splitlines()

REVISIONS = dict(line.split() for line in _LINES if line and not line.startswith("#"))
PREVIOUS_RELEASE = list(REVISIONS)[-1]


def extract_release(directory, version=PREVIOUS_RELEASE):
    """Extract the package of a release into a new subdirectory, and return that for use as ``PYTHONPATH``."""
    code = directory / f"callfs-{version}"
    subprocess.run(["cp", "-a", _compiled(version), code], check=True)
    return code


@cache
def _compiled(version):
    """Return a directory with a release and its bytecode, which lasts as long as this process."""
    command = ["git", "archive", REVISIONS[version], "callfs", "twisted", "setup.cfg"]
    archive = subprocess.run(command, cwd=_REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(
            f"cannot extract version {version}: {archive.stderr.decode().strip()}. "
            "Use a Git clone with its history; 'git fetch --unshallow' completes a shallow one."
        )
    code = Path(tempfile.mkdtemp(prefix="callfs-release-"))
    atexit.register(shutil.rmtree, code)
    code.chmod(0o755)
    subprocess.run(["tar", "-x", "-C", code], input=archive.stdout, check=True)
    compileall.compile_dir(code, quiet=1)  # otherwise all nodes of a cluster would do so at once
    return code
