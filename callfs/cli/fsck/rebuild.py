"""
``callfs fsck --rebuild-metadata``: rebuilds the metadata from the labels stored with this node's blobs.

It is the last resort after the metadata and all its backups have been lost.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.localfs.labels import Label, read_label
from callfs.backends.localfs.root import DataDirectory
from callfs.cli.backups.blob_tree import BlobTree
from callfs.cli.backups.stale_wal import move_stale_wal_aside
from callfs.cli.output import count_text
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import Conflict, InvalidPath
from callfs.ids import is_blob_id, new_store_id
from callfs.metadata.export.copy_store import Import
from callfs.metadata.export.format import InodeRecord, InstanceRecord, Record, Tally, batch_records
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import (
    DIRECTORY_MODE,
    FILE_MODE,
    ROOT_INODE,
    ROOT_INODE_ID,
    ROOT_USER,
    BlobRef,
    Inode,
    InodeType,
    Instance,
    LocalPlacement,
)
from callfs.paths import ancestors, canonical, name, parent

_RECOVERED = "/recovered"
"""The directory for blobs whose path is unknown."""
_DIGEST_BYTES = 32
_USER = re.compile(r"[A-Za-z0-9._@-]{1,64}")
_TABLES = """
CREATE TABLE files (path TEXT PRIMARY KEY, blob TEXT, size INTEGER, sha256 BLOB, owner TEXT, at INTEGER);
CREATE TABLE directories (path TEXT PRIMARY KEY, owner TEXT) WITHOUT ROWID;
"""


class RecoveredTree:
    """
    The file tree reconstructed from the labels of all blobs. Its methods block.

    :param root: the data directory.
    :ivar unknown: the number of blobs whose original path is unknown or cannot be used.
    """

    def __init__(self, root: Path) -> None:
        self.unknown = 0
        self._blobs = BlobTree(root / "blobs")
        # An empty name gives a temporary SQLite database, held in memory while small and deleted on exit.
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._database.executescript(_TABLES)

    def scan(self) -> int:
        """Read all labels and return the number of files."""
        self._database.execute("BEGIN")
        for blob_id in self._blobs.ids():
            label = read_label(str(self._blobs.path(blob_id)))
            path = None if label is None else _usable_path(label.path)
            if label is None or path is None:
                path, label = self._recovered(blob_id), Label("", "", b"")
            self._add(path, blob_id, label)
        # A path that is a directory for other files cannot also be a file.
        conflicts = self._database.execute(
            "SELECT path, blob FROM files WHERE path IN (SELECT path FROM directories)"
        )
        for path, blob_id in conflicts.fetchall():
            self._database.execute("UPDATE files SET path = ? WHERE path = ?", (self._recovered(blob_id), path))
        self._database.execute("COMMIT")
        count: int = self._database.execute("SELECT count(*) FROM files").fetchone()[0]
        return count

    def _digest(self, blob_id: str, known: bytes) -> bytes:
        """
        Return the expected digest of a blob, given the full digest, a prefix of it, or nothing from its label.
        """
        if len(known) == _DIGEST_BYTES:
            return known
        try:
            with open(self._blobs.path(blob_id), "rb") as file:
                found = hashlib.file_digest(file, "sha256").digest()
        except OSError as error:
            click.echo(
                f"Cannot read the blob {blob_id} ({error.strerror}); its file is treated as damaged.", err=True
            )
            found = bytes(_DIGEST_BYTES)
        # Keep the label's prefix, so that damaged content does not match and fsck --deep reports it.
        return known + found[len(known) :]

    def _add(self, path: str, blob_id: str, label: Label) -> None:
        """
        Add a blob at a path. If several blobs have the same path, the newest one (with the highest ID) gets it.

        The others are kept in ``/recovered``, since one may belong to a file that was renamed before the next was
        written.
        """
        found = os.lstat(self._blobs.path(blob_id))
        owner = label.user if _USER.fullmatch(label.user) else ROOT_USER
        self._add_directories(path, owner)
        other = self._database.execute("SELECT blob FROM files WHERE path = ?", (path,)).fetchone()
        if other is not None and other[0] > blob_id:
            path = self._recovered(blob_id)
        elif other is not None:
            self._database.execute("UPDATE files SET path = ? WHERE path = ?", (self._recovered(other[0]), path))
        self._database.execute(
            "INSERT INTO files VALUES (?, ?, ?, ?, ?, ?)",
            (path, blob_id, found.st_size, self._digest(blob_id, label.sha256), owner, found.st_mtime_ns // 1000),
        )

    def _recovered(self, blob_id: str) -> str:
        """Return the fallback path for a blob whose original path cannot be used."""
        self.unknown += 1
        path = f"{_RECOVERED}/{blob_id}"
        self._add_directories(path, ROOT_USER)
        return path

    def _add_directories(self, path: str, owner: str) -> None:
        directories = [(directory, owner) for directory in ancestors(path) if directory != "/"]
        self._database.executemany("INSERT OR IGNORE INTO directories VALUES (?, ?)", directories)

    def records(self, instance_id: str, now: int) -> Iterator[InodeRecord]:
        """Yield the records of the root, the directories and the files, with parents before their children."""
        yield InodeRecord(inode=ROOT_INODE)
        rows = self._database.execute(
            "SELECT path, owner, NULL, 0, NULL, ? FROM directories "
            "UNION ALL SELECT path, owner, blob, size, sha256, at FROM files ORDER BY 1",
            (now,),
        )
        for path, owner, blob_id, size, sha256, at in rows:
            blob = None if blob_id is None else BlobRef(blob_id, size, sha256, LocalPlacement(instance_id))
            yield InodeRecord(
                inode=Inode(
                    id=_inode_id(path),
                    path=path,
                    parent_id=_inode_id(parent(path)),
                    type=InodeType.DIRECTORY if blob is None else InodeType.FILE,
                    mode=DIRECTORY_MODE if blob is None else FILE_MODE,
                    owner=owner,
                    mtime=at,
                    ctime=at,
                    created_at=at,
                    content_id=None if blob_id is None else _hash_id(blob_id),
                    blob=blob,
                )
            )


def _usable_path(path: str) -> str | None:
    """Return the path if a file can have it, or ``None``. Blob IDs in :data:`_RECOVERED` are reserved."""
    is_reserved = path == _RECOVERED or (parent(path) == _RECOVERED and is_blob_id(name(path)))
    try:
        return path if path != "/" and canonical(path) == path and not is_reserved else None
    except InvalidPath:
        return None


def _inode_id(path: str) -> str:
    return ROOT_INODE_ID if path == "/" else _hash_id(path)


def _hash_id(text: str) -> str:
    """Return 32 deterministic hex digits, so that no table of directory IDs has to be kept in memory."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def rebuild(config: Config) -> None:
    """
    Fill a node's empty metadata store with entries for the blobs on its disk, then exit.

    Labels do not record links, modes, content types, renames since the last write, data on other nodes, or the
    layout of erasure-coded files, so none of these are recovered.
    """

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
            return await deferToThreadPool(reactor, pool, function, *arguments)

        path = config.backend.localfs_root_path
        root = None if path is None else DataDirectory(path, secrets.token_bytes)
        identity = None if root is None else root.identity()
        if path is None or root is None or identity is None:
            raise CommandFailed("there is no data directory with files; check backend.localfs_root_path")
        root.lock()
        try:
            move_stale_wal_aside(config)
            tree = RecoveredTree(path)
            count = await in_thread(tree.scan)
            await store.open(importing=True)
            await _fill(store, tree, config, root, identity.root_id)
        except Conflict as error:
            raise CommandFailed("the metadata store is not empty; nothing was changed") from error
        finally:
            root.unlock()
        click.echo(f"Rebuilt the metadata of {count_text(count, 'file')}." + _recovered_note(tree.unknown))

    run_with_store("fsck --rebuild-metadata", job, read_only=False)


def _recovered_note(count: int) -> str:
    if not count:
        return ""
    return (
        f" {count} of them are in {_RECOVERED} because their original paths are unknown. Erasure-coded files are "
        "not reassembled; each shard is a separate file there."
    )


async def _fill(
    store: IMetadataStore, tree: RecoveredTree, config: Config, root: DataDirectory, root_id: str
) -> None:
    instance_id, now = config.instance_discovery.instance_id, wall_clock()
    importer, tally = Import(store, now=wall_clock, token_bytes=secrets.token_bytes), Tally()
    await importer.begin(again=True)

    def records() -> Iterator[Record]:
        yield from tree.records(instance_id, now)
        yield InstanceRecord(instance=Instance(instance_id, root_id, config.advertise_url, now))

    for batch in batch_records(records()):
        tally.add(batch)
        await importer.add(batch)
    await importer.check(tally, lambda _count: None)
    # Use a new store ID. Blobs on other nodes and in the bucket are unreferenced here, so under the old ID they
    # would be collected as garbage. Under an unknown ID, those nodes and the bucket reject the store instead.
    store_id = new_store_id(secrets.token_bytes)
    root.adopt(store_id, root_id)
    await importer.finish(store_id)
