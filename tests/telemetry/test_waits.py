"""The accounts of a request's waits."""

from contextvars import copy_context

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from callfs.runtime import requesters
from callfs.runtime.fair_queue import FairQueue, Queues
from callfs.telemetry.waits import Cause, Waits, counted, detach


def as_request(waits, function, *arguments):
    context = copy_context()
    context.run(waits.enter)
    return context.run(function, *arguments)


def test_overlapping_waits_count_once():
    clock = Clock()
    waits = Waits(clock.seconds)
    with waits.of(Cause.STORAGE):
        clock.advance(1)
        first, second = (as_request(waits, counted, Cause.METADATA, Deferred()) for _ in range(2))
        clock.advance(2)
        first.callback(None)
        clock.advance(4)
        second.callback(None)
        with waits.of(Cause.CLIENT):
            clock.advance(8)
    clock.advance(16)
    assert waits.fields() == {"storage_seconds": 1, "metadata_seconds": 6}


def test_a_queue_counts_as_a_turn_even_while_it_lasts():
    clock, client = Clock(), requesters.Client("user", "alice")
    waits, queue = Waits(clock.seconds), FairQueue(Queues(clock), "test", "tests", 1)
    held = Deferred.fromCoroutine(queue.acquire(client)).result
    as_request(waits, Deferred.fromCoroutine, queue.acquire(client))
    clock.advance(3)
    assert waits.fields() == {"turn_seconds": 3}
    held.release()
    clock.advance(3)
    assert waits.fields() == {"turn_seconds": 3}


def test_a_background_job_does_not_count():
    async def job():
        detach()
        await counted(Cause.METADATA, Deferred())

    clock = Clock()
    waits = Waits(clock.seconds)
    as_request(waits, Deferred.fromCoroutine, job())
    clock.advance(1)
    assert waits.fields() == {}
