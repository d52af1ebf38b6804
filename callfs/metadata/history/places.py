"""
The places where retained entries belong now, after the moves of their files and ancestors.

An item records the IDs of its ancestors, and belongs below the deepest one that still exists. If that one is in the
history too, the same rule applies to it. An earlier version belongs to the newest file of its document.
Likewise, a directory that another has replaced has the place and the readers of the newest one in its series.
"""

from collections.abc import Sequence
from typing import Protocol

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.grants import ACCESS_ATTRIBUTE
from callfs.metadata.history.items import (
    ITEM_DEPTH,
    VERSION_KIND,
    Kind,
    Retained,
    VersionRecord,
    index_name,
    is_unfinished,
    left_at,
    retained_of,
)
from callfs.metadata.history.lineage import FATES, document_id, lineage_of
from callfs.metadata.history.series import joined_after, membership_of, outdated_in
from callfs.metadata.records import RecordKind, Row
from callfs.metadata.system_attributes import RETAINED, UNFINISHED, VERSIONING, with_attribute
from callfs.model import DIRECTORY_MODE, ROOT_INODE, Inode
from callfs.permissions import OTHERS_MAY_READ, PRIVATE_FILE_MODE
from callfs.sharing import closed, is_private

CLOSED_MODE = 0o700
_MAX_NESTING = 100
"""The number of retained ancestors or successors after which an inode counts as gone."""
_MAX_MARKERS = 16
"""The number of records in which the newest version behind a path's delete markers is looked for."""
_VERSIONS = RecordKind(VERSION_KIND, VersionRecord)


class Lookups(Protocol):
    """The part of :class:`callfs.metadata.decisions.facts.Facts` that finding a place needs."""

    def inode(self, inode_id: str) -> Inode | None: ...

    def chain(self, path: str) -> Sequence[Inode]: ...

    def records(self, start: str, end: str, limit: int) -> Sequence[Row]: ...


class Place(msgspec.Struct, frozen=True):
    """
    The place of an item, or of an entry in it. The chains omit open ancestors that are gone.

    :param left_at: when the entry stopped being current. Most grants from after that time do not reach it.
    :param former_paths: the paths that the entry had when it was retained, starting with the indexed one.
    :param slot: the chain to the entry under its former name in its former directory, wherever that is now.
    :param file: for an earlier version, the chain to its file as it is now. For a deleted version in a versioned
        bucket, ``slot`` with the mode and owner from :func:`as_private_as_file`, if they differ. Likewise for an
        unfinished upload whose target is private.
    :param origin: the entry's former ancestors, if they differ. They have their current grants, and are closed if
        they were then. One that has since replaced another directory has no grants, because they are that one's.
    """

    left_at: int
    former_paths: tuple[str, ...]
    slot: Sequence[Inode]
    file: Sequence[Inode] | None = None
    origin: Sequence[Inode] | None = None

    @property
    def path(self) -> str:
        """The path that the entry would have if it were still in place."""
        return (self.file or self.slot)[-1].path

    @property
    def slot_path(self) -> str:
        """The path at the end of ``slot``."""
        return self.slot[-1].path

    @property
    def all_paths(self) -> tuple[str, ...]:
        """The paths by which a request can name the entry, best first."""
        return self.path, self.slot_path, *self.former_paths

    @property
    def chain(self) -> Sequence[Inode]:
        """The chain to the entry at :attr:`path`."""
        return self.slot if self.file is None else (*self.file[:-1], replace(self.slot[-1], path=self.path))

    def child(self, entry: Inode) -> Place:
        """Return the place of an entry of this directory."""
        name, directory = paths.name(entry.path), self.slot[-1]
        return replace(
            self,
            former_paths=(paths.join(self.former_paths[0], name),),
            slot=(*self.slot, replace(entry, path=paths.join(directory.path, name))),
            origin=None if self.origin is None else (*self.origin, directory),
        )


def locate(lookups: Lookups, hidden: Sequence[Inode]) -> Place:
    """
    Return the place of an item or of an entry in it.

    :param hidden: the item, followed by the inodes down to the entry.
    """
    item, retained = hidden[0], retained_of(hidden[0])
    slot = _slot(lookups, (item,), 0)
    file = _file(lookups, item, retained, slot) if retained.kind is Kind.OVERWRITTEN else None
    is_versioned = not item.is_directory and len(slot) > 2 and VERSIONING in (slot[1].headers or ())
    if file is None and is_versioned and (private := as_private_as_file(lookups, item)) != item:
        file = (*slot[:-1], replace(slot[-1], mode=private.mode, owner=private.owner))
    if is_unfinished(item) and (owner := _target_private_to(lookups, item, slot)) is not None:
        file = (*slot[:-1], replace(slot[-1], mode=PRIVATE_FILE_MODE, owner=owner))
    former_paths, backup = [retained.path], lineage_of(item).backup
    if backup is not None and backup.document_id == document_id(item):
        former_paths.append(paths.join(paths.parent(retained.path), backup.name))
    ancestors = (file or slot)[:-1]
    has_changed = tuple(each.id for each in ancestors[1:]) != retained.ancestor_ids or any(
        depth >= len(ancestors) or ancestors[depth].mode & OTHERS_MAY_READ for depth, _ in retained.closed
    )
    has_changed = has_changed or any(joined_after(each, retained.at) for each in ancestors)
    origin = _origin(lookups, retained, slot[0]) if has_changed else None
    place = Place(left_at(item), tuple(former_paths), slot, file, origin)
    for entry in hidden[1:]:
        place = place.child(entry)
    return place


