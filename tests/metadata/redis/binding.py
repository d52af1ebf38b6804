"""Opens Redis stores for trial's test cases."""

import itertools
from collections.abc import Callable
from typing import Any, ClassVar

import pytest
from twisted.internet import reactor
from twisted.logger import capturedLogs

from callfs.metadata.interfaces import IMetadataStore, StoreUnusable
from callfs.metadata.redis.store import RedisStore
from callfs.redis.access import RedisAccess
from tests.contract.metadata_base import failure
from tests.support.commands import Commands
from tests.support.redis import RedisServer
from tests.support.rewinds import redis_checkpoint

_numbers = itertools.count()


@pytest.mark.redis
class RedisBinding:
    """
    To be mixed, first, with trial's ``TestCase``: one server for a class, keys of its own for each store.

    :cvar server_options: lines of the server's configuration.
    """

    server_options: ClassVar[dict[str, str]] = {}
    server: ClassVar[RedisServer]
    timeout = 100
    prefix: str | None = None
    addCleanup: Callable[..., None]

    @classmethod
    def setUpClass(cls) -> None:
        """Start the server."""
        cls.server = RedisServer(**cls.server_options).start()

    @classmethod
    def tearDownClass(cls) -> None:
        """End it."""
        cls.server.stop()

    def redis_store(self, prefix: str, address: str | None = None, **options: Any) -> RedisStore:
        """A store that isn't open yet."""
        number = next(_numbers)
        given: dict[str, Any] = {
            "token_bytes": Commands(number).token_bytes,
            "op_timeout_seconds": 20.0,
            "pool_size": 4,
            "key_prefix": prefix,
        }
        way = {name: options.pop(name) for name in ("username", "password", "tls", "ca_file") if name in options}
        access = RedisAccess(address or self.server.address, **way)
        return RedisStore(access, reactor=reactor, **(given | options))

    async def opened(self, prefix: str, **options: Any) -> RedisStore:
        """A store that is closed with the test."""
        store = self.redis_store(prefix, **options)
        await store.open()
        self.addCleanup(store.close)
        return store

    async def open_store(self) -> IMetadataStore:
        """An empty store with keys of its own."""
        prefix = f"test-{next(_numbers)}:"
        if self.prefix is None:
            self.prefix = prefix
        return await self.opened(prefix)

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that takes the first store back to its present state."""
        return redis_checkpoint(self.server, self.prefix)

    async def open_other(self) -> IMetadataStore:
        """Another client of the first store."""
        assert self.prefix is not None
        return await self.opened(self.prefix)


class OwnServerBinding(RedisBinding):
    """The same with a server for each test, which starts it."""

    @classmethod
    def setUpClass(cls) -> None:
        """No common server."""

    @classmethod
    def tearDownClass(cls) -> None:
        """No common server."""

    def started(self, **options: str) -> RedisServer:
        """A server that ends with the test."""
        type(self).server = RedisServer(**options).start()
        self.addCleanup(self.server.stop)
        return self.server

    async def refused(self, **options: Any) -> str:
        """Why a store can't be opened."""
        return str(await failure(self.redis_store("test:", **options).open(), StoreUnusable))

    async def events(self) -> dict[str, dict[str, Any]]:
        """What is logged while a store opens, by its event's name."""
        with capturedLogs() as logged:
            await self.opened("test:")
        return {event["event"]: event for event in logged if "event" in event}
