"""Content that comes in several requests, on the local disk."""

import errno
import hashlib
import os
import resource
from typing import Any
from unittest import mock

import pytest
from twisted.trial.unittest import TestCase

from callfs.errors import InsufficientStorage, InternalError, PayloadTooLarge
from tests.backends.localfs.test_files import files
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, Instant, content, get, new_id
from tests.support.short_io import short_io

BYTES = content(3 * MIB)


def overwrite(path: str, offset: int, data: bytes) -> int:
    """Write into a file; how much."""
    with open(path, "r+b") as file:
        file.seek(offset)
        return file.write(data)


class GrowingTests(TestCase):
    """What is kept, what is forgotten, and what a crash leaves."""

    def setUp(self) -> None:
        self.root = new_folder(self)
        self.backend: Any = make_local(self, self.root, Instant())
        self.contents = self.backend.partial_uploads

    async def again(self) -> Any:
        """The one unfinished content, as another process finds it."""
        (found,) = await make_local(self, self.root, Instant()).partial_uploads.load_unfinished()
        return found

    async def test_until_it_is_a_blob(self) -> None:
        """It grows, is hashed on the way, and becomes a blob that nothing can change any more."""
        growing = await self.contents.create(new_id(), b"note", len(BYTES))
        await growing.write(BYTES[:MIB])
        assert await growing.checkpoint() == MIB
        await growing.write(BYTES[MIB:])
        await growing.checkpoint()
        blob_id = new_id()
        committed = await growing.as_blob(blob_id)
        assert (committed.size, committed.sha256) == (len(BYTES), hashlib.sha256(BYTES).digest())
        await growing.finish(b"result")
        assert await get(self.backend, blob_id) == BYTES
        assert await self.contents.result(growing.id) == b"result"
        assert files(self.root) == [
            f"blobs/{blob_id[-2:]}/{blob_id}",
            f"sums/{blob_id[-2:]}/{blob_id}",
            f"uploads/results/{growing.id}",
        ]
        assert await self.contents.purge_results(1 << 62) == 1
        assert await self.contents.result(growing.id) is None

    async def test_dropped(self) -> None:
        """What wasn't kept is written over, and leaves no trace in the digest."""
        growing = await self.contents.create(new_id(), b"note", 6)
        await growing.write(b"abc")
        await growing.checkpoint()
        await growing.write(b"xyz")
        await growing.rollback()
        assert growing.size == 3
        await growing.write(b"def")
        await growing.checkpoint()
        assert await growing.read(0, 100) == b"abcdef"
        assert await growing.sha256() == hashlib.sha256(b"abcdef").digest()

    async def test_written_by_another_process(self) -> None:
        """What another process writes counts as if it had come here, also between pieces that did."""
        growing = await self.contents.create(new_id(), b"note", len(BYTES))
        rest = [BYTES[:MIB], BYTES[MIB : 2 * MIB], BYTES[2 * MIB :], b""]
        written_here = {1}

        async def write_next(path: str, offset: int, most_bytes: int) -> int | bytes:
            number = 4 - len(rest)
            piece = rest.pop(0)
            assert (offset, most_bytes) == (min(number * MIB, len(BYTES)), MIB)
            if number in written_here or not piece:
                return piece
            return overwrite(path, offset, piece)

        assert [await growing.append_from(write_next, MIB) for _ in range(4)] == [MIB, MIB, MIB, 0]
        assert await growing.checkpoint() == len(BYTES)
        assert await growing.sha256() == hashlib.sha256(BYTES).digest()
        assert await growing.read(0, len(BYTES)) == BYTES

    async def test_after_a_crash(self) -> None:
        """Another process finds what was kept, and hashes it anew, also beside what comes."""
        growing = await self.contents.create(new_id(), b"a note", len(BYTES))
        await growing.write(BYTES[:MIB])
        await growing.checkpoint()
        await growing.write(BYTES[MIB : 2 * MIB])
        found = await self.again()
        assert (found.id, found.note, found.size) == (growing.id, b"a note", MIB)
        found.start_hashing()
        await found.write(BYTES[MIB:])
        await found.checkpoint()
        assert await found.sha256() == hashlib.sha256(BYTES).digest()

    async def test_unknown_length(self) -> None:
        """Room is looked for as it comes, also after a crash; what isn't used is given back."""
        growing = await self.contents.create(new_id(), b"note", None)
        await growing.write(BYTES)
        await growing.checkpoint()
        found = await self.again()
        assert (found.note, found.size) == (b"note", len(BYTES))

        async def write_next(path: str, offset: int, _most_bytes: int) -> int | bytes:
            return overwrite(path, offset, BYTES)

        assert await found.append_from(write_next, len(BYTES)) == len(BYTES)
        await found.set_note(b"another")
        assert await found.checkpoint() == 2 * len(BYTES)
        assert await found.sha256() == hashlib.sha256(2 * BYTES).digest()
        assert ((await self.again()).note, (await self.again()).size) == (b"another", 2 * len(BYTES))

    async def test_full_disk(self) -> None:
        """Where the room ends, what had been kept stays."""
        growing = await self.contents.create(new_id(), b"note", None)
        await growing.write(b"abc")
        await growing.checkpoint()
        space = os.statvfs(self.root)
        full = os.statvfs_result([*space[:4], 0, *space[5:]])
        with mock.patch.object(os, "statvfs", return_value=full):
            await self.assertFailure(growing.write(b"def"), InsufficientStorage)
        await growing.write(b"def")
        assert await growing.checkpoint() == 6

    async def test_room_of_what_is_dropped(self) -> None:
        """Uploads of unknown length that broke off keep no room from others."""
        space = os.statvfs(self.root)
        little = os.statvfs_result([*space[:4], 20 * MIB // space.f_frsize, *space[5:]])
        with mock.patch.object(os, "statvfs", return_value=little):
            for _ in range(3):
                growing = await self.contents.create(new_id(), b"note", None)
                await growing.write(b"abc")
                await growing.rollback()

    async def test_torn_log(self) -> None:
        """Of a line that was being written nothing counts."""
        growing = await self.contents.create(new_id(), b"note", 100)
        await growing.write(b"x" * 10)
        await growing.checkpoint()
        log = self.root / "uploads" / f"{growing.id}.log"
        log.write_bytes(log.read_bytes() + b"9")
        found = await self.again()
        assert found.size == 10
        await found.write(b"y" * 20)
        assert await found.checkpoint() == 30
        assert (await self.again()).size == 30

    async def test_no_room_in_the_log(self) -> None:
        """A line that finds room for a part of it only leaves nothing, and can be written later."""
        growing = await self.contents.create(new_id(), b"n" * 1000, 900)
        await growing.write(b"x" * 10)
        await growing.checkpoint()
        await growing.write(b"x" * 10)
        log = self.root / "uploads" / f"{growing.id}.log"
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (log.stat().st_size + 1, limits[1]))
        try:
            await self.assertFailure(growing.checkpoint(), PayloadTooLarge)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        assert (await self.again()).size == 10
        assert await growing.checkpoint() == 20
        assert (await self.again()).size == 20

    async def test_not_durable(self) -> None:
        """What the disk didn't take has to come again: a second attempt to keep it would succeed without it."""
        growing = await self.contents.create(new_id(), b"note", 6)
        await growing.write(b"abc")
        await growing.checkpoint()
        await growing.write(b"xyz")
        with mock.patch.object(os, "fdatasync", side_effect=OSError(errno.EIO, "the disk fails")):
            await self.assertFailure(growing.checkpoint(), InternalError)
        assert await growing.checkpoint() == 3
        await growing.write(b"def")
        assert await growing.checkpoint() == 6
        assert await growing.sha256() == hashlib.sha256(b"abcdef").digest()

    async def test_unreadable(self) -> None:
        """What can't be read at a start is still there for the next one."""
        growing = await self.contents.create(new_id(), b"note", 100)
        await growing.write(b"x" * 10)
        await growing.checkpoint()
        with mock.patch.object(os, "ftruncate", side_effect=OSError(errno.EIO, "the disk fails")):
            log = self.root / "uploads" / f"{growing.id}.log"
            log.write_bytes(log.read_bytes() + b"9")
            assert await make_local(self, self.root, Instant()).partial_uploads.load_unfinished() == []
        assert (await self.again()).size == 10

    async def test_leftovers(self) -> None:
        """What makes no sense, or was finished, is removed when it is found."""
        finished = await self.contents.create(new_id(), b"note", 1)
        result = self.root / "uploads" / "results" / finished.id
        result.write_bytes(b"result")
        (self.root / "uploads" / new_id()).write_bytes(b"bytes without a log")
        (self.root / "uploads" / f"{new_id()}.log").write_bytes(b"no whole line")
        assert await make_local(self, self.root, Instant()).partial_uploads.load_unfinished() == []
        assert files(self.root) == [f"uploads/results/{finished.id}"]

    async def test_no_room(self) -> None:
        """Room for all of it is asked for at the beginning; without any nothing is left."""
        with pytest.raises(InsufficientStorage):
            await self.contents.create(new_id(), b"note", 1 << 60)
        assert files(self.root) == []

    async def test_short_writes(self):
        with short_io():
            upload = await self.contents.create(new_id(), b"note", 1000)
            await upload.write(BYTES[:1000])
            await upload.checkpoint()
        assert await (await self.again()).read(0, 1000) == BYTES[:1000]

    async def test_truncated_data_is_not_resumed(self):
        upload = await self.contents.create(new_id(), b"note", 6)
        await upload.write(b"abc")
        await upload.checkpoint()
        os.truncate(self.root / "uploads" / upload.id, 2)
        assert await make_local(self, self.root, Instant()).partial_uploads.load_unfinished() == []

    async def test_data_beyond_the_length_is_refused(self):
        upload = await self.contents.create(new_id(), b"note", 2)
        with pytest.raises(InternalError):
            await upload.write(b"abc")

    async def test_rolled_back_data_is_not_published(self):
        upload, blob_id = await self.contents.create(new_id(), b"note", None), new_id()
        await upload.write(b"abc")
        await upload.checkpoint()
        await upload.write(b"rolled back")
        await upload.rollback()
        await upload.as_blob(blob_id)
        assert await get(self.backend, blob_id) == b"abc"
