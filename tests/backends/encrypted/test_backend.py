"""The wrapper keeps the promises of a backend, and detects every change of a stored message."""

import hashlib
import os
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.encrypted.reader import open_message
from callfs.backends.interfaces import IMPOSSIBLE_SIZE, BlobDamaged, IStagedFile, prepare_read
from callfs.backends.localfs.labels import Label, read_label
from callfs.encryption.keys import Keyring
from callfs.errors import KeyUnavailable
from callfs.ids import with_key_number
from callfs.model import encrypted_size
from callfs.runtime.threads import SynchronousRunner, ThreadRunner
from callfs.runtime.written_file import set_written_path
from tests.backends.s3.support import make_s3, wall_clock
from tests.backends.support import make_local, new_folder, start_pool
from tests.contract import backends
from tests.contract.backends import MIB, BlobBackendContract, Instant, content, get, new_id, put
from tests.support.damage import flip
from tests.support.encryption import KEYS, confirmed_keyring, files_with
from tests.support.memory_backend import MemoryBackend

CHUNK = 16384


def encrypted_id(*arguments):
    return with_key_number(new_id(*arguments), 31)


class EncryptedContract(BlobBackendContract):
    def make_backend(self):
        self.patch(backends, "new_id", encrypted_id)
        return encrypted_backend(self.make_inner(), confirmed_keyring(), ThreadRunner(reactor, start_pool(self)))


class DiskContractTests(EncryptedContract, TestCase):
    def make_inner(self):
        return make_local(self, now=self.now, keys=confirmed_keyring())


@pytest.mark.moto
class BucketContractTests(EncryptedContract, TestCase):
    def make_inner(self):
        self.now.at = wall_clock()
        self.inner = make_s3(self, now=self.now)
        return self.inner

    async def test_the_bucket_has_neither_a_sidecar_nor_a_native_copy(self):
        blob_id, plain_id = await put(self.backend, content(MIB)), await put(self.backend, b"plain", new_id())
        await self.backend.write_sidecar(blob_id, b"a digest")
        assert await self.inner.read_sidecar(blob_id) is None
        for pair in ((blob_id, new_id()), (plain_id, encrypted_id())):
            await self.assertFailure(self.backend.copy(*pair), ValueError)
        assert (await self.backend.copy(plain_id, new_id())).size == 5


