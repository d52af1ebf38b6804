"""The rewrite, and the jobs that meet encrypted content, on three nodes and a bucket."""

from msgspec.structs import replace
from twisted.internet.defer import succeed

from callfs.backends.encrypted import backend as wrapper
from callfs.backends.encrypted.backend import encrypted_backend
from callfs.encryption.keys import Keyring
from callfs.errors import Conflict, ContentLost, KeyUnavailable, RetryableError
from callfs.fs.write.spec import Coding
from callfs.ids import key_number
from callfs.jobs.backup_lease import release_lease, renew_lease
from callfs.jobs.encryption import survey
from callfs.jobs.encryption.rewrite import delete_kept, rewrite_batch
from callfs.jobs.encryption.survey import Leftovers, count_leftovers, count_usage
from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding, FindingKind
from callfs.metadata.commands import MarkDamaged, Relocate, RepairInline, SetEncryption
from callfs.metadata.storage.stored import written_at
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.content.executor import ROOT
from callfs.storage.settings import ErasureSettings
from tests.contract.backends import content, get
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.encryption import KEYS, confirmed_keyring
from tests.support.engine import DAY_SECONDS, NODE, SECOND, SteppedBackend, outcome
from tests.support.nodes import NODES, NodesCase

AMPLE = dict.fromkeys(NODES, 1 << 30)
FILES = {
    "/inline": (50, {}),
    "/small": (5000, {}),
    "/large": (600_000, {}),
    "/coded": (100_000, {"coding": Coding(data_shards=2, parity_shards=1)}),
    "/bucket": (300_000, {"backend": "s3"}),
}


class EncryptedCase(NodesCase):
    options = {"inline_max_size": 64, "erasure": ErasureSettings(enabled=True, chunk_size=4096)}
    is_new_store = True

    async def setUp(self):
        self.keys, self.raw = confirmed_keyring(), {}
        await super().setUp()
        self.backend.inner = self._wrap(self.backend.inner, self.backend)

    def _wrap(self, inner, stepped):
        self.raw[stepped] = inner
        return encrypted_backend(inner, self.keys, SynchronousRunner())

    def _stepped(self, inner, name):
        stepped = SteppedBackend(inner)
        stepped.name, stepped.inner = name, self._wrap(inner, stepped)
        return stepped

    def parts_of(self, name):
        return super().parts_of(name) | {"keys": self.keys}

    async def use_key(self, number, **options):
        fingerprint = self.keys.fingerprints.get(number, "")
        await self.store.apply(SetEncryption(at=self.now(), key_number=number, fingerprint=fingerprint, **options))
        await self.advance(1)

    async def put_files(self):
        for path, (size, options) in FILES.items():
            await self.put_at(NODE, path, content(size), **options)

    async def rewrite(self, spare=AMPLE, keep_seconds=0, may_wait=False):
        return await rewrite_batch(self.filesystem.context, "", keep_seconds, spare, may_wait)

    async def keys_of(self, path):
        blob = await self.blob_of(path)
        return {key_number(each.id) for each in blob.stored_blobs() or [blob]}

    async def flip(self, piece, at=100):
        raw = self.raw[self.disks.get(getattr(piece.placement, "instance_id", None), self.s3)]
        data = bytearray(await get(raw, piece.id))
        data[at] ^= 1
        await raw.delete(piece.id)
        await raw.store(piece.id, bytes(data))


class PostgresTests(PostgresBinding, EncryptedCase):
    options = {"replica_backend": "s3", "require_replica_success": True}

    async def open_store(self, _name):
        return await super().open_store()

    async def test_old_copies_on_disks_do_not_stay_as_long_as_those_in_the_bucket(self):
        await self.put_at(NODE, "/f", content(5000))
        await self.use_key(1)
        assert (await self.rewrite(keep_seconds=30 * DAY_SECONDS)).files == 1
        assert await self.keys_of("/f") == {1}
        context, day = self.filesystem.context, int(DAY_SECONDS) * SECOND
        assert (await count_leftovers(context, "s3", ())).garbage_until == self.now() + 30 * day
        assert self.now() < (await count_leftovers(context, "localfs", ())).garbage_until < self.now() + day


