"""Small blobs that were read lately."""

from __future__ import annotations

import os
from pathlib import Path

from callfs.backends.localfs.cache import BlobCache


def kept(path: Path) -> BlobCache:
    """A file whose content is kept."""
    path.write_bytes(b"content")
    blobs = BlobCache()
    blobs.put(str(path), path.stat(), b"content")
    return blobs


def test_untouched(tmp_path: Path) -> None:
    """The content of a file that nobody touched is there, and no other's."""
    blobs = kept(tmp_path / "blob")
    assert blobs.get("blob") == b"content"
    assert blobs.get("another") is None


def test_removed(tmp_path: Path) -> None:
    """A file that has gone has no content."""
    blobs = kept(tmp_path / "blob")
    (tmp_path / "blob").unlink()
    assert blobs.get("blob") is None


def test_damaged(tmp_path: Path) -> None:
    """What was written over a file is read, though its length and its time are the same."""
    path = tmp_path / "blob"
    path.write_bytes(b"content")
    os.utime(path, ns=(1, 1))
    found = path.stat()
    blobs = BlobCache()
    blobs.put(str(path), found, b"content")
    while path.stat().st_ctime_ns == found.st_ctime_ns:
        path.write_bytes(b"damaged")
        os.utime(path, ns=(1, 1))
    assert blobs.get("blob") is None