class DiskTests(TestCase):
    def setUp(self):
        self.root, self.keys = new_folder(self), confirmed_keyring()
        self.disk = make_local(self, self.root, keys=self.keys)
        self.backend = encrypted_backend(self.disk, self.keys, SynchronousRunner())

    async def put(self, data):
        blob_id = await put(self.backend, data, encrypted_id())
        return blob_id, Path(self.disk.blob_path(blob_id))

    async def test_neither_content_nor_path_nor_digest_reaches_the_disk(self):
        data = b"a marker" * 100_000
        set_written_path("/a secret path")
        self.addCleanup(set_written_path, None)
        blob_id, path = await self.put(data)
        await self.backend.write_sidecar(blob_id, hashlib.sha256(data).digest())
        for needle in (b"a markera marker", b"a secret path", hashlib.sha256(data).digest()):
            assert files_with(needle, self.root) == []
        assert path.stat().st_size == encrypted_size(len(data))
        assert read_label(str(path), self.keys) == Label("/a secret path", "", b"")
        with pytest.raises(KeyUnavailable):
            read_label(str(path))
        assert read_label(str(path.rename(path.with_name(encrypted_id()))), self.keys) is None

    async def test_the_kernel_cannot_bypass_the_encryption(self):
        reader = await self.backend.open((await self.put(content(MIB)))[0])
        self.addCleanup(reader.close)
        assert reader.fileno() is None
        assert not IStagedFile.providedBy(await self.backend.stage(encrypted_id()))
        assert IStagedFile.providedBy(await self.backend.stage(new_id()))

    async def test_reads_in_any_order_return_their_ranges(self):
        random, data = Random(0), content(40 * CHUNK)
        reader, offset = await self.backend.open((await self.put(data))[0]), 0
        self.addCleanup(reader.close)
        for _ in range(300):
            offset = random.choice((offset, offset, random.randrange(len(data) + 9)))
            length = random.choice((1, 1000, CHUNK, 16 * CHUNK, 30 * CHUNK))
            if random.random() < 0.2:
                await prepare_read(reader, offset, length)
            assert reader.read_cached(offset, length) in (b"", data[offset : offset + length])
            assert await reader.read(offset, length) == data[offset : offset + length]
            offset += length

    async def test_damage_costs_only_its_chunk(self):
        for size in (3 * CHUNK, 30 * CHUNK):
            blob_id, path = await self.put(data := content(size))
            flip(path, CHUNK + 200)
            reader = await self.backend.open(blob_id)
            self.addCleanup(reader.close)
            assert (
                await reader.read(0, CHUNK) + await reader.read(2 * CHUNK, size) == data[:CHUNK] + data[2 * CHUNK :]
            )
            assert reader.read_cached(0, 2 * CHUNK) == b""
            await self.assertFailure(reader.read(CHUNK - 1, 2), BlobDamaged)
            await self.assertFailure(reader.prepare(0, size), BlobDamaged)

    async def test_a_blob_cannot_be_cut_swapped_or_replaced_by_plaintext(self):
        for size in (0, 100, 2 * CHUNK, 20 * CHUNK):
            data = content(size)
            (blob_id, path), (_, other) = await self.put(data), await self.put(data)
            stored = path.read_bytes()
            for changed in (
                stored[:-1],
                stored[:-16],
                stored[:-1] + bytes([stored[-1] ^ 1]),
                other.read_bytes(),
                data,
            ):
                path.write_bytes(changed)
                with pytest.raises(BlobDamaged):
                    await get(self.backend, blob_id)

    async def test_an_impossible_size_matches_no_blob(self):
        blob_id, path = await self.put(content(CHUNK))
        os.truncate(path, path.stat().st_size - 3)
        assert [each.size for each in await self.backend.list_blobs()] == [IMPOSSIBLE_SIZE]
        assert (await self.backend.stat(blob_id)).size == IMPOSSIBLE_SIZE

    async def test_a_blob_of_an_impossible_size_is_not_read_into_memory(self):
        unreadable = SimpleNamespace(size=56 + 100_000 * (16384 + 16) + 1)
        with pytest.raises(BlobDamaged):
            await open_message(unreadable, KEYS[0], b"context", SynchronousRunner())

    async def test_without_the_key_nothing_is_read_or_written(self):
        blob_id, _ = await self.put(b"data")
        keyless = encrypted_backend(self.disk, Keyring(self.keys.loaded.values()), SynchronousRunner())
        for work in (keyless.open(blob_id), keyless.store(encrypted_id(), b"x"), keyless.stage(encrypted_id())):
            await self.assertFailure(work, KeyUnavailable)
        assert [(each.id, each.size) for each in await keyless.list_blobs()] == [(blob_id, 4)]


class StreamTests(TestCase):
    async def test_unaligned_sequential_reads_never_go_back(self):
        """A read at another offset would cost the bucket a new request."""
        inner, reads, data = MemoryBackend(now=Instant()), [], content(MIB)
        backend = encrypted_backend(inner, confirmed_keyring(), SynchronousRunner())
        blob_id = await put(backend, data, encrypted_id())
        stored = await inner.open(blob_id)
        reader_class, read = type(stored), type(stored).read
        self.patch(reader_class, "read", lambda self, *span: reads.append(span) or read(self, *span))
        reader = await backend.open(blob_id)
        await prepare_read(reader, 0, MIB)
        assert b"".join([await reader.read(offset, 10_001) for offset in range(0, MIB, 10_001)]) == data
        assert [offset for offset, _ in reads[1:]] == [offset + length for offset, length in reads[:-1]]
