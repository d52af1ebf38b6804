"""What the Redis store says of a server's settings."""

import shlex
from functools import partial

from twisted.trial.unittest import TestCase

from tests.metadata.redis.binding import OwnServerBinding
from tests.support.commands import Commands
from tests.support.redis import DURABLE, RedisServer
from tests.support.waiting import eventually

NO_CONFIG = {"rename_command": 'CONFIG ""'}


def follow(advice: str, server: RedisServer) -> None:
    """Do what a message tells the operator, command by command."""
    for step in advice.split(", then "):
        if step.startswith("redis-cli "):
            assert server.command(*shlex.split(step)[1:]) == "OK"
        else:
            wanted = [word for word in step.split() if ":" in word]
            assert wanted
            eventually(partial(_reports, server, wanted), what=step)


def _reports(server: RedisServer, wanted: list[str]) -> bool:
    return set(wanted) <= set(server.command("INFO", "persistence").split())


class ServerSettingsTests(OwnServerBinding, TestCase):
    """Warnings and refusals, each with a way out that keeps the data."""

    async def test_a_sentinel_is_refused_by_name(self) -> None:
        sentinel = RedisServer().start("--sentinel")
        self.addCleanup(sentinel.stop)
        for db in (0, 1):
            assert "Redis Sentinel" in await self.refused(address=sentinel.address, db=db)

    async def test_a_server_that_deletes_what_may_go(self) -> None:
        """Is used, and it is said what may be lost; not where its memory has no limit."""
        server = self.started(maxmemory_policy="volatile-lru")
        assert "redis_eviction" not in await self.events()
        server.configure(maxmemory="100mb")
        assert (await self.events())["redis_eviction"]["policy"] == "volatile-lru"
        server.configure(maxmemory_policy="noeviction")
        assert "redis_eviction" not in await self.events()

    async def test_a_server_that_throws_away(self) -> None:
        """Eviction of any key would lose files: refused."""
        self.started(maxmemory="100mb", maxmemory_policy="allkeys-lru")
        assert "noeviction" in await self.refused()

    async def test_strong_persistence(self) -> None:
        """With every write synced to the disk there is nothing to warn of."""
        self.started(**DURABLE)
        assert not [name for name in await self.events() if "persistence" in name]

    async def test_weak_persistence(self) -> None:
        """The operator is warned, with the settings that are there."""
        self.started(appendonly="yes", appendfsync="everysec")
        warning = (await self.events())["redis_persistence_weak"]
        assert (warning["appendonly"], warning["appendfsync"]) == ("yes", "everysec")
        assert warning["settings"] == "appendfsync everysec"
        assert warning["log_level"].name == "warn"

    async def test_nothing_synchronised_during_a_rewrite(self) -> None:
        """The setting that switches appendfsync off while a child saves is weak, too."""
        self.started(**DURABLE, no_appendfsync_on_rewrite="yes")
        assert (await self.events())["redis_persistence_weak"]["settings"] == "no-appendfsync-on-rewrite yes"

    async def test_the_advice_keeps_the_data(self) -> None:
        """The warning's commands make a server as Debian has it durable, and lose nothing."""
        server = self.started(save="3600 1")
        store = await self.opened("test:")
        await store.apply(Commands().create("/f"))
        warning = (await self.events())["redis_persistence_weak"]
        follow(warning["commands"], server)
        await store.apply(Commands(2).create("/g"))
        server.kill()
        server.start()
        again = await self.opened("test:")
        assert [inode.path for inode in await again.walk("/")] == ["/f", "/g"]
        assert not [name for name in await self.events() if "persistence" in name]

    async def test_settings_that_cannot_be_read(self) -> None:
        """Without CONFIG the operator is warned that it isn't known when the server synchronises."""
        self.started(**NO_CONFIG, **DURABLE)
        assert "redis_persistence_unknown" in await self.events()

    async def test_no_append_only_file_without_config(self) -> None:
        """INFO tells that there is no append-only file."""
        self.started(**NO_CONFIG)
        assert (await self.events())["redis_persistence_weak"]["settings"] == "appendonly no"

    async def test_eviction_without_config(self) -> None:
        """INFO tells that any key may be deleted: refused."""
        self.started(**NO_CONFIG, maxmemory="100mb", maxmemory_policy="allkeys-lfu")
        assert "noeviction" in await self.refused()
