"""
Finds the local entries that must not be uploaded, because each may be a copy of a file that has become private.

Editors discard modes and inodes, so nothing ties a renamed or backup copy to its original. All new entries are
therefore held while a local copy of a private entry is being removed, and whenever a held file changes.
"""

from collections.abc import Collection, Iterator, Mapping

from callfs.cli.two_way.planning.values import NO_LOCAL, UNMEASURED, Subtrees, Trees, is_file, is_same_entry


def updated_holds(
    trees: Trees,
    held: Mapping[str, bytes],
    withheld: Subtrees,
    unknown: Subtrees,
    unreadable: Collection[str],
    has_withheld_changed: bool,
) -> dict[str, bytes]:
    """
    Return the digest of each local entry that is held from now on. All local files at private paths are included.

    :param held: the previous result.
    :param withheld: the private entries that are not synced.
    :param unknown: the local paths that were not scanned.
    :param unreadable: those of them that may become readable.
    :param has_withheld_changed: whether anything has changed at or below ``withheld``.
    """
    result = {path: digest for path, digest in held.items() if unknown.covers(path)}
    holds_all = (
        _has_withdrawn_entry(trees, withheld, unknown)
        or (has_withheld_changed and _may_have_moved(trees, unknown, Subtrees(unreadable)))
        or _has_held_changed(trees, held, unknown)
    )
    if holds_all:
        result |= dict.fromkeys(unreadable, UNMEASURED)
    for path, entry in trees.local.items() if holds_all or held or withheld else ():
        if withheld.covers(path):
            if is_file(entry.digest):
                result[path] = entry.digest
        elif (holds_all or path in held) and _is_new(*trees.digests(path)):
            result[path] = entry.digest
    return result


def _is_new(base: bytes, local: bytes, remote: bytes) -> bool:
    """Return whether a local entry would become a new entry on the server."""
    is_edit = remote == base and is_file(remote) and is_file(local)
    return local not in (base, remote) and not is_edit


def _has_withdrawn_entry(trees: Trees, withheld: Subtrees, unknown: Subtrees) -> bool:
    return bool(withheld) and any(withheld.covers(path) and not unknown.covers(path) for path in trees.base)


def replaced_on_server(trees: Trees) -> Iterator[str]:
    """Yield the synced paths whose entries are no longer on the server. They may have moved to private names."""
    for path, entry in trees.base.items():
        remote = trees.remote.get(path)
        if remote is None or remote.digest != entry.digest:
            yield path


def _may_have_moved(trees: Trees, unknown: Subtrees, unreadable: Subtrees) -> bool:
    """Return whether an entry that may have changed here may have become private under another name."""
    return any(
        unreadable.covers(path) or (not unknown.covers(path) and _has_changed_here(trees, path))
        for path in replaced_on_server(trees)
    )


def _has_changed_here(trees: Trees, path: str) -> bool:
    base, local, remote = trees.digests(path)
    if not local or local not in (base, remote):
        return True
    # An equal file can take the name of one that was renamed and edited.
    return (
        local != remote
        and bool(trees.base[path].identity)
        and not is_same_entry(trees.base[path], trees.local[path])
    )


def _has_held_changed(trees: Trees, held: Mapping[str, bytes], unknown: Subtrees) -> bool:
    """Return whether a held file was changed, moved or copied."""
    if any(
        trees.local.get(path, NO_LOCAL).digest != digest and not unknown.covers(path)
        for path, digest in held.items()
    ):
        return True
    digests = {digest for digest in held.values() if is_file(digest)}
    return bool(digests) and any(
        entry.digest in digests and path not in held and _is_new(*trees.digests(path))
        for path, entry in trees.local.items()
    )
