"""
Lookup of names that differ only in their Unicode normalization form.

macOS sends decomposed (NFD) names and other systems send composed (NFC) names, but both look the same to users.
"""

import unicodedata
from collections.abc import Awaitable, Callable, Iterator

from callfs import paths
from callfs.errors import FileNotFound, PermissionDenied
from callfs.fs.session import Session
from callfs.model import Inode

_Stat = Callable[[str], Awaitable[Inode]]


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


async def find(session: Session, path: str, for_removal: bool = False) -> Inode | None:
    """
    Return the inode at a path, or ``None`` if there is none. Each segment may be in any normalization form.

    :param for_removal: whether the entry is to be moved, replaced or deleted, which may not need read permission.
    """
    look_up = session.stat_for_removal if for_removal else session.stat

    def stat(variant: str) -> Awaitable[Inode]:
        return look_up(_spelled_as(session.principal.scope, variant))

    inode = await _stat(stat, path)
    if inode is not None or path.isascii():
        return inode
    resolved = paths.ROOT
    for prefix in (*paths.ancestors(path), path)[1:]:
        name = paths.name(prefix)
        if name.isascii() and prefix != path:
            resolved = paths.join(resolved, name)
            continue
        try:
            inode = await _find_child(stat, resolved, name)
        except PermissionDenied:
            if prefix == path:
                raise
            return None  # the contents of an unreadable directory appear not to exist
        if inode is None:
            return None
        resolved = inode.path
    return inode


def _spelled_as(scope: str, path: str) -> str:
    """Return a path whose leading names are spelled as in a key's path, which covers only its own spelling."""
    if scope.isascii():
        return path
    names = path.split("/")
    for position, (name, allowed) in enumerate(zip(names, scope.split("/"), strict=False)):
        if allowed not in normalization_variants(name):
            break
        names[position] = allowed
    return "/".join(names)


async def _find_child(stat: _Stat, directory: str, name: str) -> Inode | None:
    for variant in normalization_variants(name):
        if (inode := await _stat(stat, paths.join(directory, variant))) is not None:
            return inode
    return None


async def _stat(stat: _Stat, path: str) -> Inode | None:
    try:
        return await stat(path)
    except FileNotFound:
        return None


def new_name(parent: Inode, path: str, scope: str) -> str:
    """Return the path for a new entry in ``parent``, spelled as the client or its key's path does."""
    return paths.join(parent.path, paths.name(_spelled_as(scope, path)))
