"""
A *stranded* file was deleted in or with a directory of a share that its owner can no longer enter.

While the owner has ``write`` on the share, they can copy out the last version that they could read. It appears as
it was at that time, because later names, attributes and content may be secret. If the records do not show that
time, they get only content that they wrote.
"""

import dataclasses
from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.prefetch import Prefetched
from callfs.grants import settings_of, without_later_grants
from callfs.metadata.decisions.history.retention import retained_inside
from callfs.metadata.history.access import was_in_scope
from callfs.metadata.history.authors import edits_of, last_move
from callfs.metadata.history.items import ITEM_DEPTH, MAX_ANCESTORS, Kind, Retained, is_unfinished, retained_of
from callfs.metadata.history.lineage import MAX_FORMER_PATHS, stay_of
from callfs.metadata.history.periods import end_of_period, first_since
from callfs.metadata.history.places import current_chain
from callfs.metadata.history.reader_periods import could_read, ends_of_access
from callfs.metadata.history.traces import TRACES, Cause
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import charged_user
from callfs.metadata.system_attributes import DECLARATIONS, RETAINED
from callfs.model import ROOT_INODE_ID, Inode, Level, Principal
from callfs.permissions import Access, is_in_scope


@dataclasses.dataclass(frozen=True)
class StrandedFile(FoundItem):
    """
    A file as its owner last saw it. Its ``place`` is the actual one, and must not be shown.

    :param directory: the path of the directory that shuts the owner out.
    :param seen_at: the last time at which the owner is known to have had access to it.
    """

    directory: str
    seen_at: int


class _Barrier(NamedTuple):
    """The first former ancestor that a user cannot enter, below the ``share`` in which they can write."""

    share: str
    id: str
    depth: int
    path: str


class _Step(NamedTuple):
    """An inode with the ID, parent and name that it had at some time."""

    inode: Inode
    id: str
    parent_id: str
    name: str


def may_be_stranded(owner: str, retained: Retained) -> bool:
    """Return false for most items that can't be or contain a stranded file of an owner. This needs no lookup."""
    is_shut_out = any(depth > 1 and user != owner for depth, user in retained.closed)
    return retained.kind is not Kind.OVERWRITTEN or is_shut_out


