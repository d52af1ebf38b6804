"""Finds the names that a disk takes for the same entry, because it ignores case or Unicode form."""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import NamedTuple

from callfs.cli.files.trees import parent
from callfs.cli.two_way.planning.values import Subtrees, Trees


class Spellings(NamedTuple):
    """
    The paths that differ from a sibling only in spelling.

    :ivar pairs: the local path by the server's, where each side has one spelling. One side may have renamed it.
    :ivar collisions: the others, of which one side has several.
    """

    pairs: dict[str, str]
    collisions: Subtrees


def find_spellings(
    trees: Trees, paths: Iterable[str], excluded: Subtrees, name_key: Callable[[str], str] | None
) -> Spellings:
    """
    Return the names that are the same local entry as another.

    :param paths: the paths that differ. The disk has only one spelling, so the other is missing there.
    :param name_key: see :attr:`callfs.cli.two_way.disk.Disk.name_key`.
    """
    found = Spellings({}, Subtrees())
    if name_key is None:
        return found
    missing = [
        path for path in paths if path in trees.remote and not (path in trees.local or excluded.covers(path))
    ]
    groups: dict[tuple[str, str], set[str]] = {_key(path, name_key): set() for path in missing}
    directories = {directory for directory, _ in groups}
    for path in chain(trees.local, trees.remote) if groups else ():
        if parent(path) in directories and (key := _key(path, name_key)) in groups and not excluded.covers(path):
            groups[key].add(path)
    for group in groups.values():
        local, remote = group & trees.local.keys(), group & trees.remote.keys()
        if len(local) == len(remote) == 1 and local != remote:
            found.pairs[remote.pop()] = local.pop()
        elif len(group) > 1:
            found.collisions.update(group)
    return found


def _key(path: str, name_key: Callable[[str], str]) -> tuple[str, str]:
    directory, _, name = path.rpartition("/")
    return directory, name_key(name)
