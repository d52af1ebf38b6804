"""
The export format: a store's entire metadata as JSON Lines, which any store can import.

The first line is a header. Each following line holds one record, grouped by type in the order of :data:`Record`.
The last line is a trailer with the record counts and the SHA-256 of all preceding lines, which detects truncation
and corruption.

Inodes are sorted bytewise by path, so each directory precedes its entries. If a directory's path is too long for a
request, its descendants follow later in a separate section, where ``...`` stands for that directory. Small files
include their inline content, and erasure-coded files include their chunk checksums.

Binary data is base64-encoded, and timestamps are microseconds since 1970. Garbage queue IDs, the change feed and
the progress of jobs are specific to a store, and are not exported.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from callfs import formats, paths
from callfs.ids import key_number
from callfs.model import INLINE, MAX_CHECKSUM_BYTES, BlobRef, Inode, Instance, Link
from callfs.runtime.background_hash import BackgroundSha256

FORMAT = "callfs-metadata"

MAX_BATCH_RECORDS = 1000
"""The maximum number of records in a batch."""
MAX_BATCH_BYTES = 4 * 1024 * 1024
"""The approximate maximum size of a batch, including inline data. Inline data by itself never exceeds this."""


class _Line(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", forbid_unknown_fields=True):
    """The base class of all line types."""


class Header(_Line, frozen=True, kw_only=True, tag="header"):
    """
    The first line.

    :param version: the format of the records.
    :param store_id: the store's ID. It is exported with the records because data directories refer to it.
    :param at: the time at which the export started.
    """

    format: str = FORMAT
    version: int = formats.FORMAT
    store_id: str
    at: int


class InodeRecord(_Line, omit_defaults=True, frozen=True, kw_only=True, tag="inode"):
    """
    A file or directory, including the root.

    :param content: the inline data: a small file's content or an erasure-coded file's checksums.
    """

    inode: Inode
    content: bytes = b""


class LinkRecord(_Line, frozen=True, kw_only=True, tag="link"):
    """A link. Only the hash of its token is stored."""

    link: Link


class GarbageRecord(_Line, frozen=True, kw_only=True, tag="garbage"):
    """A blob in the garbage queue."""

    blob: BlobRef
    not_before_at: int


class CondemnedRecord(_Line, frozen=True, kw_only=True, tag="condemned"):
    """A condemned blob."""

    blob_id: str
    condemned_at: int


class InstanceRecord(_Line, frozen=True, kw_only=True, tag="instance"):
    """A registered node."""

    instance: Instance


class TableRecord(_Line, frozen=True, kw_only=True, tag="table"):
    """A row of the record table; see :mod:`callfs.metadata.records`."""

    key: str
    value: bytes


Record = InodeRecord | LinkRecord | GarbageRecord | CondemnedRecord | InstanceRecord | TableRecord

GROUPS: tuple[type[Any], ...] = (
    InodeRecord,
    LinkRecord,
    GarbageRecord,
    CondemnedRecord,
    InstanceRecord,
    TableRecord,
)


class Counts(msgspec.Struct, frozen=True):
    """The number of records of each type."""

    inodes: int = 0
    links: int = 0
    garbage: int = 0
    condemned: int = 0
    instances: int = 0
    records: int = 0

    @property
    def all(self) -> int:
        """The total number of records."""
        return sum(msgspec.structs.astuple(self))


class End(_Line, frozen=True, kw_only=True, tag="end"):
    """
    The last line.

    :param sha256: the hex digest of all preceding lines, including their line endings.
    """

    counts: Counts
    sha256: str


class Tally:
    """
    An order-independent summary of records. Two stores hold the same records if their tallies are equal.

    :ivar fingerprint: the sum of the SHA-256 digests of all records, modulo 2^256.
    """

    def __init__(self) -> None:
        self._counts = [0] * len(GROUPS)
        self.fingerprint = 0

    def add(self, records: Iterable[Record]) -> None:
        """Add records to the tally."""
        for record in records:
            self._counts[GROUPS.index(type(record))] += 1
            digest = hashlib.sha256(_encode_sorted(_normalize(record))).digest()
            self.fingerprint = (self.fingerprint + int.from_bytes(digest)) % (1 << 256)

    @property
    def counts(self) -> Counts:
        """The number of records of each type."""
        return Counts(*self._counts)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Tally) and self._counts == other._counts and self.fingerprint == other.fingerprint

    __hash__ = None  # type: ignore[assignment]


def inline_data_blob(record: Record) -> BlobRef | None:
    """Return the record's blob if it has inline data (content or checksums), otherwise ``None``."""
    blob = record.inode.blob if isinstance(record, InodeRecord) else None
    return blob if blob is not None and blob.metadata_bytes is not None else None


