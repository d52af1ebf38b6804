"""
A queue in which clients take turns for a limited resource, such as memory or a number of decoders.

- The client with the fewest turns is served first, and clients with equally many in rotation.
- Nobody overtakes a waiting client by using capacity that this client could use.
- A waiting request is refused once its client has made no progress for the timeout. A client's burst thus
  completes, however long it is.
- A turn can *shrink* while its holder is idle. It then *grows* again ahead of new requests, and is never refused.
  If there is no room for that, it uses an overdraft, so that it does not depend on turns that never shrink.

Finding the next new request costs time in proportion to the number of distinct ranks, not of clients.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from callfs.errors import ServerBusy
from callfs.runtime import requesters
from callfs.runtime.requesters import Client, Requester

DEFAULT_TIMEOUT_SECONDS = 20.0
MAX_WAITING = 512
"""The number of one client's requests that may wait. A burst of 400 is never refused, whatever each one costs."""
MAX_WAITING_PER_VISITOR = 64
"""The same for a visitor, who needs no credentials to occupy connections."""

_CHECK_SECONDS = 0.5
_OVERDRAFT_SHARE = 8
"""The overdraft is the capacity divided by this."""

_Lane = tuple[Client, str]
"""A client and a direction. Each lane has its own order and its own count of turns."""

_Rank = tuple[int, int]
"""The number of a lane's turns, and its negated ceiling. The lowest rank is served first."""


class Queues:
    """
    The queues of a process, and what they share.

    :ivar timeout_seconds: how long a request waits while its client makes no progress.
    :ivar all: the queues, by name.
    """

    def __init__(self, clock: IReactorTime, timeout_seconds: float = DEFAULT_TIMEOUT_SECONDS) -> None:
        self.clock = clock
        self.timeout_seconds = timeout_seconds
        self.all: dict[str, FairQueue] = {}


