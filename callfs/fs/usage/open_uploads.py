"""
One process's copy of the index of multipart and shared uploads, for their limits and quotas.

The stored index is ordered by bucket, so a question about a user would read all of it for every new upload. The
copy follows the change feed instead, and rereads only the uploads that have changed. A short index is read again.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from callfs import paths
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import Cursor, cursor_of, latest_cursor, read_after
from callfs.fs.upload_index import UploadIndex
from callfs.fs.upload_limits import UploadCounts, Uploader
from callfs.metadata.buckets.multipart import state_of, upload_path
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.history.items import FIRM_PATH, UPLOADS, Kind, retained_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import Totals
from callfs.model import ROOT_INODE_ID, Inode
from callfs.runtime.deferreds import Mutex

SHORT_INDEX = 16
"""The number of uploads up to which reading all of them is cheaper than following the feed."""

_RECORDS_PER_LOOKUP = 8
"""The number of records in a scan that cost about as much as looking up one upload."""


class _Plan(msgspec.Struct, frozen=True):
    """The fields of :class:`callfs.fs.uploads.plan.UploadPlan` that matter here."""

    sub: str | None = None
    concat: str = ""


class UploadSummary(NamedTuple):
    """
    An unfinished upload.

    :param path: the path of its file when it began, or that of the root for a partial upload.
    :param bucket_id: the ID of its bucket, or that of the root for a shared upload.
    :param length: the declared size of a shared upload. A deferred one may show only with the next part.
    :param is_final: whether it concatenates partial uploads.
    :param last_key_id: the stored key or session that last added to it.
    """

    id: str
    uploader: Uploader
    path: str
    bucket_id: str
    parts: Totals
    length: int | None
    is_final: bool
    last_key_id: str | None

    @classmethod
    def of(cls, item: Inode) -> UploadSummary:
        """Return the summary of an upload's directory."""
        state, retained = state_of(item), retained_of(item)
        plan = _Plan() if state.plan is None else msgspec.json.decode(state.plan, type=_Plan)
        return cls(
            id=paths.name(item.path),
            uploader=Uploader(item.owner, plan.sub),
            path=retained.path,
            bucket_id=retained.ancestor_ids[0],
            parts=state.parts,
            length=state.length,
            is_final=bool(plan.concat) and retained.path != paths.ROOT,
            last_key_id=state.last_key_id,
        )

    @property
    def is_shared(self) -> bool:
        """Whether it belongs to a tus client instead of an S3 client."""
        return self.bucket_id == ROOT_INODE_ID

    @property
    def claimed_bytes(self) -> int:
        """What a shared upload takes from its user's quota. A link's visitor cannot claim more than was sent."""
        is_through_link = self.path == paths.ROOT and self.uploader.sub is not None
        return self.parts.bytes if is_through_link else self.length or self.parts.bytes


class OpenUploads:
    """The unfinished uploads in the store. Each query reflects every change that was acknowledged before it."""

    def __init__(self) -> None:
        self._by_id: dict[str, UploadSummary] = {}
        self._counts = UploadCounts()
        self._shared = UploadIndex()
        self._in_buckets: set[str] = set()  # these have no lasting path, because a bucket can be renamed
        # The copy has all changes up to this cursor, and maybe later ones. It is None if the feed is not followed.
        self._cursor: Cursor | None = None
        self._lock = Mutex()
        self._rounds = 0
        self._finished_round = 0

    async def count(self, metadata: IMetadataStore, uploader: Uploader) -> int:
        """Return the number of a party's uploads."""
        await self._refresh(metadata)
        return self._counts.of(uploader)

    async def all(self, metadata: IMetadataStore) -> list[UploadSummary]:
        """Return the uploads of all users."""
        await self._refresh(metadata)
        return list(self._by_id.values())

    async def within(self, metadata: IMetadataStore, directory: str) -> list[UploadSummary]:
        """Return the uploads that may be in a directory. They include all those of S3 clients."""
        if directory == paths.ROOT:
            return await self.all(metadata)
        await self._refresh(metadata)
        return [self._by_id[each] for each in sorted((*self._shared.within(directory), *self._in_buckets))]

    async def _refresh(self, metadata: IMetadataStore) -> None:
        arrival = self._rounds
        async with self._lock:
            if self._finished_round > arrival:
                return  # concurrent callers share a round that began after they arrived
            self._rounds += 1
            if self._cursor is None or not await self._follow(metadata, self._cursor):
                await self._reload(metadata)
            self._finished_round = self._rounds

    async def _reload(self, metadata: IMetadataStore) -> None:
        cursor = await latest_cursor(metadata) if len(self._by_id) > SHORT_INDEX else None
        found = [UploadSummary.of(record.value) async for record in UPLOADS.read_all(metadata)]
        self._by_id, self._counts, self._shared, self._in_buckets = {}, UploadCounts(), UploadIndex(), set()
        for each in found:
            self._add(each)
        self._cursor = cursor

    async def _follow(self, metadata: IMetadataStore, cursor: Cursor) -> bool:
        """Apply the changes after a cursor. Return false if a reload is necessary or cheaper."""
        if (size := len(self._by_id)) <= SHORT_INDEX:
            return False
        try:
            entries = await read_after(metadata, cursor, size)
        except CursorExpired:
            return False
        if len(entries) >= size or any(entry.value.kind is ChangeKind.RESCAN for entry in entries):
            return False
        changed = self._changed_ids(entry.value for entry in entries)
        if len(changed) * _RECORDS_PER_LOOKUP > size:
            return False
        for upload_id in changed:
            self._replace(upload_id, await metadata.get(upload_path(upload_id)))
        if entries:
            self._cursor = cursor_of(entries[-1])
        return True

    def _changed_ids(self, changes: Iterable[Change]) -> set[str]:
        """Return the IDs of the known uploads that changed, and of the new items that may be uploads."""
        start, found = paths.subtree_start(FIRM_PATH), set()
        for change in changes:
            state = change.before or change.after
            if state is not None and state.path.startswith(start):
                item_id = state.path.removeprefix(start).partition("/")[0]
                if item_id in self._by_id or (change.kind is ChangeKind.CREATE and change.is_directory):
                    found.add(item_id)
        return found

    def _replace(self, upload_id: str, item: Inode | None) -> None:
        if (old := self._by_id.pop(upload_id, None)) is not None:
            self._counts.add(old.uploader, -1)
            self._in_buckets.discard(old.id)
            if old.is_shared:
                self._shared.remove(old.id, old.path)
        if item is not None and retained_of(item).kind is Kind.UPLOAD:
            self._add(UploadSummary.of(item))

    def _add(self, upload: UploadSummary) -> None:
        self._by_id[upload.id] = upload
        self._counts.add(upload.uploader)
        if upload.is_shared:
            self._shared.add(upload.id, upload.path)
        else:
            self._in_buckets.add(upload.id)
