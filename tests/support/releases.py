"""The code of earlier releases, which ``etc/dev/releases.txt`` lists. It comes from the Git history."""

import compileall
import fcntl
import shutil
import subprocess
import sys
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


def _compiled(version):
    """Return a directory with a release and its bytecode. All test processes of this environment share it."""
    code = Path(sys.prefix, "releases", REVISIONS[version])
    code.parent.mkdir(exist_ok=True)
    with open(code.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not code.exists():
            shutil.rmtree(unfinished := code.with_suffix(".new"), ignore_errors=True)
            unfinished.mkdir()
            subprocess.run(["tar", "-x", "-C", unfinished], input=_archive(version), check=True)
            compileall.compile_dir(unfinished, quiet=1)  # otherwise all nodes of a cluster would do so at once
            unfinished.rename(code)
    return code


def _archive(version):
    command = ["git", "archive", REVISIONS[version], "callfs", "twisted", "setup.cfg"]
    archive = subprocess.run(command, cwd=_REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(
            f"cannot extract version {version}: {archive.stderr.decode().strip()}. "
            "Use a Git clone with its history; 'git fetch --unshallow' completes a shallow one."
        )
    return archive.stdout
