"""
The license notices of everything in the tree that ``etc/bundle/tree.py`` builds.

A build fails if a library has none.
"""

import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from etc.licenses import inventory
from etc.licenses.inventory import TABLE, TEXTS, Package

_INTRODUCTION = """\
CallFS is under the MIT License. It is distributed with the software below. Each package has a directory here with
its notices, and web-ui.txt has those of the libraries in the web UI. The source of everything under the GPL or LGPL
is in callfs-VERSION-sources.tar, which is published with each release.
"""


def problems(package: Package) -> Iterator[str]:
    """Yield the reasons why a package's notices may be incomplete."""
    if not package.license_files and not any(each.notices for each in package.libraries):
        yield "It has no license file."
    if package.review is None:
        if package.binaries:
            yield "It has compiled code, which can contain other libraries."
        return
    if package.review.version not in (None, package.version):
        yield f"Only version {package.review.version} has been reviewed."
    known = {name for library in package.libraries for name in library.files}
    for name in package.binaries:
        if name.startswith("lib") and re.split(r"[-.]", name)[0] not in known:
            yield f"It bundles {name}, which has no notice."
    for library in package.libraries:
        if missing := [each for each in library.notices if not (TEXTS / each).is_file()]:
            yield f"The notice {missing[0]} of {library.name} is missing."
        if library.files and inventory.is_copyleft(library.license) and not library.sources:
            yield f"{library.name} is under {library.license}, but has no sources."


def write(packages: Iterable[Package], site_packages: Path, target: Path) -> None:
    """Create a directory with the notices of some packages and of the web UI, or exit if one is missing."""
    packages = sorted(packages, key=lambda each: each.name)
    if found := [f"{each.name} {each.version}: {problem}" for each in packages for problem in problems(each)]:
        sys.exit(
            "\n".join([*found, f"Review each of these packages, and describe it in etc/licenses/{TABLE.name}."])
        )
    target.mkdir()
    for package in packages:
        added = {f"bundled/{name}": TEXTS / name for each in package.libraries for name in each.notices}
        for name, path in {**package.license_files, **added}.items():
            copy = target / package.name / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, copy)
    shutil.copyfile(site_packages / "callfs/web/ui/static/vendor/LICENSES.txt", target / "web-ui.txt")
    (target / "README.txt").write_text("\n".join([_INTRODUCTION, *map(_summary, packages)]))


def _summary(package: Package) -> str:
    lines = [f"{package.name} {package.version}: {package.license}"]
    for library in package.libraries:
        lines.append(f"    {library.name}: {library.license}")
        if library.copyright:
            lines.append(f"        Copyright {library.copyright}")
        lines += (f"        See {package.name}/bundled/{name}" for name in library.notices)
    return "".join(f"{line}\n" for line in lines)
