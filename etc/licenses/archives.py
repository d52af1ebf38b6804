"""The two license files of a release, which are derived from its self-contained files."""

import io
import json
import subprocess
import tarfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from etc.licenses import downloads, inventory
from etc.licenses.downloads import Unavailable
from etc.licenses.inventory import Source

_INTRODUCTION = """\
These are the sources of the libraries under the GPL or LGPL that the binary releases of CallFS contain. The source
archive of CallFS has the scripts that build those releases. recipes/ has the build scripts and patches with which
conda-forge made the native libraries of the self-contained file.
"""


def unpack(bundle: Path, tree: Path) -> str:
    """Unpack a self-contained file of any architecture without running it, and return its version."""
    data = bundle.read_bytes()
    tree.mkdir()
    subprocess.run(["tar", "-C", tree, "-xz"], input=data[data.index(b"\n\x1f\x8b") + 1 :], check=True)
    version: str = json.loads((tree / "callfs.cdx.json").read_text())["metadata"]["component"]["version"]
    return version


def write_notices(trees: dict[str, Path], target: Path) -> None:
    """Write an archive with the notices of some unpacked files, each in a directory of that file's name."""
    with tarfile.open(target, "w:gz") as archive:
        for name, tree in trees.items():
            archive.add(tree / "licenses", f"{_stem(target)}/{name}", filter=_anonymous)


def required_sdists(tree: Path) -> Iterator[tuple[str, str]]:
    """Yield the project and version of each Python source archive that an unpacked file requires."""
    (site_packages,) = tree.glob("lib/python*/site-packages")
    for package in inventory.wheels(site_packages):
        if package.needs_source:
            yield (package.review and package.review.sdist) or package.name, package.version


def required_upstream() -> set[Source]:
    """Return the sources of the native libraries, for all architectures."""
    reviews = [*inventory.reviews("wheel").values(), *inventory.reviews("conda").values()]
    return {source for review in reviews for library in review.libraries for source in library.sources}


def fetch_sources(
    sdists: Iterable[tuple[str, str]],
    upstream: Iterable[Source],
    find_sdist: Callable[[str, str], Source],
    cache: Path,
    *,
    download_upstream: bool,
) -> tuple[list[Path], list[str]]:
    """Return the archives that could be obtained, and a message for each of the others."""
    paths, failures = [], []
    for project, version in sorted(sdists):
        try:
            paths.append(downloads.fetch(find_sdist(project, version), cache))
        except Unavailable as error:
            failures.append(f"{project} {version}: {error}")
    for source in sorted(upstream, key=lambda each: each.name):
        try:
            paths.append(downloads.fetch(source, cache, download=download_upstream))
        except Unavailable as error:
            failures.append(f"{source.url}: {error}")
    return paths, failures


def write_sources(paths: list[Path], trees: dict[str, Path], target: Path) -> None:
    """Write an archive with some source archives, their checksums, and the recipes in some unpacked files."""
    root = _stem(target)
    texts = {
        "README.txt": _INTRODUCTION,
        "SHA256SUMS": "".join(f"{downloads.sha256(each)}  {each.name}\n" for each in paths),
    }
    with tarfile.open(target, "w", dereference=True) as archive:
        for name, text in texts.items():
            member = tarfile.TarInfo(f"{root}/{name}")
            member.size = len(text.encode())
            archive.addfile(member, io.BytesIO(text.encode()))
        for path in paths:
            archive.add(path, f"{root}/{path.name}", filter=_anonymous)
        for name, tree in trees.items():
            for recipe in sorted(tree.glob("licenses/*/recipe")):
                archive.add(recipe, f"{root}/recipes/{name}/{recipe.parent.name}", filter=_anonymous)


def _stem(path: Path) -> str:
    return path.name.partition(".tar")[0]


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member
