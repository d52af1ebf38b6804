"""
The interpreter and the native libraries of every binary release, which come from conda-forge.

Run this file to update the lock files. Each of their lines has the name, version, build and SHA-256 of a package.
"""

import asyncio
import json
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import rattler

PYTHON = "3.15"
OLDEST_GLIBC_MINOR = 28
PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}

_PACKAGES = (f"python={PYTHON}", "libstdcxx", "pip", "setuptools")
_OPTIONAL_LIBRARIES = {"x86_64": ("libseccomp", "isa-l"), "aarch64": ()}
"""CallFS loads these from the system if the tree lacks them."""

type Json = dict[str, Any]


def install(tree: Path, prefix: Path, machine: str, downloads: Path) -> list[Json]:
    """
    Create an environment of exactly the locked packages, and return their records.

    :param prefix: replaces the paths that are compiled into the packages.
    :param downloads: a new directory. The tree has hard links to its files, so it cannot be a shared cache.
    """
    locked = _lock_file(machine).read_text()
    records = _resolve(machine, ("{} =={} {}".format(*line.split()) for line in locked.splitlines()))
    if _lock_text(records) != locked:
        sys.exit(f"The packages in conda-forge differ from those in {_lock_file(machine)}.")
    # The installer refuses a download whose hash differs from that in its record.
    options = {"platform": rattler.Subdir(PLATFORMS[machine]), "alternative_target_prefix": prefix}
    asyncio.run(rattler.install(records, tree, downloads, show_progress=False, **options))
    return [json.loads(each.read_text()) for each in sorted(tree.glob("conda-meta/*.json"))]


def _lock_file(machine: str) -> Path:
    return Path(__file__).with_name(f"runtime-{machine}.txt")


def _lock_text(records: Iterable[rattler.RepoDataRecord]) -> str:
    lines = (f"{each.name.normalized} {each.version} {each.build} {each.sha256.hex()}\n" for each in records)
    return "".join(sorted(lines))


def _resolve(machine: str, specs: Iterable[str]) -> list[rattler.RepoDataRecord]:
    # The solver must choose for the oldest target, not for this machine.
    target = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in (("__glibc", f"2.{OLDEST_GLIBC_MINOR}"), ("__linux", "0"), ("__unix", "0"))
    ]
    platforms = [PLATFORMS[machine], "noarch"]
    return asyncio.run(rattler.solve(["conda-forge"], list(specs), platforms=platforms, virtual_packages=target))


def main() -> None:
    for machine, libraries in _OPTIONAL_LIBRARIES.items():
        _lock_file(machine).write_text(_lock_text(_resolve(machine, [*_PACKAGES, *libraries])))


if __name__ == "__main__":
    main()