class RewriteTests(EncryptedCase):
    async def test_content_keeps_its_places_its_age_and_its_identity(self):
        await self.put_files()
        before = {path: await self.store.get(path) for path in FILES}
        await self.advance(20)
        for number in (1, 31, 0):
            await self.use_key(number)
            assert ((await self.rewrite()).files, (await self.rewrite()).files) == (len(FILES), 0)
            for path, old in before.items():
                new = await self.store.get(path)
                assert await self.keys_of(path) == {number}
                assert (written_at(new), new.etag, new.mtime) == (written_at(old), old.etag, old.mtime)
                places = [[each.placement for each in inode.blob.stored_blobs()] for inode in (old, new)]
                assert places[0] == places[1]
                assert [await self.read_at(node, path) for node in NODES] == [content(old.size)] * 3
        await self.all_named()

    async def test_except_disks_converts_only_the_bucket(self):
        await self.put_files()
        await self.use_key(1, except_disks=True)
        usage = (await count_usage(self.filesystem.context, "")).usage
        assert [(each.location, each.blobs, each.bytes) for each in usage if each.is_outdated] == [
            ("bucket", 1, 300_000)
        ]
        assert (await self.rewrite()).files == 1
        await self.put_files()
        assert [path for path in FILES if await self.keys_of(path) != {0}] == ["/bucket"]

    async def test_a_piece_that_cannot_be_read_back_replaces_nothing(self):
        old = await self.put_at(NODE, "/f", content(5000))
        await self.use_key(1)
        self.patch(wrapper, "encrypt", lambda key, context, data: bytes(len(data) + 72))
        progress = await self.rewrite()
        assert (progress.files, progress.failed) == (0, [("/f", "the new copy in node-1 could not be read back")])
        assert (await self.store.get("/f")).blob == old.blob
        await self.all_named()

    async def test_damaged_files_are_skipped_and_listed(self):
        await self.put_files()
        marked, inline = await self.store.get("/small"), await self.store.get("/inline")
        await self.store.apply(MarkDamaged(at=1, inode_id=marked.id, damaged=(marked.blob.id,)))
        await self.store.apply(RepairInline(at=1, inode_id=inline.id, blob_id=inline.blob.id, content=None))
        await self.flip(await self.blob_of("/bucket"))
        await self.use_key(1)
        progress = await self.rewrite()
        assert (progress.files, sorted(dict(progress.failed))) == (2, ["/bucket", "/inline", "/small"])
        assert await self.blob_of("/small") == marked.blob

    async def test_inline_content_that_fails_its_digest_is_not_encrypted(self):
        await self.put_at(NODE, "/inline", b"content")
        await self.use_key(1)

        async def damaged(_blob_id):
            return b"contenT"

        self.patch(self.store.inner, "get_content", damaged)
        assert [path for path, _ in (await self.rewrite()).failed] == ["/inline"]
        assert await self.keys_of("/inline") == {0}

    async def test_the_rewrite_stays_within_the_spare_space(self):
        for path, size in (("/a", 100_000), ("/b", 100_000), ("/huge", 600_000)):
            await self.put_at(NODE, path, content(size))
            await self.advance(1)
        await self.use_key(1)
        spare = AMPLE | {NODE: 150_000}
        after = ""
        for _ in range(2):
            progress = await rewrite_batch(self.filesystem.context, after, 0, spare, False)
            assert (progress.files, progress.waits_for, progress.failed) == (1, NODE, [])
            assert progress.after > after
            after = progress.after
        assert [await self.keys_of(path) for path in ("/a", "/b")] == [{1}, {1}]
        enough_without_garbage = AMPLE | {NODE: 450_000}
        assert (await self.rewrite(enough_without_garbage, may_wait=True)).waits_for == NODE
        for progress in (await self.rewrite(enough_without_garbage), await self.rewrite(spare, may_wait=True)):
            assert (progress.after, [path for path, _ in progress.failed]) == (None, ["/huge"])
            assert "without purging the history" in progress.failed[0][1]
        assert (await self.rewrite({})).failed == [("/huge", "node node-1 is not available")]

    async def test_replaced_objects_stay_in_the_bucket_for_older_backups(self):
        await self.put_files()
        await self.use_key(1)
        await self.rewrite(keep_seconds=30 * DAY_SECONDS)
        context, day = self.filesystem.context, int(DAY_SECONDS) * SECOND
        assert await count_leftovers(context, "s3", ()) == Leftovers(1, self.now() + 30 * day, 0, 0)
        assert (await count_leftovers(context, "localfs", ())).garbage_until < self.now() + day
        await renew_lease(self.store, "a" * 32, self.now())
        await self.refused(Conflict, delete_kept(context))
        await release_lease(self.store, "a" * 32, self.now())
        assert [await delete_kept(context) for _ in range(2)] == [1, 0]
        assert await self.ids_at(self.s3) == [(await self.blob_of("/bucket")).id]

    async def test_a_degraded_file_keeps_the_shards_that_it_has(self):
        old = await self.put_at(NODE, "/f", content(100_000), coding=Coding(data_shards=2, parity_shards=1))
        blob, lost = replace(old.blob, shards=old.blob.shards[::2]), old.blob.shards[1].placement.instance_id
        fields = {"inode_id": old.id, "expected_blob_ids": old.blob.ids(), "garbage_not_before_at": 0}
        await self.store.apply(Relocate(at=self.now(), principal=ROOT, blob=blob, gone_nodes=(lost,), **fields))
        await self.use_key(1)
        assert (await self.rewrite()).failed == []
        assert [(each.index, key_number(each.id)) for each in (await self.blob_of("/f")).shards] == [(0, 1), (2, 1)]

    async def test_a_batch_stores_no_plaintext_once_encryption_is_enabled_again(self):
        await self.use_key(1)
        await self.put_at(NODE, "/inline", b"content")
        await self.use_key(0)
        get_content = self.store.inner.get_content

        async def enabling(blob_id):
            await self.use_key(31)
            return await get_content(blob_id)

        self.patch(self.store.inner, "get_content", enabling)
        await self.rewrite()
        assert await self.keys_of("/inline") == {31}

    async def test_unreferenced_blobs_are_counted_in_batches(self):
        self.patch(survey, "PAGE_SIZE", 1)
        await self.put_files()
        await self.use_key(1)
        for blob_id in ("1" * 26, *(f"{number:026}" for number in range(12))):
            await self.backend.store(blob_id, b"orphan")
        first, after = await survey.count_orphans(self.filesystem.context, "localfs", "")
        rest, end = await survey.count_orphans(self.filesystem.context, "localfs", after)
        assert (first + rest, end) == (12, None)

    async def test_quarantined_blobs_and_uploads_are_counted(self):
        await self.backend.store("0" * 26, b"orphan")
        await self.backend.set_aside("0" * 26)
        await self.use_key(1)
        found = await count_leftovers(self.filesystem.context, "localfs", ["0" * 26, "1" * 26])
        assert found == Leftovers(0, None, 1, 1)


