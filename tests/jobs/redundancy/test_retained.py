"""Retained content is swept, scrubbed, repaired and drained like any other, and is reported by its former path."""

import re
from functools import partial

from twisted.logger import formatEvent

from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding
from callfs.jobs.maintenance.fsck_repair import Removed, Repair
from callfs.jobs.maintenance.orphans import find_orphans
from callfs.jobs.redundancy.drain import drain_batch
from callfs.jobs.redundancy.safe_stop import groups_needing
from callfs.jobs.redundancy.scans import scan_replicas, scan_shards
from callfs.jobs.redundancy.status import list_files, take_survey
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.storage.stored import COPIES, written_at
from callfs.model import FIRM_ID, HISTORY_ID
from callfs.runtime.written_file import current_file
from callfs.storage.cluster_state import HEARTBEAT_SECONDS
from callfs.storage.content.executor import layout_of
from callfs.storage.placement.assessment import FINDINGS
from tests.fs.test_coded_content import CODED, CONTENT
from tests.jobs.redundancy.test_scrubber import ScrubCase
from tests.support.engine import ADMIN, ALICE, NODE
from tests.support.logged import Log
from tests.support.nodes import SECOND, THIRD

FILES = {"/d/old": b"old version", "/d/deleted": b"deleted", "/d/coded": CONTENT, "/d/tree/sub/f": b"in a tree"}


class RetainedCase(ScrubCase):
    """The files of ``/d`` survive the loss of a node, and are all in the history."""

    async def setUp(self):
        await super().setUp()
        self.log = Log(self)
        await self.filesystem.session(ALICE).create_directory("/d")
        await self.set_policy("/d", survive=1)
        await self.keep("/", overwrites=True)
        self.blobs = {}
        for path, data in FILES.items():
            options = {"coding": CODED} if data is CONTENT else {}
            self.blobs[path] = (await self.put_at(NODE, path, data, **options)).blob
        await self.put_at(NODE, "/d/old", b"new version")
        for path in ("/d/deleted", "/d/coded", "/d/tree"):
            await self.filesystem.session(ALICE).remove(path, recursive=True)
        self.ids = {path: (await self.store.get_by_blob(self.piece(path).id)).id for path in FILES}

    async def keep(self, path, **fields):
        history = HistoryPolicy(keep=86400, **fields)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path=path, history=history))

    def piece(self, path, node=NODE):
        return next(each for each in self.blobs[path].stored_blobs() if each.placement == self.on(node))

    async def layouts(self):
        return [layout_of(await self.store.get_by_id(each)) for each in self.ids.values()]

    async def listed(self):
        context = self.context_of()
        return {file.path for file in (await list_files(context, await take_survey(context), FINDINGS, "", 99))[0]}

    async def restore_and_compare(self, node=NODE):
        for path in ("/d/old", "/d/deleted", "/d/coded", "/d/tree"):
            await self.filesystem.history.restore(ALICE, path, overwrite=True)
        assert {path: await self.read_at(node, path) for path in FILES} == FILES

    def tearDown(self):
        assert not [event for event in self.log.events if "\x01" in formatEvent(event)]


def former(texts):
    """Return the paths in descriptions of retained files."""
    return {re.fullmatch(r"(.*) \(in the history, version [0-9a-f]{24}\)", text)[1] for text in texts}


