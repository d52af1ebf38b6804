"""Thread pools and dedicated threads when the system refuses to start another thread."""

import threading
from unittest import mock

import pytest
from twisted.internet import reactor
from twisted.internet.defer import gatherResults
from twisted.internet.threads import deferToThreadPool
from twisted.trial.unittest import TestCase

from callfs.errors import StartupError
from callfs.runtime.threads import ResilientThreadPool, ThreadRunner, WorkerThread

THREADS = 3


def no_threads():
    """Return a context in which starting a thread fails as it does under ``pids.max``."""
    return mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread"))


class ThreadLimitTests(TestCase):
    timeout = 20

    def setUp(self) -> None:
        self.pool = ResilientThreadPool(THREADS, "test")
        self.pool.start()
        self.addCleanup(self.pool.stop)

    async def test_work_continues_and_the_pool_grows_later(self) -> None:
        jobs = ThreadRunner(reactor, self.pool)
        with no_threads():
            work = [jobs.run(int, "1") for _ in range(10)]
            work += [deferToThreadPool(reactor, self.pool, int, "1") for _ in range(10)]
            assert await gatherResults(work) == [1] * 20
        barrier = threading.Barrier(THREADS, timeout=10)
        await gatherResults([jobs.run(barrier.wait) for _ in range(THREADS)])

    async def test_waiting_jobs_get_threads_when_the_limit_lifts(self) -> None:
        jobs, barrier = ThreadRunner(reactor, self.pool), threading.Barrier(THREADS, timeout=10)
        with no_threads():
            work = [jobs.run(barrier.wait) for _ in range(THREADS)]
        await gatherResults([*work, jobs.run(int, "1")], consumeErrors=True)
        assert not self.pool.is_starved

    async def test_a_busy_runner_shares_the_only_thread(self) -> None:
        busy, order, gate = ThreadRunner(reactor, self.pool), [], threading.Event()
        with no_threads():
            work = [busy.run(gate.wait, 10), *(busy.run(order.append, "busy") for _ in range(20))]
            work.append(ThreadRunner(reactor, self.pool).run(order.append, "other"))
            gate.set()
            await gatherResults(work)
        assert order.index("other") <= THREADS

    async def test_a_dedicated_thread_starts_later(self) -> None:
        thread = WorkerThread("test", reactor)
        self.addCleanup(thread.stop)
        with no_threads(), pytest.raises(StartupError, match=r"pids\.max"):
            thread.run(int, "1")
        assert await thread.run(int, "1") == 1
