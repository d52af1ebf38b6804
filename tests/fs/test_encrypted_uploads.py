"""Resumable uploads through the wrapper that encrypts them, on a real disk."""

import errno
import hashlib
import os
import secrets
from unittest import mock

import pytest
from twisted.internet import reactor

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.encrypted.partial_uploads import EncryptedPartialUploadStore
from callfs.backends.localfs.backend import LocalBackend
from callfs.backends.localfs.disk import NO_RECLAIMER
from callfs.backends.localfs.partial_file import PartialFile
from callfs.encryption.keys import Keyring
from callfs.encryption.messages import HEADER_BYTES
from callfs.errors import (
    CallFSError,
    ChecksumMismatch,
    ContentLost,
    FileNotFound,
    InsufficientStorage,
    KeyUnavailable,
    PayloadTooLarge,
)
from callfs.fs.uploads.plan import Part, UploadPlan
from callfs.fs.write.spec import ExpectedDigest
from callfs.ids import key_number, new_blob_id, with_key_number
from callfs.metadata.commands import SetEncryption
from callfs.runtime.threads import ThreadRunner
from callfs.storage.content.copy_blob import iter_chunks
from callfs.storage.context import ENCRYPTION_CACHE_SECONDS
from callfs.telemetry.metrics import Metrics
from tests.support.encryption import KEYS, confirmed_keyring, files_with
from tests.support.engine import ADMIN, ALICE, EngineCase
from tests.support.routes import MemoryBody

MARKER = b"a marker that must stay secret"
DATA = MARKER + os.urandom(300_000)
MIB = 1 << 20


def plan(length, path="/secret-name", **fields):
    return UploadPlan(user=ALICE.user, length=length, path=path, content_id=secrets.token_hex(16), **fields)


class EncryptedCase(EngineCase):
    async def make_backend(self):
        self.root, self.keys = self.folder / "root", confirmed_keyring()
        self.root.mkdir()
        self.jobs = ThreadRunner(reactor, self.pool)
        self.local = LocalBackend(
            self.root,
            reactor=reactor,
            pool=self.pool,
            now=self.now,
            min_free_bytes=0,
            keys=self.keys,
            reclaimer=NO_RECLAIMER,
        )
        return encrypted_backend(self.local, self.keys, self.jobs)

    async def setUp(self):
        await super().setUp()
        self.restart()
        await self.use_key(1)

    def restart(self, keys=None):
        """Drop all state in memory, as a crash does."""
        keys = keys or self.keys
        self.contents = EncryptedPartialUploadStore(self.local.partial_uploads, keys, self.jobs)
        self.filesystem = self.make_filesystem(upload_store=self.contents, metrics=Metrics(), keys=keys)
        self.uploads = self.filesystem.uploads

    async def start(self, keys=None):
        self.restart(keys)
        await self.uploads.start()
        self.addCleanup(self.uploads.stop)
        await self.idle()

    async def use_key(self, number):
        fingerprint = KEYS[number - 1].fingerprint if number else ""
        await self.store.apply(SetEncryption(at=self.now(), key_number=number, fingerprint=fingerprint))
        await self.advance(ENCRYPTION_CACHE_SECONDS)

    def file_of(self, upload_id):
        return self.root / "uploads" / upload_id

    def flip(self, path, offset):
        data = bytearray(path.read_bytes())
        data[offset] ^= 1
        path.write_bytes(data)


