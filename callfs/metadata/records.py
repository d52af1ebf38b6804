"""
The record table: one ordered key-value table that all stores implement, and typed access to it.

Keys are text without NUL, in bytewise order. Each key starts with the name of its kind and a slash. Values are
MessagePack. A new kind of metadata is a :class:`RecordKind`, and needs no code in any store.

A store implements only a range read, a compare-and-set, a range delete and an append.

===============================  ========  ==================================================================
Key                              Exported  Value
===============================  ========  ==================================================================
``arrival/<path>``, ``fate/``    yes       The former paths and the successors by which the history follows files
``bucket/<setting>/<ID>``        yes       A bucket's CORS rules, lifecycle rules or tags
``change/<position>``            no        An entry of the change feed
``configured-user/<name>``       yes       The hashed keys of a user who is or was in the configuration
``copy/<inode ID>``              yes       The lease of a directory copy in progress
``former-key/<ID>``              yes       The user and label of a deleted key or session
``history/<path>``, ``expiry/``  rebuilt   The indexes of the history
``hook/<ID>``                    yes       A webhook
``host-key/ssh``                 yes       The private host keys of the SFTP server
``job/<name>``                   no        A job's cursor or lease, a stop reservation, a copy, or an epoch
``job/child-quota/<ID>``         rebuilt   The index of child quotas
``job/ended-link/<hash>``        no        When and why a purged link ended
``job/erase/<node>/``            no        An order to delete the uploads and thumbnails of an erased path
``job/expiring/<ID>``            rebuilt   The index of expiry policies
``job/due/``, ``job/due-at/``    no        The queue of files that will expire, with ``job/expiry-walk/``
``job/read-cache/<node>``        no        A diskless node whose read cache may have content
``job/refused/<name>``           no        The changes that an upgrade has refused
``job/unhashed/<inode ID>``      rebuilt   The index of the files that await their SHA-256
``layout/<goal>/<layout>/<ID>``  rebuilt   A file's entry in the layout index
``lock/<path>``, ``locks-of/``   yes       A write lock, by path and by user
``node/<ID>``                    no        A node's free space, and whether it has checked its disk
``recovery/hold``                yes       The hold on the blobs that predate a restore or a salvage
``recovery/lineage``             yes       The ID of a restored installation, and those of its ancestors
``recovery/position``            yes       The epochs from before the last import, and the last rewind
``resume/<hash>/<hash>``         yes       The mark of an SFTP upload that has not finished
``session/<ID>``                 no        A session
``shared/<subject>``             rebuilt   The index of grants
``short-lived/<kind>/``          no        A name that an exclusive open holds; a failed upload by rclone
``sync/<inode ID>``              yes       The progress of ``callfs sync`` into a directory
``takeover/<ID>``                yes       A moved tree whose files are yet to be charged to its mover
``trace/``, ``trace-end/``       yes       An entry that was moved away or destroyed, by path and by expiry
``unfinished/<version>``         rebuilt   The index of the unfinished uploads in the history
``upload/<bucket ID>/<key>``     rebuilt   The index of multipart uploads
``usage/<account>``              rebuilt   The totals of directories and users
``user/<name>``, ``key/<ID>``    yes       Accounts, with ``group/``, ``removed-user/`` and ``identity/``
``vacancy/<directory ID>/``      yes       A name from which a user has lately deleted or renamed a file
``version/<path>``, ``null/``    yes       A noncurrent version or delete marker; the null version's position
``walk/<ID>``, ``tiering/<ID>``  yes       A directory that needs new goals; one with an ``s3_after`` policy
===============================  ========  ==================================================================
"""

import hashlib
from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import Protocol

import msgspec

MAX_KEY_BYTES = 2000
MAX_VALUE_BYTES = 64 * 1024
"""The maximum size of a value that :class:`callfs.metadata.commands.WriteRecords` accepts."""

SEPARATOR = "\x01"
"""Ends a path or name inside a key. It sorts before every character that either can contain."""

Row = tuple[str, bytes]
"""A key and its encoded value."""

UNLIMITED = 2**31 - 1
"""The limit for reading a range whose size is bounded by other means."""

_MAX_PART_BYTES = 1500
_PAGE_SIZE = 1000
_encode = msgspec.msgpack.Encoder().encode


class SetRecord(msgspec.Struct, frozen=True, array_like=True, tag="set"):
    """
    The effect that creates, replaces or deletes a record, provided that it still has the value ``old``.

    ``None`` stands for a record that does not exist.
    """

    key: str
    old: bytes | None
    new: bytes | None


class DropRecords(msgspec.Struct, frozen=True, array_like=True, tag="drop"):
    """The effect that deletes the records from ``start`` (inclusive) to ``end`` (exclusive)."""

    start: str
    end: str

    @property
    def key(self) -> str | None:
        """The only key in the range, if it is a :func:`key_range`. Stores have a fast path for this case."""
        return self.start if self.end == self.start + SEPARATOR else None


def prefix_range(prefix: str) -> tuple[str, str]:
    """Return the range of the keys that start with ``prefix``."""
    stem = prefix.rstrip("\U0010ffff")
    following = ord(stem[-1]) + 1
    # Surrogates cannot be encoded as UTF-8.
    return prefix, stem[:-1] + chr(0xE000 if following == 0xD800 else following)


