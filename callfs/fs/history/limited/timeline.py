"""Counts changes by period and kind, so that a user can see when a device began to damage files."""

from typing import NamedTuple

from callfs.fs.history.limited.activity import Change, ChangeKind
from callfs.fs.history.limited.selection import Selection
from callfs.metadata.history.authors import Actor

PERIODS = 24
"""The number of equal periods into which the time is divided. It bounds the size of a result."""


class Moment(NamedTuple):
    """The time and the path of a change."""

    at: int
    path: str


class Group(NamedTuple):
    """The changes of one kind in one period."""

    changes: int
    first: Moment
    last: Moment


class Timeline:
    """
    A counter of the changes after one time, up to and including another.

    :param selection: whose changes count, if not everybody's.
    :ivar groups: the changes by the number of their period, from 0, and by their kind.
    """

    def __init__(self, after: int, until: int, selection: Selection | None) -> None:
        self.after = after
        self._until = until
        self._selection = selection
        self.groups: dict[tuple[int, ChangeKind], Group] = {}

    def wants(self, actor: Actor, at: int) -> bool:
        """Return whether a change counts."""
        return self.after < at <= self._until and (self._selection is None or self._selection.has_actor(actor))

    def add(self, change: Change) -> None:
        """Count a wanted change."""
        period = (change.at - self.after - 1) * PERIODS // (self._until - self.after)
        moment = Moment(change.at, change.path)
        changes, first, last = self.groups.get((period, change.kind), (0, moment, moment))
        self.groups[period, change.kind] = Group(changes + change.weight, min(first, moment), max(last, moment))