class TestRedundancy(RetainedCase):
    async def test_no_blob_is_an_orphan(self):
        for disk in self.disks.values():
            assert list(await find_orphans(await self.ids_at(disk), disk, self.store)) == []
        assert await self.store.garbage(2**62, "localfs", NODE) == []

    async def test_corrupt_blobs_are_found_and_replaced(self):
        for path in FILES:
            await self.damage(self.disks[NODE], self.piece(path).id, b"?" * self.piece(path).size)
        await self.scrub()
        assert former(event["path"] for event in self.log.named("blob_checksum_mismatch")) == FILES.keys()
        assert former(await self.listed()) == FILES.keys()
        assert await self.reconcile() == len(FILES)
        assert await self.listed() == set()
        self.network.down = {SECOND}
        await self.restore_and_compare()

    async def test_the_blobs_of_a_lost_node_are_rebuilt(self):
        self.network.down = {NODE}
        for name in (SECOND, THIRD):
            self.make_reconciler(name, repair_delay_seconds=60).startService()
        for _ in range(int(300 / HEARTBEAT_SECONDS)):
            await self.advance(HEARTBEAT_SECONDS)
            await self.heartbeat(SECOND, THIRD)
        copied = [layout for layout in await self.layouts() if layout.form == COPIES]
        assert [layout.intact.keys() for layout in copied] == [{SECOND, THIRD}] * 3
        await self.restore_and_compare(SECOND)

    async def test_new_copies_are_labeled_with_the_former_path_and_age(self):
        """``fsck --rebuild-metadata`` would otherwise prefer a repaired old version to the current one."""
        labels, old = {}, await self.store.get_by_id(self.ids["/d/old"])

        def stage(inner, blob_id, *arguments):
            labels[blob_id] = current_file()
            return inner(blob_id, *arguments)

        for disk in self.disks.values():
            disk.stage = partial(stage, disk.stage)
        await self.advance(1000)
        await self.heartbeat()
        await drain_batch(self.nodes[SECOND].context, NODE, None, "", 100, force=True)
        (new,) = set((await self.store.get_by_id(old.id)).blob.ids()) - set(old.blob.ids())
        assert labels[new] == ("/d/old", old.owner, written_at(old))

    async def test_a_drain_moves_them(self):
        assert (await drain_batch(self.nodes[SECOND].context, NODE, None, "", 100, force=True)).failed == ()
        assert await self.store.list_blobs(instance_id=NODE) == []
        for blob_id in await self.ids_at(self.disks[NODE]):
            await self.disks[NODE].delete(blob_id)
        await self.restore_and_compare()

    async def test_failures_name_the_former_path(self):
        for piece in self.blobs["/d/tree/sub/f"].stored_blobs():
            await self.disks[piece.placement.instance_id].delete(piece.id)
        progress = await drain_batch(self.nodes[SECOND].context, NODE, None, "", 100, force=True)
        assert former(path for path, _ in progress.failed) == {"/d/tree/sub/f"}
        assert "\x01" not in progress.failed[0][1]

    async def test_the_former_policy_outlasts_a_change_at_the_root(self):
        before = await self.layouts()
        await self.set_policy("/", survive=0)
        await self.reconcile()
        assert await self.layouts() == before

    async def test_a_node_with_the_only_copy_is_needed(self):
        await self.put_at(THIRD, "/single")
        await self.filesystem.session(ALICE).remove("/single")
        assert groups_needing(await take_survey(self.context_of()), THIRD)

    async def test_the_scans_include_them(self):
        for shard in self.blobs["/d/coded"].shards[:3]:
            await self.disk_of(shard).delete(shard.id)
        pages = [await scan_shards(self.filesystem.context, "", 2)]
        while pages[-1].after is not None:
            pages.append(await scan_shards(self.filesystem.context, pages[-1].after, 2))
        assert sum(page.files for page in pages) == len(FILES) + 1
        assert former(path for page in pages for path in page.lost) == {"/d/coded"}
        self.options = {**self.options, "replica_backend": "s3"}
        scan = await scan_replicas(self.make_node(NODE).context, queue=True)
        assert (scan.files, scan.queued) == (len(FILES) + 1, len(FILES))


class TestLostFiles(RetainedCase):
    async def test_lost_files_do_not_stay_in_the_history(self):
        await self.filesystem.session(ALICE).create_directory("/firm")
        await self.keep("/firm", firm=True)
        for path in ("/live", "/deleted", "/tree/lost", "/firm/live", "/firm/deleted"):
            await self.disks[NODE].delete((await self.put_at(NODE, path)).blob.id)
        await self.put_at(NODE, "/tree/intact")
        items = len(await self.store.list_children(HISTORY_ID))
        for path in ("/deleted", "/tree", "/firm/deleted"):
            await self.filesystem.session(ALICE).remove(path, recursive=True)
        parts = {"metadata": self.store, "backends": {"localfs": self.disks[NODE]}, "now": self.now}
        check, repair = ConsistencyCheck(instance_id=NODE, **parts), Repair(metrics=self.metrics, **parts)
        findings = [each async for each in check.check_files() if isinstance(each, Finding)]
        named, live = {each.path for each in findings}, {"/live", "/firm/live"}
        assert named > live
        assert former(named - live) == {"/deleted", "/tree/lost", "/firm/deleted"}
        assert {await repair.remove_file(each) for each in findings} == {Removed.FILE}
        assert not [each async for each in check.check_files() if isinstance(each, Finding)]
        assert await self.store.list_children(FIRM_ID) == []
        assert len(await self.store.list_children(HISTORY_ID)) == items + 1
        assert (await self.filesystem.history.restore(ALICE, "/tree")).is_partial
        assert await self.read_at(NODE, "/tree/intact") == b"content"
