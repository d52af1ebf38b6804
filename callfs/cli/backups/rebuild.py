"""
``callfs fsck --rebuild-metadata``: gives the blobs on this node's disk the names that are written beside them.

It is for the day on which the metadata and all backups of it are gone.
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
from callfs.backends.localfs.root import RootFolder
from callfs.cli.backups.blob_tree import BlobTree
from callfs.cli.backups.stray_log import put_stray_log_away
from callfs.cli.metadata import CommandFailed, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import Conflict, InvalidPath
from callfs.ids import is_blob_id, new_store_id
from callfs.metadata.copy_store import Import
from callfs.metadata.export_format import InodeRecord, InstanceRecord, Record, Tally, portions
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
"""The folder for blobs of which no name is known."""
_DIGEST_BYTES = 32
_USER = re.compile(r"[A-Za-z0-9._@-]{1,64}")
_TABLES = """
CREATE TABLE files (path TEXT PRIMARY KEY, blob TEXT, size INTEGER, sha256 BLOB, owner TEXT, at INTEGER);
CREATE TABLE directories (path TEXT PRIMARY KEY, owner TEXT) WITHOUT ROWID;
"""


class Names:
    """
    The tree that the labels of all blobs make. Its methods block.

    :param root: the root folder.
    :ivar unknown: how many blobs have no name of their own.
    """

    def __init__(self, root: Path) -> None:
        self.unknown = 0
        self._blobs = BlobTree(root / "blobs")
        # Without a name it is a temporary file of SQLite's own: in memory while it is small, gone with the process.
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._database.executescript(_TABLES)

    def gather(self) -> int:
        """Read all labels; how many files there are."""
        self._database.execute("BEGIN")
        for blob_id in self._blobs.ids():
            label = read_label(str(self._blobs.path(blob_id)))
            path = None if label is None else _usable(label.path)
            if label is None or path is None:
                path, label = self._recovered(blob_id), Label("", "", b"")
            self._add(path, blob_id, label)
        # What is a folder for some can't be a file.
        both = self._database.execute("SELECT path, blob FROM files WHERE path IN (SELECT path FROM directories)")
        for path, blob_id in both.fetchall():
            self._database.execute("UPDATE files SET path = ? WHERE path = ?", (self._recovered(blob_id), path))
        self._database.execute("COMMIT")
        count: int = self._database.execute("SELECT count(*) FROM files").fetchone()[0]
        return count

    def _digest(self, blob_id: str, known: bytes) -> bytes:
        """The digest that a blob should have, of which its label has all, the beginning, or nothing."""
        if len(known) == _DIGEST_BYTES:
            return known
        try:
            with open(self._blobs.path(blob_id), "rb") as file:
                found = hashlib.file_digest(file, "sha256").digest()
        except OSError as error:
            click.echo(
                f"The blob {blob_id} can't be read ({error.strerror}): its file counts as damaged.", err=True
            )
            found = bytes(_DIGEST_BYTES)
        # With the label's beginning damaged bytes don't match it, and fsck --deep says so.
        return known + found[len(known) :]

    def _add(self, path: str, blob_id: str, label: Label) -> None:
        """
        Of several blobs for one path the newest has it, whose id is the last.

        The others are kept without a name: one may be of a file that was renamed before the next one was written.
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
        """The path of a blob that gets no name of its own."""
        self.unknown += 1
        path = f"{_RECOVERED}/{blob_id}"
        self._add_directories(path, ROOT_USER)
        return path

    def _add_directories(self, path: str, owner: str) -> None:
        folders = [(folder, owner) for folder in ancestors(path) if folder != "/"]
        self._database.executemany("INSERT OR IGNORE INTO directories VALUES (?, ?)", folders)

    def records(self, instance_id: str, now: int) -> Iterator[InodeRecord]:
        """The root, directories and files, each after the directory that it is in."""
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
                    content_id=None if blob_id is None else _hashed(blob_id),
                    blob=blob,
                )
            )


def _usable(path: str) -> str | None:
    """A path that a file can have; what is given out in :data:`_RECOVERED` is taken by the blob of that id."""
    is_given_out = path == _RECOVERED or (parent(path) == _RECOVERED and is_blob_id(name(path)))
    try:
        return path if path != "/" and canonical(path) == path and not is_given_out else None
    except InvalidPath:
        return None


def _inode_id(path: str) -> str:
    return ROOT_INODE_ID if path == "/" else _hashed(path)


def _hashed(text: str) -> str:
    """32 hex digits that are the same each time: no table of the folders has to be in memory."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def rebuild(config: Config) -> None:
    """
    Fill the empty metadata store of a node with names for the blobs on its disk; ends the process.

    Links, modes, content types and renames since the last writing aren't beside the blobs, nor is what other nodes
    have, nor how files in shards are put together.
    """

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
            return await deferToThreadPool(reactor, pool, function, *arguments)

        path = config.backend.localfs_root_path
        root = None if path is None else RootFolder(path, secrets.token_bytes)
        identity = None if root is None else root.identity()
        if path is None or root is None or identity is None:
            raise CommandFailed("there is no root folder with files: see backend.localfs_root_path")
        root.lock()
        try:
            put_stray_log_away(config)
            names = Names(path)
            count = await in_thread(names.gather)
            await store.open(importing=True)
            await _fill(store, names, config, root, identity.root_id)
        except Conflict as error:
            raise CommandFailed("the metadata store isn't empty: nothing was changed") from error
        finally:
            root.unlock()
        click.echo(f"{count} files have names again." + _without_name(names.unknown))

    run_with_store("fsck --rebuild-metadata", job, read_only=False)


def _without_name(count: int) -> str:
    if not count:
        return ""
    return (
        f" {count} of them have new ones, in {_RECOVERED}: their own aren't known. Files in shards don't come back "
        "whole: each of their shards is a file there."
    )


async def _fill(store: IMetadataStore, names: Names, config: Config, root: RootFolder, root_id: str) -> None:
    instance_id, now = config.instance_discovery.instance_id, wall_clock()
    moving, tally = Import(store, now=wall_clock, token_bytes=secrets.token_bytes), Tally()
    await moving.begin(again=True, has_contents=False)

    def records() -> Iterator[Record]:
        yield from names.records(instance_id, now)
        yield InstanceRecord(instance=Instance(instance_id, root_id, config.advertise_url, now))

    for portion in portions(records()):
        tally.add(portion)
        await moving.add(portion)
    await moving.check(tally, lambda _count: None)
    # What the other nodes and the bucket hold has no name here. To a store that they don't know they refuse
    # themselves; under the old identity their files would be taken for garbage.
    store_id = new_store_id(secrets.token_bytes)
    root.adopt(store_id, root_id)
    await moving.finish(store_id)