def key_range(key: str) -> tuple[str, str]:
    """Return the range that contains only ``key``."""
    return key, key + SEPARATOR


def truncated(text: str) -> str:
    """Return the start of a path or name that :func:`key_part` preserves."""
    return text.encode()[:_MAX_PART_BYTES].decode(errors="ignore")


def key_part(text: str) -> str:
    """Return a path or name for use in a key. A long one is truncated and gets its hash as a suffix."""
    if len(text) <= _MAX_PART_BYTES and text.isascii():
        return text
    start = truncated(text)
    return text if start == text else f"{start}\x02{hashlib.sha256(text.encode()).hexdigest()}"


def key_problem(key: str) -> str | None:
    """Return why a key is invalid, or ``None`` if it is valid."""
    if "\0" in key or not "a" <= key < "{":
        return "a record's key must start with a lowercase letter and contain no NUL"
    return f"a record's key is longer than {MAX_KEY_BYTES} bytes" if len(key.encode()) > MAX_KEY_BYTES else None


_NOT_EXPORTED = (
    "change",
    "expiry",
    "history",
    "job",
    "layout",
    "node",
    "session",
    "shared",
    "short-lived",
    "unfinished",
    "upload",
    "usage",
)
"""The kinds that an export omits, in key order: the store's own progress, derived data, and sessions."""

_BOUNDS = ("a", *(bound for kind in _NOT_EXPORTED for bound in prefix_range(kind + "/")), "{")
EXPORTED_RANGES = tuple(zip(_BOUNDS[::2], _BOUNDS[1::2], strict=True))
"""The key ranges that an export contains, in order."""


class _Facts(Protocol):
    def records(self, start: str, end: str, limit: int) -> Sequence[Row]: ...


class _Store(Protocol):
    def records(self, start: str, end: str, limit: int = ..., reverse: bool = ...) -> Awaitable[Sequence[Row]]: ...


class Stored[V](msgspec.Struct, frozen=True):
    """
    A record as it was read.

    :param name: the key without the kind's prefix.
    :param data: the encoded value, which a compare-and-set compares.
    """

    key: str
    name: str
    value: V
    data: bytes

    def replace(self, value: V) -> SetRecord:
        """Return the effect that replaces the value, unless the record has changed."""
        return SetRecord(self.key, self.data, _encode(value))

    def delete(self) -> SetRecord:
        """Return the effect that deletes the record, unless it has changed."""
        return SetRecord(self.key, self.data, None)


class RecordKind[V]:
    """
    Typed access to the records whose keys start with ``<kind>/``. The rest of a key is the record's *name*.

    :meth:`get` and :meth:`scan` are for decisions. The ``read`` methods query a store.

    :param kind: the permanent name of the kind.
    :param value_type: the type of the values. Fields that are added later need defaults.
    """

    def __init__(self, kind: str, value_type: type[V]) -> None:
        self.prefix = kind + "/"
        self._decode = msgspec.msgpack.Decoder(value_type).decode

    def create(self, name: str, value: V) -> SetRecord:
        """Return the effect that creates a record, unless it exists."""
        return SetRecord(self.prefix + name, None, _encode(value))

    def put(self, name: str, value: V) -> tuple[DropRecords, SetRecord]:
        """Return the effects that create a record, or replace it whatever its value."""
        return DropRecords(*key_range(self.prefix + name)), self.create(name, value)

    def get(self, facts: _Facts, name: str) -> Stored[V] | None:
        """Return the record with this name."""
        return next(iter(self.decode(facts.records(*key_range(self.prefix + name), 1))), None)

    def scan(self, facts: _Facts, prefix: str = "", limit: int = UNLIMITED) -> list[Stored[V]]:
        """Return the records whose names start with ``prefix``, in order."""
        return self.decode(facts.records(*prefix_range(self.prefix + prefix), limit))

    async def read(self, store: _Store, name: str) -> Stored[V] | None:
        """Return the record with this name."""
        return next(iter(self.decode(await store.records(*key_range(self.prefix + name), 1))), None)

    async def read_page(
        self, store: _Store, prefix: str = "", after: str | None = None, limit: int = _PAGE_SIZE
    ) -> list[Stored[V]]:
        """Return a page of the records whose names start with ``prefix`` and sort after ``after``."""
        start, end = prefix_range(self.prefix + prefix)
        if after is not None:
            start = max(start, self.prefix + after + SEPARATOR)
        return self.decode(await store.records(start, end, limit))

    async def read_all(self, store: _Store, prefix: str = "") -> AsyncIterator[Stored[V]]:
        """Yield the records whose names start with ``prefix``. The pages are not one consistent view."""
        after = None
        while True:
            page = await self.read_page(store, prefix, after)
            for record in page:
                yield record
            if len(page) < _PAGE_SIZE:
                return
            after = page[-1].name

    async def read_last(self, store: _Store) -> Stored[V] | None:
        """Return the record with the greatest name."""
        return next(iter(self.decode(await store.records(*prefix_range(self.prefix), 1, reverse=True))), None)

    def decode(self, rows: Sequence[Row]) -> list[Stored[V]]:
        """Decode rows of this kind."""
        start = len(self.prefix)
        return [Stored(key, key[start:], self._decode(data), data) for key, data in rows]
