"""
Protects content of which each side has removed another copy.

A file that is renamed over an equal one looks deleted, or edited if its old name is used again. If both sides do
that in opposite directions, repeating both changes would remove the content, although no user has.
"""

from collections.abc import Container, Iterable, Sequence

from callfs.cli.two_way.planning.values import (
    NO_LOCAL,
    BaseEntry,
    LocalEntry,
    Subtrees,
    Trees,
    is_content,
    is_file,
    weak_identity,
)


def last_copies(trees: Trees, paths: Sequence[str], unknown: Subtrees, withheld: Subtrees) -> set[str]:
    """Return the local files that must stay, because the sync is about to remove their content from the server."""
    changed, removable = [], set()
    for path in paths:
        base, local, remote = trees.digests(path)
        is_unknown = unknown.covers(path)
        if is_content(base) and local != base and (remote == base or is_unknown):
            changed.append(path)
        if not is_unknown and (local == base != remote or (local in (base, remote) and withheld.covers(path))):
            removable.add(path)
    moved = identities(trees.local.get(path, NO_LOCAL) for path in removable)
    in_doubt = {trees.digests(path)[1] for path in removable if not _is_plainly_replaced(trees, path)}
    leaving = {
        agreed.digest
        for path in changed
        if (agreed := trees.base[path]).digest in in_doubt or not is_edit(agreed, trees.digests(path)[1], moved)
    }
    if not (leaving and removable):
        return set()
    leaving -= {entry.digest for path, entry in trees.local.items() if path not in removable}
    return {path for path in removable if trees.local.get(path, NO_LOCAL).digest in leaving}


def _is_plainly_replaced(trees: Trees, path: str) -> bool:
    """Return whether the server has a new version of a file that no local rename or write has touched."""
    agreed, local, remote = trees.digests(path)
    if not (is_file(local) and is_file(remote) and local == agreed != remote):
        return False
    return trees.base[path].ctime in (0, trees.local[path].ctime)


def is_edit(base: BaseEntry, digest: bytes, moved: Container[int]) -> bool:
    """
    Return whether the user has overwritten a file, and has not just moved it away and used its name again.

    :param digest: the local digest at its path.
    :param moved: the identities of the files at the places to which it may have moved.
    """
    return is_file(digest) and bool(base.identity) and base.identity not in moved


def identities(entries: Iterable[LocalEntry]) -> set[int]:
    """Return the identities by which the base may know some files."""
    return {identity for entry in entries for identity in (entry.identity, weak_identity(entry))}
