"""Measures the content that a backup has yet to download. Everything here blocks."""

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import NamedTuple

from callfs.model import BlobRef, encrypted_size
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import index_error

_BLOCK_BYTES = 4096


class Download(NamedTuple):
    """A blob that a backup lacks, and whether only the bucket has its file."""

    blob: BlobRef
    is_only_in_s3: bool


class DownloadSizes(NamedTuple):
    """The room for the files that are on the nodes' disks, and for those that are only in S3."""

    from_disks: int
    from_s3: int


def is_in_any(trees: Sequence[BlobTree], blob: BlobRef, key: int) -> bool:
    """Return whether a backup with a key can link a blob's content from one of some trees."""
    return any(tree.key == key and tree.has(blob.sha256.hex(), blob.size) for tree in trees)


def measure(downloads: Iterable[Download]) -> DownloadSizes:
    """Return the room that downloads take. Equal content counts once."""
    # Python's hash has a random key, so the temporary file does not reveal the digests of an encrypted store.
    rows = (
        (hash(blob.sha256), is_only_in_s3, -(-encrypted_size(blob.size) // _BLOCK_BYTES) * _BLOCK_BYTES)
        for blob, is_only_in_s3 in downloads
    )
    try:
        with closing(sqlite3.connect("")) as database:
            database.execute("CREATE TABLE blobs (name INTEGER PRIMARY KEY, in_s3, size)")
            database.executemany("INSERT OR IGNORE INTO blobs VALUES (?, ?, ?)", rows)
            sizes = dict(database.execute("SELECT in_s3, sum(size) FROM blobs GROUP BY in_s3"))
    except sqlite3.Error as error:
        raise index_error(error) from error
    return DownloadSizes(sizes.get(False, 0), sizes.get(True, 0))
