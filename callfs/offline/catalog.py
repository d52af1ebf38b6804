"""The files and directories of a metadata store or a backup, with their inline data. Methods block."""

import hashlib
import io
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, Protocol

import msgspec

from callfs import paths
from callfs.backends.sidecars import crc32
from callfs.encryption.files import FileDamaged, ReadAt
from callfs.encryption.inline import from_stored
from callfs.encryption.keys import Keyring
from callfs.ids import key_number
from callfs.metadata.export.reader import MAX_LINE_BYTES, ExportReader, ExportUnreadable
from callfs.metadata.export_format import InodeRecord, InstanceRecord, Record, has_damaged_content
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import (
    INLINE,
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    Instance,
    LocalPlacement,
    S3Placement,
)
from callfs.offline.generation import CLUSTER, METADATA, NoBackup
from callfs.offline.keys import BackupKeys
from callfs.offline.reporting import Total
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.in_flight import map_in_order
from callfs.storage.display import ExportedPaths, displayed

_PAGE_SIZE = 128
_BLOCK_BYTES = 1 << 20
INLINE_TEXT = b'"placement":' + msgspec.json.encode(INLINE)
"""Marks the line of an inline file. A user's text cannot contain it, because JSON escapes the quotes."""
_FAILS_TO_DECRYPT = "it is damaged, and fails to decrypt with the correct key"
_decode = msgspec.json.Decoder(InodeRecord).decode


class FileBlob(NamedTuple):
    """A blob or shard, with the path of the file that it belongs to."""

    path: str
    blob: BlobRef


class File(NamedTuple):
    """
    A file whose content is backed up or restored.

    :param label_path: its path, or its former path if it is retained.
    :param data: its inline content or its chunk checksums.
    """

    inode: Inode
    label_path: str
    data: bytes = b""

    @property
    def content(self) -> BlobRef:
        """The reference to its content."""
        assert self.inode.blob is not None
        return self.inode.blob

    @property
    def record(self) -> InodeRecord:
        """The file as an export has it."""
        return InodeRecord(inode=self.inode, content=self.data)

    @property
    def path(self) -> str:
        """The path for messages."""
        return displayed(self.inode.path, self.label_path)


def blobs_needed(content: BlobRef) -> int:
    """Return the number of copies or shards that are enough to restore a file."""
    return content.placement.data_shards if isinstance(content.placement, ErasurePlacement) else 1


def needs_bucket(content: BlobRef) -> bool:
    """Return whether a file cannot be read without S3."""
    stored = content.stored_blobs()
    on_disks = sum(isinstance(each.placement, LocalPlacement) for each in stored)
    return on_disks < min(len(stored), blobs_needed(content))


def is_damaged_inline(record: InodeRecord, keys: Keyring) -> bool:
    """
    Return whether a record is an inline file whose content does not match its digest after any decryption.

    :param keys: has all keys of the record's store confirmed, so any other key number comes from a damaged ID.
    """
    blob = record.inode.blob
    if blob is None or not key_number(blob.id) or blob.placement != INLINE:
        return has_damaged_content(record)
    content = from_stored(keys, blob.id, record.content) if key_number(blob.id) in keys.confirmed else None
    return content is None or hashlib.sha256(content).digest() != blob.sha256


def read_records(export: BinaryIO, reader: ExportReader) -> Iterator[Record]:
    """
    Yield the records of an export, and then verify its checksum.

    :raises ExportUnreadable: the export is invalid.
    """
    yield from (record for record, _, _ in _lines(export, reader))
    yield from reader.added


def _lines(export: BinaryIO, reader: ExportReader) -> Iterator[tuple[Record, int, int]]:
    """Yield each record with the position and the length of its line."""
    start = 0
    while line := export.readline(MAX_LINE_BYTES):
        if (record := reader.line(line)) is not None:
            yield record, start, len(line)
        start += len(line)
    reader.end()


class FileFinder:
    """
    Finds the files among the records of an export, which must all be passed to :meth:`file_of` in order.

    :ivar damaged: the paths of the inline files whose content is damaged.
    """

    def __init__(self, keys: Keyring) -> None:
        self.damaged: list[str] = []
        self._keys = keys
        self._paths = ExportedPaths()

    def file_of(self, record: Record) -> File | None:
        """Return the file that a record describes, if it describes one."""
        if not isinstance(record, InodeRecord):
            return None
        file = File(record.inode, self._paths.former(record.inode), record.content)
        if is_damaged_inline(record, self._keys):
            self.damaged.append(file.path)
        return None if record.inode.blob is None else file


class IntactExport(msgspec.Struct, frozen=True):
    """The result of verifying an export whose records and inline files are all intact."""

    crc32: int
    files: Total


