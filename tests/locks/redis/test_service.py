"""Locks in a real Redis server."""

import secrets
from typing import ClassVar

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.locks.interfaces import ILockService
from callfs.locks.redis.service import RedisLocks
from callfs.redis.access import RedisAccess
from callfs.runtime.deferreds import returns_deferred
from tests.contract.locks import LockServiceContract
from tests.support.clock import IdleClock
from tests.support.redis import RedisServer


@pytest.mark.redis
class RedisLocksTests(LockServiceContract, TestCase):
    """The locks in Redis keep the port's promises."""

    provider = RedisLocks
    server: ClassVar[RedisServer]
    timeout = 60

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = RedisServer().start()

    @classmethod
    def tearDownClass(cls) -> None:
        cls.server.stop()

    def make_locks(self) -> ILockService:
        self.clock = IdleClock()
        locks = RedisLocks(
            RedisAccess(self.server.address),
            reactor=reactor,
            token_bytes=secrets.token_bytes,
            key_prefix=f"{secrets.token_hex(4)}:",
            clock=self.clock,
        )
        locks._pool.run_idempotent = self.clock.tracked(returns_deferred(locks._pool.run_idempotent))
        self.addCleanup(locks.close)
        return locks

    async def let_pass(self, seconds: float) -> None:
        await self.clock.advance_stepwise(seconds)
