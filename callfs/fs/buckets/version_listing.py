"""The versions of a bucket in S3's order: the merge of its current keys with its version records."""

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.fs.buckets.keys import KeyListings
from callfs.fs.buckets.pages import Cursor, KeyRange, storable_start
from callfs.fs.context import FileContext
from callfs.fs.prefetch import Prefetched
from callfs.metadata.buckets.objects import without_digests
from callfs.metadata.buckets.versioning import (
    NULL,
    NULL_POSITIONS,
    VERSIONS,
    Version,
    access_to_noncurrent,
    is_versioned,
    position_of,
    version_id_of,
)
from callfs.metadata.history.items import index_name
from callfs.metadata.history.places import as_private_as_file
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import SEPARATOR, key_part, prefix_range, truncated
from callfs.model import Inode, Principal
from callfs.permissions import is_in_scope, may_read_entry, owns

_SMALL_READ, _MAX_READ = 16, 1024


class Entry(NamedTuple):
    """
    A version or a delete marker.

    :param inode: the live inode, the record's summary of a noncurrent version, or ``None`` for a marker.
    :param record: ``None`` for a live inode.
    """

    id: str
    is_latest: bool
    inode: Inode | None
    record: Version | None


async def newest_record(metadata: IMetadataStore, path: str) -> Version | None:
    """Return the newest noncurrent version or marker of a path."""
    return next((each.value for each in await VERSIONS.read_page(metadata, index_name(path), limit=1)), None)


async def position_of_id(metadata: IMetadataStore, path: str, version_id: str) -> str | None:
    """Return the position that a version ID stands for. Only a null version with a record has one."""
    if version_id != NULL:
        return version_id
    stored = await NULL_POSITIONS.read(metadata, key_part(path))
    return None if stored is None else stored.value


async def version_cursor(
    context: FileContext, principal: Principal, bucket: Inode, keys: KeyRange, after_id: str | None = None
) -> Cursor[Entry]:
    """
    Return a cursor over the versions that the principal can see, by key and then newest first.

    :param after_id: also include the versions of the marker's own key that are older than this one. It may have
        been deleted.
    :raises callfs.errors.PermissionDenied: the principal may not list the prefix.
    """
    live = await KeyListings(context).cursor(principal, bucket.path, keys)
    records = _RecordCursor(context.metadata, principal, bucket, keys)
    merged, path = _MergedCursor(live, records), f"{bucket.path}/{keys.marker}"
    if after_id is None or storable_start(path) != path or not is_versioned(bucket):
        merged.seek(keys.marker + "\0")
        return merged
    merged.seek(keys.marker)
    newest, position = (
        await newest_record(context.metadata, path),
        await position_of_id(context.metadata, path, after_id),
    )
    merged.resume_after(keys.marker, position, newest)
    if position is not None:
        records.skip_through(path, position)
    return merged


