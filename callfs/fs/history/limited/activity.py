"""Finds the credentials that have changed the entries below a path, so that a user can choose one to roll back."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import NamedTuple

from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history.cursors import run_passes
from callfs.fs.history.limited.entries import walk_live
from callfs.fs.history_items import ItemReader, Position
from callfs.metadata.history.authors import Actor, Edit, edits_of
from callfs.metadata.history.items import Kind, Retained, is_unfinished
from callfs.metadata.history.traces import Cause
from callfs.model import Level, Principal


class Tally(NamedTuple):
    """The number of an actor's changes that the history still shows, and the times of the first and the last."""

    changes: int
    first_at: int
    last_at: int


class Activity:
    """One request's part of the count. It covers only the entries that the principal could roll back."""

    def __init__(
        self, context: FileContext, principal: Principal, reader: ItemReader, path: str, after: int
    ) -> None:
        self._context = context
        self._principal = principal
        self._reader = reader
        self._path = path
        self._after = after
        self.tallies: dict[Actor, Tally] = {}

    def run(self, after: Position) -> AsyncGenerator[Position, None]:
        """Count the changes that follow a position, and yield each position that is reached."""
        return run_passes((self._count_items, self._count_traces, self._count_live), after)

    async def _count_items(self, start: Position) -> AsyncGenerator[Position, None]:
        async with aclosing(self._reader.scan(self._path, True, start)) as scan:
            async for position, item in scan:
                if item is not None and not is_unfinished(item.inode):
                    self._count(*edits_of(item.inode))
                    # A recorded overwrite counts as the edit of the next content.
                    is_edit = item.retained.kind is Kind.OVERWRITTEN and item.retained.credential
                    self._count(item.retained, weight=0 if is_edit else 1)
                yield position

    async def _count_traces(self, start: Position) -> AsyncGenerator[Position, None]:
        async with aclosing(
            self._reader.traces(self._path, True, start[0] if start else "", self._after)
        ) as traces:
            async for position, found in traces:
                if found is not None and found[0].cause is not Cause.MERGED:
                    self._count(found[1].retained)
                yield (position,)

    async def _count_live(self, start: Position) -> AsyncGenerator[Position, None]:
        async with aclosing(
            walk_live(self._context, self._principal, self._path, start[0] if start else "")
        ) as walk:
            async for inode in walk:
                if (edits := edits_of(inode)) and edits[-1].at > self._after:
                    access = await access_to(self._context.metadata, self._principal, inode.path)
                    if access.level_at(inode.path) >= Level.WRITE:
                        self._count(*edits)
                yield (inode.path,)

    def _count(self, *changes: Edit | Retained, weight: int = 1) -> None:
        for change in changes:
            if change.at > self._after and change.actor.user:
                count, first_at, last_at = self.tallies.get(change.actor, (0, change.at, change.at))
                self.tallies[change.actor] = Tally(
                    count + weight, min(first_at, change.at), max(last_at, change.at)
                )