class Inventory(FileFinder):
    """
    A single scan of the metadata of a backup. The attributes are complete once an iterator is exhausted.

    :param generation: the directory of the backup.
    :param instance_id: the node that was backed up, or :data:`CLUSTER`.
    :param open_export: replaces the function that opens the metadata.
    :ivar earlier_check: returns the result if another process has found the export to be intact.
    :ivar files: the files of all nodes.
    :ivar in_s3: the number of files that are :meth:`is_only_in_s3`.
    :ivar elsewhere: the number of files that are :meth:`is_elsewhere`.
    :ivar uses_s3: whether any copy or shard was in the bucket.
    :ivar has_blobs: whether the node's disk had any referenced blobs.
    :ivar marked: the paths of the files whose copy or shard on the node is marked as damaged.
    :ivar instances: the registered nodes.
    :ivar reader: the parser, which holds the export's header and totals.
    :ivar crc32: the CRC-32 of the export.
    """

    def __init__(
        self,
        generation: Path,
        instance_id: str,
        keys: BackupKeys,
        open_export: Callable[[], BinaryIO] | None = None,
    ) -> None:
        super().__init__(keys.keyring)
        self.earlier_check: Callable[[], IntactExport | None] = lambda: None
        self.files = Total("file")
        self.in_s3 = 0
        self.elsewhere = 0
        self.uses_s3 = False
        self.has_blobs = False
        self.marked: list[str] = []
        self.instances: list[Instance] = []
        self.reader = ExportReader()
        self.crc32 = 0
        self._export = generation / METADATA
        self._open = open_export or (lambda: keys.open(self._export))
        self._placement = LocalPlacement(instance_id)

    def own_blobs(self, file: File) -> list[BlobRef]:
        """Return the blobs of a file that were on the node's disk."""
        return [each for each in file.content.stored_blobs() if each.placement == self._placement]

    def is_only_in_s3(self, file: File) -> bool:
        """Return whether the backup has a file's content only if it includes S3."""
        if self._placement.instance_id == CLUSTER:
            return {each.placement for each in file.content.stored_blobs()} == {S3Placement()}
        return needs_bucket(file.content)

    def is_elsewhere(self, file: File) -> bool:
        """Return whether this is the backup of one node, and lacks a file that the nodes' disks had."""
        if self._placement.instance_id == CLUSTER or file.content.placement in (INLINE, self._placement):
            return False
        return len(self.own_blobs(file)) < blobs_needed(file.content) and not needs_bucket(file.content)

    def has_gap(self, counts_s3: bool) -> bool:
        """Return whether the backup lacks files on other nodes or, if those count, files that are only in S3."""
        return bool(self.elsewhere or (counts_s3 and self.in_s3))

    def stored_files(self, includes_s3: bool) -> Iterator[File]:
        """Yield the files whose content belongs among the blobs of a cluster backup."""
        for file in self.blob_files():
            if file.content.placement != INLINE and (includes_s3 or not self.is_only_in_s3(file)):
                yield file

    def all_files(self) -> Iterator[File]:
        """Yield and count the files among the :meth:`records`."""
        return self._files(self.records())

    def blob_files(self) -> Iterator[File]:
        """Like :meth:`all_files`, but omit the intact inline files after verifying and counting them."""
        if (intact := self.earlier_check()) is None:
            yield from self._files(filter(self._is_not_counted, self.records()))
        else:
            yield from self.skim(intact.crc32)
            self.files = intact.files

    def skim(self, expected_crc32: int | None = None) -> Iterator[File]:
        """
        Like :meth:`all_files`, but skip the lines of inline files, and verify only the records that are parsed.

        :param expected_crc32: the CRC-32 that the export had when it was verified. Without it, the caller must
            verify the export later.
        """
        yield from self._files(self._records(is_skimming=True))
        if expected_crc32 is not None and self.crc32 != expected_crc32:
            raise NoBackup(f"the metadata in {self._export} is unusable: it is damaged: its checksum doesn't match")

    def _is_not_counted(self, record: Record) -> bool:
        """Count a record and return false if it is an intact inline file."""
        if not isinstance(record, InodeRecord) or (blob := record.inode.blob) is None:
            return True
        if not isinstance(blob.placement, InlinePlacement) or is_damaged_inline(record, self._keys):
            return True
        self.files.add(blob.size)
        return False

    def _files(self, records: Iterator[Record]) -> Iterator[File]:
        for file in filter(None, map(self.file_of, records)):
            self.files.add(file.content.size)
            self.in_s3 += self.is_only_in_s3(file)
            self.elsewhere += self.is_elsewhere(file)
            self.uses_s3 |= any(isinstance(each.placement, S3Placement) for each in file.content.stored_blobs())
            for each in self.own_blobs(file):
                self.has_blobs = True
                if each.id in damaged_ids(file.inode):
                    self.marked.append(file.path)
            yield file

    def records(self) -> Iterator[Record]:
        """
        Yield all records, and then verify the checksum of the export.

        :raises NoBackup: the export is damaged or unreadable.
        """
        return self._records(is_skimming=False)

    def _records(self, is_skimming: bool) -> Iterator[Record]:
        parse = self.reader.single_line if is_skimming else self.reader.line
        try:
            with self._open() as stream:
                while block := stream.read(_BLOCK_BYTES) + stream.readline(MAX_LINE_BYTES):
                    self.crc32 = crc32(block, self.crc32)
                    for line in io.BytesIO(block):
                        if (is_skimming and INLINE_TEXT in line) or (record := parse(line)) is None:
                            continue
                        if isinstance(record, InstanceRecord):
                            self.instances.append(record.instance)
                        yield record
            if not is_skimming:
                self.reader.end()
                yield from self.reader.added
        except ExportUnreadable as error:
            raise NoBackup(f"the metadata in {self._export} is unusable: {error}") from error
        except FileDamaged as error:
            raise NoBackup(f"the metadata in {self._export} is unusable: {_FAILS_TO_DECRYPT}") from error
        except OSError as error:
            raise NoBackup(f"cannot read {self._export}: {error.strerror}") from error