class _RecordCursor:
    """A cursor over the version records of a bucket that a principal can see."""

    def __init__(self, metadata: IMetadataStore, principal: Principal, bucket: Inode, keys: KeyRange) -> None:
        self._metadata = metadata
        self._principal = principal
        self._base = paths.subtree_start(bucket.path)
        self._prefix = self._floor = keys.prefix
        self._start, self._end = prefix_range(self._record_key(keys.prefix))
        self._ready: deque[Version] = deque()
        self._is_complete = not is_versioned(bucket)
        self._read_size = _SMALL_READ if keys.delimiter else min(keys.limit + _SMALL_READ, _MAX_READ)
        self._directory: tuple[str, Sequence[Inode]] = ("", ())
        self._facts = "", Prefetched(metadata)  # a path, and the facts about it

    def _record_key(self, key: str) -> str:
        return VERSIONS.prefix + truncated(self._base + storable_start(key))

    def skip_through(self, path: str, position: str) -> None:
        """Start after a position of a path."""
        self._start = max(self._start, VERSIONS.prefix + index_name(path, position) + SEPARATOR)

    def seek(self, key: str) -> None:
        self._floor = max(self._floor, key)

    async def next(self) -> tuple[str, Version] | None:
        while self._ready or await self._read():
            version = self._ready.popleft()
            key = version.path[len(self._base) :]
            if key >= self._floor and key.startswith(self._prefix) and await self._is_visible(version):
                if version.file is not None and not await self._may_read_digests(version, version.file):
                    version = replace(version, file=without_digests(version.file))
                return key, version
        return None

    async def _read(self) -> bool:
        if (start := max(self._start, self._record_key(self._floor))) > self._start and self._directory[0]:
            self._read_size = _SMALL_READ  # the listing is skipping common prefixes
        if self._is_complete or start >= self._end:
            return False
        rows = await self._metadata.records(start, self._end, self._read_size)
        self._ready.extend(record.value for record in VERSIONS.decode(rows))
        self._is_complete = len(rows) < self._read_size
        self._start = rows[-1][0] + SEPARATOR if rows else start
        self._read_size = min(4 * self._read_size, _MAX_READ)
        return bool(rows)

    async def _may_read_digests(self, version: Version, file: Inode) -> bool:
        if owns(self._principal, file.owner):
            return True
        if (
            not may_read_entry(self._principal, file)
            or (item := await self._metadata.get(version.item_path)) is None
        ):
            return False
        if self._facts[0] != version.path:
            self._facts = version.path, Prefetched(self._metadata)
        facts = self._facts[1]
        return may_read_entry(self._principal, await facts.run(partial(as_private_as_file, facts, item)))

    async def _is_visible(self, version: Version) -> bool:
        if (parent := paths.parent(version.path)) != self._directory[0]:
            self._directory = parent, () if self._principal.is_admin else await self._metadata.get_chain(parent)
        access = access_to_noncurrent(self._principal, self._directory[1], version.as_inode(), version.at)
        return access is not None and is_in_scope(self._principal, version.path)


class _MergedCursor:
    """A cursor that returns each key's live inode, followed by its records."""

    def __init__(self, live: Cursor[Inode], records: Cursor[Version]) -> None:
        self._live, self._records = live, records
        self._floor = ""
        self._next_live: list[tuple[str, Inode] | None] = []  # empty until the cursor has been read ahead
        self._next_record: list[tuple[str, Version] | None] = []
        self._seen = ("", "")  # the last key, and the ID of its newest version
        self._resumed: tuple[str, str | None, Version | None] = ("", None, None)

    def resume_after(self, key: str, position: str | None, newest: Version | None) -> None:
        """
        Omit the live file of a key unless it is older than a position, because it has been promoted since.

        :param position: ``None`` for a null version without a record, which is live or has been deleted.
        """
        self._resumed = key, position, newest

    def seek(self, key: str) -> None:
        self._floor = max(self._floor, key)
        self._live.seek(key)
        self._records.seek(key)

    async def next(self) -> tuple[str, Entry] | None:
        while True:
            self._next_live = self._next_live or [await self._live.next()]
            self._next_record = self._next_record or [await self._records.next()]
            live, record = self._next_live[0], self._next_record[0]
            if live is not None and (record is None or live[0] <= record[0]):
                self._next_live.clear()
                key, entry = live[0], self._live_entry(*live)
            elif record is not None:
                self._next_record.clear()
                key, entry = record[0], self._record_entry(*record)
            else:
                return None
            if entry is not None and key >= self._floor:
                return key, entry

    def _live_entry(self, key: str, inode: Inode) -> Entry | None:
        self._seen = key, (version_id := version_id_of(inode))
        resumed_key, position, newest = self._resumed
        if key == resumed_key and (
            version_id == NULL if position is None else position_of(inode, newest) >= position
        ):
            return None
        return Entry(version_id, True, inode, None)

    def _record_entry(self, key: str, version: Version) -> Entry | None:
        if self._seen == (key, version.id):
            return None  # it was superseded after the live file had been read
        resumed_key, _, newest = self._resumed
        is_first = self._seen[0] != key
        if is_first:
            self._seen = key, version.id
        is_latest = (
            is_first
            and version.file is None
            and (key != resumed_key or (newest and newest.position) == version.position)
        )
        return Entry(version.id, is_latest, version.file, version)
