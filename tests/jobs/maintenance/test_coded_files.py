"""What looks after blobs leaves files in shards whole."""

import secrets

from callfs.backends.interfaces import IBlobBackend
from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding, FindingKind
from callfs.jobs.maintenance.fsck_repair import Removed, Repair
from callfs.metadata.export.copy_store import Import
from callfs.metadata.export_format import Record, Tally
from callfs.metadata.storage.layout import index_record
from callfs.model import BlobPlacement, LocalPlacement, S3Placement
from callfs.storage.settings import JanitorSettings
from tests.fs.test_coded_content import CHUNK, CODED, CONTENT, CodedCase
from tests.support import unguarded
from tests.support.coded_files import content_of, put_coded
from tests.support.engine import DAY_SECONDS, NODE
from tests.support.nodes import NODES, S3, SECOND, THIRD, NodesCase

PLACES = (LocalPlacement(NODE), LocalPlacement(SECOND), LocalPlacement(THIRD), S3, LocalPlacement(NODE), S3)
FILES = {f"/d/{number}": b"%d" % number * 1000 for number in range(5)}


class TestCodedFiles(NodesCase):
    """Five files in 4 + 2 shards on three nodes and in S3, beside one that isn't in shards."""

    async def setUp(self) -> None:
        await super().setUp()
        await self.put("/plain", b"plain")
        for path, data in FILES.items():
            await put_coded(self.store, self.blobs_at, path, data, PLACES, self.now())

    def blobs_at(self, place: BlobPlacement) -> IBlobBackend:
        """The backend that has the blobs of a place."""
        return self.s3 if isinstance(place, S3Placement) else self.disks[place.instance_id]

    async def contents(self) -> dict[str, bytes]:
        """What is in the files in shards."""
        return {path: await content_of(self.store, self.blobs_at, path) for path in FILES}

    def check(self, name: str) -> ConsistencyCheck:
        """A deep check of one node and S3."""
        backends = {"localfs": self.disks[name], "s3": self.s3}
        return ConsistencyCheck(
            metadata=self.store, backends=backends, instance_id=name, now=self.now, deep=True, grace_seconds=0
        )

    def repair(self, name: str) -> Repair:
        """Repairs on one node."""
        backends = {"localfs": self.disks[name], "s3": self.s3}
        return Repair(metadata=self.store, backends=backends, now=self.now, metrics=self.metrics)

    async def findings(self, name: str) -> list[Finding]:
        """What a whole check of one node finds."""
        check = self.check(name)
        reports = (check.check_store(), check.check_files(), check.check_orphans())
        return [each for report in reports async for each in report if isinstance(each, Finding)]

    async def test_check_and_repair(self) -> None:
        """Nothing is found on any node, nothing to set aside and nothing to put back."""
        await self.advance(DAY_SECONDS)
        for name in NODES:
            assert await self.findings(name) == []
            assert await self.repair(name).restore_referenced() == []
        assert await self.contents() == FILES

    async def test_lost_shards(self) -> None:
        """They are to be repaired. The file stays when lost bytes are removed, as long as it has k others."""
        blob = await self.blob_of("/d/1")
        for number, lost in enumerate((blob.shards[0], blob.shards[4], blob.shards[1])):
            await self.blobs_at(lost.placement).delete(lost.id)
            name = SECOND if number == 2 else NODE
            (finding,) = await self.findings(name)
            assert (finding.kind, finding.path) == (FindingKind.MISSING_BLOB, "/d/1")
            assert ("can be rebuilt" in finding.detail) is (number < 2)
            removed = await self.repair(name).remove_file(finding)
            assert removed is (Removed.SHARD if number < 2 else Removed.FILE)
            if number < 2:
                assert await self.contents() == FILES
                assert index_record(await self.store.get("/d/1")) is not None
        assert await self.store.get("/d/1") is None

    async def test_sweep(self) -> None:
        """A sweep of each place, again and again for more than a week, takes none of their shards."""
        places = {**self.disks, "": self.s3}
        sweeps = [
            unguarded.sweep(
                backend=backend,
                metadata=self.store,
                settings=JanitorSettings(instance_id=name or NODE),
                now=self.now,
                clock=self.clock,
                metrics=self.metrics,
                stopping=lambda: False,
            )
            for name, backend in places.items()
        ]
        before = [await self.ids_at(backend) for backend in places.values()]
        for _ in range(3):
            await self.advance(8 * DAY_SECONDS)
            for sweep in sweeps:
                await sweep.run()
        assert [await self.ids_at(backend) for backend in places.values()] == before
        assert await self.contents() == FILES

    async def test_export_and_import(self) -> None:
        """Another store has them just the same."""
        records: list[Record] = []
        await self.store.export(records.extend)
        other, expected = await self.open_store("other.sqlite3"), Tally()
        self.addCleanup(lambda: other.close())
        expected.add(records)
        steps = Import(other, now=self.now, token_bytes=secrets.token_bytes)
        await steps.begin(again=False)
        await steps.add(records)
        await steps.check(expected, lambda _: None)
        await steps.finish(self.store.store_id)
        assert {path: await content_of(other, self.blobs_at, path) for path in FILES} == FILES


class TestBadSectors(CodedCase):
    async def test_damage_is_no_loss(self) -> None:
        """More shards than m are damaged, each elsewhere: the file can still be read, and stays."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        for number, shard in enumerate((await self.shards_of("/f"))[:4]):
            disk = self.disk_of(shard)
            reader = await disk.open(shard.id)
            data = bytearray(await reader.read(0, shard.size))
            reader.close()
            data[number * CHUNK] ^= 1
            await disk.delete(shard.id)
            await disk.store(shard.id, bytes(data))
        assert await self.read_at(NODE, "/f") == CONTENT
        for name in NODES:
            backends = {"localfs": self.disks[name]}
            check = ConsistencyCheck(
                metadata=self.store, backends=backends, instance_id=name, now=self.now, deep=True, grace_seconds=0
            )
            repair = Repair(metadata=self.store, backends=backends, now=self.now, metrics=self.metrics)
            for finding in [each async for each in check.check_files() if isinstance(each, Finding)]:
                assert finding.kind is FindingKind.DAMAGED_SHARD
                assert not await repair.remove_file(finding)
        assert await self.read_at(NODE, "/f") == CONTENT
        assert len(await self.shards_of("/f")) == 6
