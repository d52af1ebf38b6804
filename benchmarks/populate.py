"""
Adds files to the database of a stopped daemon: ``python -m benchmarks.populate DATABASE DIRECTORY COUNT``.

The files are empty and stored inline, so that the daemon has no missing blobs to report while it is measured.
"""

from __future__ import annotations

import hashlib
import secrets
import sys
import time
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import gatherResults
from twisted.internet.task import react
from twisted.python.threadpool import ThreadPool

from callfs.ids import new_blob_id, new_content_id, new_inode_id
from callfs.metadata.commands import CreateFile
from callfs.metadata.sqlite.store import SqliteStore
from callfs.model import INLINE, BlobRef, LocalPlacement, Principal

OWNER = "alice"
_BATCH_SIZE = 500


def create_command(path: str) -> CreateFile:
    """Return a ``CreateFile`` command like the one that the engine builds."""
    now = time.time_ns() // 1000
    return CreateFile(
        at=now,
        principal=Principal(OWNER),
        path=path,
        inode_id=new_inode_id(now, secrets.token_bytes),
        content_id=new_content_id(secrets.token_bytes),
        blob=BlobRef(new_blob_id(now, secrets.token_bytes), 1024, bytes(32), LocalPlacement("node-1")),
        content_type="text/plain",
        parent_ids=(new_inode_id(now, secrets.token_bytes),),
    )


def _empty_file(path: str) -> CreateFile:
    command = create_command(path)
    return replace(command, blob=BlobRef(command.blob.id, 0, hashlib.sha256().digest(), INLINE))


async def main(reactor: Any, database: str, directory: str, count: str) -> None:
    """Create the files. This is the entry point for ``react``."""
    pool = ThreadPool(0, 2)
    pool.start()
    store = SqliteStore(
        database, reactor=reactor, pool=pool, token_bytes=secrets.token_bytes, op_timeout_seconds=60
    )
    try:
        await store.open()
        for start in range(0, int(count), _BATCH_SIZE):
            end = min(start + _BATCH_SIZE, int(count))
            await gatherResults([store.apply(_empty_file(f"{directory}/{n:06}")) for n in range(start, end)])
    finally:
        await store.close()
        pool.stop()


if __name__ == "__main__":
    react(main, sys.argv[1:])
