"""Cluster backups of nodes that run in this process, and the blobs that they restore."""

import errno
import hashlib
import io
import os
import secrets
import shutil
from contextlib import redirect_stdout
from unittest.mock import Mock

import msgspec
from twisted.internet.defer import maybeDeferred, succeed

from callfs.backends.labels import ShardLabel
from callfs.backends.localfs.labels import read_label
from callfs.cli.fsck.command import Disk, Options, Storage, check_all
from callfs.cli.options import load_configuration
from callfs.cli.store_job import TERMINAL
from callfs.encryption.files import FileDamaged
from callfs.encryption.keys import Keyring
from callfs.ids import new_blob_id
from callfs.jobs.backup_lease import BACKUP_LEASES, LEASE_SECONDS, renew_lease
from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding
from callfs.jobs.maintenance.fsck_repair import Removed, Repair
from callfs.jobs.maintenance.garbage import GarbageQueue
from callfs.metadata.commands import MarkDamaged
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, ErasurePlacement, LocalPlacement, Shard
from callfs.offline import content as offline_content
from callfs.offline.backup import cluster
from callfs.offline.backup.cluster import ClusterBackup
from callfs.offline.backup.search import BackupSearch
from callfs.offline.backup.verify import verify_backups
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import MANIFEST, METADATA, About, name_for
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.restore.base import RestoreOptions
from callfs.offline.restore.cluster import ClusterRestore
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.runtime.deferreds import Signal, returns_deferred
from callfs.runtime.in_flight import IN_FLIGHT
from callfs.storage.placement.rules import with_copies
from callfs.storage.shards.upload import StripeEncoder
from tests.support import unguarded
from tests.support.backup_blobs import blobs_on
from tests.support.commands import Commands
from tests.support.daemon import Daemon
from tests.support.engine import ADMIN, HOUR_SECONDS, NODE, started
from tests.support.nodes import NODES, SECOND, THIRD, NodesCase

CODED = os.urandom(20_001)


class ClusterCase(NodesCase):
    async def setUp(self):
        await super().setUp()
        self.make = Commands()
        self.backups = self.folder / "backups"
        self.replicated = await self.put_copies("/replicated", b"replicated", SECOND, THIRD)
        self.coded = await self.put_shards("/coded", CODED)

    async def store_on(self, node, data):
        blob_id = new_blob_id(self.now(), secrets.token_bytes)
        stored = await self.disks[node].inner.store(blob_id, data)
        return BlobRef(blob_id, stored.size, stored.sha256, LocalPlacement(node))

    async def put_copies(self, path, data, *nodes):
        blob = with_copies([await self.store_on(node, data) for node in nodes])
        await self.store.apply(self.make.create(path, blob=blob))
        return blob

    async def put_shards(self, path, data, chunk_size=4096):
        layout, shards = ErasurePlacement(2, 1, chunk_size), []
        encoder = StripeEncoder(layout, ())
        for index, shard in encoder.encode_stripes([data]).items():
            stored = await self.store_on(NODES[index], bytes(shard))
            shards.append(Shard(index, stored.id, stored.size, stored.sha256, stored.placement))
        coded = encoder.result(tuple(shards))
        coding_id = new_blob_id(self.now(), secrets.token_bytes)
        blob = BlobRef(coding_id, coded.size, coded.sha256, layout, shards=coded.shards)
        await self.store.apply(self.make.create(path, blob=blob, content=coded.checksums))
        return blob

    async def mark(self, blob_id):
        inode = await self.store.get_by_blob(blob_id)
        await self.store.apply(MarkDamaged(at=0, inode_id=inode.id, damaged=(blob_id,)))

    def config_of(self, node):
        (folder := self.folder / node).mkdir(exist_ok=True)
        daemon = Daemon(folder, {"instance_discovery": {"instance_id": node}})
        self.addCleanup(daemon.close)
        return load_configuration(daemon.config_path, warn=False).config

    async def back_up(self, set_lease=None, verify_every=1):
        context = unguarded.storage_context(**self.parts_of(NODE), metrics=self.metrics)
        backup = ClusterBackup(context, self.backups, set_lease)
        backup.verify_every = verify_every
        self.generation = await backup.create()
        return backup


