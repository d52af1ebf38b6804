"""The live files and directories of a metadata store or a backup, with their inline data. Methods block."""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import BinaryIO, Protocol

import msgspec

from callfs import paths
from callfs.cli.backups.generation import METADATA, NoBackup
from callfs.cli.exporting.services import Services
from callfs.metadata.export.format import InodeRecord
from callfs.metadata.export.reader import MAX_LINE_BYTES, ExportReader, ExportUnreadable
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode
from callfs.runtime.deferreds import returns_deferred

_PAGE_SIZE = 128
_decode = msgspec.json.Decoder(InodeRecord).decode


class Catalog(Protocol):
    """
    A selected file, or a selected directory with its descendants.

    :ivar chain: the existing entries from the root down to the selected path.
    """

    chain: list[InodeRecord]

    def children(self, directory: Inode) -> Iterator[InodeRecord]:
        """Yield the entries of a directory at or below the selected path."""


class StoreCatalog:
    """A path in an open metadata store."""

    def __init__(self, services: Services, store: IMetadataStore, path: str) -> None:
        self._services = services
        self._store = store
        self.chain = [services.call(self._record, each) for each in services.call(store.get_chain, path)]

    def children(self, directory: Inode) -> Iterator[InodeRecord]:
        """See :meth:`Catalog.children`."""
        after: str | None = ""
        while after is not None:
            page, after = self._services.call(self._page, directory, after)
            yield from page

    @returns_deferred
    async def _page(self, directory: Inode, after: str) -> tuple[list[InodeRecord], str | None]:
        """Return some entries, and the position after them unless they are the last."""
        if paths.is_addressable(directory.path):
            page = await self._store.list_children(directory.id, paths.name(after), _PAGE_SIZE)
        else:
            # Stores do not list a directory that is too deep for a request.
            page = await self._store.walk_below(directory.id, after, _PAGE_SIZE)
        records = [await self._record(each) for each in page if each.parent_id == directory.id]
        return records, page[-1].path if page else None

    @returns_deferred
    async def _record(self, inode: Inode) -> InodeRecord:
        if inode.blob is None or not inode.blob.metadata_bytes:
            return InodeRecord(inode=inode)
        return InodeRecord(inode=inode, content=await self._store.get_content(inode.blob.id) or b"")


class BackupCatalog:
    """
    A path in the metadata of a backup. Several threads may use it.

    The export is verified and indexed in one pass. The index is a temporary database of line positions.
    """

    def __init__(self, export: BinaryIO, index: sqlite3.Connection, path: str) -> None:
        self.chain: list[InodeRecord] = []
        self._export = export
        self._index = index
        self._lock = threading.Lock()
        # A directory with the ID of its ancestor would make the tree endless.
        index.execute("CREATE TABLE entries (parent, start, length, directory UNIQUE, PRIMARY KEY (parent, start))")
        index.executemany("INSERT INTO entries VALUES (?, ?, ?, ?)", self._scan(path))

    def _scan(self, path: str) -> Iterator[tuple[str, int, int, str | None]]:
        reader, start = ExportReader(), 0
        while line := self._export.readline(MAX_LINE_BYTES):
            record = reader.line(line)
            if isinstance(record, InodeRecord) and not paths.is_hidden((inode := record.inode).path):
                if paths.is_within(path, inode.path):
                    self.chain.append(record)
                if paths.is_within(inode.path, path) or not paths.is_reachable(inode.path):
                    parent_id = "" if inode.path == paths.ROOT else inode.parent_id
                    yield parent_id, start, len(line), inode.id if inode.is_directory else None
            start += len(line)
        reader.end()

    def children(self, directory: Inode) -> Iterator[InodeRecord]:
        """See :meth:`Catalog.children`."""
        query = "SELECT start, length FROM entries WHERE parent = ? AND start > ? ORDER BY start LIMIT ?"
        start = 0
        while True:
            with self._lock:
                page = self._index.execute(query, (directory.id, start, _PAGE_SIZE)).fetchall()
            for start, length in page:
                yield _decode(os.pread(self._export.fileno(), length, start))
            if len(page) < _PAGE_SIZE:
                return


@contextmanager
def open_backup(generation: Path, path: str) -> Iterator[BackupCatalog]:
    """
    Open the catalog of a backup.

    :raises NoBackup: the metadata is damaged.
    :raises OSError: the metadata cannot be read or indexed.
    """
    with ExitStack() as stack:
        export = stack.enter_context(open(generation / METADATA, "rb"))
        index = stack.enter_context(closing(sqlite3.connect("", check_same_thread=False)))
        try:
            catalog = BackupCatalog(export, index, path)
        except ExportUnreadable as error:
            raise NoBackup(f"the metadata in {export.name} is unusable: {error}") from error
        except sqlite3.IntegrityError as error:
            raise NoBackup(f"the metadata in {export.name} is unusable: two directories have one ID") from error
        except sqlite3.Error as error:
            raise index_error(error) from error
        yield catalog


def index_error(error: sqlite3.Error) -> OSError:
    """Return the error to report if a temporary database fails."""
    return OSError(f"cannot write a temporary index ({error}); set TMPDIR to a disk with free space")
