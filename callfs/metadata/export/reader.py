"""Parses an export and rejects a file that is incomplete or that no store could have written."""

import codecs
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from callfs import paths
from callfs.errors import InvalidPath
from callfs.formats import check_format, is_current
from callfs.ids import is_blob_id
from callfs.metadata.commands import Command
from callfs.metadata.export_format import (
    FORMAT,
    GROUPS,
    CondemnedRecord,
    Counts,
    End,
    GarbageRecord,
    Header,
    InodeRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    TableRecord,
    fitted,
)
from callfs.metadata.history.authors import edits_of, last_move
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, retained_of
from callfs.metadata.history.lineage import lineage_of
from callfs.metadata.records import EXPORTED_RANGES, key_problem
from callfs.metadata.system_attributes import RETAINED
from callfs.migrations.exports import OldExport
from callfs.model import (
    MAX_CHECKSUM_BYTES,
    MAX_INLINE_BYTES,
    MAX_SHARDS,
    REMOVED_INODE_ID,
    ROOT_INODE_ID,
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    Shard,
)
from callfs.runtime.background_hash import BackgroundSha256

MAX_LINE_BYTES = 16 << 20
"""The maximum line length, which is more than any valid record needs."""

_MAX_INTEGER = (1 << 63) - 1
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
        self._conversion: OldExport | None = None

    @property
    def added(self) -> Sequence[Record]:
        """The records that the conversion to the current format adds. Import them after those of the lines."""
        return () if self._conversion is None else self._conversion.added

    @property
    def commands(self) -> Sequence[Command[Any]]:
        """The commands that complete that conversion, once all records are imported."""
        return () if self._conversion is None else self._conversion.commands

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

        :return: the line's record, or ``None`` if it has none, like the header and the trailer.
        :raises ExportUnreadable: the line is invalid.
        """
        self._line_number += 1
        if self._ended:
            if line.isspace():
                return None
            raise self._line_error("unexpected data after the end of the export")
        if self._line_number == 1:
            line = line.removeprefix(codecs.BOM_UTF8)
            self._check_format(line)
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
        elif value is not None:
            self._check(value)
            if isinstance(value, TableRecord):
                self._check_key(value.key)
        self._hash.update(line)
        return value if value is None or self._conversion is None else self._convert(self._conversion, value)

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
            if self._is_converted(line):
                return None
            raise ExportUnreadable(f"a record is damaged ({error})") from error
        if isinstance(value, Header | End):
            return None
        if (problem := record_problem(value)) is not None:
            raise ExportUnreadable(problem)
        return value if self._conversion is None else self._convert(self._conversion, value)

    def end(self) -> None:
        """
        Signal the end of the input.

        :raises ExportUnreadable: the trailer is missing.
        """
        if self._line_number == 0:
            raise ExportUnreadable("it is empty")
        if not self._ended:
            raise ExportUnreadable(f"it is truncated: the end record is missing after line {self._line_number}")

    def _check_format(self, line: bytes) -> None:
        try:
            probe = msgspec.json.decode(line, type=_FormatProbe)
        except msgspec.DecodeError, UnicodeDecodeError:
            probe = _FormatProbe()
        if probe.format != FORMAT or probe.version < 1:
            raise ExportUnreadable(
                "it isn't an export of CallFS metadata; if it is one, unpack it, or save it as UTF-8 with LF line "
                "endings"
            )
        check_format(probe.version, "it", ExportUnreadable, may_upgrade=True)
        self._conversion = None if is_current(probe.version) else OldExport()

    def _convert(self, conversion: OldExport, record: Record) -> Record:
        try:
            return conversion.convert(record)
        except msgspec.DecodeError as error:
            raise self._line_error(f"the record is damaged ({error})") from error

    def _is_converted(self, line: bytes) -> bool:
        return self._conversion is not None and self._conversion.take_obsolete(line)

    def _parse_header(self, line: bytes) -> Header:
        value = self._decode_line(line)
        if not isinstance(value, Header) or not _is_id(value.store_id):
            raise self._line_error("invalid header")
        return value

    def _is_end(self, line: bytes) -> bool:
        try:
            return isinstance(_decode(line), End)
        except msgspec.DecodeError, UnicodeDecodeError:
            return False

    def _decode_line(self, line: bytes) -> Header | Record | End | None:
        try:
            value: Header | Record | End = _decode(line)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            if self._is_converted(line):
                return None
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
        # An export may have paths of any length.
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
        TableRecord: _table_problem,
    }
)
