"""
Lookup of names that differ only in their Unicode normalization form.

macOS sends decomposed (NFD) names and other systems send composed (NFC) names, but both look the same to users.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterator

from callfs import paths
from callfs.errors import FileNotFound, PermissionDenied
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
    """Return the inode at a path, or ``None`` if there is none. Each segment may be in any normalization form."""
    inode = await _stat(filesystem, principal, path)
    if inode is not None or path.isascii():
        return inode
    resolved = paths.ROOT
    for prefix in (*paths.ancestors(path), path)[1:]:
        name = paths.name(prefix)
        if name.isascii() and prefix != path:
            resolved = paths.join(resolved, name)
            continue
        try:
            inode = await _find_child(filesystem, principal, resolved, name)
        except PermissionDenied:
            if prefix == path:
                raise
            return None  # the contents of an unreadable directory appear not to exist
        if inode is None:
            return None
        resolved = inode.path
    return inode


async def _find_child(filesystem: Filesystem, principal: Principal, directory: str, name: str) -> Inode | None:
    for variant in normalization_variants(name):
        if (inode := await _stat(filesystem, principal, paths.join(directory, variant))) is not None:
            return inode
    return None


async def _stat(filesystem: Filesystem, principal: Principal, path: str) -> Inode | None:
    try:
        return await filesystem.stat(principal, path)
    except FileNotFound:
        return None


def new_name(parent: Inode, path: str) -> str:
    """Return the path for a new entry in ``parent``, with its name in NFC, the most common form."""
    return paths.join(parent.path, unicodedata.normalize("NFC", paths.name(path)))
