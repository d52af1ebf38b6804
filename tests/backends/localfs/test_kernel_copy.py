"""Appending blobs to a staged blob in the kernel."""

import errno
import hashlib
import os
from unittest import mock

import pytest
from twisted.internet.defer import CancelledError
from twisted.trial.unittest import TestCase

from callfs.backends.localfs import kernel_copy
from callfs.backends.localfs.system_calls import copy_file_range
from callfs.backends.sidecars import CHUNK_BYTES, BlobHasher, parse_sidecar
from callfs.errors import InsufficientStorage
from callfs.runtime import copy_progress
from callfs.runtime.requesters import Client
from tests.backends.localfs.test_files import files
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, get, new_id, put
from tests.support.damage import blob_path
from tests.support.memory import transfer_memory

DATA = content(3 * MIB + 17)
SHA256 = hashlib.sha256(DATA).digest()
COPY = "callfs.backends.localfs.staged_file.copy_file_range"


class TestKernelCopy(TestCase):
    async def setUp(self):
        self.patch(kernel_copy, "STEP_BYTES", MIB)
        self.root = new_folder(self)
        self.backend = make_local(self, self.root)
        source_id = await put(self.backend, DATA)
        self.source = blob_path(self.root, source_id)
        self.checksums = parse_sidecar(await self.backend.read_sidecar(source_id), len(DATA), SHA256)

    async def append(self, staged, sha256=None):
        """Append the source as the pipeline does, and return the number of bytes that the kernel copied."""
        with self.source.open("rb") as file:
            copied = await staged.append_file(file.fileno(), self.checksums, sha256)
        if copied < len(DATA):
            await staged.write(DATA[copied:])
        return copied

    async def check(self, blob_id, staged, expected):
        hasher = BlobHasher()
        hasher.update(expected)
        committed = await staged.commit()
        assert (committed.size, committed.sha256) == (len(expected), hasher.digest())
        assert await get(self.backend, blob_id) == expected
        assert await self.backend.read_sidecar(blob_id) == hasher.sidecar()

    async def join(self):
        """Join the source twice, between pieces that are not aligned, and return the bytes copied each time."""
        expected, blob_id = b"head" + DATA + b"middle" + DATA + b"tail", new_id()
        staged, copied = await self.backend.stage(blob_id, len(expected)), []
        for piece in (b"head", b"middle"):
            await staged.write(piece)
            copied.append(await self.append(staged))
        await staged.write(b"tail")
        await self.check(blob_id, staged, expected)
        return copied

    async def copy(self):
        staged = await self.backend.stage(blob_id := new_id(), len(DATA))
        copied = await self.append(staged, SHA256)
        await self.check(blob_id, staged, DATA)
        return copied

    async def test_an_intact_blob(self):
        assert await self.join() == [len(DATA)] * 2
        assert await self.copy() == len(DATA)

    async def test_it_counts_as_the_progress_of_a_turn(self):
        with await transfer_memory().reserve(Client("user", "alice"), "upload") as turn:
            copy_progress.report_to(turn)
            assert await self.copy() == turn.moved_bytes == len(DATA)

    async def test_a_damaged_chunk_is_not_copied(self):
        with self.source.open("r+b") as file:
            file.seek(2 * MIB + CHUNK_BYTES)
            file.write(b"damage")
        assert await self.join() == [2 * MIB, 0]
        assert await self.copy() == 0

    async def test_a_truncated_blob(self):
        os.truncate(self.source, MIB + 5)
        assert await self.join() == [MIB, 0]
        assert await self.copy() == 0

    async def test_short_copies_are_continued(self):
        with mock.patch(COPY, lambda source, to, count, at: copy_file_range(source, to, min(count, 99_999), at)):
            assert await self.join() == [len(DATA)] * 2

    async def test_a_step_that_fails_halfway_is_undone(self):
        def failing(source, to, count, at):
            if at > MIB:
                raise OSError(errno.EIO, "Input/output error")
            return copy_file_range(source, to, min(count, MIB // 2), at)

        with mock.patch(COPY, failing):
            assert await self.join() == [MIB, 0]

    async def test_a_kernel_without_the_call(self):
        with mock.patch(COPY, side_effect=OSError(errno.ENOSYS, "Function not implemented")) as call:
            assert await self.join() == [0, 0]
        assert call.call_count == 1

    async def test_other_hashers_see_all_content(self):
        md5 = hashlib.md5(usedforsecurity=False)
        staged = await self.backend.stage(blob_id := new_id(), len(DATA), [md5])
        await self.append(staged, SHA256)
        await self.check(blob_id, staged, DATA)
        assert md5.digest() == hashlib.md5(DATA, usedforsecurity=False).digest()

    async def test_cancellation_leaves_nothing(self):
        before, staged = files(self.root), await self.backend.stage(new_id(), len(DATA))
        with self.source.open("rb") as file:
            appending = staged.append_file(file.fileno(), self.checksums)
            appending.cancel()
        with pytest.raises(CancelledError):
            await appending
        await staged.abort()
        assert files(self.root) == before

    async def test_an_abort_ends_the_copy(self):
        before, staged = files(self.root), await self.backend.stage(new_id(), len(DATA))
        with self.source.open("rb") as file:
            appending = staged.append_file(file.fileno(), self.checksums)
            await staged.abort()
            with pytest.raises(ValueError, match="aborted"):
                await appending
        assert files(self.root) == before

    async def test_the_rest_is_reserved_again_after_a_failure(self):
        staged = await self.backend.stage(new_id(), len(DATA))
        self.backend.space.min_free_bytes = 1 << 62
        with mock.patch(COPY, side_effect=OSError(errno.ENOSYS, "")):
            await self.append(staged)
        with pytest.raises(InsufficientStorage):
            await staged.commit()
