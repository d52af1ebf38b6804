"""The code of earlier releases, which ``etc/dev/releases.txt`` lists. It comes from the Git history."""

import compileall
import subprocess
from pathlib import Path

_REPOSITORY = Path(__file__).resolve().parents[2]
_LINES = (_REPOSITORY / "etc/dev/releases.txt").read_text().splitlines()

REVISIONS = dict(line.split() for line in _LINES if line and not line.startswith("#"))
PREVIOUS_RELEASE = list(REVISIONS)[-1]


def extract_release(directory, version=PREVIOUS_RELEASE):
    """Extract the package of a release into a new subdirectory, and return that for use as ``PYTHONPATH``."""
    command = ["git", "archive", REVISIONS[version], "callfs", "twisted", "setup.cfg"]
    archive = subprocess.run(command, cwd=_REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(
            f"cannot extract version {version}: {archive.stderr.decode().strip()}. "
            "Use a Git clone with its history; 'git fetch --unshallow' completes a shallow one."
        )
    code = directory / f"callfs-{version}"
    code.mkdir()
    subprocess.run(["tar", "-x", "-C", code], input=archive.stdout, check=True)
    compileall.compile_dir(code, quiet=1)  # otherwise all nodes of a cluster would do so at once
    return code
