"""Rate limits that several processes count together."""

import multiprocessing
import os
from collections.abc import Iterator

import pytest

from callfs.daemon.workers.rate_limits import SharedRateLimiter, shared_tables

PROCESSES = 3
REQUESTS = 200


@pytest.fixture
def tables() -> Iterator[int]:
    """The file with the tables of two limits."""
    descriptor = shared_tables(2)
    yield descriptor
    os.close(descriptor)


def test_one_bucket_for_all(tables: int) -> None:
    """What a client does at one process counts at every other, as the rate limit in one process does."""
    first, second = (SharedRateLimiter(10, 5, descriptor=tables, table=0) for _ in range(2))
    assert [limiter.take("a", 100.0) for limiter in (first, second) * 2] == [0.0] * 4
    assert first.take("a", 100.0) == 0.0
    assert second.take("a", 100.0) == pytest.approx(0.1)
    assert second.take("b", 100.0) == 0.0
    assert first.take("a", 100.1) == 0.0
    first.refund("a")
    assert second.take("a", 100.1) == 0.0
    assert second.take("a", 100.1) > 0


def test_limits_have_tables_of_their_own(tables: int) -> None:
    """A client that one limit refuses is new to another."""
    limits = [SharedRateLimiter(1, 1, descriptor=tables, table=table) for table in range(2)]
    assert [limit.take("a", 5.0) for limit in limits] == [0.0, 0.0]
    assert all(limit.take("a", 5.0) > 0 for limit in limits)


def test_many_clients(tables: int) -> None:
    """Clients that are forgotten are forgiven, and none is taken for another."""
    limiter = SharedRateLimiter(1, 1, descriptor=tables, table=1)
    assert all(limiter.take(f"client {number}", 5.0) == 0.0 for number in range(30_000))


def count(limiter: SharedRateLimiter, passed: multiprocessing.SimpleQueue[int]) -> None:
    """In a process: how many of many requests pass."""
    passed.put(sum(limiter.take("a", 5.0) == 0.0 for _ in range(REQUESTS)))


def test_no_request_is_counted_twice_or_lost(tables: int) -> None:
    """Of simultaneous requests at several processes exactly the burst passes."""
    limiter = SharedRateLimiter(1, REQUESTS, descriptor=tables, table=0)
    forking = multiprocessing.get_context("fork")
    passed: multiprocessing.SimpleQueue[int] = forking.SimpleQueue()
    processes = [forking.Process(target=count, args=(limiter, passed)) for _ in range(PROCESSES)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    assert sum(passed.get() for _ in processes) == REQUESTS
