"""Parts that share a file, and their join."""

import errno
import os
import time
import zlib
from unittest import mock

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import BlobMissing, Joining, Part
from callfs.backends.localfs import kernel_copy
from callfs.backends.localfs.backup_hold import hold_deleted_blobs
from callfs.backends.localfs.labels import read_label
from callfs.backends.localfs.system_calls import Allocator
from callfs.backends.sidecars import ChunkHasher
from callfs.crc_digests import NONCE_BYTES, crc_digest
from callfs.errors import BadRequest, InsufficientStorage, InternalError
from callfs.ids import blob_created_at, slot_for, slot_of, with_key_number, with_slot
from callfs.offline.blob_tree import BlobTree
from callfs.runtime.written_file import set_written_path
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, get, new_id
from tests.support.damage import blob_path, flip

SIZE = 5 * MIB
DATA = [content(SIZE, seed) for seed in range(3)]
LAST = content(300_001, 9)
NONCE = bytes(range(NONCE_BYTES))


def part_id(number, size=SIZE):
    return with_slot(new_id(), slot_for("upload", number, size))


@pytest.mark.parametrize(("number", "size"), [(0, SIZE), (9999, 5 << 30), (1, 8 * MIB)])
def test_an_id_holds_its_slot_and_its_time(number, size):
    plain, slot = new_id(), slot_for("upload", number, size)
    assert (slot_of(plain), slot_of(with_slot(plain, slot))) == (None, slot)
    assert blob_created_at(with_slot(plain, slot)) == blob_created_at(plain)
    assert slot_of(with_slot(with_key_number(plain, 1), slot)) is None
    assert slot_of(with_key_number(with_slot(plain, slot), 1)) is None


@pytest.mark.parametrize("size", [0, 4 * MIB, SIZE + 4096, 10_000_000, 8 << 30])
def test_other_sizes_have_no_slot(size):
    assert slot_for("upload", 0, size) is None