class BackupTests(ClusterCase):
    def saved(self, blob):
        return self.generation / "blobs" / blob.sha256.hex()[-2:] / blob.sha256.hex()

    def unrestorable(self):
        """Restore all nodes, and return the paths of the files that lack a blob."""
        content, failed = ClusterContent(self.generation), set()
        self.restored = BlobTree(self.folder / secrets.token_hex(4))
        for node in NODES:
            for inode, blob in blobs_on(self.generation, node):
                if content.restore(inode, blob, self.restored):
                    assert hashlib.sha256(self.restored.path(blob.id).read_bytes()).digest() == blob.sha256
                else:
                    failed.add(inode.path)
        return failed

    def collector(self, node):
        parts = {"backend": self.disks[node], "metadata": self.store, "now": self.now, "clock": self.clock}
        return GarbageQueue(
            name="localfs", instance_id=node, metrics=self.metrics, stopping=lambda: False, held_from=None, **parts
        )

    async def test_only_a_failed_read_leaves_a_gap_in_a_search(self):
        await self.back_up()
        failed = [f"the backup of {path} cannot be read: Input/output error" for path in ("/coded", "/replicated")]
        for error, gaps in (
            (OSError(errno.EIO, "other words"), failed),
            (FileNotFoundError(errno.ENOENT, "other words"), []),
            (FileDamaged(), []),
        ):
            self.patch(offline_content, "open_blob_file", Mock(side_effect=error))
            search = BackupSearch([self.backups], Keyring())
            assert list(search.find([self.replicated.sha256, self.coded.sha256])) == []
            assert sorted(search.gaps) == gaps

    async def test_any_node_may_be_down(self):
        self.patch(cluster, "_PAGE_SIZE", 1)
        for node in (SECOND, THIRD):
            self.network.down, self.backups = {node}, self.folder / node
            backup = await self.back_up()
            assert (backup.lost, backup.saved.count) == ([], 3)
            assert verify_backups(self.backups, self.now())
            assert self.unrestorable() == set()
            assert len(list(self.restored.ids())) == 5

    async def test_the_first_backup_shares_intact_blobs_with_that_of_the_node(self):
        earlier = self.backups / name_for(self.now() - 10**6)
        tree = BlobTree(earlier / "blobs")
        good, bad = [await self.put_copies(f"/{name}", name.encode(), NODE) for name in ("good", "bad")]
        for blob, data in ((good, b"good"), (bad, b"bAd")):
            tree.path(blob.id).parent.mkdir(parents=True, exist_ok=True)
            tree.path(blob.id).write_bytes(data)
        about = About(instance_id=NODE, store_id=self.store.store_id, at=self.now() - 10**6)
        (earlier / MANIFEST).write_bytes(msgspec.json.encode(about))
        (earlier / METADATA).touch()
        for shares in (False, True):
            backup = ClusterBackup(
                unguarded.storage_context(**self.parts_of(NODE), metrics=self.metrics), self.backups
            )
            backup.shares_node_backup = shares
            self.generation = await backup.create()
            assert self.saved(good).samefile(tree.path(good.id)) == shares
            assert self.saved(bad).read_bytes() == b"bad"
            shutil.rmtree(self.generation)

    async def test_restored_blobs_have_labels(self):
        await self.back_up()
        self.unrestorable()
        assert read_label(str(self.restored.path(self.replicated.id))).path == "/replicated"
        label = read_label(str(self.restored.path(self.coded.shards[2].id)))
        assert isinstance(label, ShardLabel)
        assert (label.path, label.index, label.sha256) == ("/coded", 2, self.coded.sha256)

    async def test_damaged_sources_are_skipped_and_reported(self):
        await self.damage(self.disks[SECOND], self.replicated.id, b"REPLICATED")
        await self.disks[NODE].inner.delete(self.coded.shards[0].id)
        backup = await self.back_up()
        assert set(backup.damaged) == {("/replicated", self.on(SECOND)), ("/coded", self.on(NODE))}
        assert backup.lost == []
        assert self.unrestorable() == set()

    async def test_missing_files_are_listed(self):
        await self.put_copies("/own", b"own", NODE)
        self.network.down = {SECOND, THIRD}
        assert sorted((await self.back_up()).lost) == ["/coded", "/replicated"]
        assert not verify_backups(self.backups, self.now())
        assert self.unrestorable() == {"/coded", "/replicated"}

    async def test_content_is_stored_once(self):
        await self.put_copies("/same", b"replicated", NODE, SECOND)
        assert (await self.back_up()).saved.count == 3
        first = self.saved(self.replicated)
        self.network.down = {SECOND, THIRD}
        assert (await self.back_up()).lost == []
        assert self.saved(self.replicated) != first
        assert self.saved(self.replicated).samefile(first)

    async def test_damage_in_a_backup(self):
        await self.back_up()
        for blob in (self.replicated, self.coded.shards[0]):
            self.saved(blob).write_bytes(bytes(blob.size))
        assert not verify_backups(self.generation, self.now())
        assert self.unrestorable() == {"/coded", "/replicated"}
        assert (await self.back_up()).replaced == 2
        assert verify_backups(self.generation, self.now())

    async def test_each_unchanged_blob_is_read_once_per_cycle(self):
        assert (await self.back_up(verify_every=3)).unread.count == 0
        self.network.down = {SECOND, THIRD}
        backups = [await self.back_up(verify_every=3) for _ in range(3)]
        assert [(each.lost, each.saved.count) for each in backups] == [([], 3)] * 3
        assert sum(each.saved.count - each.unread.count for each in backups) == 3

    async def test_a_truncated_blob_is_replaced_before_it_is_due(self):
        await self.back_up(verify_every=1000)
        self.saved(self.replicated).write_bytes(b"repl")
        assert (await self.back_up(verify_every=1000)).replaced == 1
        assert self.unrestorable() == set()

    async def test_a_file_with_a_marked_copy_is_read_before_it_is_due(self):
        await self.back_up(verify_every=1000)
        self.saved(self.replicated).write_bytes(b"REPLICATED")
        await self.mark(self.replicated.id)
        assert (await self.back_up(verify_every=1000)).replaced == 1
        assert self.unrestorable() == set()

    async def test_an_interrupted_backup_is_verified_before_it_is_reused(self):
        await self.back_up()
        self.saved(self.replicated).write_bytes(b"torn write")
        self.generation.rename(self.backups / "unfinished")
        await self.back_up()
        assert self.unrestorable() == set()

    async def test_files_that_are_deleted_meanwhile_are_saved(self):
        self.disks[SECOND].steps.hold("open")
        arrival = self.disks[SECOND].steps.arrival("open")
        running = started(self.back_up())
        await arrival
        await self.filesystem.session(ADMIN).remove("/replicated")
        collectors = [self.collector(node) for node in (SECOND, THIRD)]
        await self.advance(2 * HOUR_SECONDS)
        for collector in collectors:
            await collector.drain()
        self.disks[SECOND].steps.release("open")
        assert (await running).lost == []
        await collectors[0].drain()
        assert self.replicated.id not in await self.ids_at(self.disks[SECOND])

    async def test_the_lease_of_a_killed_backup_expires(self):
        await self.filesystem.session(ADMIN).remove("/replicated")
        await self.advance(2 * HOUR_SECONDS)
        collector = self.collector(SECOND)
        for _ in range(3):
            await renew_lease(self.store, "killed", self.now())
            await collector.drain()
            await self.advance(LEASE_SECONDS - 1)
            await collector.drain()
        assert self.replicated.id in await self.ids_at(self.disks[SECOND])
        await self.advance(1)
        await collector.drain()
        assert await BACKUP_LEASES.read_page(self.store) == []
        await collector.drain()
        assert self.replicated.id not in await self.ids_at(self.disks[SECOND])

    async def test_a_write_error_fails_it_and_releases_the_lease(self):
        def full(*_arguments):
            raise OSError("full")

        self.patch(BlobTree, "creating", full)
        await self.refused(OSError, self.back_up())
        assert os.listdir(self.backups) == ["unfinished"]
        assert await BACKUP_LEASES.read_page(self.store) == []

    async def test_a_view_without_the_lease_is_refused(self):
        @returns_deferred
        async def elsewhere(_name, _is_held):
            pass

        await self.refused(CommandFailed, self.back_up(elsewhere))


