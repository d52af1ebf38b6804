"""
A model of a process's queue for transfers, with clients that arrive, stall, pause and leave at seeded times.

It checks rules of the manual from the outside: by what each request experiences, and by the memory in use.
"""

import random
from collections import Counter

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock, deferLater
from twisted.python.failure import Failure

from callfs.errors import ServerBusy
from callfs.runtime.downloads import SLICE_SECONDS, Suspendable, Suspension
from callfs.runtime.fair_queue import Queues
from callfs.runtime.requesters import PATIENCE_SECONDS, Client, ClientLeft, Requester
from callfs.runtime.transfer_memory import FEW_TRANSFERS, TRANSFER_BYTES, TransferMemory
from tests.model.seeds import chosen_seeds

LIMIT = 32 * TRANSFER_BYTES
TIMEOUT = 5.0
STEP = 0.05
LATENESS = 1.2
"""The queue samples progress and connections, so it may act this much later."""
CLIENTS = [
    *(Client("user", name) for name in ("app", "bob")),
    *(Client("delegate", "app", str(number)) for number in range(8)),
    *(Client("visitor", "", str(number)) for number in range(3)),
]


class Transfer:
    """One request, which is also its own connection."""

    def __init__(self, world, client, direction, cost, steps):
        self.world, self.identity, self.direction, self.cost, self.steps = world, client, direction, cost, steps
        self.arrived_at = world.clock.seconds()
        self.left_at = self.turn = self.outcome = self.resuming_since = None
        self.moved = 0
        self.work = Deferred.fromCoroutine(self.run())

    def client(self):
        return self.identity

    def has_left(self):
        return self.left_at is not None

    def moved_bytes(self):
        return self.moved

    @property
    def is_waiting(self):
        return self.turn is None and self.outcome is None

    async def run(self):
        world = self.world
        requester = Requester(world.clock, self)
        requester.enter()
        try:
            with await world.memory.reserve(self.identity, self.direction, self.cost) as self.turn:
                world.check_admission(self)
                requester.is_answered = True
                await (self.upload() if self.direction == "upload" else self.download())
            self.outcome = "finished"
        except ClientLeft:
            self.outcome = "dropped"
            world.dropped_at[self.identity] = world.clock.seconds()
            assert self.has_left()
            assert world.clock.seconds() - self.arrived_at > PATIENCE_SECONDS
        except ServerBusy:
            self.outcome = "refused"
            assert world.stalled_seconds(self) >= TIMEOUT - LATENESS
        except CancelledError:
            self.outcome = "reset"
        finally:
            requester.end()

    def move(self):
        self.moved += 100_000
        self.world.moved_at[self.identity] = self.world.clock.seconds()

    async def upload(self):
        for seconds in self.steps:
            await deferLater(self.world.clock, seconds)
            self.move()

    async def download(self):
        world = self.world
        source = Suspendable(lambda: Suspension.KEPT_OPEN, self.moved_bytes)
        with world.memory.downloads.track(self.turn, source) as download:
            for seconds in self.steps:
                await download.wait_for_client(deferLater(world.clock, seconds))
                self.move()
                world.events["resumed"] += download.is_suspended
                self.resuming_since = world.clock.seconds() if download.is_suspended else None
                await download.resume()
                self.resuming_since = None
                assert self.turn.cost == self.cost