class StrandedFiles:
    """
    Recognizes one principal's stranded files, for one request.

    :ivar reader: the principal's view of the history, including the items that they may not see.
    :ivar are_possible: whether the principal can have any.
    """

    def __init__(self, metadata: IMetadataStore, principal: Principal, now: int) -> None:
        self.reader = ItemReader(metadata, principal, now, yields_hidden=True)
        self.are_possible = principal.level >= Level.WRITE and not principal.is_admin
        self._metadata = metadata
        self._principal = principal
        self._facts = Prefetched(metadata)
        self._moves: dict[str, dict[str, list[Inode]]] = {}
        self._last_versions: dict[tuple[str, str | None], str] = {}

    async def recognize(self, item: FoundItem) -> StrandedFile | None:
        """Return an item of ``reader`` as a stranded file, if it is one."""
        if (file := await self._as_last_seen(item)) is None or item.retained.kind is not Kind.OVERWRITTEN:
            return file
        newest = await self.reader.newest_file(item)
        if newest is not None and paths.is_reachable(newest.path):
            return None
        key = (item.place.path, newest.id if newest else None)
        if key not in self._last_versions:
            self._last_versions[key] = await self._last_version(*key, item.place.former_paths)
        return file if self._last_versions[key] == item.version else None

    async def _last_version(self, path: str, newest_id: str | None, former_paths: Sequence[str]) -> str:
        """Return the version of a deleted document that the principal saw last."""
        last = (0, "")
        async with aclosing(self.reader.versions_since(path, 0, former_paths)) as versions:
            async for item in versions:
                if item.retained.at <= last[0]:
                    break
                is_version = item.retained.kind is Kind.OVERWRITTEN
                newest = await self.reader.newest_file(item) if is_version else item.inode
                if (newest.id if newest else None) != newest_id:
                    continue
                if item.is_readable:
                    last = (item.retained.at, item.version)
                elif (file := await self._as_last_seen(item)) is not None:
                    last = max(last, (file.seen_at, item.version))
        return last[1]

    async def _as_last_seen(self, item: FoundItem) -> StrandedFile | None:
        principal, inode = self._principal, item.inode
        if item.access or inode.is_directory or inode.owner != principal.user or is_unfinished(inode):
            return None
        if not self.are_possible or not was_in_scope(principal, item.place):
            return None
        if not may_be_stranded(inode.owner, item.retained):
            return None
        hidden = (await self._metadata.get_chain(item.hidden_path))[ITEM_DEPTH:]
        if not hidden or hidden[-1].path != item.hidden_path:
            return None
        retained = retained_inside(hidden)
        if (barrier := await self._facts.run(partial(self._barrier, retained))) is None:
            return None
        if (seen := await self._last_sight(replace(inode, path=item.hidden_path), retained, barrier)) is None:
            return None
        at, names = seen
        if not is_in_scope(principal, path := "/".join((barrier.path, *names))):
            return None
        deleted = replace(item.retained, kind=Kind.DELETED)
        return StrandedFile(_as_of(inode, path, at), item.hidden_path, deleted, item.place, None, barrier.path, at)

    def _barrier(self, retained: Retained) -> _Barrier | None:
        principal, closed, share, parent = self._principal, dict(retained.closed), "", ""
        for depth, inode_id in enumerate((ROOT_INODE_ID, *retained.ancestor_ids)):
            chain = current_chain(self._facts, self._facts.inode(inode_id))
            if chain is not None:
                chain = without_later_grants(principal, chain, retained.at)
            was_closed = closed.get(depth, principal.user) != principal.user
            if chain is not None and self._may_write(chain, needs_own_grant=was_closed):
                share, parent = share or chain[-1].path, chain[-1].path
            elif parent and chain is not None and paths.parent(chain[-1].path) == parent:
                return _Barrier(share, inode_id, depth, chain[-1].path)
            elif parent:
                return _Barrier(share, inode_id, depth, paths.join(parent, retained.path.split("/")[depth]))
        return None

    def _may_write(self, chain: Sequence[Inode], needs_own_grant: bool) -> bool:
        if needs_own_grant:
            return settings_of(chain[-1]).level_of(self._principal) >= Level.WRITE
        access = Access.along(self._principal, chain)
        return len(access.chain) == len(chain) and access.by_grants >= Level.WRITE

    async def _last_sight(
        self, file: Inode, retained: Retained, barrier: _Barrier
    ) -> tuple[int, Sequence[str]] | None:
        """Return when the principal could last read a file's content, and its names below the barrier then."""
        user = self._principal.user
        if all(depth < barrier.depth or owner == user for depth, owner in retained.closed):
            return retained.at, retained.path.split("/")[barrier.depth + 1 :]
        ancestors = [inode for each in retained.ancestor_ids if (inode := await self._inode(each)) is not None]
        ends = {retained.at, *(stay_of(each).since for each in (*ancestors, file))}
        ends.update(*map(ends_of_access, ancestors))
        for at in sorted((end - 1 for end in ends), reverse=True):
            if end_of_period(file, retained.at, at) is not None:
                route = await self._route(file, barrier.share, at)
                directories = [step.inode for step in reversed(route[1:])]
                if could_read(self._principal, directories, at) and route[0].inode.owner == user:
                    return at, _names(route, barrier)
        if _writer(file, ancestors) != user:
            return None
        at, stay = first_since(file), stay_of(file)
        if stay.document_since <= at:  # an editor may have written it under a temporary name
            at = max(at, stay.since)
        return at, _names(await self._route(file, barrier.share, at), barrier)

    async def _route(self, file: Inode, share: str, at: int) -> list[_Step]:
        """Return a file and its ancestors at a time, deepest first, as far as they are known."""
        route: list[_Step] = []
        inode: Inode | None = file
        while inode is not None and len(route) <= MAX_ANCESTORS:
            step = _step_of(inode)
            if stay_of(inode).since > at and inode.id != ROOT_INODE_ID:
                if (left := await self._departure(inode, step.id, share, at)) is None:
                    step = _Step(inode, step.id, ends_of_access(inode).get(at + 1, ""), _placeholder(step.id))
                else:
                    step = _step_of(left)._replace(inode=replace(inode, owner=left.owner))
            route.append(step)
            inode = await self._inode(step.parent_id) if step.parent_id else None
        return route

    async def _departure(self, inode: Inode, inode_id: str, share: str, at: int) -> Inode | None:
        """Return the entry of the trace of the move that ended the stay which an inode had at a time."""
        # Each move names its trace, whose entry names the move before. An entry may lack that name.
        entry = inode
        for _ in range(MAX_FORMER_PATHS):
            move = last_move(entry)
            record = None if move is None else await TRACES.read(self._metadata, move.trace)
            if record is None or record.value.cause is not Cause.MOVED or record.value.entry.id != inode_id:
                break
            if _was_there(entry := record.value.entry, at):
                is_own = entry.is_directory or entry.owner == self._principal.user
                if is_own and (found := await self.reader.locate(entry)) and paths.is_within(found.path, share):
                    return entry
                break
        moves = (await self._moves_in(share)).get(inode_id, ())
        return next((each for each in moves if _was_there(each, at)), None)

    async def _moves_in(self, share: str) -> dict[str, list[Inode]]:
        """Return the entries of the traces of moved directories and of the principal's files, by their IDs."""
        if share not in self._moves:
            moves = self._moves[share] = {}
            async for _, found in self.reader.traces(share, True, with_hidden=True, cause=Cause.MOVED):
                if found and ((entry := found[0].entry).is_directory or entry.owner == self._principal.user):
                    moves.setdefault(entry.id, []).append(entry)
        return self._moves[share]

    async def _inode(self, inode_id: str) -> Inode | None:
        return await self._facts.run(partial(self._facts.inode, inode_id))


