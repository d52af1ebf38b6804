"""The node that the daemon builds has every safety guard. Its jobs are not started, so only a guard can react."""

import secrets

import pytest
from twisted.internet import reactor
from twisted.internet.defer import fail, succeed
from twisted.trial.unittest import TestCase

from callfs.backends.peer.client import Recipient
from callfs.daemon.node import build
from callfs.daemon.process import CLOCK
from callfs.daemon.process_model import ProcessModel
from callfs.errors import InsufficientStorage, ServiceUnavailable
from callfs.jobs.purge.early_purge import EarlyPurge
from callfs.jobs.purge.space_requests import Verdict
from callfs.jobs.rewinds.alarm import check_rewind
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.sqlite.store import SqliteStore
from callfs.model import HISTORY_ID
from callfs.runtime.failpoints import no_failpoint
from callfs.runtime.http.errors import ClientClosed
from tests.backends.support import new_folder
from tests.cli.servers import played
from tests.config.support import Folder
from tests.metadata.redis.binding import RedisBinding
from tests.support.commands import ADMIN, Commands

DAY = 86_400
SECOND = 1_000_000


class NodeCase(TestCase):
    def setUp(self):
        self.make = Commands()

    async def open_node(self, settings="", backend=""):
        folder = new_folder(self)
        config = (
            Folder(folder).load(f"backend: {{localfs_root_path: {folder}/blobs, {backend}}}\n{settings}").config
        )
        node = build(config, reactor, lambda: succeed({}), no_failpoint, self.fail, ProcessModel())
        node.pools.start()
        self.addCleanup(node.pools.stop)
        node.disk.root.lock()
        self.addCleanup(node.disk.root.unlock)
        self.addCleanup(node.disk.blobs.close)
        await node.store.open()
        self.addCleanup(node.store.close)
        node.disk.root.adopt(node.store.store_id)
        return node

    def set_history(self, store, path, policy):
        return store.apply(SetDirectory(at=self.make.tick(), principal=ADMIN, path=path, history=policy))


class TestSqlite(NodeCase):
    def open_node(self):
        return super().open_node("metadata_store: {sqlite_path: metadata.sqlite3}\nserver: {min_free_bytes: 0}")

    def on_purge(self, free_space):
        def handle(_purge, _request):
            free_space()
            return succeed(Verdict.GRANTED.value)

        self.patch(EarlyPurge, "handle", handle)

    async def test_firm_retention_does_not_end_while_the_time_is_in_doubt(self):
        store = (await self.open_node()).store
        self.make.now = CLOCK.now()
        await store.apply(self.make.create("/firm/f"))
        await self.set_history(store, "/firm", HistoryPolicy(DAY, firm=True))
        await self.set_history(store, "/firm", HistoryPolicy(0, firm=False))
        offset = CLOCK.system() - CLOCK.uptime()
        CLOCK.set(offset, offset + 4 * DAY * SECOND)
        self.addCleanup(CLOCK.set, 0, 0)
        self.make.now = CLOCK.now()
        with pytest.raises(ServiceUnavailable, match="firm retention"):
            await store.apply(self.make.remove("/firm/f"))

    async def test_a_command_waits_for_space_in_the_store(self):
        errors, apply = [InsufficientStorage("full")], SqliteStore.apply
        self.patch(SqliteStore, "apply", lambda *args: fail(errors[0]) if errors else apply(*args))
        self.on_purge(errors.clear)
        store = (await self.open_node()).store
        await store.apply(self.make.create("/f"))
        assert await store.get("/f") is not None

    async def test_a_blob_waits_for_space_on_the_disk(self):
        disk = (await self.open_node()).disk
        self.on_purge(self.patch(disk.raw_backend.space, "min_free_bytes", 1 << 60).restore)
        assert (await disk.blobs.store(self.make.blob().id, b"abc")).size == 3


class TestBucket(NodeCase):
    async def test_no_object_is_deleted_before_a_second_database_is_ruled_out(self):
        keys = "s3_access_key: access-key, s3_secret_key: secret-key"
        bucket = f"s3_bucket_name: bucket, s3_endpoint: 'http://127.0.0.1:1', {keys}"
        node = await self.open_node("metadata_store: {sqlite_path: metadata.sqlite3}", bucket)
        assert not await node.filesystem.context.may_delete_objects()
        assert not await node.janitor._may_delete_objects()


class TestTrial(NodeCase):
    async def test_no_request_reaches_another_node(self):
        node = await self.open_node("metadata_store: {sqlite_path: metadata.sqlite3}\nserver: {trial: true}")
        with played(lambda _: {}) as original, pytest.raises(ClientClosed):
            await node.peer_clients.client.request(Recipient("node-2"), "GET", original.url, {})


class TestRewind(RedisBinding, NodeCase):
    async def rewound_node(self, keep_seconds):
        """Return a node that has deleted a file long ago, and has not noticed the loss of a later command."""
        self.prefix = f"{secrets.token_hex(4)}:"
        place = f"redis_addr: '{self.server.address}', redis_key_prefix: '{self.prefix}'"
        node = await self.open_node(f"metadata_store: {{type: redis, {place}}}")
        await self.set_history(node.store, "/", HistoryPolicy(keep_seconds))
        await node.store.apply(self.make.create("/old"))
        await node.store.apply(self.make.remove("/old"))
        rewind = self.checkpoint()
        await node.store.apply(self.make.create("/lost"))
        rewind()
        return node

    async def test_the_alarm_is_raised_before_garbage_is_listed(self):
        store = (await self.rewound_node(0)).store
        assert not await check_rewind(store)
        await store.garbage(CLOCK.now(), "localfs", "node-1")
        assert await check_rewind(store)

    async def test_the_history_does_not_expire(self):
        node = await self.rewound_node(DAY)
        self.patch(node.janitor._history, "should_stop", lambda: False)
        await node.janitor._expiry.run()
        assert await node.store.list_children(HISTORY_ID)

    async def test_lifecycle_rules_learn_of_it(self):
        assert await (await self.rewound_node(0)).filesystem.context.is_rewound()