class Catalog(Protocol):
    """
    A selected file, or a selected directory with its descendants.

    :ivar chain: the existing entries from the root down to the selected path.
    """

    chain: list[InodeRecord]

    def children(self, directory: Inode) -> Iterator[InodeRecord]:
        """Yield the entries of a directory at or below the selected path."""


class StoreCatalog:
    """
    A path in an open metadata store.

    :param call: runs a function on the reactor thread, and waits for its result.
    """

    def __init__(self, call: Callable[..., Any], store: IMetadataStore, path: str) -> None:
        self._call = call
        self._store = store
        self.chain = [call(self._record, each) for each in call(store.get_chain, path)]

    def children(self, directory: Inode) -> Iterator[InodeRecord]:
        """See :meth:`Catalog.children`."""
        after: str | None = ""
        while after is not None:
            page, after = self._call(self._page, directory, after)
            yield from page

    @returns_deferred
    async def _page(self, directory: Inode, after: str) -> tuple[list[InodeRecord], str | None]:
        """Return some entries, and the position after them unless they are the last."""
        if paths.is_addressable(directory.path):
            page = await self._store.list_children(directory.id, paths.name(after), _PAGE_SIZE)
        else:
            # Stores do not list a directory that is too deep for a request.
            page = await self._store.walk_below(directory.id, after, _PAGE_SIZE)
        records = await map_in_order([each for each in page if each.parent_id == directory.id], self._record)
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

    def __init__(self, export: BinaryIO, read_at: ReadAt, index: sqlite3.Connection, path: str) -> None:
        self.chain: list[InodeRecord] = []
        self._export = export
        self._read_at = read_at
        self._index = index
        self._lock = threading.Lock()
        # A directory with the ID of its ancestor would make the tree endless.
        index.execute("CREATE TABLE entries (parent, start, length, directory UNIQUE, PRIMARY KEY (parent, start))")
        index.executemany("INSERT INTO entries VALUES (?, ?, ?, ?)", self._scan(path))

    def _scan(self, path: str) -> Iterator[tuple[str, int, int, str | None]]:
        for record, start, length in _lines(self._export, ExportReader()):
            if isinstance(record, InodeRecord) and not paths.is_hidden((inode := record.inode).path):
                if paths.is_within(path, inode.path):
                    self.chain.append(record)
                if paths.is_within(inode.path, path) or not paths.is_reachable(inode.path):
                    parent_id = "" if inode.path == paths.ROOT else inode.parent_id
                    yield parent_id, start, length, inode.id if inode.is_directory else None

    def children(self, directory: Inode) -> Iterator[InodeRecord]:
        """See :meth:`Catalog.children`."""
        query = "SELECT start, length FROM entries WHERE parent = ? AND start > ? ORDER BY start LIMIT ?"
        start = 0
        while True:
            with self._lock:
                page = self._index.execute(query, (directory.id, start, _PAGE_SIZE)).fetchall()
            for start, length in page:
                yield _decode(self._read_at(start, length))
            if len(page) < _PAGE_SIZE:
                return


@contextmanager
def open_backup(generation: Path, keys: BackupKeys, path: str) -> Iterator[BackupCatalog]:
    """
    Open the catalog of a backup.

    :raises NoBackup: the metadata is damaged.
    :raises OSError: the metadata cannot be read or indexed.
    """
    with ExitStack() as stack:
        file = generation / METADATA
        index = stack.enter_context(closing(sqlite3.connect("", check_same_thread=False)))
        try:
            export = stack.enter_context(keys.open(file))
            catalog = BackupCatalog(export, keys.read_at(file, export.fileno()), index, path)
        except FileDamaged as error:
            raise NoBackup(f"the metadata in {file} is unusable: {_FAILS_TO_DECRYPT}") from error
        except ExportUnreadable as error:
            raise NoBackup(f"the metadata in {file} is unusable: {error}") from error
        except sqlite3.IntegrityError as error:
            raise NoBackup(f"the metadata in {file} is unusable: two directories have one ID") from error
        except sqlite3.Error as error:
            raise index_error(error) from error
        yield catalog


def index_error(error: sqlite3.Error) -> OSError:
    """Return the error to report if a temporary database fails."""
    return OSError(f"cannot write a temporary index ({error}); set TMPDIR to a disk with free space")
