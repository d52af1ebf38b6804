"""The durability of an export, and its handling of a target that fails."""

import errno
import hashlib
import os
from types import SimpleNamespace

import msgspec
import pytest

from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.backends.localfs.system_calls import FileSystemSync
from callfs.cli.exporting.command import TerminalObserver
from callfs.cli.files.failures import Failures
from callfs.metadata.export_format import InodeRecord
from callfs.model import INLINE, ROOT_INODE, BlobRef, InodeType
from callfs.offline.content import ContentReader
from callfs.offline.tree_writer import TreeWriter


def write(target, count=1):
    """Write a tree of inline files."""
    blob = BlobRef("", 1, hashlib.sha256(b"x").digest(), INLINE)
    files = (
        msgspec.structs.replace(ROOT_INODE, path=f"/{n}", type=InodeType.FILE, blob=blob) for n in range(count)
    )
    catalog = SimpleNamespace(
        chain=[InodeRecord(inode=ROOT_INODE)],
        children=lambda _: (InodeRecord(inode=each, content=b"x") for each in files),
    )
    failures = Failures("export")
    TreeWriter(catalog, ContentReader([], None), TerminalObserver(failures)).write(target)
    return failures


@pytest.mark.parametrize("has_syncfs", [False, True])
def test_content_is_durable_before_its_name(tmp_path, monkeypatch, has_syncfs):
    synced = []

    def record(descriptor):
        name = os.path.basename(os.readlink(f"/proc/self/fd/{descriptor}"))
        synced.append(("file" if name.endswith(".callfs-export") else name, (tmp_path / "out/0").exists()))
        return True

    monkeypatch.setattr(SyncfsFlusher, "is_supported", has_syncfs)
    monkeypatch.setattr(FileSystemSync, "sync", staticmethod(record))
    monkeypatch.setattr(os, "fsync", record)
    assert not write(tmp_path / "out")
    assert synced == [("out" if has_syncfs else "file", False), ("out", True), (tmp_path.name, True)]


def test_a_failed_sync_publishes_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(SyncfsFlusher, "is_supported", True)
    monkeypatch.setattr(FileSystemSync, "sync", lambda *_: False)
    with pytest.raises(OSError, match="write error"):
        write(tmp_path)
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("has_syncfs", [False, True])
def test_a_full_disk_leaves_no_partial_files(tmp_path, monkeypatch, has_syncfs):
    results, real_write = iter([True] * 5), os.write

    def limited(descriptor, data):
        if not next(results, False):
            raise OSError(errno.ENOSPC, "No space left on device")
        return real_write(descriptor, data)

    monkeypatch.setattr(SyncfsFlusher, "is_supported", has_syncfs)
    monkeypatch.setattr(os, "write", limited)
    with pytest.raises(OSError, match="No space"):
        write(tmp_path, 20)
    assert all(each.name.isdigit() and each.read_bytes() == b"x" for each in tmp_path.iterdir())