class LiveRestoreTests(ClusterCase):
    async def setUp(self):
        await super().setUp()
        await self.back_up()
        self.config = self.config_of(THIRD)
        self.patch(self.store, "open", lambda importing: succeed(None))  # it is already open

    async def restore(self):
        """Restore the third node, and return the output."""
        environment = Environment(maybeDeferred, self.now, TERMINAL)
        restore = ClusterRestore(self.store, environment, self.config, self.generation, RestoreOptions(deep=True))
        with redirect_stdout(io.StringIO()) as output:
            await restore.verify()
            await restore.run()
        self.problems = restore.problems
        return output.getvalue()

    async def test_content_that_changed_form(self):
        await self.put_shards("/now-coded", b"replicated", chunk_size=2)
        await self.put_shards("/recoded", CODED, chunk_size=3000)
        await self.put_copies("/now-whole", CODED, THIRD)
        assert "Recovered and verified 5 blobs" in await self.restore()

    async def test_a_marked_copy_is_no_source_for_a_rebuild(self):
        later = await self.put_copies("/later", b"later", SECOND, THIRD)
        assert "Not restored: 1 blob written after the backup" in await self.restore()
        assert self.problems == []
        await self.mark(later.id)
        await self.restore()
        assert "1 file was not restored" in self.problems[0]

    async def test_the_files_of_many_blobs_are_looked_up_together(self):
        for number in range(IN_FLIGHT + 1):
            await self.put_copies(f"/more/{number}", b"replicated", THIRD)
        get_by_blob, release, waiting = self.store.get_by_blob, Signal(), []

        @returns_deferred
        async def held(blob_id):
            waiting.append(blob_id)
            if len(waiting) < IN_FLIGHT:
                await release.wait()
            release.fire()
            return await get_by_blob(blob_id)

        self.patch(self.store, "get_by_blob", held)
        assert f"Restored node {THIRD}" in await self.restore()
        assert len(waiting) > IN_FLIGHT

    async def test_an_intact_disk(self):
        assert f"Restored node {THIRD}" in await self.restore()
        assert f"Node {THIRD} already has all its content" in await self.restore()


