"""The npm packages that tests load into the browser or run with Node.js."""

import fcntl
import shutil
import subprocess
import sys
from pathlib import Path


def package_file(package, version, name):
    """Return a file of a package."""
    return node_modules(version, package) / package / name


def node_modules(version, *packages):
    """Return the directory of packages that share a version. The first use installs them into the environment."""
    npm = shutil.which("npm")
    assert npm, "npm is missing: install it with 'apt-get install npm'"
    prefix = Path(sys.prefix) / "npm" / f"{packages[0]}-{version}"
    prefix.mkdir(parents=True, exist_ok=True)
    with (prefix / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "installed").exists():
            quiet = ("--no-audit", "--no-fund", "--ignore-scripts", "--silent")
            command = [npm, "install", *quiet, "--prefix", str(prefix), *(f"{name}@{version}" for name in packages)]
            subprocess.run(command, check=True, timeout=100)
            (prefix / "installed").touch()
    return prefix / "node_modules"
