"""
Lookup of names that differ only in their Unicode normalization form.

macOS sends decomposed (NFD) names and other systems send composed (NFC) names, but both look the same to users.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterator

from callfs import paths
from callfs.errors import FileNotFound
from callfs.fs.filesystem import Filesystem
from callfs.model import Inode, Principal


def normalization_variants(path: str) -> Iterator[str]:
    """Yield the path as given, then its NFC and NFD forms, without duplicates."""
    yield path
    if path.isascii():
        return
    composed, decomposed = (unicodedata.normalize(form, path) for form in ("NFC", "NFD"))
    if composed != path:
        yield composed
    if decomposed not in (path, composed):
        yield decomposed


async def find(filesystem: Filesystem, principal: Principal, path: str) -> Inode | None:
    """Return the inode at any normalization form of a path, or ``None`` if there is none."""
    for variant in normalization_variants(path):
        try:
            return await filesystem.stat(principal, variant)
        except FileNotFound:
            continue
    return None


def new_name(parent: Inode, path: str) -> str:
    """Return the path for a new entry in ``parent``, with its name in NFC, the most common form."""
    return paths.join(parent.path, unicodedata.normalize("NFC", paths.name(path)))
