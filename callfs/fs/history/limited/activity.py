"""Finds the changes to the entries below a path, so that a user can choose a credential and a time to roll back."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Literal, NamedTuple, Protocol

from msgspec.structs import replace

from callfs.fs.context import FileContext
from callfs.fs.history.cursors import run_passes
from callfs.fs.history.limited.entries import walk_live
from callfs.fs.history_items import FoundItem, ItemReader, Position
from callfs.fs.history_sieve import Sieve
from callfs.grants import without_later_grants
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.authors import Actor, edits_of
from callfs.metadata.history.items import Kind, Retained, is_unfinished, retained_of
from callfs.metadata.history.traces import Cause
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access

ChangeKind = Literal["created", "overwritten", "deleted", "moved"]


class Change(NamedTuple):
    """
    A change that the history still shows.

    :param weight: 0 if the same change is also found as an edit of the next content, and otherwise 1.
    """

    actor: Actor
    at: int
    kind: ChangeKind
    path: str
    weight: int = 1


class Counter(Protocol):
    """A summary of changes. It wants none up to the time ``after``."""

    after: int

    def wants(self, actor: Actor, at: int) -> bool: ...

    def add(self, change: Change) -> None: ...


class Tally(NamedTuple):
    """The number of an actor's changes that the history still shows, and the times of the first and the last."""

    changes: int
    first_at: int
    last_at: int


class ByActor:
    """A counter of each actor's changes after a time."""

    def __init__(self, after: int) -> None:
        self.after = after
        self.tallies: dict[Actor, Tally] = {}

    def wants(self, actor: Actor, at: int) -> bool:
        """Return whether a change counts."""
        return at > self.after

    def add(self, change: Change) -> None:
        """Count a wanted change."""
        count, first_at, last_at = self.tallies.get(change.actor, (0, change.at, change.at))
        self.tallies[change.actor] = Tally(count + change.weight, min(first_at, change.at), max(last_at, change.at))


class Activity:
    """One request's part of the count. It covers only the changes that the principal could roll back."""

    def __init__(
        self, context: FileContext, principal: Principal, reader: ItemReader, path: str, counter: Counter
    ) -> None:
        self._context = context
        self._principal = principal
        self._reader = reader
        self._path = path
        self._counter = counter

    def run(self, after: Position) -> AsyncGenerator[Position]:
        """Count the changes that follow a position, and yield each position that is reached."""
        return run_passes((self._count_items, self._count_traces, self._count_live), after)

    async def _count_items(self, start: Position) -> AsyncGenerator[Position]:
        sieve = Sieve(self._principal, self._path, self._has_wanted_change)
        async with aclosing(self._reader.scan(self._path, True, start, sieve=sieve)) as scan:
            async for position, item in scan:
                if item is not None and not is_unfinished(item.inode):
                    changes = self._wanted(_item_changes(item.inode, item.retained))
                    self._count([each for each in changes if self._reaches_item(item, each.at)])
                yield position

    def _reaches_item(self, item: FoundItem, at: int) -> bool:
        """Return whether the principal's grants reach a change of a visible item, which may be older than they."""
        if at >= item.place.left_at:
            return True
        return access_to_item(self._principal, replace(item.place, left_at=at)) is not None

    def _has_wanted_change(self, item: Inode) -> bool:
        return bool(self._wanted(_item_changes(item, retained_of(item))))

    async def _count_traces(self, start: Position) -> AsyncGenerator[Position]:
        async with aclosing(
            self._reader.traces(self._path, True, start[0] if start else "", self._counter.after)
        ) as traces:
            async for position, found in traces:
                if found is not None and found[0].cause is not Cause.MERGED:
                    trace, item = found
                    kind: ChangeKind = "moved" if trace.cause is Cause.MOVED else _kind_of(item.retained)
                    self._count([Change(item.retained.actor, item.retained.at, kind, item.path)])
                yield (position,)

    async def _count_live(self, start: Position) -> AsyncGenerator[Position]:
        async with aclosing(
            walk_live(self._context, self._principal, self._path, start[0] if start else "")
        ) as walk:
            async for inode in walk:
                if changes := self._wanted(_edits(inode)):
                    chain = await self._context.metadata.get_chain(inode.path)
                    self._count([each for each in changes if self._reaches_live(chain, each)])
                yield (inode.path,)

    def _reaches_live(self, chain: Sequence[Inode], change: Change) -> bool:
        access = Access.along(self._principal, without_later_grants(self._principal, chain, change.at))
        return access.level_at(change.path) >= Level.WRITE

    def _wanted(self, changes: Sequence[Change]) -> list[Change]:
        return [each for each in changes if each.actor.user and self._counter.wants(each.actor, each.at)]

    def _count(self, changes: Sequence[Change]) -> None:
        for change in self._wanted(changes):
            self._counter.add(change)


def _edits(inode: Inode) -> list[Change]:
    return [
        Change(each.actor, each.at, "overwritten" if each.age else "created", inode.path)
        for each in edits_of(inode)
    ]


def _item_changes(item: Inode, retained: Retained) -> list[Change]:
    # A recorded overwrite counts as the edit of the next content.
    is_edit = retained.kind is Kind.OVERWRITTEN and retained.credential
    return [*_edits(item), Change(retained.actor, retained.at, _kind_of(retained), item.path, 0 if is_edit else 1)]


def _kind_of(retained: Retained) -> ChangeKind:
    return "deleted" if retained.kind is Kind.DELETED else "overwritten"