def slot_of(lookups: Lookups, item: Inode) -> Sequence[Inode]:
    """Return only :attr:`Place.slot` of an item."""
    return _slot(lookups, (item,), 0)


def _target_private_to(lookups: Lookups, item: Inode, slot: Sequence[Inode]) -> str | None:
    """Return the other user to whom the target of an unfinished upload is private. An edit has parts of it."""
    target = lookups.inode((item.headers or {})[UNFINISHED])
    if target is not None and _is_earlier_version(target):
        target = newest_file(lookups, target, target.id) or target
    shared_ids = {each.id for each in slot}
    for each in current_chain(lookups, target) or ():
        if each.id not in shared_ids and not each.mode & OTHERS_MAY_READ and each.owner != item.owner:
            return each.owner
    return None


def as_private_as_file(lookups: Lookups, item: Inode, *, is_promoted: bool = False) -> Inode:
    """
    Return a version with the mode and owner that keep it from being more readable than its file.

    If its own file is private, it is private to that file's owner, even if the file has been deleted since. If only
    a later file at its path is private, it is private to its own owner, whom that file must not lock out.

    :param is_promoted: whether the item becomes current. A later file then counts only if it has the same owner.
    """
    retained = retained_of(item)
    own = _file(lookups, item, retained, (replace(item, path=retained.path),))
    if own is not None and not own[-1].mode & OTHERS_MAY_READ:
        return replace(item, mode=item.mode & PRIVATE_FILE_MODE, owner=own[-1].owner)
    if (newest := lookups.chain(retained.path)[-1]).path != retained.path or newest.is_directory:
        records = _VERSIONS.scan(lookups, index_name(retained.path), _MAX_MARKERS)
        newest = next((each.value.file for each in records if each.value.file is not None), item)
    if newest.mode & OTHERS_MAY_READ or (is_promoted and newest.owner != item.owner):
        return item
    return replace(item, mode=item.mode & PRIVATE_FILE_MODE)


def newest_file(lookups: Lookups, inode: Inode, file_id: str) -> Inode | None:
    """
    Return the newest file of a retained inode's document. It is live, deleted, or ``None`` if it is gone.

    :param file_id: the ID that the inode had before it was retained.
    """
    seen: set[str] = set()
    while len(seen) < _MAX_NESTING:
        fate = FATES.get(lookups, document_id(inode, file_id))
        newest_id = file_id if fate is None else fate.value.inode_id
        if newest_id in seen or (file := lookups.inode(newest_id)) is None:
            return None
        if not _is_earlier_version(file):
            return file
        # The file has joined another document by being moved over it, and has been succeeded there.
        seen.add(newest_id)
        inode, file_id = file, newest_id
    return None


def current_chain(lookups: Lookups, inode: Inode | None, nesting: int = 0) -> Sequence[Inode] | None:
    """Return the chain to an inode, as if it were still in place if it is retained."""
    if inode is None or not inode.path.startswith(paths.ROOT) or nesting == _MAX_NESTING:
        return None
    chain = lookups.chain(inode.path)
    if chain[-1].id != inode.id:
        return None
    return _slot(lookups, chain[ITEM_DEPTH:], nesting + 1) if paths.is_hidden(inode.path) else chain


def _is_earlier_version(inode: Inode) -> bool:
    return RETAINED in (inode.headers or ()) and retained_of(inode).kind is Kind.OVERWRITTEN


def _slot(lookups: Lookups, hidden: Sequence[Inode], nesting: int) -> Sequence[Inode]:
    if outdated_in(hidden[0]) is not None:
        successor = successor_of(lookups, hidden[0])
        hidden = (_with_readers_of_series(lookups, hidden[0]), *hidden[1:])
        if (place := current_chain(lookups, successor, nesting)) is not None:
            return (*place[:-1], *_moved_to(place[-1].path, hidden))
    retained = retained_of(hidden[0])
    ids, former = retained.ancestor_ids, tuple(paths.ancestors(retained.path))
    live = lookups.chain(former[-1])
    depth, chain = len(ids), None
    while chain is None:
        if not depth or (depth < len(live) and live[depth].id == ids[depth - 1]):
            chain = live[: depth + 1]
        elif (chain := current_chain(lookups, lookups.inode(ids[depth - 1]), nesting)) is None:
            depth -= 1
    start = len(paths.subtree_start(former[depth]))
    base = paths.subtree_start(chain[-1].path)
    gone = [
        _closed(base + former[each][start:], owner)
        for each in range(depth + 1, len(former))
        if (owner := _private_to(lookups, retained, each) or _successor_private_to(live, retained, each))
        is not None
    ]
    return (*chain, *gone, *_moved_to(base + retained.path[start:], hidden))