def _was_there(moved: Inode, at: int) -> bool:
    return stay_of(moved).since <= at < retained_of(moved).at


def _step_of(inode: Inode) -> _Step:
    if RETAINED not in (inode.headers or ()):
        return _Step(inode, inode.id, inode.parent_id or "", paths.name(inode.path))
    retained = retained_of(inode)
    ids = (ROOT_INODE_ID, *retained.ancestor_ids)
    parent_id = ids[-1] if len(ids) == paths.depth(retained.path) else ""
    return _Step(inode, retained.file_id, parent_id, paths.name(retained.path))


def _writer(file: Inode, ancestors: Sequence[Inode]) -> str | None:
    """Return who wrote a file's content, if that is known."""
    if (edits := edits_of(file)) and edits[0].actor.user:
        return edits[0].actor.user
    # Without edits, only the charged user is known, and moving a directory can change that.
    return None if any(stay_of(each).since > first_since(file) for each in ancestors) else charged_user(file)


def _names(route: Sequence[_Step], barrier: _Barrier) -> list[str]:
    """Return the names below the barrier along a route. A placeholder stands for any other directory."""
    names: list[str] = []
    for step in route:
        names.insert(0, step.name)
        if step.parent_id == barrier.id:
            return names
    file = route[0]
    return [_placeholder(file.parent_id), file.name] if file.parent_id else [_placeholder(file.id)]


def _placeholder(inode_id: str) -> str:
    return f"moved-{inode_id[-8:]}"


def _as_of(file: Inode, path: str, at: int) -> Inode:
    """Return a file without the attributes that somebody may have set after a time."""
    if file.ctime <= at:
        return replace(file, path=path)
    system = {name: value for name, value in (file.headers or {}).items() if name in DECLARATIONS}
    return replace(file, path=path, ctime=at, mtime=min(file.mtime, at), content_type=None, headers=system or None)