class World:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.clock = Clock()
        self.memory = TransferMemory(Queues(self.clock, TIMEOUT), LIMIT, max_suspended=40)
        self.transfers = []
        self.moved_at = {}
        self.dropped_at = {}
        """A request can be dropped at the moment of its admission, which counts as progress."""
        self.events = Counter()

    def arrive(self):
        chance = self.chance
        client, direction = chance.choice(CLIENTS), chance.choice(("upload", "download"))
        pause = chance.choice((0.1, 0.1, 0.5, 3.0, 3 * TIMEOUT))
        for _ in range(chance.choice((1, 1, 1, 3, 12))):
            steps = [chance.choice((0.05, pause)) for _ in range(chance.randint(1, 4))]
            self.transfers.append(
                Transfer(self, client, direction, chance.choice((1, 1, 3)) * TRANSFER_BYTES, steps)
            )

    def leave(self):
        transfer = self.chance.choice(self.transfers)
        if transfer.left_at is None:
            transfer.left_at = self.clock.seconds()
            if self.chance.random() < 0.3:
                transfer.work.cancel()

    def turns_of(self, transfer):
        lane = transfer.identity, transfer.direction
        return sum(
            each is not transfer and each.turn is not None and each.turn.cost > 0
            for each in self.transfers
            if (each.identity, each.direction) == lane
        )

    def stalled_seconds(self, transfer):
        return self.clock.seconds() - max(transfer.arrived_at, self.moved_at.get(transfer.identity, 0))

    def ceiling(self, transfer):
        if self.turns_of(transfer) + (transfer.resuming_since is not None) >= FEW_TRANSFERS:
            return LIMIT * 3 // 4
        return LIMIT if transfer.identity.kind == "user" else LIMIT * 7 // 8

    def check_admission(self, admitted):
        now = self.moved_at[admitted.identity] = self.clock.seconds()
        assert not (admitted.has_left() and now - admitted.arrived_at > PATIENCE_SECONDS + STEP / 2)
        ceiling, turns = self.ceiling(admitted), self.turns_of(admitted)
        assert self.memory.used_bytes <= ceiling
        for other in self.transfers:
            if other is admitted or other.outcome is not None or other.has_left():
                continue
            if other.is_waiting and (other.identity, other.direction) == (admitted.identity, admitted.direction):
                assert other.arrived_at >= admitted.arrived_at
            elif other.resuming_since is not None or (other.is_waiting and self.turns_of(other) < turns):
                assert self.ceiling(other) < ceiling, "a transfer was overtaken"

    def check(self):
        now = self.clock.seconds()
        for transfer in self.transfers:
            if transfer.is_waiting:
                since_drop = now - self.dropped_at.get(transfer.identity, 0)
                assert min(self.stalled_seconds(transfer), since_drop) <= TIMEOUT + LATENESS
                if transfer.has_left():
                    assert now <= max(transfer.left_at, transfer.arrived_at + PATIENCE_SECONDS) + LATENESS
            elif transfer.outcome is None and transfer.resuming_since is not None:
                assert now - transfer.resuming_since <= 40 * SLICE_SECONDS
        held = sum(each.turn.cost for each in self.transfers if each.turn is not None)
        assert self.memory.used_bytes <= held <= LIMIT + LIMIT // 8
        for ended in [each for each in self.transfers if each.work.called and not each.work.paused]:
            if isinstance(ended.work.result, Failure):
                ended.work.result.raiseException()
            self.events[ended.outcome] += 1
            self.transfers.remove(ended)

    def run(self, seconds):
        load = self.chance.choice((0.1, 0.3))
        while self.clock.seconds() < seconds or self.transfers:
            if self.clock.seconds() < seconds and self.chance.random() < load:
                self.arrive()
            if self.transfers and self.chance.random() < 0.1:
                self.leave()
            self.clock.advance(STEP)
            self.check()
            assert self.clock.seconds() < 20 * seconds, "the transfers do not end"
        queue = self.memory.queue
        assert (queue.used, queue.waiting, self.memory.downloads.suspended) == (0, 0, 0)
        assert not self.clock.getDelayedCalls()
        return self.events


@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 400), marks=pytest.mark.full)])
def test_every_wait_ends_and_nobody_is_overtaken(seeds):
    events = Counter()
    for seed in chosen_seeds(seeds):
        print("seed", seed)
        events += World(seed).run(20)
    assert all(events[each] for each in ("finished", "dropped", "refused", "reset", "resumed")), events
