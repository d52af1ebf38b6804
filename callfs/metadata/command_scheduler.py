"""
Schedules a node's commands on stores that can execute several concurrently.

A command takes exclusive locks on the paths it changes and shared locks on their ancestors. Locks are granted in
arrival order, so a client that pipelines commands gets the same result as one that waits for each response.
Commands that do not conflict run concurrently.

These locks are only an optimization and are local to this node. The database guarantees correctness. Without them,
commands would occupy connections while waiting for each other's row locks, and would be retried after write
conflicts.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from heapq import heappop, heappush
from itertools import takewhile

from twisted.internet.defer import Deferred

from callfs import paths

LockSet = tuple[str, ...]
"""The resources that a command locks; see :meth:`callfs.metadata.commands.Command.locks`."""


class Ticket:
    """
    A command's position in the schedule.

    :ivar granted: fires when the command may run. Canceling it before then gives up the position.
    """

    __slots__ = ("blocked", "granted", "in_flight", "locks", "number", "released")

    def __init__(self, number: int, locks: Mapping[str, bool], on_cancel: Callable[[Ticket], None]) -> None:
        self.number = number
        self.locks = locks
        self.blocked = 0
        self.in_flight = False
        self.released = False
        self.granted: Deferred[None] = Deferred(lambda _: on_cancel(self))


class _Lock:
    """The FIFO queue of commands that hold or wait for one lock."""

    __slots__ = ("exclusive", "tickets")

    def __init__(self) -> None:
        self.tickets: OrderedDict[Ticket, bool] = OrderedDict()
        self.exclusive = 0

    def add(self, ticket: Ticket, exclusive: bool) -> bool:
        """Append a ticket and return whether it has to wait."""
        waits = bool(self.tickets) if exclusive else self.exclusive > 0
        self.tickets[ticket] = exclusive
        self.exclusive += exclusive
        return waits

    def remove(self, ticket: Ticket) -> list[Ticket]:
        """Remove a ticket and return the tickets that no longer wait for this lock."""
        was_first, was_exclusive = next(iter(self.tickets)) is ticket, self.tickets[ticket]
        freed = self._shared_behind(ticket) if was_exclusive and not was_first else []
        del self.tickets[ticket]
        self.exclusive -= was_exclusive
        if not was_first or not self.tickets:
            return freed
        first, is_exclusive = next(iter(self.tickets.items()))
        if is_exclusive:
            return [first]
        return _leading_shared(iter(self.tickets.items())) if was_exclusive else []

    def _shared_behind(self, ticket: Ticket) -> list[Ticket]:
        """Return the shared tickets that are blocked only by ``ticket``, which is leaving the queue."""
        items = iter(self.tickets.items())
        for earlier, is_exclusive in items:
            if earlier is ticket:
                return _leading_shared(items)
            if is_exclusive:
                break
        return []


def _leading_shared(items: Iterator[tuple[Ticket, bool]]) -> list[Ticket]:
    """Return the tickets before the first exclusive one."""
    return [ticket for ticket, _ in takewhile(lambda item: not item[1], items)]


class CommandScheduler:
    """
    A scheduler that starts each command once all earlier conflicting commands have finished.

    :param max_concurrency: the maximum number of commands in flight, or infinity for no limit.
    """

    def __init__(self, max_concurrency: float = math.inf) -> None:
        self._max_concurrency = max_concurrency
        self._locks: dict[str, _Lock] = {}
        self._number = 0
        self._in_flight = 0
        self._ready: list[tuple[int, Ticket]] = []
        self._dispatching = False

    def enter(self, resources: LockSet) -> Ticket:
        """Queue a command that locks ``resources`` and return its ticket."""
        self._number += 1
        ticket = Ticket(self._number, _locks_of(resources), self.leave)
        for name, exclusive in ticket.locks.items():
            lock = self._locks.get(name)
            if lock is None:
                lock = self._locks[name] = _Lock()
            ticket.blocked += lock.add(ticket, exclusive)
        if not ticket.blocked:
            heappush(self._ready, (ticket.number, ticket))
            self._dispatch()
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """Release the locks of a finished or canceled command. This method is idempotent."""
        if ticket.released:
            return
        ticket.released = True
        self._in_flight -= ticket.in_flight
        for name in ticket.locks:
            lock = self._locks[name]
            for freed in lock.remove(ticket):
                freed.blocked -= 1
                if not freed.blocked:
                    heappush(self._ready, (freed.number, freed))
            if not lock.tickets:
                del self._locks[name]
        self._dispatch()

    def _dispatch(self) -> None:
        """Start ready commands. A loop avoids recursion when a command finishes synchronously."""
        if self._dispatching:
            return
        self._dispatching = True
        try:
            while self._ready and self._in_flight < self._max_concurrency:
                _, ticket = heappop(self._ready)
                if not ticket.released:
                    ticket.in_flight = True
                    self._in_flight += 1
                    ticket.granted.callback(None)
        finally:
            self._dispatching = False


def _locks_of(resources: LockSet) -> dict[str, bool]:
    """Return the locks that a command needs, each mapped to whether it is exclusive."""
    locks: dict[str, bool] = {}
    for resource in resources:
        locks[resource] = True
        if resource.startswith(paths.ROOT):
            for ancestor in paths.ancestors(resource):
                locks.setdefault(ancestor, False)
    return locks
