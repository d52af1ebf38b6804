"""A Redis store of an older format becomes one of today's, whole, whatever ends the upgrade."""

import re
import signal
import sys

import msgspec
from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.export_format import Record
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable
from callfs.metadata.redis.store import RedisStore
from callfs.model import LocalPlacement, S3Placement
from tests.contract.metadata_base import failure
from tests.metadata.redis.binding import OwnServerBinding
from tests.metadata.redis.older import make_older
from tests.support.commands import ADMIN, Commands
from tests.support.forking import run
from tests.support.redis import DURABLE
from tests.support.stored import FORMAT_2, load_redis

STORE = "test:{fs}:store"
PATHS = "test:{fs}:paths"
OLD_KEY = re.compile(r"test:\{fs\}:(paths|blobs|blobs:local|[ic]:[0-9a-f]{32})")
PLACES = (LocalPlacement("node-1"), LocalPlacement("node-2"), S3Placement())
KILLED = """
import os, signal, sys
from twisted.internet import reactor, task
from callfs.migrations.redis import upgrade
from callfs.metadata.redis.store import RedisStore
from callfs.redis.access import RedisAccess

left = int(sys.argv[2])

def decode_reply(reply):
    global left
    left -= 1
    if left == 0:
        os.kill(os.getpid(), signal.SIGKILL)
    return real(reply)

real, upgrade.decode_reply = upgrade.decode_reply, decode_reply
store = RedisStore(
    RedisAccess(sys.argv[1]), reactor=reactor, token_bytes=os.urandom, op_timeout_seconds=20, pool_size=1,
    key_prefix="test:",
)
task.react(lambda reactor: store.open())
"""


async def held(store: IMetadataStore) -> list[bytes]:
    """What a store gives out, in no order."""
    records: list[Record] = []
    await store.export(records.extend)
    return sorted(map(msgspec.json.encode, records))


class UpgradeTests(OwnServerBinding, TestCase):
    """Stores whose upgrade takes several steps."""

    async def older(self, form: int, files: int = 1200, **options: str) -> list[bytes]:
        """A store of an older format on a server of its own; what is in it."""
        self.started(**options)
        store, make = self.redis_store("test:"), Commands()
        await store.open()
        blobs = [make.replicated_blob(PLACES[n % 3], PLACES[(n + 1) % 3]) for n in range(files)]
        creating = [make.create(f"/d/{n % 7}/{n}", blob=blob) for n, blob in enumerate(blobs)]
        # In one burst, the commands would conflict with each other and share one deadline.
        for command in creating:
            await store.apply(command)
        await store.apply(make.create("/d/3/theirs", "bob", headers={"Cache-Control": "no-store"}))
        await store.apply(make.remove("/d/0/0"))
        linked = await store.get("/d/1/1")
        assert linked is not None
        await store.apply(make.issue_link(linked))
        found = await held(store)
        await make_older(self.server, "test:", store, form)
        await store.close()
        return found

    async def assert_whole(self, store: RedisStore, expected: list[bytes]) -> None:
        """It has what it had, holds together, and nothing of the old format is left."""
        assert await held(store) == expected
        assert await store.verify() == []
        assert not [key for key in self.server.all_keys() if OLD_KEY.fullmatch(key)]

    def assert_older_versions_are_refused(self, store_id: str) -> None:
        """Each script of an older version begins with a look at one of these."""
        assert store_id not in self.server.command("HMGET", STORE, "fs_id", "store_id", "identity", "id")

    def opening(self) -> Deferred[RedisStore]:
        """A store that is being opened."""
        return Deferred.fromCoroutine(self.opened("test:"))

    async def test_two_nodes_at_once(self) -> None:
        """They take the steps together, from both older formats, and what comes next works."""
        for form in (1, 2):
            expected = await self.older(form)
            one, other = await gatherResults([self.opening(), self.opening()])
            assert one.store_id == other.store_id
            assert not one.was_empty
            self.assert_older_versions_are_refused(one.store_id)
            await self.assert_whole(one, expected)
            make = Commands(2)
            assert (await other.apply(make.move("/d", "/e", principal=ADMIN))).inode.path == "/e"
            assert await one.get("/e/3/theirs") is not None

    async def test_a_daemon_of_format_3(self) -> None:
        """Its scripts no longer find the store's identity."""
        load_redis(self.started(), FORMAT_2)
        store_id = self.server.command("HGET", "callfs:{fs}:store", "store_id")
        assert (await self.opened("callfs:")).store_id == store_id
        assert store_id not in self.server.command("HMGET", "callfs:{fs}:store", "fs_id", "store_id", "id")
        assert self.server.command("HGET", "callfs:{fs}:store", "format") == "9"
        assert not [key for key in self.server.all_keys() if re.search(":(replications|q:)", key)]

    async def test_killed_at_any_step(self) -> None:
        """Who comes after a node that was killed goes on, and meanwhile no older version is answered."""
        expected = await self.older(2)
        store_id = self.server.command("HGET", STORE, "identity")
        done = []
        for step in (4, 6, 7, 8, 1, 4):
            child = run([sys.executable, "-c", KILLED, self.server.address, str(step)])
            assert child.returncode == -signal.SIGKILL, child.stderr
            self.assert_older_versions_are_refused(store_id)
            done.append((self.server.command("HGET", STORE, "upgraded"), self.server.command("ZCARD", PATHS)))
        assert len(set(done)) > 3
        await self.assert_whole(await self.opened("test:"), expected)

    async def test_a_server_that_is_killed(self) -> None:
        """The upgrade goes on as soon as the server is there again."""
        expected = await self.older(2, **DURABLE)
        for name, gone in (("upgraded", False), ("upgrading", True)):
            opening = self.opening()
            while (self.server.command("HGET", STORE, name) is None) != gone:
                await deferLater(reactor, 0.001)
            self.server.kill()
            self.server.start()
            await opening
        await self.assert_whole(await self.opened("test:"), expected)

    async def test_a_full_memory(self) -> None:
        """The operator is told what to do, and then the upgrade goes on where it was."""
        expected = await self.older(2)
        used = int(self.server.command("INFO", "memory").split("used_memory:")[1].split()[0])
        self.server.configure(maxmemory_policy="noeviction", maxmemory=str(used + 300_000))
        refusal = await failure(self.redis_store("test:").open(), MetadataUnavailable)
        assert "CONFIG SET maxmemory" in str(refusal)
        self.server.configure(maxmemory="0")
        await self.assert_whole(await self.opened("test:"), expected)

    async def test_a_full_server_of_format_7(self) -> None:
        """It is upgraded, so that files can be deleted."""
        load_redis(self.started(), FORMAT_2.with_name("format-7") / "plain")
        self.server.configure(maxmemory_policy="noeviction", maxmemory="1")
        assert await (await self.opened("callfs:")).get("/") is not None

    async def test_a_tool_that_only_looks(self) -> None:
        """Nothing is upgraded beside a daemon that doesn't know the new format."""
        await self.older(1, files=2)
        assert "older format" in await self.refused(read_only=True)
        assert self.server.command("HGET", STORE, "format") == "1"

    async def test_a_damaged_store(self) -> None:
        """What a path leads to is missing: the upgrade says so, however often, and leaves the old keys."""
        await self.older(2, files=2)
        count = self.server.command("ZCARD", PATHS)
        self.server.command("ZADD", PATHS, 0, "/lost\0" + "5" * 32)
        for _ in range(2):
            refusal = await failure(self.redis_store("test:").open(), StoreUnusable)
            assert "/lost" in str(refusal)
        assert self.server.command("ZCARD", PATHS) == count + 1