class DamageTests(EncryptedCase):
    async def setUp(self):
        await super().setUp()
        await self.use_key(1)
        await self.put_files()

    async def own_pieces(self):
        blobs = [await self.blob_of(path) for path in ("/small", "/large", "/coded")]
        return [piece for blob in blobs for piece in blob.stored_blobs() if piece.placement == self.on(NODE)]

    async def scrub(self):
        scrubber = self.make_scrubber()
        scrubber.startService()
        for _ in range(5):
            await self.advance(1)
        await scrubber.stopService()

    async def fsck(self):
        parts = {"metadata": self.store, "backends": {"localfs": self.backend}, "now": self.now, "keys": self.keys}
        check = ConsistencyCheck(instance_id=NODE, deep=True, **parts)
        return [(each.path, each.kind) async for each in check.check_files() if isinstance(each, Finding)]

    async def test_readers_fail_over_and_the_damage_is_repaired(self):
        for piece in (pieces := await self.own_pieces()):
            await self.flip(piece)
        for path, (size, _) in FILES.items():
            assert await self.read_at(NODE, path) == content(size)
        await self.idle()
        assert await self.marks_of(*FILES) >= {piece.id for piece in pieces[:2]}
        await self.scrub()
        assert await self.marks_of(*FILES) == {piece.id for piece in pieces}
        await self.reconcile()
        assert (await self.marks_of(*FILES), await self.fsck()) == (set(), [])

    async def test_a_damaged_only_copy_is_lost_and_not_an_outage(self):
        await self.flip(await self.blob_of("/bucket"))
        await self.refused(ContentLost, self.read_at(NODE, "/bucket"))

    async def test_fsck_reports_damage(self):
        for piece in await self.own_pieces():
            await self.flip(piece, -1)
        changed, shard = FindingKind.WRONG_CHECKSUM, FindingKind.DAMAGED_SHARD
        assert dict(await self.fsck()) == {"/small": changed, "/large": changed, "/coded": shard}

    async def test_fsck_reports_inline_content_that_fails_to_decrypt(self):
        stored = await self.store.get_content((await self.blob_of("/inline")).id)
        self.patch(self.store.inner, "get_content", lambda _blob_id: succeed(stored[::-1]))
        assert await self.fsck() == [("/inline", FindingKind.WRONG_CHECKSUM)]

    async def test_a_lost_inline_file_stays_marked_until_its_content_decrypts(self):
        inode, scrub = await self.store.get("/inline"), self.make_scrubber().inline
        stored = await self.store.get_content(inode.blob.id)
        await self.store.apply(RepairInline(at=1, inode_id=inode.id, blob_id=inode.blob.id, content=None))
        for found, marks in ((stored[::-1], {inode.blob.id}), (stored, set())):
            self.patch(self.store.inner, "get_content", lambda _blob_id, found=found: succeed(found))
            await scrub.recheck(inode.blob)
            assert await self.marks_of("/inline") == marks

    async def test_a_missing_key_is_never_damage(self):
        await self.store.apply(SetEncryption(at=1, key_number=2, fingerprint=KEYS[1].fingerprint))
        before = [await self.store.get(path) for path in FILES]
        vars(self.keys).update(vars(Keyring(KEYS, self.keys.path)))
        for path in FILES:
            await self.refused(KeyUnavailable, self.read_at(NODE, path))
        for size in (50, 5000):
            assert isinstance(await outcome(self.put_at(NODE, "/new", content(size))), RetryableError)
        await self.refused(KeyUnavailable, self.fsck())
        await self.refused(KeyUnavailable, self.rewrite())
        await self.scrub()
        await self.reconcile()
        assert [await self.store.get(path) for path in FILES] == before
