"""The order of fsync, rename and unlink: what a power failure finds on the disk, which no killed process shows."""

import os
from pathlib import Path

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.localfs.root import DataDirectory
from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.backends.localfs.system_calls import Allocator
from callfs.runtime.durable_files import replace_durably
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, new_id, put
from tests.support.disk_calls import DiskCall, DiskCalls


def test_a_missing_fsync_is_seen(tmp_path: Path) -> None:
    """The recorder tells names that are safe from names that aren't."""
    (tmp_path / "folder").mkdir()
    with DiskCalls(tmp_path) as calls:
        (tmp_path / "folder" / "a").touch()
        (tmp_path / "folder" / "a").rename(tmp_path / "b")
        replace_durably(tmp_path / "folder" / "c", b"")
    assert calls.lost_names() == [("rename", "b")]


def test_a_small_file_is_replaced(tmp_path: Path) -> None:
    """The new content is on the disk before it gets the name, and the name before the function returns."""
    with DiskCalls(tmp_path) as calls:
        replace_durably(tmp_path / "identity.json", b"{}")
    assert calls.seen == [("fsync", "identity.json.new"), ("rename", "identity.json"), ("fsync", ".")]


def test_a_root_folder_is_adopted(tmp_path: Path) -> None:
    """The folder itself and its identity survive a power failure."""
    root = DataDirectory(tmp_path / "root", os.urandom)
    with DiskCalls(tmp_path) as calls:
        root.lock()
        assert calls.seen == [("mkdir", "root"), ("fsync", ".")]
        root.adopt("0" * 32)
    root.unlock()
    assert calls.seen[2:] == [
        ("fsync", "root/identity.json.new"),
        ("rename", "root/identity.json"),
        ("fsync", "root"),
    ]


class BlobTests(TestCase):
    """Every operation that changes a blob."""

    def setUp(self) -> None:
        self.root = new_folder(self)
        self.backend = make_local(self, self.root)

    async def store(self, backend: IBlobBackend, data: bytes, blob_id: str) -> str:
        """As :func:`put`, in one step."""
        await backend.store(blob_id, data)
        return blob_id

    async def test_commit(self) -> None:
        """The bytes are on the disk before they get their name, and so is the folder that is new for it."""
        self.backend = make_local(self, self.root, linux_calls=False)
        for size, write in ((1, put), (3 * MIB, put), (1, self.store)):
            blob_id = new_id()
            shard = f"blobs/{blob_id[-2:]}"
            with DiskCalls(self.root) as calls:
                await write(self.backend, content(size), blob_id)
            calls.seen[:] = [call for call in calls.seen if not call.path.startswith("sums")]  # need no sync
            assert [call for call in calls.seen if call.path not in (".", "blobs", "staging", "aside")] == [
                ("fsync", f"staging/{blob_id}"),
                ("mkdir", shard),
                ("rename", f"{shard}/{blob_id}"),
                ("fsync", shard),
            ]
            assert calls.seen.index(("fsync", "blobs")) < calls.seen.index(("rename", f"{shard}/{blob_id}"))
            assert calls.lost_names() == []

    async def test_commit_with_one_journal_commit(self) -> None:
        """On ext4 and XFS the content is written back before the rename, and synced after it."""
        self.patch(SyncfsFlusher, "is_supported", True)
        finish_writeback = Allocator.finish_writeback
        for is_supported in (True, False):

            def record(allocator, fd, *span, is_supported=is_supported):
                calls.seen.append(DiskCall("writeback", "staging"))
                return is_supported and finish_writeback(allocator, fd, *span)

            self.patch(Allocator, "finish_writeback", record)
            blob_id = new_id()
            shard = f"blobs/{blob_id[-2:]}"
            with DiskCalls(self.root) as calls:
                await put(self.backend, b"data", blob_id)
            assert [
                call for call in calls.of("writeback", "fsync", "rename") if call.path not in (".", "blobs")
            ] == [
                ("writeback", "staging"),
                *([] if is_supported else [("fsync", f"staging/{blob_id}")]),
                ("rename", f"{shard}/{blob_id}"),
                ("fsync", f"{shard}/{blob_id}"),
                ("fsync", shard),
            ]

    async def test_delete(self) -> None:
        """A deleted blob doesn't come back: nothing would ever delete it again."""
        blob_id = await put(self.backend, b"data")
        with DiskCalls(self.root) as calls:
            await self.backend.delete(blob_id)
        assert calls.seen == [("unlink", f"blobs/{blob_id[-2:]}/{blob_id}"), ("fsync", f"blobs/{blob_id[-2:]}")]

    async def test_set_aside_and_put_back(self) -> None:
        """A blob is dated durably before it is set aside: else it would seem to have waited for long already."""
        blob_id = await put(self.backend, b"data")
        shard = f"blobs/{blob_id[-2:]}"
        with DiskCalls(self.root) as calls:
            await self.backend.set_aside(blob_id)
        assert [call.kind for call in calls.seen] == ["utime", "fsync", "rename", "fsync", "fsync"]
        assert calls.seen[:3] == [
            ("utime", f"{shard}/{blob_id}"),
            ("fsync", f"{shard}/{blob_id}"),
            ("rename", f"aside/{blob_id}"),
        ]
        assert {("fsync", "aside"), ("fsync", shard)} == set(calls.seen[3:])
        with DiskCalls(self.root) as calls:
            await self.backend.put_back(blob_id)
        assert calls.seen == [("rename", f"{shard}/{blob_id}"), ("fsync", shard), ("fsync", "aside")]

    async def test_purge(self) -> None:
        """What was purged stays away."""
        await self.backend.set_aside(await put(self.backend, b"data"))
        with DiskCalls(self.root) as calls:
            assert await self.backend.purge_set_aside(1 << 62) == 1
        assert [call.kind for call in calls.seen] == ["unlink", "fsync"]
        assert calls.lost_names() == []


