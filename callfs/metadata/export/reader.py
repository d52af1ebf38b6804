"""Parses an export and rejects a file that is incomplete or that no store could have written."""

import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from callfs import paths
from callfs.errors import InvalidPath
from callfs.ids import is_blob_id
from callfs.metadata.export_format import (
    ENCRYPTED_VERSION,
    FORMAT,
    GROUPS,
    OLDEST_VERSION,
    CondemnedRecord,
    Counts,
    End,
    GarbageRecord,
    Header,
    InodeRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    ReplicationRecord,
    TableRecord,
    fitted,
)
from callfs.metadata.history.authors import edits_of, last_move
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, retained_of
from callfs.metadata.history.lineage import lineage_of
from callfs.metadata.records import EXPORTED_RANGES, key_problem
from callfs.metadata.system_attributes import RETAINED
from callfs.model import (
    MAX_CHECKSUM_BYTES,
    MAX_INLINE_BYTES,
    MAX_SHARDS,
    REMOVED_INODE_ID,
    ROOT_INODE_ID,
    BlobRef,
    DamagedShards,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    LocalPlacement,
    Shard,
)
from callfs.runtime.background_hash import BackgroundSha256

MAX_LINE_BYTES = 16 << 20
"""
The maximum line length, which is more than any valid record needs. Before version 5, the root's record held all
WebDAV locks.
"""

_MAX_INTEGER = (1 << 63) - 1
_MAX_ATTEMPTS = (1 << 31) - 1
_SHA256_BYTES = 32
_GROUP_NUMBERS = {group: number for number, group in enumerate(GROUPS)}
_HIDDEN_IDS = frozenset(HIDDEN_DIRECTORIES.values())
_RESERVED_IDS = _HIDDEN_IDS | {ROOT_INODE_ID, REMOVED_INODE_ID}
_is_id = re.compile(r"[0-9a-f]{32}").fullmatch

_decode = msgspec.json.Decoder(Header | Record | End).decode


class ExportUnreadable(Exception):
    """
    Raised when the input is not a complete export that this version can read. The message is for the operator.
    """