class TestSlots(TestCase):
    def setUp(self):
        self.root = new_folder(self)
        self.backend = make_local(self, self.root)

    async def stage(self, number, data):
        staged = await self.backend.stage(blob_id := part_id(number, len(data)), len(data))
        await staged.write(data)
        return blob_id, staged

    async def put(self, number, data=None):
        blob_id, staged = await self.stage(number, data or DATA[number])
        committed = await staged.commit()
        return Part(blob_id, committed.size, committed.sha256)

    async def put_all(self):
        return [await self.put(number) for number in range(3)]

    def status(self, blob):
        return blob_path(self.root, getattr(blob, "id", blob)).stat()

    async def sweep(self, hours=25):
        with mock.patch.object(self.backend, "_now", return_value=int((time.time() + hours * 3600) * 1e6)):
            await self.backend.remove_stale_staged(0)

    def staging(self):
        return os.listdir(self.root / "staging")

    async def join(self, parts, expected, tail=b""):
        """Join parts, check the result, and return its ID and the number of bytes that were read for it."""
        with mock.patch.object(kernel_copy, "_is_intact", side_effect=kernel_copy._is_intact) as verify:
            joined = await self.backend.join_parts(blob_id := new_id(), Joining(parts, tail, NONCE))
        digest, chunks = crc_digest(NONCE, zlib.crc32(expected)), ChunkHasher()
        chunks.update(expected)
        assert (joined.size, joined.sha256) == (len(expected), digest)
        assert await get(self.backend, blob_id) == expected
        assert await self.backend.read_sidecar(blob_id) == chunks.sidecar(digest)
        return blob_id, sum(call.args[3] - call.args[2] for call in verify.call_args_list)

    async def test_parts_in_any_order_become_the_blob(self):
        parts = sorted([await self.put(number) for number in (2, 0, 1)], key=lambda part: slot_of(part.id))
        for part, data in zip(parts, DATA, strict=True):
            assert await get(self.backend, part.id) == data
            assert (await self.backend.stat(part.id)).size == SIZE
        blob_id, read = await self.join([*parts, await self.put(3, LAST)], b"".join(DATA) + LAST)
        assert (read, self.status(blob_id).st_ino) == (len(LAST), self.status(parts[0]).st_ino)
        for part, data in zip(parts, DATA, strict=True):
            assert await get(self.backend, part.id) == data
            await self.backend.delete(part.id)
            await self.sweep()
        assert (await get(self.backend, blob_id), self.staging()) == (b"".join(DATA) + LAST, [])

    async def test_a_tail(self):
        assert (await self.join(await self.put_all(), b"".join(DATA) + b"tail", b"tail"))[1] == 0

    async def test_parts_of_any_size_are_copied(self):
        data = [DATA[0] + b"odd", DATA[1], LAST]
        parts = [await self.put(number, each) for number, each in enumerate(data)]
        assert (await self.join(parts, b"".join(data) + b"tail", b"tail"))[1] == sum(map(len, data))

    async def test_a_selection_is_copied_and_keeps_the_other_parts(self):
        parts = await self.put_all()
        for numbers in ((0, 1), (1, 2), (0, 2), (0, 2, 1)):
            _, read = await self.join([parts[each] for each in numbers], b"".join(DATA[each] for each in numbers))
            assert read == len(numbers) * SIZE
        assert (await self.join(parts, b"".join(DATA)))[1] == 0

    async def test_a_repeated_part_leaves_the_first_one_alone(self):
        first, second, again = await self.put(0), await self.put(1), await self.put(1, DATA[2])
        assert (await get(self.backend, second.id), await get(self.backend, again.id)) == (DATA[1], DATA[2])
        assert self.status(again).st_size == SIZE
        await self.join([first, again], DATA[0] + DATA[2])

    async def test_a_second_join_and_a_late_part_leave_the_blob_alone(self):
        parts = await self.put_all()
        blob_id, _ = await self.join(parts, b"".join(DATA) + b"one", b"one")
        await self.join(parts, b"".join(DATA) + b"other", b"other")
        for number in (0, 3):
            await self.backend.delete((await self.put(number, DATA[2])).id)
        assert await get(self.backend, blob_id) == b"".join(DATA) + b"one"

    async def test_a_file_with_a_writer_is_not_taken(self):
        first = await self.put(0)
        late, staged = await self.stage(1, DATA[1])
        blob_id, read = await self.join([first], DATA[0])
        await staged.commit()
        assert (read, await get(self.backend, blob_id), await get(self.backend, late)) == (SIZE, DATA[0], DATA[1])

    async def test_an_aborted_part_gives_back_its_slot_and_its_space(self):
        first = await self.put(0)
        for number in (1, 7):
            await (await self.stage(number, DATA[2]))[1].abort()
        assert self.status(first).st_blocks * 512 < SIZE + MIB
        assert (await self.join([first, await self.put(1)], DATA[0] + DATA[1]))[1] == 0

    async def test_deleted_parts_give_back_their_space(self):
        first, *others = await self.put_all()
        for part in others:
            await self.backend.delete(part.id)
        assert self.status(first).st_blocks * 512 < SIZE + MIB
        assert await get(self.backend, first.id) == DATA[0]
        await self.backend.delete(first.id)
        assert self.staging() == []

    async def test_a_second_deletion_spares_the_next_part(self):
        _, second, _ = await self.put_all()
        await self.backend.delete(second.id)
        again = await self.put(1, DATA[0])
        await self.backend.delete(second.id)
        assert await get(self.backend, again.id) == DATA[0]

    async def test_a_reader_outlives_the_deletion(self):
        _, second, _ = await self.put_all()
        reader = await self.backend.open(second.id)
        self.addCleanup(reader.close)
        await self.backend.delete(second.id)
        await self.put(1, DATA[0])
        assert await reader.read(0, SIZE + 1) == DATA[1]
        with pytest.raises(BlobMissing):
            await self.backend.open(second.id)

    async def test_a_backup_keeps_a_deleted_part_and_copies_only_its_range(self):
        parts, backup = await self.put_all(), BlobTree(new_folder(self))
        with hold_deleted_blobs(self.root) as held:
            for part in parts:
                await self.backend.delete(part.id)
            await self.put(1, DATA[0])
            assert backup.add_verified(parts[1], [held / parts[1].id])
            backup.add_unverified(parts[0].id, [held / parts[0].id])
        assert [backup.path(part.id).read_bytes() for part in parts[:2]] == DATA[:2]
        assert BlobTree(new_folder(self)).link(parts[1].id, backup.path(parts[1].id))

    async def test_a_file_without_parts_is_swept(self):
        part = await self.put(1)
        await self.sweep()
        assert len(self.staging()) == 2
        blob_path(self.root, part.id).unlink()
        await self.sweep()
        assert self.staging() == []

    async def test_claims_that_a_power_cut_has_lost(self):
        parts = await self.put_all()
        for name in (self.root / "staging").glob("*.claims"):
            name.write_bytes(b"")
        self.backend = make_local(self, self.root)
        await self.put(1, DATA[0])
        await self.join(parts, b"".join(DATA))
        await self.sweep()
        assert [await get(self.backend, part.id) for part in parts] == DATA

    async def check_freed_by_the_sweep(self, first):
        assert self.status(first).st_blocks * 512 >= 3 * SIZE
        await self.sweep()
        assert self.status(first).st_blocks * 512 < SIZE + MIB
        assert await get(self.backend, first.id) == DATA[0]
        os.utime(blob_path(self.root, first.id), (1, 1))
        await self.sweep()
        assert self.status(first).st_mtime == 1, "an orphaned part would never be old enough to be purged"
        await self.backend.delete(first.id)
        assert self.staging() == []

    async def test_parts_that_are_deleted_after_a_restart(self):
        first, *others = await self.put_all()
        self.backend = make_local(self, self.root)
        for part in others:
            await self.backend.delete(part.id)
        await self.check_freed_by_the_sweep(first)

    async def test_parts_that_are_deleted_during_a_backup(self):
        first, *others = await self.put_all()
        with hold_deleted_blobs(self.root):
            for part in others:
                await self.backend.delete(part.id)
            await self.sweep()
        await self.check_freed_by_the_sweep(first)

    async def test_parts_that_are_deleted_after_their_blob(self):
        first, *others = parts = await self.put_all()
        blob_id, _ = await self.join(parts, b"".join(DATA))
        reader = await self.backend.open(blob_id)
        self.addCleanup(reader.close)
        for each in (blob_id, *(part.id for part in others)):
            await self.backend.delete(each)
        await self.sweep(hours=1)
        assert await reader.read(0, 3 * SIZE) == b"".join(DATA)
        await self.check_freed_by_the_sweep(first)

    async def test_a_failed_join_gives_back_what_it_has_appended(self):
        parts = [await self.put(0), await self.put(1, DATA[1] + b"odd"), last := await self.put(2, LAST)]
        flip(blob_path(self.root, last.id), 5)
        assert await self.backend.join_parts(new_id(), Joining(parts, b"", NONCE)) is None
        assert self.status(parts[0]).st_size == SIZE

    async def test_a_part_cannot_leave_its_slot(self):
        second = await self.put(1)
        for data in (DATA[0] + b"more", DATA[0][:-1]):
            staged = await self.backend.stage(part_id(0), SIZE)
            await staged.write(data)
            with pytest.raises(BadRequest, match="declared"):
                await staged.commit()
        assert await get(self.backend, second.id) == DATA[1]

    async def test_a_failed_copy_into_a_slot_spares_the_next_part(self):
        second, source = await self.put(1), new_folder(self) / "source"
        source.write_bytes(DATA[2])
        (chunks := ChunkHasher()).update(DATA[0])
        staged = await self.backend.stage(blob_id := part_id(0), SIZE)
        with source.open("rb") as file:
            assert await staged.append_file(file.fileno(), kernel_copy.Checksums(SIZE, chunks.digest())) == 0
        await staged.write(DATA[0])
        await staged.commit()
        assert (await get(self.backend, blob_id), await get(self.backend, second.id)) == (DATA[0], DATA[1])

    async def test_a_lost_or_damaged_part_is_not_joined(self):
        def truncate(path):
            os.truncate(path, path.stat().st_size - 1)

        for damage in (os.unlink, truncate, lambda path: flip(path, 5)):
            parts = [await self.put(0), last := await self.put(1, LAST)]
            damage(blob_path(self.root, last.id))
            assert await self.backend.join_parts(new_id(), Joining(parts, b"", NONCE)) is None
            assert await get(self.backend, parts[0].id) == DATA[0]
        parts = await self.put_all()
        truncate(blob_path(self.root, parts[2].id))
        assert await self.backend.join_parts(new_id(), Joining(parts, b"", NONCE)) is None

    async def test_a_part_with_other_checksums_is_not_joined(self):
        first, second, _ = await self.put_all()
        await self.backend.write_sidecar(first.id, await self.backend.read_sidecar(second.id))
        assert await self.backend.join_parts(new_id(), Joining([first, second], b"", NONCE)) is None

    async def test_a_failed_sync_fails_the_join_and_keeps_the_parts(self):
        parts = await self.put_all()
        with mock.patch("os.fsync", side_effect=OSError(errno.EIO, "I/O error")), pytest.raises(InternalError):
            await self.backend.join_parts(new_id(), Joining(parts, b"tail", NONCE))
        self.flushLoggedErrors()
        assert len(await self.backend.list_blobs()) == 3
        await self.join(parts, b"".join(DATA))

    async def test_only_a_copy_needs_space(self):
        parts = await self.put_all()
        self.backend.space.min_free_bytes = 1 << 60
        with pytest.raises(InsufficientStorage):
            await self.backend.join_parts(new_id(), Joining(parts[:2], b"", NONCE))
        await self.join(parts, b"".join(DATA))

    async def test_only_the_joined_blob_has_a_label(self):
        set_written_path("/part")
        parts = await self.put_all()
        set_written_path("/object")
        blob_id, _ = await self.join(parts, b"".join(DATA))
        await self.backend.relabel(parts[0].id, "/other")
        assert read_label(str(blob_path(self.root, parts[0].id))) is None
        assert read_label(str(blob_path(self.root, blob_id))).path == "/object"

    async def test_a_file_system_without_fallocate(self):
        with mock.patch.object(Allocator, "_allocate", side_effect=OSError(errno.EOPNOTSUPP, "not supported")):
            parts = await self.put_all()
            assert ([self.status(part).st_size for part in parts], self.staging()) == ([SIZE] * 3, [])
            await self.join(parts, b"".join(DATA))
