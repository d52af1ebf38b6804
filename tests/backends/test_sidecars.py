"""The format of sidecars, and their life cycle on disk and in a bucket."""

import hashlib
import zlib
from typing import Any

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.sidecars import CHUNK_BYTES, BlobHasher, parse_sidecar
from tests.backends.s3.support import make_s3, wall_clock
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, get, new_id, put

DATA = content(2 * CHUNK_BYTES + 1000)
SHA256 = hashlib.sha256(DATA).digest()


def sidecar_of(data: bytes, step: int = MIB) -> bytes | None:
    hasher = BlobHasher()
    for start in range(0, len(data), step):
        hasher.update(data[start : start + step])
    return hasher.sidecar()


SIDECAR = sidecar_of(DATA)


@pytest.mark.parametrize("step", [1000, CHUNK_BYTES, CHUNK_BYTES + 1, MIB])
def test_stored_format(step: int) -> None:
    crcs = [zlib.crc32(DATA[start : start + CHUNK_BYTES]).to_bytes(4) for start in range(0, len(DATA), CHUNK_BYTES)]
    body = b"CFSSUM01" + len(DATA).to_bytes(8) + SHA256 + b"".join(crcs)
    assert sidecar_of(DATA, step) == body + zlib.crc32(body).to_bytes(4)


def test_damaged_sidecar_is_ignored() -> None:
    assert parse_sidecar(SIDECAR, len(DATA), SHA256) is not None
    for index in range(len(SIDECAR)):
        flipped = SIDECAR[:index] + bytes([SIDECAR[index] ^ 1]) + SIDECAR[index + 1 :]
        assert parse_sidecar(flipped, len(DATA), SHA256) is None
        assert parse_sidecar(SIDECAR[:index], len(DATA), SHA256) is None


def test_sidecar_of_other_content_is_ignored() -> None:
    assert parse_sidecar(sidecar_of(DATA[::-1]), len(DATA), SHA256) is None


class LifeCycle:
    backend: Any

    async def test_written_with_the_blob(self) -> None:
        blob_id = await put(self.backend, DATA)
        assert await self.backend.read_sidecar(blob_id) == SIDECAR
        assert [blob.id for blob in await self.backend.list_blobs()] == [blob_id]

    async def test_single_chunk_has_none(self) -> None:
        assert await self.backend.read_sidecar(await put(self.backend, DATA[:CHUNK_BYTES])) is None

    async def test_deleted_with_the_blob(self) -> None:
        blob_id = await put(self.backend, DATA)
        await self.backend.delete(blob_id)
        assert await self.backend.read_sidecar(blob_id) is None

    async def test_kept_in_quarantine_until_the_purge(self) -> None:
        blob_id = await put(self.backend, DATA)
        await self.backend.set_aside(blob_id)
        await self.backend.put_back(blob_id)
        assert await self.backend.read_sidecar(blob_id) == SIDECAR
        await self.backend.set_aside(blob_id)
        assert await self.backend.purge_set_aside(2 * wall_clock()) == 1
        assert await self.backend.read_sidecar(blob_id) is None

    async def test_replaced(self) -> None:
        blob_id = await put(self.backend, DATA)
        await self.backend.write_sidecar(blob_id, b"shorter")
        assert await self.backend.read_sidecar(blob_id) == b"shorter"

    async def test_not_stored_for_a_deleted_blob(self) -> None:
        blob_id = new_id()
        await self.backend.write_sidecar(blob_id, SIDECAR)
        assert await self.backend.read_sidecar(blob_id) is None


class DiskTests(LifeCycle, TestCase):
    def setUp(self) -> None:
        self.root = new_folder(self)
        self.backend = make_local(self, self.root)

    async def test_resumable_upload_with_a_rollback(self) -> None:
        upload = await self.backend.partial_uploads.create(new_id(), b"note", len(DATA))
        await upload.write(DATA[:1000])
        await upload.checkpoint()
        await upload.write(bytes(CHUNK_BYTES))
        await upload.rollback()
        await upload.write(DATA[1000:])
        await upload.checkpoint()
        await upload.as_blob(blob_id := new_id())
        assert await self.backend.read_sidecar(blob_id) == SIDECAR

    async def test_failure_does_not_fail_the_commit(self) -> None:
        (self.root / "sums").write_bytes(b"not a directory")
        blob_id = await put(self.backend, DATA)
        assert await get(self.backend, blob_id) == DATA
        assert await self.backend.read_sidecar(blob_id) is None


@pytest.mark.moto
class BucketTests(LifeCycle, TestCase):
    def setUp(self) -> None:
        self.backend = make_s3(self)

    async def test_multipart_upload(self) -> None:
        data = content(9 * MIB)
        assert await self.backend.read_sidecar(await put(self.backend, data)) == sidecar_of(data)

    async def test_copy_gets_the_sidecar_of_its_source(self) -> None:
        """A sidecar computed from a damaged source would make the copy look intact."""
        damaged = await put(self.backend, DATA[::-1])
        await self.backend.write_sidecar(damaged, SIDECAR)
        await self.backend.copy(damaged, copy := new_id())
        assert await self.backend.read_sidecar(copy) == SIDECAR