def may_be_intact(blob: BlobRef, stored: bytes) -> bool:
    """Return whether inline content matches its digest. Without a key, only the size of ciphertext is known."""
    if key_number(blob.id):
        return len(stored) == blob.metadata_bytes
    return hashlib.sha256(stored).digest() == blob.sha256


def has_damaged_content(record: InodeRecord) -> bool:
    """Return whether a record is an inline file whose content fails :func:`may_be_intact`."""
    blob = record.inode.blob
    return blob is not None and blob.placement == INLINE and not may_be_intact(blob, record.content)


def fitted(record: InodeRecord) -> InodeRecord:
    """Return a record whose inline data has the length that stores require, even if it is missing or damaged."""
    length = None if record.inode.blob is None else record.inode.blob.metadata_bytes
    if length is None or length == len(record.content):
        return record
    return msgspec.structs.replace(record, content=record.content[:length].ljust(length, b"\0"))


def inline_data_blob_ids(records: Iterable[Record]) -> list[str]:
    """Return the IDs of the records' blobs that have inline data."""
    return [blob.id for record in records if (blob := inline_data_blob(record)) is not None]


def with_contents(records: Sequence[Record], contents: Mapping[str, bytes]) -> Sequence[Record]:
    """
    Return the records with their inline data attached.

    :param contents: inline data by blob ID. A record whose data is missing gets none.
    """
    return [
        msgspec.structs.replace(record, content=contents.get(blob.id, b""))
        if (blob := inline_data_blob(record)) is not None
        else record
        for record in records
    ]


def _normalize(record: Record) -> Record:
    """
    Normalize a record for the tally. An inode with an overlong path is identified by its parent and name.

    An export may have paths of any length, and such paths have a different form when they are read back.
    """
    if not isinstance(record, InodeRecord) or paths.is_addressable(record.inode.path):
        return record
    inode = msgspec.structs.replace(record.inode, path=paths.name(record.inode.path))
    return msgspec.structs.replace(record, inode=inode)


def batch_records(records: Iterable[Record]) -> Iterator[list[Record]]:
    """Split records into batches that are small enough for one transaction, one cluster message, and memory."""
    batch: list[Record] = []
    size = 0
    for record in records:
        batch.append(record)
        size += _size_bytes(record)
        if len(batch) == MAX_BATCH_RECORDS or size > MAX_BATCH_BYTES - MAX_CHECKSUM_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _size_bytes(record: Record) -> int:
    """Return the encoded size of a record, including inline data that may not have been loaded yet."""
    if isinstance(record, InodeRecord) and not record.content and record.inode.blob is not None:
        return len(_pack(record)) + (record.inode.blob.metadata_bytes or 0)
    return len(_pack(record))


_pack = msgspec.msgpack.Encoder().encode
_encode_lines = msgspec.json.Encoder().encode_lines
_encode_sorted = msgspec.json.Encoder(order="deterministic").encode
"""Stores do not preserve the order of an inode's headers."""


class ExportWriter:
    """The encoder for an export. Call :meth:`begin`, :meth:`records` repeatedly, then :meth:`end`."""

    def __init__(self, header: Header) -> None:
        self._header = header
        self._hash = BackgroundSha256()
        self._types: Counter[type[Any]] = Counter()

    @property
    def counts(self) -> Counts:
        """The number of records written so far."""
        return Counts(*(self._types[group] for group in GROUPS))

    def begin(self) -> bytes:
        """Return the header line."""
        return self._lines([self._header])

    def records(self, records: Sequence[Record]) -> bytes:
        """Return one line per record."""
        self._types.update(map(type, records))
        return self._lines(records)

    def end(self) -> bytes:
        """Return the trailer line."""
        return _encode_lines([End(counts=self.counts, sha256=self._hash.hexdigest())])

    def _lines(self, values: Iterable[Any]) -> bytes:
        lines = _encode_lines(values)
        self._hash.update(lines)
        return lines