class TestContent(EncryptedCase):
    async def create(self, size):
        return await self.contents.create(with_key_number(new_blob_id(self.now(), os.urandom), 1), b"note", size)

    async def reopened(self):
        (upload,) = await self.contents.load_unfinished()
        await upload.open()
        return upload

    async def whole(self, upload):
        return b"".join([chunk async for chunk in iter_chunks(upload)])

    async def test_any_writes_and_reads(self):
        sizes = (1, 65535, 1, 0, 16384, 3 * MIB + 5, MIB, 7)
        data, upload, digest = os.urandom(sum(sizes)), await self.create(sum(sizes)), hashlib.sha1()
        for size in sizes:
            await upload.write(data[upload.written_bytes :][:size], [digest])
        assert upload.size == 0
        assert await upload.checkpoint() == len(data)
        assert digest.digest() == hashlib.sha1(data).digest()
        upload = await self.reopened()
        assert (upload.size, upload.note, await self.whole(upload)) == (len(data), b"note", data)
        for offset in (3 * MIB, 5, 15, len(data) - 3, len(data)):
            assert await upload.read(offset, 10) == data[offset : offset + 10]

    async def test_data_beyond_the_checkpoint_is_replaced_under_a_new_salt(self):
        upload, salts = await self.create(None), set()
        await upload.write(b"kept")
        await upload.checkpoint()
        position = self.file_of(upload.id).stat().st_size
        for is_crash in (False, True, False):
            await upload.write(DATA)
            await upload.write(b"pending")
            salts.add(self.file_of(upload.id).read_bytes()[position:][:HEADER_BYTES])
            if is_crash:
                upload = await self.reopened()
            else:
                await upload.rollback()
            assert upload.written_bytes == 4
        assert len(salts) == 3
        await upload.write(b" and more")
        await upload.checkpoint()
        assert await self.whole(await self.reopened()) == b"kept and more"

    async def test_tiny_writes_are_collected(self):
        upload = await self.create(3000)
        for _ in range(3000):
            await upload.write(b"x")
        await upload.checkpoint()
        assert self.file_of(upload.id).stat().st_size == 3088

    async def test_many_checkpoints_may_exceed_the_reserved_size(self):
        upload = await self.create(50)
        for number in range(50):
            await upload.write(bytes([number]))
            await upload.checkpoint()
        assert await self.whole(await self.reopened()) == bytes(range(50))

    async def test_concurrent_readers_read_the_file_about_once_each(self):
        upload = await self.create(None)
        for _ in range(160):
            await upload.write(bytes(100_000))
        await upload.checkpoint()
        with mock.patch.object(PartialFile, "read", autospec=True, side_effect=PartialFile.read) as read:
            upload = await self.reopened()
            readers = [iter_chunks(upload), iter_chunks(upload)]
            for _ in range(8):
                await anext(readers[0])
            while [each for each in readers if await anext(each, None)]:
                pass
        assert read.call_count == 2 + 2 * 16

    async def test_records_cannot_change_places_or_uploads(self):
        first, second = await self.create(None), await self.create(None)
        for upload in (first, second):
            for letter in (b"a", b"b"):
                await upload.write(letter)
                await upload.checkpoint()
        stored = self.file_of(first.id).read_bytes()
        self.file_of(first.id).write_bytes(stored[89:] + stored[:89])
        self.file_of(second.id).write_bytes(stored)
        for upload in (first, second):
            await self.refused(ContentLost, upload.read(0, 1))

    async def test_disk_errors_keep_the_offsets_true(self):
        upload = await self.create(None)
        await upload.write(b"kept")
        await upload.checkpoint()
        for call, error in (("fdatasync", errno.EIO), ("pwrite", errno.ENOSPC)):
            await upload.write(DATA)
            await upload.write(b"pending")
            with mock.patch.object(os, call, side_effect=OSError(error, "failed")), pytest.raises(CallFSError):
                await upload.checkpoint()
            assert upload.written_bytes == upload.size == 4
        await upload.write(b"!")
        await upload.checkpoint()
        assert await self.whole(await self.reopened()) == b"kept!"
        self.flushLoggedErrors()

    async def test_the_declared_size_is_reserved(self):
        await self.refused(InsufficientStorage, self.create(1 << 60))
        upload = await self.create(MIB)
        assert self.file_of(upload.id).stat().st_blocks * 512 > MIB

    async def test_ciphertext_never_becomes_a_blob(self):
        upload = await self.create(None)
        (stored,) = await self.local.partial_uploads.load_unfinished()
        for each in (upload, stored):
            assert await each.as_blob(new_blob_id(self.now(), os.urandom)) is None