class ExportReader:
    """An incremental parser that validates an export as far as possible without a store."""

    def __init__(self) -> None:
        self._header: Header | None = None
        self._hash = BackgroundSha256()
        self._line_number = 0
        self._ended = False
        self._group = 0
        self._path = ""
        self._key = ""
        # Directories whose paths are prefixes of the latest path. All other directories have been read completely.
        self._directories: list[tuple[str, str]] = []
        self._top_id = ROOT_INODE_ID
        # Directories with overlong paths whose sections have not started yet.
        self._pending_sections: set[str] = set()
        self._counts = [0] * len(GROUPS)

    @property
    def counts(self) -> Counts:
        """The number of records read so far."""
        return Counts(*self._counts)

    @property
    def header(self) -> Header:
        """The header. Available only after the first line has been read."""
        if self._header is None:
            raise ExportUnreadable("it is empty")
        return self._header

    def line(self, line: bytes) -> Record | None:
        """
        Parse the next line, including its line ending.

        A byte order mark, CRLF line endings and a missing final newline are accepted, because editors and file
        transfers introduce them.

        :return: the line's record, or ``None`` for the header and the trailer.
        :raises ExportUnreadable: the line is invalid.
        """
        self._line_number += 1
        if self._ended:
            if line.isspace():
                return None
            raise self._line_error("unexpected data after the end of the export")
        if self._line_number == 1:
            line = _check_encoding(line)
        if line.endswith(b"\r\n"):
            line = line[:-2] + b"\n"
        if not line.endswith(b"\n") and not self._is_end(line):
            raise self._line_error(
                "the line is truncated" if len(line) < MAX_LINE_BYTES else "the line is too long"
            )
        if self._header is None:
            self._header = self._parse_header(line)
            self._hash.update(line)
            return None
        value = self._decode_line(line)
        if isinstance(value, InodeRecord):
            self._check(value)
            self._check_position(value.inode)
            value = fitted(value)
        elif isinstance(value, Header):
            raise self._line_error("unexpected second header")
        elif isinstance(value, End):
            self._check_end(value)
            return None
        else:
            self._check(value)
            if isinstance(value, TableRecord):
                self._check_key(value.key)
        self._hash.update(line)
        return value

    def single_line(self, line: bytes) -> Record | None:
        """
        Like :meth:`line`, but allow the caller to skip lines. Their order and the checksum are not verified.

        :raises ExportUnreadable: the line is invalid.
        """
        if self._header is None:
            return self.line(line)
        try:
            value: Header | Record | End = _decode(line)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ExportUnreadable(f"a record is damaged ({error})") from error
        if isinstance(value, Header | End):
            return None
        if (problem := record_problem(value)) is not None:
            raise ExportUnreadable(problem)
        return value

    def end(self) -> None:
        """
        Signal the end of the input.

        :raises ExportUnreadable: the trailer is missing.
        """
        if self._line_number == 0:
            raise ExportUnreadable("it is empty")
        if not self._ended:
            raise ExportUnreadable(f"it is truncated: the end record is missing after line {self._line_number}")

    def _parse_header(self, line: bytes) -> Header:
        try:
            probe = msgspec.json.decode(line, type=_FormatProbe)
        except msgspec.DecodeError:
            probe = _FormatProbe()
        if probe.format != FORMAT:
            raise ExportUnreadable("it isn't an export of CallFS metadata")
        if not OLDEST_VERSION <= probe.version <= ENCRYPTED_VERSION:
            raise ExportUnreadable(
                f"it uses format version {probe.version}, but this program supports {OLDEST_VERSION} to "
                f"{ENCRYPTED_VERSION}; use the version of CallFS that wrote it"
            )
        value = self._decode_line(line)
        if not isinstance(value, Header) or not _is_id(value.store_id):
            raise self._line_error("invalid header")
        return value

    def _is_end(self, line: bytes) -> bool:
        try:
            return isinstance(_decode(line), End)
        except msgspec.DecodeError, UnicodeDecodeError:
            return False

    def _decode_line(self, line: bytes) -> Header | Record | End:
        try:
            value: Header | Record | End = _decode(line)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise self._line_error(f"the record is damaged ({error})") from error
        return value

    def _check(self, record: Record) -> None:
        group = _GROUP_NUMBERS[type(record)]
        if group < self._group:
            raise self._line_error("the record is out of order")
        self._group = group
        self._counts[group] += 1
        if (problem := record_problem(record)) is not None:
            raise self._line_error(problem)

    def _check_key(self, key: str) -> None:
        if key <= self._key:
            raise self._line_error("the record is out of order")
        self._key = key

    def _check_position(self, inode: Inode) -> None:
        """
        Check that the parent was read and that paths ascend bytewise (by code point), which puts the root first.
        """
        path, parent_path = inode.path, paths.parent(inode.path)
        if parent_path == paths.ELLIPSIS and inode.parent_id != self._top_id:
            self._begin_section(inode.parent_id)
        if path <= self._path:
            raise self._line_error("the record is out of order")
        self._path, directories = path, self._directories
        while directories and not path.startswith(directories[-1][0]):
            directories.pop()
        if path != paths.ROOT and (parent_path, inode.parent_id) not in reversed(directories):
            raise self._line_error("the parent directory is missing")
        if inode.is_directory:
            self._directories.append((inode.path, inode.id))
            if paths.is_too_long(inode.path):
                self._pending_sections.add(inode.id)

    def _begin_section(self, directory_id: str) -> None:
        if directory_id not in self._pending_sections:
            raise self._line_error("the parent directory is missing")
        self._pending_sections.remove(directory_id)
        self._top_id, self._path, self._directories = directory_id, "", [(paths.ELLIPSIS, directory_id)]

    def _check_end(self, end: End) -> None:
        if end.counts != self.counts or end.sha256 != self._hash.hexdigest():
            raise ExportUnreadable("it is damaged: its checksum doesn't match")
        if self._path == "":
            raise ExportUnreadable("the root directory is missing")
        self._ended = True

    def _line_error(self, message: str) -> ExportUnreadable:
        return ExportUnreadable(f"line {self._line_number}: {message}")


class _FormatProbe(msgspec.Struct, frozen=True):
    """The header fields that all format versions share."""

    format: str = ""
    version: int = 0


_UTF8_BOM = b"\xef\xbb\xbf"
_UNSUPPORTED_FORMATS: Mapping[bytes, str] = frozendict(
    {
        b"\xff\xfe": "it is UTF-16, as PowerShell writes files; convert it with iconv -f UTF-16 -t UTF-8",
        b"\xfe\xff": "it is UTF-16; convert it with iconv -f UTF-16 -t UTF-8",
        b"\x1f\x8b": "it is compressed; unpack it first with gunzip",
        b"BZh": "it is compressed; unpack it first with bunzip2",
        b"\xfd7zXZ": "it is compressed; unpack it first with unxz",
        b"\x28\xb5\x2f\xfd": "it is compressed; unpack it first with unzstd",
        b"PK\x03\x04": "it is compressed; unpack it first with unzip",
    }
)
"""The magic bytes of unsupported encodings and compression formats, each mapped to its error message."""


