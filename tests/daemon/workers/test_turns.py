"""Turns that several processes take together."""

from typing import Any

from twisted.internet.task import Clock
from twisted.test.iosim import FakeTransport, IOPump, connect
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.upload_slots import RemoteSlots, WorkerPermits
from callfs.runtime.fair_queue import Queues
from callfs.runtime.requesters import Client
from callfs.storage.upload_slots import LocalSlots


class Worker:
    """A worker's side, and the channel to the main process."""

    def __init__(self, turns: LocalSlots) -> None:
        known = WorkerPermits(turns)
        here, there = Channel({}, lambda: None), Channel(known.handlers, known.lost)
        ends: list[Any] = [here, there]
        transports = [FakeTransport(end, isServer=end is there) for end in ends]  # type: ignore[no-untyped-call]
        self.pump: IOPump = connect(there, transports[1], here, transports[0])  # type: ignore[no-untyped-call]
        self.turns = RemoteSlots(here)
        self.releases: list[Any] = []

    def asks(self, user: str = "alice") -> Any:
        """Ask for a turn; the main process hears of it."""
        asked = self.turns.acquire(Client("user", user)).addCallback(self.releases.append)
        self.pump.flush()  # type: ignore[no-untyped-call]
        return asked

    def gives_back(self) -> None:
        """End a turn."""
        self.releases.pop()()
        self.pump.flush()  # type: ignore[no-untyped-call]

    def dies(self) -> None:
        """Its end of the channel closes."""
        self.pump.server.connectionLost(None)


class Tests(SynchronousTestCase):
    def test_counted_together(self) -> None:
        """Whoever has a turn, the node has no more than it may have; the next is that of who waited longest."""
        node = LocalSlots(Queues(Clock()), 2)
        first, second = Worker(node), Worker(node)
        self.successResultOf(first.asks())
        self.successResultOf(second.asks())
        waiting = second.asks()
        self.assertNoResult(waiting)
        first.gives_back()
        second.pump.flush()  # type: ignore[no-untyped-call]
        self.successResultOf(waiting)
        assert node.queue.used == 2

    def test_given_up(self) -> None:
        """A turn that came too late is the next one's."""
        node = LocalSlots(Queues(Clock()), 1)
        first, second = Worker(node), Worker(node)
        self.successResultOf(first.asks())
        second.asks().addErrback(lambda _: None).cancel()
        first.gives_back()
        second.pump.flush()  # type: ignore[no-untyped-call]
        assert node.queue.used == 0

    def test_lost(self) -> None:
        """What a worker had, or waited for, is free when it has died."""
        node = LocalSlots(Queues(Clock()), 2)
        first, second = Worker(node), Worker(node)
        for _ in range(3):
            first.asks().addErrback(lambda _: None)
        first.dies()
        assert node.queue.used == 0
        self.successResultOf(second.asks())

    def test_clients_take_turns(self) -> None:
        worker = Worker(node := LocalSlots(Queues(Clock()), 2))
        *_, third = [worker.asks() for _ in range(3)]
        other = worker.asks("bob")
        worker.gives_back()
        self.successResultOf(other)
        third.addErrback(lambda _: None).cancel()
        worker.pump.flush()  # type: ignore[no-untyped-call]
        assert node.queue.waiting == 0
