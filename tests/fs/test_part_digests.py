"""A part without a declared SHA-256 has only a CRC digest, and is protected like any other content."""

import hashlib
from unittest import mock

from twisted.internet.defer import succeed

from callfs.backends.localfs.labels import read_label
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.crc_digests import is_crc_digest
from callfs.errors import BadRequest, ChecksumMismatch, ContentLost
from callfs.fs.buckets.multipart import MultipartUploads
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import Coding, ExpectedDigest, WriteSpec
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.system_attributes import ETAG
from callfs.model import NO_PRECONDITIONS
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.content.healing import heal
from callfs.storage.display import ExportedPaths
from callfs.storage.marks import mark
from callfs.storage.settings import ErasureSettings
from callfs.storage.shards.labels import label_shards
from tests.backends.support import make_local, new_folder
from tests.contract.backends import content
from tests.fs.test_shared_uploads import body, plan
from tests.fs.test_stored_crc import with_fixed_crc
from tests.support.damage import blob_path, flip, sidecar_path
from tests.support.engine import ALICE, DAY_SECONDS, as_write, chunks, started
from tests.support.hash_counts import counting_sha256
from tests.support.nodes import NodesCase

DATA = content(CHUNK_BYTES + 1)
OTHER = DATA[::-1]
LABEL = "part of an upload to /bucket/f"
LIMIT = 10 * CHUNK_BYTES


class TestParts(NodesCase):
    async def setUp(self):
        self.roots = []
        self.options = {"erasure": ErasureSettings(enabled=True)}
        await super().setUp()
        await self.put("/bucket/other")
        self.uploads = MultipartUploads(self.filesystem.context)
        self.upload = await self.uploads.begin(ALICE, "/bucket/f", UploadState(), DAY_SECONDS)

    async def make_backend(self):
        self.roots.append(new_folder(self))
        return make_local(self, self.roots[-1])

    def add(self, data=DATA, number=1, **options):
        write = as_write(chunks(data), LIMIT, headers={ETAG: hashlib.md5(data).hexdigest()}, **options)
        return self.uploads.put_part(ALICE, self.upload, number, *write, LIMIT, DAY_SECONDS)

    def complete(self, *parts):
        return self.uploads.complete(ALICE, self.upload, parts, {}, NO_PRECONDITIONS)

    async def completes_as(self, data, *parts):
        assert (await self.complete(*parts)).blob.sha256 == hashlib.sha256(data).digest()
        assert await self.content("/bucket/f") == data

    def file_of(self, part):
        return blob_path(self.roots[0], part.blob.id)

    async def test_each_byte_is_hashed_once(self):
        with counting_sha256() as count:
            await self.complete(await self.add(), await self.add(OTHER, 2))
        assert count.bytes == 2 * len(DATA)
        assert await self.content("/bucket/f") == DATA + OTHER

    async def test_a_shared_resumable_upload_hashes_each_byte_once(self):
        uploads = self.filesystem.shared_uploads
        upload = await uploads.create(ALICE, plan(len(DATA)))
        with counting_sha256() as count:
            await uploads.receive(ALICE, upload.id, 0, body(DATA))
        assert count.bytes == len(DATA)
        assert await self.content("/f") == DATA

    async def test_a_single_chunk_keeps_its_sha256(self):
        assert (await self.add(DATA[1:])).blob.sha256 == hashlib.sha256(DATA[1:]).digest()

    async def test_a_declared_sha256_is_checked(self):
        digests = (ExpectedDigest("sha256", hashlib.sha256(DATA).digest()),)
        await self.refused(ChecksumMismatch, self.add(OTHER, digests=digests))
        await self.completes_as(DATA, await self.add(digests=digests))

    async def test_damage_is_refused_and_healed(self):
        part = await self.add()
        flip(self.file_of(part), CHUNK_BYTES)
        await self.refused(BadRequest, self.complete(part))
        await self.refused(ChecksumMismatch, heal(self.context_of(), part, chunks(OTHER)))
        await heal(self.context_of(), part, chunks(DATA))
        await self.completes_as(DATA, part)

    async def test_the_metadata_verifies_a_part_without_a_sidecar(self):
        damaged, intact = await self.add(), await self.add(OTHER, 2)
        flip(self.file_of(damaged), 0)
        for part in (damaged, intact):
            sidecar_path(self.file_of(part)).unlink()
        await self.refused(BadRequest, self.complete(damaged))
        await self.completes_as(OTHER, intact)

    async def test_only_damaged_copies_are_marked_and_repaired(self):
        await self.set_policy(survive=1)
        with counting_sha256() as count:
            damaged, intact = await self.add(), await self.add(OTHER, 2)
        assert (count.bytes, len(damaged.blob.copies())) == (0, 2)
        flip(self.file_of(damaged), 0)
        self.patch(PeriodicJob, "should_stop", lambda _: False)  # a job that was not started ends after one blob
        scrubbing = started(self.make_scrubber().verify_disk())
        while not scrubbing.called:
            await self.advance(0.01)
        await scrubbing
        assert await self.marks_of(damaged.path, intact.path) == {damaged.blob.id}
        await self.reconcile()
        assert sum((await self.layout_of(damaged.path)).values()) == 2
        await self.completes_as(DATA + OTHER, damaged, intact)

    async def test_a_part_may_be_repeated_but_not_replaced_during_the_completion(self):
        listed = await self.add(with_fixed_crc(DATA))
        await self.add(with_fixed_crc(OTHER))
        await self.refused(BadRequest, self.complete(listed))
        await self.add(with_fixed_crc(DATA))
        await self.completes_as(with_fixed_crc(DATA), listed)

    async def test_a_file_with_a_crc_digest_is_verified_when_it_is_copied(self):
        session = self.filesystem.session(ALICE)
        with mock.patch.object(Publisher, "needs_sha256", False):
            source = (await session.write("/source", *as_write(chunks(DATA), LIMIT))).inode
        assert is_crc_digest(source.blob.sha256)
        copy = await session.copy_file("/source", "/copy", WriteSpec())
        assert copy.inode.blob.sha256 == hashlib.sha256(DATA).digest()
        flip(self.file_of(source), 0)
        sidecar_path(self.file_of(source)).unlink()
        await self.refused(ContentLost, session.copy_file("/source", "/damaged", WriteSpec()))

    def labels_of(self, part):
        files = [blob_path(root, each.id) for root in self.roots for each in part.blob.stored_blobs()]
        return [read_label(str(file)).path for file in files if file.exists()]

    async def test_shards_are_labeled_as_a_part(self):
        part = await self.add(coding=Coding(data_shards=2, parity_shards=1))
        peers = mock.Mock(blobs=lambda name: succeed(self.disks[name].inner))
        await label_shards(self.context_of(backends={"localfs": self.backend.inner}, peers=peers), part)
        assert self.labels_of(part) == [LABEL] * 3

    async def test_a_repaired_copy_is_labeled_as_a_part(self):
        await self.set_policy(survive=1)
        part = await self.add()
        await mark(self.context_of(), part, [part.blob.id])
        flip(self.file_of(part), 0)
        await self.reconcile()
        repaired = await self.store.get(part.path)
        assert part.blob.id not in repaired.blob.ids()
        assert self.labels_of(repaired) == [LABEL] * 2

    async def test_a_restore_gets_the_label_of_a_part(self):
        exported = ExportedPaths()
        assert [exported.former(each) for each in (self.upload.item, await self.add())] == ["/bucket/f", LABEL]