def _check_encoding(line: bytes) -> bytes:
    """
    Check the file's encoding and return the first line without a byte order mark.

    :raises ExportUnreadable: the file is compressed or uses an unsupported encoding. The message says which.
    """
    for start, message in _UNSUPPORTED_FORMATS.items():
        if line.startswith(start):
            raise ExportUnreadable(message)
    if b"\r" in line.rstrip(b"\r\n"):
        raise ExportUnreadable("it uses CR line endings; convert them with tr '\\r' '\\n'")
    return line.removeprefix(_UTF8_BOM)


def record_problem(record: Record) -> str | None:
    """Return why no store could hold a record, or ``None`` if it is valid."""
    return _PROBLEMS[type(record)](record)


def _bad_text(*texts: str | None) -> bool:
    return "\0" in "".join(filter(None, texts))


def _bad_number(*numbers: int | None) -> bool:
    for number in numbers:  # noqa: SIM110 -- a generator takes three times as long
        if number is not None and abs(number) > _MAX_INTEGER:
            return True
    return False


def _inode_problem(record: InodeRecord) -> str | None:
    inode = record.inode
    if not paths.is_plain(inode.path) and (problem := _path_problem(inode.path)):
        return problem
    if not _is_id(inode.id) or not _is_id(inode.parent_id):
        return "an inode ID must have 32 hex digits"
    if inode.id in _RESERVED_IDS or inode.path == paths.ROOT:
        if inode.id == REMOVED_INODE_ID:
            return "the inode ID is reserved for removed trees"
        if (inode.path == paths.ROOT) != (inode.id == ROOT_INODE_ID) or (
            inode.path == paths.ROOT and (inode.parent_id != inode.id or not inode.is_directory)
        ):
            return "invalid root inode"
    if not inode.is_directory == (inode.blob is None) == (inode.content_id is None):
        return "a file must have content, and a directory must not"
    if _bad_text(inode.owner, inode.content_type, inode.content_id):
        return "a string contains a NUL character"
    if _bad_number(inode.mode, inode.mtime, inode.ctime, inode.created_at, inode.generation):
        return "a number exceeds 64 bits"
    if inode.blob is None:
        return "a directory can't have inline content" if record.content else None
    return _blob_problem(inode.blob) or _content_problem(inode.blob, record.content)


def _path_problem(stored: str) -> str | None:
    path = stored.removeprefix(paths.ELLIPSIS)
    if paths.is_hidden(stored):
        path = path.replace(paths.HIDDEN_PREFIX, paths.ROOT, 1)
    try:
        # Earlier versions exported paths of any length.
        if paths.canonical(path, MAX_LINE_BYTES) != path or (path == paths.ROOT != stored):
            return "the path isn't canonical"
    except InvalidPath as error:
        return str(error)
    return None


def _history_problem(record: InodeRecord) -> str | None:
    """Check that the hidden directories have their reserved IDs, and that exactly their entries are items."""
    inode = record.inode
    is_hidden = inode.parent_id == ROOT_INODE_ID and paths.is_hidden(inode.path)
    if (is_hidden or inode.id in _HIDDEN_IDS) and (
        HIDDEN_DIRECTORIES.get(inode.path) != inode.id or not inode.is_directory
    ):
        return "invalid hidden directory"
    if (inode.parent_id in _HIDDEN_IDS) != (RETAINED in (inode.headers or ())):
        return "a retained item is out of place"
    if not inode.headers:
        return None
    try:
        if RETAINED in inode.headers:
            paths.canonical(retained_of(inode).path, MAX_LINE_BYTES)
    except msgspec.DecodeError, InvalidPath:
        return "invalid retained item"
    try:
        lineage_of(inode)
    except msgspec.DecodeError:
        return "invalid lineage"
    try:
        edits_of(inode)
        last_move(inode)
    except msgspec.DecodeError:
        return "invalid record of a credential"
    return None