class PartialUploadTests(TestCase):
    """Each step of a resumable upload is durable before it is acknowledged."""

    def setUp(self):
        self.root = new_folder(self)
        self.uploads = make_local(self, self.root).partial_uploads
        self.id = new_id()
        self.data, self.log = f"uploads/{self.id}", f"uploads/{self.id}.log"

    async def written(self):
        upload = await self.uploads.create(self.id, b"note", 4)
        await upload.write(b"data")
        return upload

    async def test_create(self):
        with DiskCalls(self.root) as calls:
            await self.uploads.create(self.id, b"note", 4)
        assert calls.seen[-2:] == [("fsync", self.log), ("fsync", "uploads")]
        assert calls.lost_names() == []

    async def test_data_is_synced_before_its_size_is_logged(self):
        upload = await self.written()
        with DiskCalls(self.root) as calls:
            await upload.checkpoint()
        assert calls.seen == [("fsync", self.data), ("fsync", self.log)]

    async def test_new_note(self):
        upload = await self.written()
        with DiskCalls(self.root) as calls:
            await upload.set_note(b"other")
        assert calls.seen == [("fsync", f"{self.log}.new"), ("rename", self.log), ("fsync", "uploads")]

    async def test_blob_is_synced_before_it_is_published(self):
        upload, blob_id = await self.written(), new_id()
        shard = f"blobs/{blob_id[-2:]}"
        await upload.checkpoint()
        with DiskCalls(self.root) as calls:
            await upload.as_blob(blob_id)
        assert calls.seen[:2] == [("utime", self.data), ("fsync", self.data)]
        assert calls.seen[-2:] == [("link", f"{shard}/{blob_id}"), ("fsync", shard)]

    async def test_result_is_synced_before_the_data_is_removed(self):
        upload, result = await self.written(), f"uploads/results/{self.id}"
        with DiskCalls(self.root) as calls:
            await upload.finish(b"result")
        before = calls.seen[: calls.seen.index(("unlink", self.data))]
        assert before == [("fsync", f"{result}.new"), ("rename", result), ("fsync", "uploads/results")]


def test_failed_syncfs_is_reported(tmp_path):
    flusher = SyncfsFlusher(str(tmp_path))
    descriptor = os.open(tmp_path, os.O_PATH)  # syncfs fails with EBADF on such a descriptor
    try:
        assert not flusher.sync(descriptor)
    finally:
        os.close(descriptor)


def test_failed_writeback_is_reported():
    """The kernel reports a write error only once, so the fsync that follows would succeed."""
    with pytest.raises(OSError, match="Bad file descriptor"):
        Allocator().finish_writeback(-1)