def _moved_to(path: str, hidden: Sequence[Inode]) -> list[Inode]:
    top = len(hidden[0].path)
    return [replace(inode, path=path + inode.path[top:]) for inode in hidden]


def successor_of(lookups: Lookups, item: Inode) -> Inode | None:
    """Return the newest directory of the series in which an item was replaced, unless it is gone or has left it."""
    series_id = str(outdated_in(item))
    fate = FATES.get(lookups, series_id)
    newest = None if fate is None else lookups.inode(fate.value.inode_id)
    membership = None if newest is None else membership_of(newest)
    return newest if membership is not None and membership.series_id == series_id else None


def _with_readers_of_series(lookups: Lookups, directory: Inode) -> Inode:
    """Return a directory with the owner and the grants of its successor, if it has one, and as private as that."""
    if (series_id := outdated_in(directory)) is None:
        return directory
    if (successor := successor_of(lookups, directory)) is not None:
        mode = closed(directory.mode) if is_private(successor.mode) else directory.mode
        grants = (successor.headers or {}).get(ACCESS_ATTRIBUTE)
        return with_attribute(replace(directory, mode=mode, owner=successor.owner), ACCESS_ATTRIBUTE, grants)
    series = FATES.get(lookups, series_id)
    # The last directory has a fate of its own if its mode has changed since it joined.
    last = None if series is None else FATES.get(lookups, series.value.inode_id) or series
    if last is None or last.value.private_to is None:
        return directory
    return replace(directory, mode=closed(directory.mode), owner=last.value.private_to)


def _successor_private_to(live: Sequence[Inode], retained: Retained, depth: int) -> str | None:
    """Return the owner of a private directory that has replaced a former ancestor that is gone."""
    is_closed = depth < len(live) and is_private(live[depth].mode) and joined_after(live[depth], retained.at)
    return live[depth].owner if is_closed else None


def _private_to(lookups: Lookups, retained: Retained, depth: int) -> str | None:
    """Return the owner of a former ancestor that is gone, if it was closed then or in the end."""
    owner = dict(retained.closed).get(depth)
    if owner is None and depth <= len(retained.ancestor_ids):
        fate = FATES.get(lookups, retained.ancestor_ids[depth - 1])
        return None if fate is None else fate.value.private_to
    return owner


def _closed(path: str, owner: str) -> Inode:
    return replace(ROOT_INODE, id="", path=path, mode=CLOSED_MODE, owner=owner)


def _file(lookups: Lookups, item: Inode, retained: Retained, slot: Sequence[Inode]) -> Sequence[Inode] | None:
    document, live = document_id(item, retained.file_id), lookups.chain(slot[-1].path)
    is_occupied = live[-1].path == slot[-1].path and not live[-1].is_directory
    if is_occupied and document_id(live[-1]) == document:
        return live
    if (chain := current_chain(lookups, newest_file(lookups, item, retained.file_id))) is not None:
        return chain
    if (fate := FATES.get(lookups, document)) is not None:
        owner = fate.value.private_to
        return None if owner is None else (*slot[:-1], replace(slot[-1], mode=CLOSED_MODE, owner=owner))
    # A move over a file does not always record the successor.
    if is_occupied and not live[-1].mode & OTHERS_MAY_READ:
        former = lookups.inode(retained.file_id)
        if retained.file_id == item.id or (former is not None and _is_earlier_version(former)):
            return (*slot[:-1], live[-1])
    return None


def _origin(lookups: Lookups, retained: Retained, root: Inode) -> Sequence[Inode]:
    chain = [root]
    for depth, path in list(enumerate(paths.ancestors(retained.path)))[1:]:
        is_recorded = depth <= len(retained.ancestor_ids)
        if is_recorded and (directory := lookups.inode(retained.ancestor_ids[depth - 1])) is not None:
            directory, owner = _with_readers_of_series(lookups, directory), dict(retained.closed).get(depth)
            if joined_after(directory, retained.at):
                as_then = replace(directory, mode=DIRECTORY_MODE, owner=owner or directory.owner)
                directory = with_attribute(as_then, ACCESS_ATTRIBUTE, None)
            chain.append(directory if owner is None else replace(directory, mode=CLOSED_MODE))
        elif (owner := _private_to(lookups, retained, depth)) is not None:
            chain.append(_closed(path, owner))
    return chain