class FsckTests(ClusterCase):
    is_new_store = True

    async def findings(self, node):
        backends = {"localfs": self.disks[node]}
        check = ConsistencyCheck(metadata=self.store, backends=backends, instance_id=node, now=self.now)
        return {each.path: each async for each in check.check_files() if isinstance(each, Finding)}

    async def test_a_file_with_another_copy_is_not_lost(self):
        await self.put_copies("/single", b"single", SECOND)
        for blob_id in await self.ids_at(self.disks[SECOND]):
            await self.disks[SECOND].inner.delete(blob_id)
        found = await self.findings(SECOND)
        assert {path for path, each in found.items() if each.is_replaceable} == {"/coded", "/replicated"}
        repair = Repair(metadata=self.store, backends={}, now=self.now, metrics=self.metrics)
        removed = {path: await repair.remove_file(each) for path, each in found.items()}
        assert removed == {"/coded": Removed.SHARD, "/replicated": Removed.COPY, "/single": Removed.FILE}
        assert await self.read_at(NODE, "/replicated") == b"replicated"
        assert await self.read_at(NODE, "/coded") == CODED

    async def remove_lost(self, node):
        """Run a deep check that removes lost files. Return whether it succeeded, and its output."""
        options = Options(deep=True, repair=False, remove_lost=True, adopt_root=False, force=False, backend=None)
        storage = Storage(Disk(None, self.disks[node]), None)
        with redirect_stdout(io.StringIO()) as output:
            return await check_all(self.store, storage, self.config_of(node), options), output.getvalue()

    async def test_damaged_copies_are_kept_if_none_is_intact(self):
        first, second = self.replicated.copies()
        await self.damage(self.disks[SECOND], first.id, b"Replicated")
        await self.damage(self.disks[THIRD], second.id, b"repl")
        await self.mark(second.id)
        for node in (SECOND, THIRD):
            is_clean, output = await self.remove_lost(node)
            assert await self.blob_of("/replicated") == self.replicated
            assert (is_clean, "1 unresolved" in output) == (False, True)
        assert damaged_ids(await self.store.get("/replicated")) == {first.id, second.id}

    async def test_a_missing_copy_whose_other_copy_is_marked(self):
        first, second = self.replicated.copies()
        for node, copy in ((SECOND, first), (THIRD, second)):
            await self.disks[node].inner.delete(copy.id)
            await self.mark(copy.id)
        is_clean, output = await self.remove_lost(SECOND)
        assert (is_clean, "another copy" in output) == (False, False)
        is_clean, output = await self.remove_lost(THIRD)
        assert (is_clean, "removed /replicated" in output) == (True, True)

    async def test_all_copies_missing_on_one_node(self):
        for copy in (await self.put_copies("/twice", b"twice", SECOND, SECOND)).copies():
            await self.disks[SECOND].inner.delete(copy.id)
        is_clean, output = await self.remove_lost(SECOND)
        assert (is_clean, "removed /twice" in output) == (True, True)
