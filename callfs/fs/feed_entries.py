"""
Cursors, and reading of the stored entries without gaps.

A cursor names the last entry that its reader has passed, by position and checksum. Every read starts at that entry.
Trimming removes only the oldest entries, so if the entry is still there, all later ones are too. The checksum
detects a feed that was rewritten since, as after a restore.
"""

import hashlib
import re
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from itertools import count

from callfs.errors import BadRequest, CursorExpired
from callfs.metadata.feed import CHANGES, Change, ChangeKind, name_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, Stored, prefix_range

BATCH_ENTRIES = 500

Entry = Stored[Change]

_ORIGIN = RecordKind("job/feed-id", str)
_BEYOND_ALL = name_of(10**16 - 1)
_CURSOR = re.compile(r"(0|[1-9][0-9]{0,15})-([0-9a-f]{16})")


@dataclass(frozen=True, slots=True)
class Cursor:
    """
    A place in the feed.

    :param position: the position of the last entry that was passed, or 0 before the first entry.
    :param checksum: the checksum of that entry. For position 0, it is the checksum of the store's ID.
    """

    position: int
    checksum: str

    @classmethod
    def parse(cls, text: str) -> Cursor:
        """
        Parse the text form of a cursor.

        :raises BadRequest: the text is not a cursor.
        """
        match = _CURSOR.fullmatch(text)
        if match is None:
            raise BadRequest("invalid cursor: use the cursor of an earlier response or change")
        return cls(int(match[1]), match[2])

    def __str__(self) -> str:
        return f"{self.position}-{self.checksum}"


def cursor_of(entry: Entry) -> Cursor:
    """Return the cursor that follows an entry."""
    return Cursor(int(entry.name), _checksum(entry.data))


async def latest_cursor(metadata: IMetadataStore) -> Cursor:
    """Return the cursor at the end of the feed."""
    newest = await CHANGES.read_last(metadata)
    return _start(metadata) if newest is None else cursor_of(newest)


async def cursor_after_all(metadata: IMetadataStore) -> Cursor:
    """
    Like :func:`latest_cursor`, but never return a cursor that precedes a committed change.

    :raises callfs.errors.InsufficientStorage: PostgreSQL has no room to append those changes to the feed.
    """
    await CHANGES.read_page(metadata, after=_BEYOND_ALL, limit=1)  # only an empty page reports that
    return await latest_cursor(metadata)


async def read_after(metadata: IMetadataStore, cursor: Cursor, limit: int) -> list[Entry]:
    """
    Return the entries that directly follow a cursor.

    :raises CursorExpired: the feed does not have the cursor's entry.
    """
    if cursor.position == 0:
        entries = await CHANGES.read_page(metadata, limit=limit)
        if cursor == _start(metadata) and (not entries or int(entries[0].name) == 1):
            return entries
    else:
        entries = await CHANGES.read_page(metadata, after=name_of(cursor.position - 1), limit=limit + 1)
        if entries and cursor_of(entries[0]) == cursor:
            return entries[1:]
    raise CursorExpired(
        "the cursor has expired or belongs to another server, so changes may be missing; start again without a "
        "cursor, and then list the directory"
    )


async def changed_paths(
    metadata: IMetadataStore, cursor: Cursor, end: Cursor
) -> AsyncGenerator[tuple[set[str], Cursor]]:
    """
    Yield the paths at or below which files have lost their content or place, in batches with the cursor after each.

    :raises CursorExpired: the feed does not have the cursor, or does not list all changes after it.
    """
    while entries := await read_after(metadata, cursor, BATCH_ENTRIES):
        changes, cursor = [entry.value for entry in entries], cursor_of(entries[-1])
        if any(change.kind is ChangeKind.RESCAN for change in changes):
            raise CursorExpired("the feed omits changes")
        yield (
            {each.before.path for each in changes if each.before and each.kind is not ChangeKind.ATTRIBUTES},
            cursor,
        )
        if cursor.position >= end.position:
            return


async def newest_changes(
    metadata: IMetadataStore, batch_size: int, limit: int | None = None
) -> AsyncGenerator[Change]:
    """Yield the changes from the end of the feed, newest first."""
    start, end = prefix_range(CHANGES.prefix)
    for _ in count() if limit is None else range(limit // batch_size):
        batch = CHANGES.decode(await metadata.records(start, end, batch_size, reverse=True))
        for entry in batch:
            yield entry.value
        if len(batch) < batch_size:
            return
        end = batch[-1].key


async def is_trimmed(metadata: IMetadataStore, cursor: Cursor) -> bool:
    """Return whether the feed starts after an expired cursor. Otherwise it was rewritten."""
    oldest = await CHANGES.read_page(metadata, limit=1)
    return bool(oldest) and int(oldest[0].name) > max(cursor.position, 1)


async def feed_id(metadata: IMetadataStore) -> str:
    """Return a checksum of the store's ID and the feed's first entry. A restore or migration starts a new feed."""
    first = await CHANGES.read(metadata, name_of(1))
    if first is not None:
        return _checksum(metadata.store_id.encode() + first.data)
    trimmed = await _ORIGIN.read(metadata, "")
    return _checksum(metadata.store_id.encode()) if trimmed is None else trimmed.value


def keep_feed_id(metadata: IMetadataStore, oldest: Entry) -> tuple[SetRecord | DropRecords, ...]:
    """Return the writes that must accompany the trimming of an entry, so that :func:`feed_id` stays the same."""
    return _ORIGIN.put("", _checksum(metadata.store_id.encode() + oldest.data)) if int(oldest.name) == 1 else ()


def _start(metadata: IMetadataStore) -> Cursor:
    return Cursor(0, _checksum(metadata.store_id.encode()))


def _checksum(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8).hexdigest()