class Turn:
    """
    A share of a queue's capacity. It is released by :meth:`release`, or at the end of a ``with`` block.

    :ivar cost: the capacity that it holds, including ``overdraft``.
    :ivar has_waited: whether it was not granted at once.
    :ivar moved_bytes: the holder adds to this whenever it makes progress that does not involve its client.
    """

    def __init__(self, queue: FairQueue, lane: _Lane, cost: int, requester: Requester | None) -> None:
        self.lane = lane
        self.cost = cost
        self.overdraft = 0
        self.has_waited = False
        self.moved_bytes = 0
        self._queue = queue
        self._requester = requester
        self._seen_bytes = 0

    def __enter__(self) -> Turn:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Return the share. A second call does nothing."""
        self._queue.release(self)

    def has_moved(self) -> bool:
        """Return whether there was progress since the previous call."""
        caller = None if self._requester is None else self._requester.caller
        seen_bytes = self._seen_bytes
        self._seen_bytes = self.moved_bytes + (0 if caller is None else caller.moved_bytes())
        return self._seen_bytes != seen_bytes


@dataclass(eq=False)
class _Waiter:
    """
    A request for capacity.

    :param turn: the turn that wants to grow by ``cost``, or ``None`` for a new request.
    :param requester: the request that is waiting. Without one, nobody would hear of a refusal, so there is none.
    """

    lane: _Lane
    cost: int
    since: float
    requester: Requester | None = None
    turn: Turn | None = None
    granted: Deferred[Turn] = field(init=False)


class FairQueue:
    """
    The accounts of one resource.

    :param name: the queue's name in metrics and findings.
    :param what: the resource in a refusal, such as "memory for transfers".
    :param ceiling: returns the use up to which a client that has a number of turns gets another. By default, all
        clients can use the whole capacity.
    :param max_waiting: the number of one client's requests that may wait, instead of the usual limits.
    :ivar used: the capacity in use, without the overdraft.
    :ivar waiting: the number of waiting requests, including turns that want to grow.
    :ivar waiting_since: the time since which that number has not been zero, if it is not.
    :ivar refusals: the number of requests that were ever refused.
    """

    def __init__(
        self,
        queues: Queues,
        name: str,
        what: str,
        capacity: int,
        ceiling: Callable[[Client, int], int] | None = None,
        max_waiting: int | None = None,
    ) -> None:
        queues.all[name] = self
        self._max_waiting = max_waiting
        self.capacity = capacity
        self.used = self.waiting = self.refusals = 0
        self.waiting_since: float | None = None
        self._queues = queues
        self._what = what
        self._ceiling = ceiling or (lambda _client, _turns: self.capacity)
        self._overdraft = 0
        self._turns: dict[Client, set[Turn]] = {}
        self._counts: Counter[_Lane] = Counter()
        self._new: dict[_Lane, deque[_Waiter]] = {}
        """The new requests by lane. Like the following collections, it has no empty entries."""
        self._ranks: dict[_Rank, dict[_Lane, None]] = {}
        """The same lanes by rank, each in the order in which they are served."""
        self._growing: dict[_Lane, deque[_Waiter]] = {}
        self._progress_at: dict[Client, float] = {}
        """The time of the latest progress of waiting clients."""
        self._check: IDelayedCall | None = None
        self._is_serving = False

    @property
    def has_growing(self) -> bool:
        """Whether any turn is waiting to grow."""
        return bool(self._growing)

    async def acquire(self, client: Client, cost: int = 1, direction: str = "", may_wait: bool = True) -> Turn:
        """
        Wait for a turn on behalf of the current request. The wait can be cancelled.

        :param direction: keeps a client that uploads what it is downloading from blocking itself.
        :param may_wait: false for work that others may be waiting for. It exceeds the capacity if necessary.
        :raises callfs.errors.ServerBusy: the queue has stalled, the client has left, or too many of its requests
            are waiting already.
        """
        lane, requester = (client, direction), requesters.current()
        if not may_wait or (not self.waiting and self._has_room(lane, cost)):
            return self._grant(lane, cost, requester)
        granted = self._enqueue(lane, cost, requester)
        has_waited = not granted.called
        turn = await requesters.queued(granted, requester)
        turn.has_waited = has_waited
        if requester is not None:
            try:
                requester.check_present()
            except ServerBusy:
                turn.release()
                raise
        return turn

    def would_admit(self, client: Client, cost: int = 1, direction: str = "") -> bool:
        """Return whether nobody is waiting, and there is room for a turn."""
        return not self.waiting and self._has_room((client, direction), cost)

    def release(self, turn: Turn) -> None:
        """See :meth:`Turn.release`."""
        client = turn.lane[0]
        if turn not in self._turns.get(client, ()):
            return
        if self.waiting and turn.has_moved():
            self._progress_at[client] = self._queues.clock.seconds()
        self._turns[client].remove(turn)
        if not self._turns[client]:
            del self._turns[client]
        self._count_turn(turn.lane, -1)
        self.shrink(turn, 0)

    def shrink(self, turn: Turn, cost: int) -> None:
        """Reduce the cost of a turn to at most what it was before it last grew."""
        self._overdraft -= turn.overdraft
        change = cost - (turn.cost - turn.overdraft)
        turn.cost, turn.overdraft = cost, 0
        self.add_use(change)

    def grow(self, turn: Turn, cost: int) -> Deferred[Turn]:
        """Raise the cost of a turn as soon as there is room. The wait can be cancelled."""
        waiter = _Waiter(turn.lane, cost - turn.cost, self._queues.clock.seconds(), turn=turn)
        self._growing.setdefault(turn.lane, deque()).append(waiter)
        return self._start_waiting(waiter)

    def force(self, turn: Turn, cost: int) -> None:
        """Raise the cost of a turn now, beyond the capacity if necessary."""
        self.used += cost - turn.cost
        turn.cost = cost

    def add_use(self, change: int) -> None:
        """Account for capacity that is used or returned without a turn."""
        self.used += change
        if self.waiting:
            self._serve()

    def refuse_all(self, reason: str) -> None:
        """Refuse the new requests that are waiting, so that their clients hear why."""
        self._refuse([waiter for waiters in self._new.values() for waiter in waiters], reason)

    # Waiting.

    def _enqueue(self, lane: _Lane, cost: int, requester: Requester | None) -> Deferred[Turn]:
        limit = self._max_waiting or (MAX_WAITING_PER_VISITOR if lane[0].kind == "visitor" else MAX_WAITING)
        if requester is not None and len(self._new.get(lane, ())) >= limit:
            self.refusals += 1
            reason = f"{limit} of your requests are already waiting for {self._what}"
            return fail(ServerBusy(f"the server is busy: {reason}; send fewer at once"))
        if lane not in self._new:
            self._new[lane] = deque()
            self._add_to_rank(lane)
        waiter = _Waiter(lane, cost, self._queues.clock.seconds(), requester)
        self._new[lane].append(waiter)
        return self._start_waiting(waiter)

    def _start_waiting(self, waiter: _Waiter) -> Deferred[Turn]:
        granted = waiter.granted = Deferred(lambda _: self._leave(waiter))
        if not self.waiting:
            self.waiting_since = waiter.since
            self._check = self._queues.clock.callLater(_CHECK_SECONDS, self._refuse_stalled)
        self.waiting += 1
        self._serve()
        return granted

    def _leave(self, waiter: _Waiter) -> None:
        self._remove(waiter)
        self._serve()

    def _remove(self, waiter: _Waiter) -> Deferred[Turn]:
        """Take a waiter out of the queue, and return the Deferred that it waits for."""
        lanes, lane = self._new if waiter.turn is None else self._growing, waiter.lane
        lanes[lane].remove(waiter)
        if not lanes[lane]:
            del lanes[lane]
            if waiter.turn is None:
                self._remove_from_rank(lane)
        self.waiting -= 1
        if not self.waiting and self._check is not None:
            self._check.cancel()
            self._check = self.waiting_since = None
            self._progress_at.clear()
        return waiter.granted

    def _refuse_stalled(self) -> None:
        clock, timeout_seconds = self._queues.clock, self._queues.timeout_seconds
        self._check = clock.callLater(_CHECK_SECONDS, self._refuse_stalled)
        now = clock.seconds()
        clients = {client for client, _ in self._new}
        self._progress_at = {client: self._latest_progress(client, now) for client in clients}
        stalled = [
            waiter
            for (client, _), waiters in self._new.items()
            if now - self._progress_at[client] >= timeout_seconds
            for waiter in waiters
            if now - waiter.since >= timeout_seconds
        ]
        self._refuse(stalled, f"it has no free {self._what}")

    def _refuse(self, waiters: list[_Waiter], reason: str) -> None:
        for waiter in waiters:
            if _can_be_refused(waiter) and not waiter.granted.called:  # one refusal can end or admit others
                self.refusals += 1
                self._remove(waiter).errback(ServerBusy(f"the server is busy: {reason}; try again later"))
        self._serve()

    def _latest_progress(self, client: Client, now: float) -> float:
        moved = sum(turn.has_moved() for turn in self._turns.get(client, ()))
        return now if moved else self._progress_at.get(client, float("-inf"))

    # Serving.

    def _lane_ceiling(self, lane: _Lane) -> int:
        return self._ceiling(lane[0], self._counts[lane])

    def _has_room(self, lane: _Lane, cost: int) -> bool:
        # The first turn is granted whatever its cost, because no release would end its wait.
        return self.used + cost <= self._lane_ceiling(lane) or not self._turns

    def _serve(self) -> None:
        if self._is_serving:
            return  # a turn has ended without waiting, and the loop below continues
        self._is_serving = True
        try:
            while (waiter := self._next_waiter()) is not None:
                granted = self._remove(waiter)
                turn = waiter.turn
                if turn is None:
                    turn = self._grant(waiter.lane, waiter.cost, waiter.requester)
                else:
                    self._grant_growth(turn, waiter.cost)
                granted.callback(turn)
        finally:
            self._is_serving = False

    def _next_waiter(self) -> _Waiter | None:
        wanted_ceiling = 0  # the capacity up to this is kept for the waiters that were passed over
        for lane, waiters in self._growing.items():
            if self._has_room(lane, waiters[0].cost) or self._has_overdraft(waiters[0].cost):
                return waiters[0]
            wanted_ceiling = max(wanted_ceiling, self._lane_ceiling(lane))
        for rank in sorted(self._ranks):
            lane = next(iter(self._ranks[rank]))
            if (ceiling := self._lane_ceiling(lane)) > wanted_ceiling:
                if self._has_room(lane, self._new[lane][0].cost):
                    return self._new[lane][0]
                wanted_ceiling = ceiling
        return None

    def _has_overdraft(self, cost: int) -> bool:
        return not self._overdraft or self._overdraft + cost <= self.capacity // _OVERDRAFT_SHARE

    def _grant(self, lane: _Lane, cost: int, requester: Requester | None) -> Turn:
        turn = Turn(self, lane, cost, requester)
        self.used += cost
        self._turns.setdefault(lane[0], set()).add(turn)
        self._count_turn(lane, 1)
        if self.waiting:
            self._progress_at[lane[0]] = self._queues.clock.seconds()
        return turn

    def _grant_growth(self, turn: Turn, cost: int) -> None:
        if self._has_room(turn.lane, cost):
            self.used += cost
        else:
            turn.overdraft = cost
            self._overdraft += cost
        turn.cost += cost
        if turn.lane in self._growing:
            self._growing[turn.lane] = self._growing.pop(turn.lane)  # the other lanes are next

    def _count_turn(self, lane: _Lane, change: int) -> None:
        is_waiting = lane in self._new
        if is_waiting:
            self._remove_from_rank(lane)
        self._counts[lane] += change
        if not self._counts[lane]:
            del self._counts[lane]
        if is_waiting:
            self._add_to_rank(lane)

    def _rank(self, lane: _Lane) -> _Rank:
        return self._counts[lane], -self._lane_ceiling(lane)

    def _add_to_rank(self, lane: _Lane) -> None:
        self._ranks.setdefault(self._rank(lane), {})[lane] = None

    def _remove_from_rank(self, lane: _Lane) -> None:
        rank = self._rank(lane)
        del self._ranks[rank][lane]
        if not self._ranks[rank]:
            del self._ranks[rank]


def _can_be_refused(waiter: _Waiter) -> bool:
    return waiter.requester is not None and not waiter.requester.is_answered
