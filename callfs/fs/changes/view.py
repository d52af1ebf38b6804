"""
Turns an entry of the feed into the change that one reader of one path may see.

An entry outlives its path, so the path alone cannot decide who may see it. A reader who is not an administrator
sees a state only if they may currently list both of these:

- its anchors, the ancestors that were closed at the time, wherever those directories are now and as if they were
  still closed;
- the deepest existing directory on the way to its path.

A grant replaces the anchors at and above its directory, if its subject had it at the time and the directory is
still on the path. A restricted user needs such a grant. A later grant does not count for listing an anchor either.
The subjects of a directory's grants also see its own state. A group's grants count from when the reader joined it.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from callfs.errors import ServiceUnavailable
from callfs.fs.changes.grant_log import GrantLog
from callfs.fs.feed_entries import Cursor, Entry, cursor_of
from callfs.grants import ACCESS_ATTRIBUTE, GROUP, DirectoryAccess, encode_settings, settings_of, subjects_of
from callfs.metadata.accounts import USERS
from callfs.metadata.feed import Change, ChangeKind, EntryState
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.system_attributes import with_attribute
from callfs.model import Inode, Principal
from callfs.paths import ROOT, ancestors, is_addressable, is_hidden, is_within, parent
from callfs.permissions import OTHERS_MAY_READ, Access, is_in_scope, owns

_KINDS = {
    ChangeKind.CREATE: "created",
    ChangeKind.WRITE: "modified",
    ChangeKind.ATTRIBUTES: "attributes",
    ChangeKind.MOVE: "moved",
    ChangeKind.DELETE: "deleted",
    ChangeKind.RESCAN: "rescan",
}
_ANCHOR_ATTEMPTS = 5


@dataclass(frozen=True, slots=True)
class Event:
    """
    A change as a reader sees it.

    :param cursor: the cursor that follows the change.
    :param size: the size of a file. It is ignored for a directory.
    :param old_path: the path before a move.
    """

    kind: str
    path: str
    change: Change
    cursor: Cursor
    size: int = 0
    old_path: str | None = None

    def fields(self, format_time: Callable[[int], str]) -> dict[str, Any]:
        """Return the published form, which the API and webhooks share."""
        change = self.change
        return {
            "kind": self.kind,
            "path": self.path,
            **({} if self.old_path is None else {"old_path": self.old_path}),
            "type": "directory" if change.is_directory else "file",
            "time": format_time(change.at),
            "user": change.user,
            **({} if change.is_directory else {"size": self.size, "etag": f'"{change.content_id}"'}),
            "cursor": str(self.cursor),
        }


def states(change: Change) -> list[EntryState]:
    """Return the states that a change has, except those in the history."""
    return [state for state in (change.before, change.after) if state is not None and not is_hidden(state.path)]


def affects_descendants(change: Change) -> bool:
    """Return whether a change can alter what exists or is visible below its directory."""
    if not change.is_directory or change.kind is ChangeKind.CREATE:
        return False
    return change.kind is not ChangeKind.ATTRIBUTES or _changes_access(change)


def _changes_access(change: Change) -> bool:
    before, after = change.before, change.after
    if not change.is_directory or before is None or after is None:
        return False
    is_opened_or_closed = bool((before.mode ^ after.mode) & OTHERS_MAY_READ)
    return is_opened_or_closed or before.owner != after.owner or before.subjects != after.subjects


def _still_closed(chain: Sequence[Inode]) -> Sequence[Inode]:
    return (*chain[:-1], replace(chain[-1], mode=chain[-1].mode & ~OTHERS_MAY_READ))


class View:
    """
    One reader's view of the changes at and below a path. It caches permissions, so it serves only one page.

    :param open_log: returns the changes of grants from the start of the page to the end of the feed.
    :ivar lookups: the number of store queries so far.
    """

    def __init__(
        self, metadata: IMetadataStore, principal: Principal, path: str, open_log: Callable[[], Awaitable[GrantLog]]
    ) -> None:
        self._metadata = metadata
        self._principal = principal
        # The key's path applies to the changed entries, not to the directories above them.
        self._user = replace(principal, scope=ROOT)
        self._subjects = frozenset(subjects_of(principal))
        self._sees_all = principal.is_admin or principal.is_limited_admin
        self._path = path
        self._chains: dict[str, Sequence[Inode]] = {}
        self._anchors: dict[str, Sequence[Inode]] = {}
        self._open_log = open_log
        self._log: GrantLog | None = None
        self._logged_lookups = 0
        """The value of ``lookups`` when the log last reached the end of the feed."""
        self._joined_at: Mapping[str, int] | None = None
        self._joined_later: Set[str] = frozenset()
        """The groups that the reader joined after the current entry, as subjects."""
        self.lookups = 0

    def is_concerned(self, change: Change) -> bool:
        """Return whether a change affects the path, regardless of permissions."""
        return any(is_within(state.path, self._path) or self._is_above(change, state) for state in states(change))

    async def event(self, entry: Entry) -> Event | None:
        """Return what the reader sees of an entry."""
        change, cursor = entry.value, cursor_of(entry)
        self._joined_later = await self._groups_joined_after(change.at)
        for state in states(change):
            if (
                self._is_above(change, state)
                and is_in_scope(self._principal, self._path)
                and await self._may_see(state, cursor.position)
            ):
                return Event("rescan", self._path, change, cursor)
        before, after = await self._in_view(change.before, cursor), await self._in_view(change.after, cursor)
        if after is None:
            return None if before is None else Event("deleted", before.path, change, cursor, before.size)
        if change.kind is not ChangeKind.MOVE:
            kind = "rescan" if _changes_access(change) else _KINDS[change.kind]
            return Event(kind, after.path, change, cursor, after.size)
        if before is None:  # it arrived from elsewhere, or was restored
            return Event("rescan" if change.is_directory else "created", after.path, change, cursor, after.size)
        # The directory can hold entries that the reader was not shown, if the move opened it or its old path is
        # private now. Only a rescan of both paths corrects that.
        if change.is_directory and not (self._same_access(before, after) and await self.may_list(before.path)):
            common = [each for each in ancestors(after.path) if is_within(before.path, each)][-1]
            return Event("rescan", common, change, cursor)
        return Event("moved", after.path, change, cursor, after.size, before.path)

    async def may_list(self, path: str) -> bool:
        """Return whether the reader may list the deepest existing directory on the way to a path."""
        return self._sees_all or self._is_listable(await self._chain(path))

    async def _groups_joined_after(self, at: int) -> Set[str]:
        if self._sees_all or not self._principal.groups:
            return frozenset()
        if self._joined_at is None:
            stored = await USERS.read(self._metadata, self._principal.user)
            self._joined_at = {} if stored is None else stored.value.joined_at
        return {GROUP + group for group, joined_at in self._joined_at.items() if joined_at > at}

    def _same_access(self, before: EntryState, after: EntryState) -> bool:
        return self._is_readable(before) == self._is_readable(after)

    def _is_readable(self, state: EntryState) -> bool:
        return bool(state.mode & OTHERS_MAY_READ) or owns(self._principal, state.owner) or self._is_granted(state)

    def _is_granted(self, state: EntryState) -> bool:
        return not (self._subjects - self._joined_later).isdisjoint(state.subjects)

    def _is_above(self, change: Change, state: EntryState) -> bool:
        return affects_descendants(change) and state.path != self._path and is_within(self._path, state.path)

    async def _in_view(self, state: EntryState | None, cursor: Cursor) -> EntryState | None:
        if state is None or not is_within(state.path, self._path) or not is_in_scope(self._principal, state.path):
            return None
        return state if await self._may_see(state, cursor.position) else None

    async def _may_see(self, state: EntryState, position: int) -> bool:
        if self._sees_all or self._is_granted(state):
            return True
        chain = await self._chain(parent(state.path))
        if not self._is_listable(chain):
            return False
        bypassed = self._up_to_grant(await self._as_of(chain, position), state)
        if self._principal.is_restricted and not bypassed:
            return False
        for anchor_id in state.anchor_ids:
            if anchor_id not in bypassed:
                if anchor_id not in self._anchors:
                    self._anchors[anchor_id] = await self._chain_of_anchor(anchor_id)
                chain = self._anchors[anchor_id]
                if not chain or not self._is_listable(await self._as_of(_still_closed(chain), position)):
                    return False
        return True

    async def _as_of(self, chain: Sequence[Inode], position: int) -> Sequence[Inode]:
        """Return a chain without the grants that the reader received after an entry."""
        result = list(chain)
        for index, directory in enumerate(chain):
            grants = settings_of(directory).grants
            if own := self._subjects.intersection(grants):
                if self._log is None or self._logged_lookups != self.lookups:
                    self._log, self._logged_lookups = await self._open_log(), self.lookups
                if later := own.difference(self._log.subjects(directory, position)) | (own & self._joined_later):
                    earlier = DirectoryAccess({each: grants[each] for each in own - later})
                    result[index] = with_attribute(directory, ACCESS_ATTRIBUTE, encode_settings(earlier))
        return result

    def _up_to_grant(self, chain: Sequence[Inode], state: EntryState) -> set[str]:
        """Return the IDs along a chain up to the deepest directory whose grant covers a state."""
        for length in range(len(chain) if state.shared_ids else 0, 0, -1):
            directory = chain[length - 1]
            if directory.id in state.shared_ids and settings_of(directory).level_of(self._principal):
                return {each.id for each in chain[:length]}
        return set()

    async def _chain_of_anchor(self, anchor_id: str) -> Sequence[Inode]:
        """Return the chain that ends with an anchor, or an empty one if the anchor is gone."""
        for _ in range(_ANCHOR_ATTEMPTS):
            self.lookups += 1
            anchor = await self._metadata.get_by_id(anchor_id)
            if anchor is None or not is_addressable(anchor.path):
                return ()
            self.lookups += 1
            chain = await self._metadata.get_chain(anchor.path)
            # Otherwise the anchor moved between the two queries, and the result is about another directory.
            if chain[-1].id == anchor_id:
                return chain
        raise ServiceUnavailable("a directory keeps moving while its permissions are checked; try again")

    async def _chain(self, path: str) -> Sequence[Inode]:
        """Return the existing directories on the way to a path."""
        if path not in self._chains:
            self.lookups += 1
            self._chains[path] = [each for each in await self._metadata.get_chain(path) if each.is_directory]
        return self._chains[path]

    def _is_listable(self, chain: Sequence[Inode]) -> bool:
        return bool(Access.along(self._user, chain).level_at(chain[-1].path))