def _content_problem(blob: BlobRef, content: bytes) -> str | None:
    """
    Check that only small files (content) and erasure-coded files (checksums) have inline data.

    The data may be damaged. That affects only its file, so the export remains usable.
    """
    if isinstance(blob.placement, InlinePlacement):
        is_valid = not blob.replicas and blob.size <= MAX_INLINE_BYTES
        return None if is_valid else "an inline file is too large or has replicas"
    if content and not isinstance(blob.placement, ErasurePlacement):
        return "a file stored on a backend can't have inline content"
    return None


def _blob_problem(blob: BlobRef) -> str | None:
    if isinstance(blob.placement, ErasurePlacement):
        problem = _shards_problem(blob, blob.placement)
        if problem is not None:
            return problem
    elif blob.shards:
        return "the blob has shards but isn't erasure-coded"
    parts: tuple[BlobRef | Shard, ...] = (blob, *blob.replicas, *blob.shards)
    for each in parts:
        if not is_blob_id(each.id) or len(each.sha256) != _SHA256_BYTES or not 0 <= each.size <= _MAX_INTEGER:
            return "the blob has an invalid ID, size or digest"
    for copy in blob.replicas:
        if (copy.size, copy.sha256) != (blob.size, blob.sha256) or copy.replicas or copy.shards:
            return "a replica doesn't match its primary copy"
    return None


def _shards_problem(blob: BlobRef, layout: ErasurePlacement) -> str | None:
    if min(layout.data_shards, layout.parity_shards, layout.chunk_size) < 1 or _bad_number(layout.chunk_size):
        return "invalid erasure coding parameters"
    if blob.replicas or layout.total_shards > MAX_SHARDS or layout.checksum_bytes(blob.size) > MAX_CHECKSUM_BYTES:
        return "the shard layout exceeds the limits, or the blob also has replicas"
    indexes = [shard.index for shard in blob.shards]
    if indexes != sorted(set(indexes)) or not set(indexes) <= set(range(layout.total_shards)):
        return "shard indexes must be unique, sorted and in range"
    return None


def _link_problem(record: LinkRecord) -> str | None:
    link = record.link
    if len(link.token_hash) != _SHA256_BYTES or not _is_id(link.inode_id) or _bad_text(link.created_by):
        return "invalid link"
    if _bad_number(link.created_at, link.expires_at, link.used_at):
        return "a number exceeds 64 bits"
    return None


def _garbage_problem(record: GarbageRecord) -> str | None:
    if record.blob.stored_blobs() != (record.blob,) or _bad_number(record.not_before_at):
        return "invalid garbage queue entry"
    return _blob_problem(record.blob)


def _condemned_problem(record: CondemnedRecord) -> str | None:
    if not is_blob_id(record.blob_id) or _bad_number(record.condemned_at):
        return "invalid condemned blob"
    return None


def _instance_problem(record: InstanceRecord) -> str | None:
    node = record.instance
    if not node.id or _bad_text(node.id, node.root_id, node.api_endpoint) or _bad_number(node.last_seen_at):
        return "invalid node"
    return None


def _replication_problem(record: ReplicationRecord) -> str | None:
    entry = record.replication
    target = entry.order.target
    node = target.instance_id if isinstance(target, LocalPlacement) else None
    if not is_blob_id(entry.blob_id) or not _is_id(entry.inode_id) or entry.attempts < 0:
        return "invalid replication queue entry"
    if not entry.order.by or node == "" or _bad_text(entry.order.by, node):
        return "a replication queue entry has an invalid node ID"
    if isinstance(target, DamagedShards) and not all(map(is_blob_id, target.ids)):
        return "a replication queue entry has an invalid shard ID"
    if _bad_number(entry.queued_at, entry.due_at) or entry.attempts > _MAX_ATTEMPTS:
        return "a number is too large for the store"
    return None


def _table_problem(record: TableRecord) -> str | None:
    is_exported = any(start <= record.key < end for start, end in EXPORTED_RANGES)
    return key_problem(record.key) or (None if is_exported else "this kind of record is never exported")


_PROBLEMS: Mapping[type[Any], Callable[[Any], str | None]] = frozendict(
    {
        InodeRecord: lambda record: _inode_problem(record) or _history_problem(record),
        LinkRecord: _link_problem,
        GarbageRecord: _garbage_problem,
        CondemnedRecord: _condemned_problem,
        InstanceRecord: _instance_problem,
        ReplicationRecord: _replication_problem,
        TableRecord: _table_problem,
    }
)