class TestUploads(EncryptedCase):
    async def half_sent(self, **fields):
        upload = await self.uploads.create(ALICE, plan(len(DATA), **fields))
        await self.uploads.receive(ALICE, upload.id, 0, MemoryBody(DATA[:1000]))
        return upload.id

    def rest(self, upload_id):
        return self.uploads.receive(ALICE, upload_id, 1000, MemoryBody(DATA[1000:]))

    async def test_data_note_and_result_are_encrypted(self):
        upload_id = await self.half_sent()
        assert files_with(MARKER, self.root) == files_with(b"secret-name", self.root) == []
        await self.start()
        assert (await self.uploads.progress(ALICE, upload_id)).offset == 1000
        etag = (await self.rest(upload_id)).etag
        assert await self.content("/secret-name") == DATA
        assert (await self.uploads.progress(ALICE, upload_id)).etag == etag
        assert files_with(MARKER, self.root) == files_with(b"secret-name", self.root) == []

    async def test_an_upload_keeps_its_key_and_is_published_under_the_current_one(self):
        for before, after in ((0, 1), (1, 2), (2, 0)):
            await self.use_key(before)
            upload_id = await self.half_sent(path=f"/{before}")
            await self.use_key(after)
            await self.rest(upload_id)
            assert (key_number(upload_id), key_number((await self.store.get(f"/{before}")).blob.id)) == (
                before,
                after,
            )
            assert await self.content(f"/{before}") == DATA

    async def test_uploads_are_listed_by_age_whatever_their_keys(self):
        ids = []
        for number in (2, 1, 0):
            await self.use_key(number)
            ids.append(await self.half_sent())
        assert [each.id for each in await self.uploads.unfinished(ALICE)] == ids

    async def test_checksums_and_lengths(self):
        upload = await self.uploads.create(ALICE, plan(len(DATA) + 5, deferred=True))
        checksum = ExpectedDigest("sha1", hashlib.sha1(DATA).digest())
        await self.refused(
            ChecksumMismatch, self.uploads.receive(ALICE, upload.id, 0, MemoryBody(DATA[1:]), checksum)
        )
        await self.uploads.receive(ALICE, upload.id, 0, MemoryBody(DATA), checksum)
        too_long = MemoryBody(b"123456", declared=False)
        await self.refused(PayloadTooLarge, self.uploads.receive(ALICE, upload.id, len(DATA), too_long))
        await self.uploads.receive(ALICE, upload.id, len(DATA), MemoryBody(b"!"), length=len(DATA) + 1)
        assert await self.content("/secret-name") == DATA + b"!"

    async def test_parts_under_different_keys(self):
        parts = []
        for number in (0, 1):
            await self.use_key(number)
            parts.append(Part(await self.half_sent(path=""), len(DATA)))
            await self.rest(parts[-1].id)
        for part in parts:
            blob_id, size = await self.uploads.part_as_blob(ALICE, part.id)
            reader = await self.backend.open(blob_id)
            self.addCleanup(reader.close)
            assert (key_number(blob_id), await reader.read(0, size)) == (1, DATA)
        await self.uploads.concatenate(ALICE, plan(2 * len(DATA)), parts)
        assert await self.content("/secret-name") == 2 * DATA
        assert files_with(MARKER, self.root) == []

    async def test_a_missing_key_changes_nothing(self):
        upload_id, keys = await self.half_sent(), Keyring(KEYS, self.keys.path)
        before = self.file_of(upload_id).read_bytes()
        os.utime(f"{self.file_of(upload_id)}.log", (0, 0))
        await self.start(keys)
        for request in (self.uploads.progress, self.uploads.remove):
            await self.refused(KeyUnavailable, request(ALICE, upload_id))
        await self.uploads._remove_expired()
        assert (self.uploads.ids, self.file_of(upload_id).read_bytes()) == ([upload_id], before)
        keys.confirm(keys.fingerprints)
        await self.rest(upload_id)
        assert await self.content("/secret-name") == DATA

    async def test_damage_at_startup_is_reported_and_kept_until_it_expires(self):
        ids = [await self.half_sent() for _ in range(6)]
        for upload_id, offset in zip(ids, (3, 500, -1, -9, -12), strict=False):  # lengths, message, end offset
            self.flip(self.file_of(upload_id), offset)
        self.flip(self.file_of(ids[-1] + ".log"), 50)
        await self.start()
        for upload_id in ids:
            with pytest.raises(FileNotFound, match="cannot be decrypted"):
                await self.uploads.progress(ALICE, upload_id)
            assert self.file_of(upload_id).exists()
        await self.uploads.remove(ADMIN, ids[0])
        assert not self.file_of(ids[0]).exists()
        os.utime(f"{self.file_of(ids[1])}.log", (0, 0))
        await self.start()
        await self.uploads._remove_expired()
        assert sorted(self.uploads.ids) == sorted(ids[2:])

    async def test_damaged_data_is_not_published(self):
        upload_id = await self.half_sent()
        self.flip(self.file_of(upload_id), 500)
        await self.refused(ContentLost, self.rest(upload_id))
        assert await self.store.get("/secret-name") is None


class TestPublishingFromMemory(EncryptedCase):
    async def test_a_creation_with_content_leaves_only_an_encrypted_result(self):
        created = await self.uploads.create(ALICE, plan(len(MARKER)), MARKER)
        assert await self.content("/secret-name") == MARKER
        assert files_with(MARKER, self.root) == files_with(b"secret-name", self.root) == []
        self.restart()
        assert (await self.uploads.progress(ALICE, created.id)).etag == created.etag
