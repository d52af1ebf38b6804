"""When a download is suspended, and when its content may be closed."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock, deferLater

from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.downloads import SLICE_SECONDS, Suspendable, Suspension
from callfs.runtime.requesters import Client
from callfs.runtime.transfer_memory import TRANSFER_BYTES
from callfs.storage.reopening import Reopening
from tests.support.memory import transfer_memory

MIB = 1 << 20


class Viewer:
    """A client that reads ``step_bytes`` after each pause."""

    def __init__(self, memory, pauses, step_bytes, suspension=Suspension.CLOSED):
        self.acked = self.suspensions = 0
        self.suspension = suspension
        self.done = Deferred.fromCoroutine(self.watch(memory, pauses, step_bytes))

    def suspend(self):
        self.suspensions += 1
        return self.suspension

    async def watch(self, memory, pauses, step_bytes):
        turn = await memory.reserve(Client("user", "alice"), "download")
        with turn, memory.downloads.track(turn, Suspendable(self.suspend, lambda: self.acked)) as download:
            for seconds in pauses:
                await download.wait_for_client(deferLater(memory.downloads.clock, seconds))
                await download.resume()
                self.acked += step_bytes

    def leave(self):
        self.done.addErrback(lambda failure: failure.trap(CancelledError)).cancel()


def run(clock, seconds):
    clock.pump([0.05] * int(seconds * 20))


@pytest.mark.parametrize(
    ("limit", "step_bytes", "suspension", "expected"),
    [
        (100, 4 * MIB, Suspension.CLOSED, 0),
        (2, 4 * MIB, Suspension.CLOSED, 16),
        (2, 64 * 1024, Suspension.KEPT_OPEN, 16),
        (2, 64 * 1024, Suspension.CLOSED, 1),
    ],
    ids=["enough memory", "a player", "a slow reader of a file", "a slow reader of an object"],
)
def test_suspensions_of_one_viewer(limit, step_bytes, suspension, expected):
    clock = Clock()
    viewer = Viewer(transfer_memory(limit * TRANSFER_BYTES, clock), [4] * 16, step_bytes, suspension)
    run(clock, 70)
    assert viewer.done.called
    assert expected - 1 <= viewer.suspensions <= expected


def test_downloads_take_turns_to_resume_while_uploads_hold_the_memory():
    clock = Clock()
    memory = transfer_memory(4 * TRANSFER_BYTES, clock)
    viewers = [Viewer(memory, [2, *[0.05] * 1000], 1000) for _ in range(3)]
    run(clock, 1.9)
    memory.queue.add_use(memory.limit_bytes)
    run(clock, 3 * SLICE_SECONDS)
    assert all(each.acked > 10_000 for each in viewers)
    for each in viewers:
        each.leave()


def test_the_number_of_suspended_downloads_is_limited():
    clock = Clock()
    memory = transfer_memory(8 * TRANSFER_BYTES, clock, max_suspended=2)
    viewers = [Viewer(memory, [100], 0) for _ in range(6)]
    run(clock, 5)
    assert memory.downloads.suspended == 2
    for each in viewers:
        each.leave()
    assert (memory.downloads.suspended, memory.used_bytes, clock.getDelayedCalls()) == (0, 0, [])


@pytest.mark.parametrize(
    ("delay", "is_referenced", "safe_minutes"), [(60, True, 0), (3600, False, 45), (3600, True, 99)]
)
def test_content_is_closed_only_while_it_cannot_be_deleted(delay, is_referenced, safe_minutes):
    clock, blob = Clock(), SimpleNamespace(id="blob")
    context = SimpleNamespace(
        clock=clock,
        background=BackgroundTasks(),
        settings=SimpleNamespace(garbage_delay_seconds=delay),
        metadata=SimpleNamespace(
            get_by_blob=lambda _: succeed(SimpleNamespace(blob=blob) if is_referenced else None)
        ),
    )
    reopening, answers = Reopening(context, blob), []
    for _ in range(99):
        answers.append(reopening.is_safe())
        clock.advance(60)
    assert answers == [True] * safe_minutes + [False] * (99 - safe_minutes)
