"""The locks of the further processes of a node."""

from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable, ResourceLocked
from callfs.locks.interfaces import QUOTA_PREFIX, ILockService
from callfs.locks.local import LocalLocks
from callfs.locks.shared import LocalWorkerLocks, SharedLocks, WorkerLockHandler
from tests.contract.locks import WAIT_SECONDS, LockServiceContract
from tests.support.channels import immediate_channel_to


class SharedLocksTests(LockServiceContract, TestCase):
    """The main process's locks, from another process, keep the port's promises."""

    provider = SharedLocks

    def make_locks(self) -> ILockService:
        self.clock = Clock()
        self.service = LocalLocks(self.clock)
        return self.process()[0]

    def process(self) -> tuple[SharedLocks, WorkerLockHandler]:
        """One more process, as both sides see it."""
        held = WorkerLockHandler(self.service)
        return SharedLocks(immediate_channel_to(held.handlers).call), held

    async def let_pass(self, seconds: float) -> None:
        self.clock.advance(seconds)

    async def test_between_processes(self: Any) -> None:
        """What one process holds no other gets, until it is released."""
        other, _ = self.process()
        leases = await self.locks.acquire(("/a",), 0)
        await self.assertFailure(other.acquire(("/a",), 0), ResourceLocked)
        waiting = other.acquire(("/a",), WAIT_SECONDS)
        await self.release(leases)
        await self.release(await waiting)

    async def test_of_a_dead_process(self: Any) -> None:
        """All that a dead process held, or waited for, is free at once."""
        other, its_locks = self.process()
        held = await self.locks.acquire(("/a",), 0)
        await other.acquire(("/b", "/c"), 0)
        waiting = other.acquire(("/a",), WAIT_SECONDS)
        waiting.addErrback(lambda _: None)
        await its_locks.release_all()
        await self.release(held)
        await self.release(await self.locks.acquire(("/a", "/b", "/c"), 0))
        assert self.service._locks == {}

    async def test_no_answer_from_the_server(self: Any) -> None:
        """That the server of the locks is away is told as it is."""

        def away(*_: object) -> Deferred[Any]:
            return fail(MetadataUnavailable("the server is away"))

        for method in ("acquire", "check"):
            self.patch(self.service, method, away)
        locks, _ = self.process()
        for asked in (locks.acquire(("/a",), 0), locks.check()):
            error = await self.assertFailure(asked, MetadataUnavailable)
            assert error.message == "the server is away"


class LocalWorkerLocksTests(LockServiceContract, TestCase):
    """The locks of a worker with ``dlm.type: local``."""

    provider = LocalWorkerLocks

    def make_locks(self):
        self.clock = Clock()
        self.service = LocalLocks(self.clock)
        return self.worker()

    def worker(self):
        channel = immediate_channel_to(WorkerLockHandler(self.service).handlers)
        return LocalWorkerLocks(LocalLocks(self.clock), SharedLocks(channel.call))

    async def let_pass(self, seconds):
        self.clock.advance(seconds)

    async def test_a_quota_lock_excludes_all_processes_until_its_worker_stops(self):
        keys = (QUOTA_PREFIX + "@alice",)
        await self.locks.acquire(keys, 0)
        for other in (self.worker(), self.service):
            await self.assertFailure(other.acquire(keys, 0), ResourceLocked)
        await self.locks.close()
        await self.release(await self.worker().acquire(keys, 0))

    async def test_a_path_lock_does_not_involve_the_main_process(self):
        await self.locks.acquire(("/a",), 0)
        await self.release(await self.service.acquire(("/a",), 0))
