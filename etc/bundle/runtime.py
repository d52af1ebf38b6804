"""
The interpreter and the native libraries of the self-contained file, which come from conda-forge.

Run this file to update the lock files. Each of their lines has the name, version, build and SHA-256 of a package.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

PYTHON = "3.15"
OLDEST_GLIBC_MINOR = 28
PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
INSTALLED_PREFIX = "/opt/callfs/current"
"""OpenSSL looks for its configuration and CAs below this path, so it must be one that only root can create."""

_PACKAGES = (f"python={PYTHON}", "libstdcxx", "pip", "setuptools")
_OPTIONAL_LIBRARIES = {"x86_64": ("libseccomp", "isa-l"), "aarch64": ()}
"""CallFS loads these from the system if the file lacks them."""

Json = dict[str, Any]


def install(tree: Path, machine: str) -> list[Json]:
    """Create an environment of exactly the locked packages, and return their records."""
    locked = {tuple(line.split()[:3]): line.split()[3] for line in _lock_file(machine).read_text().splitlines()}
    found = _resolve(machine, ["--no-deps", *("=".join(each) for each in locked)])
    explicit = tree.with_name("explicit.txt")
    # micromamba refuses a download whose hash differs from that after the URL.
    urls = (f"{each['url']}#{locked[each['name'], each['version'], each['build']]}" for each in found)
    explicit.write_text("\n".join(["@EXPLICIT", *urls]))
    _micromamba(
        machine, tree, "--always-copy", "--no-pyc", "--relocate-prefix", INSTALLED_PREFIX, "--file", explicit
    )
    records = [json.loads(each.read_text()) for each in sorted(tree.glob("conda-meta/*.json"))]
    if {each["sha256"] for each in records} != set(locked.values()):
        sys.exit(f"The installed packages differ from those in {_lock_file(machine)}.")
    return records


def _lock_file(machine: str) -> Path:
    return Path(__file__).with_name(f"runtime-{machine}.txt")


def _resolve(machine: str, arguments: list[str]) -> list[Json]:
    with TemporaryDirectory() as scratch:
        options = ["--dry-run", "--json", "--override-channels", "--channel", "conda-forge"]
        plan = _micromamba(machine, Path(scratch, "new"), *options, *arguments)
    packages: list[Json] = json.loads(plan)["actions"]["LINK"]
    return packages


def _micromamba(machine: str, prefix: Path, *arguments: str | Path) -> str:
    if shutil.which("micromamba") is None:
        sys.exit("missing: micromamba. Install it as its manual describes, and put it on the PATH.")
    # The solver must choose for the oldest target, not for this machine.
    command = ["env", f"CONDA_OVERRIDE_GLIBC=2.{OLDEST_GLIBC_MINOR}", "micromamba", "create", "--yes", "--quiet"]
    options = ["--platform", PLATFORMS[machine], "--prefix", str(prefix)]
    done = subprocess.run([*command, *options, *arguments], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"micromamba failed:\n{done.stdout}")
    return done.stdout


def main() -> None:
    for machine, libraries in _OPTIONAL_LIBRARIES.items():
        packages = _resolve(machine, [*_PACKAGES, *libraries])
        lines = (f"{each['name']} {each['version']} {each['build']} {each['sha256']}\n" for each in packages)
        _lock_file(machine).write_text("".join(sorted(lines)))


if __name__ == "__main__":
    main()
