"""
One process's copy of the index of multipart and shared uploads, for their limits and quotas.

The stored index is ordered by bucket, so a question about a user would read all of it for every new upload. The
copy follows the change feed instead, and rereads only the uploads that have changed. A short index is read again.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

import msgspec

from callfs import paths
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import Cursor, cursor_of, latest_cursor, read_after
from callfs.fs.upload_index import UploadIndex
from callfs.fs.upload_limits import Uploader
from callfs.metadata.buckets.multipart import key_of, state_of, upload_path
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.history.items import FIRM_PATH, UPLOADS, Kind, retained_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import NOTHING, Totals
from callfs.model import ROOT_INODE_ID, Inode, Principal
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
    def place(self) -> str:
        """Its path in an index. That of an S3 upload starts with the bucket's ID, since a bucket can be renamed."""
        return self.path if self.is_shared else f"/{self.bucket_id}/{key_of(self.path)}"

    @property
    def claimed_bytes(self) -> int:
        """What a shared upload takes from its user's quota. A link's visitor cannot claim more than was sent."""
        is_through_link = self.path == paths.ROOT and self.uploader.sub is not None
        return self.parts.bytes if is_through_link else self.length or self.parts.bytes


class OpenUploads:
    """The unfinished uploads in the store. Each query reflects every change that was acknowledged before it."""

    def __init__(self) -> None:
        self._shared = UploadIndex[UploadSummary]()
        self._in_buckets = UploadIndex[UploadSummary]()
        # The copy has all changes up to this cursor, and maybe later ones. It is None if the feed is not followed.
        self._cursor: Cursor | None = None
        self._lock = Mutex()
        self._rounds = 0
        self._finished_round = 0

    async def count(self, metadata: IMetadataStore, uploader: Uploader) -> int:
        """Return the number of a party's uploads."""
        await self._refresh(metadata)
        return self._shared.count(uploader) + self._in_buckets.count(uploader)

    async def of(self, metadata: IMetadataStore, uploader: Uploader) -> list[UploadSummary]:
        """Return a party's uploads."""
        await self._refresh(metadata)
        return [*self._shared.of(uploader), *self._in_buckets.of(uploader)]

    async def all(self, metadata: IMetadataStore) -> list[UploadSummary]:
        """Return the uploads of all users."""
        await self._refresh(metadata)
        return [*self._shared.within(paths.ROOT), *self._in_buckets.within(paths.ROOT)]

    async def shared(self, metadata: IMetadataStore) -> UploadIndex[UploadSummary]:
        """Return the shared uploads, for reading. They are current until the caller's next ``await``."""
        await self._refresh(metadata)
        return self._shared

    async def in_buckets(self, metadata: IMetadataStore) -> UploadIndex[UploadSummary]:
        """Like :meth:`shared`, but return the S3 uploads. Their places start with the IDs of their buckets."""
        await self._refresh(metadata)
        return self._in_buckets

    async def sent_by(self, metadata: IMetadataStore, principal: Principal, is_shared: bool) -> list[Inode]:
        """Read the directories of the shared or S3 uploads that may be a principal's."""
        await self._refresh(metadata)
        uploads = (self._shared if is_shared else self._in_buckets).sent_by(principal)
        if len(uploads) * _RECORDS_PER_LOOKUP > self._size:
            ids = {each.id for each in uploads}
            records = UPLOADS.read_all(metadata, ROOT_INODE_ID if is_shared else "")
            return [each.value async for each in records if paths.name(each.value.path) in ids]
        return [item for each in uploads if (item := await metadata.get(upload_path(each.id))) is not None]

    async def indexes_of(
        self, metadata: IMetadataStore, directory: str
    ) -> Sequence[tuple[UploadIndex[UploadSummary], str]]:
        """Return the indexes that can have uploads in a directory, each with the directory's place in it."""
        await self._refresh(metadata)
        found = [(self._shared, directory)]
        if directory == paths.ROOT:
            found.append((self._in_buckets, directory))
        elif self._in_buckets:
            name, slash, key = directory[1:].partition("/")
            if (bucket := await metadata.get(f"/{name}")) is not None:
                found.append((self._in_buckets, f"/{bucket.id}{slash}{key}"))
        return found

    async def total(
        self,
        metadata: IMetadataStore,
        measure: Callable[[UploadSummary], Totals],
        directory: str,
        account: str | None,
        without: Collection[str],
    ) -> Totals:
        """Add up shared and S3 uploads; see :meth:`UploadIndex.total`."""
        indexes = await self.indexes_of(metadata, directory)
        return sum((index.total(measure, place, account, without) for index, place in indexes), NOTHING)

    @property
    def _size(self) -> int:
        return len(self._shared) + len(self._in_buckets)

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
        cursor = await latest_cursor(metadata) if self._size > SHORT_INDEX else None
        found = [UploadSummary.of(record.value) async for record in UPLOADS.read_all(metadata)]
        self._shared, self._in_buckets = UploadIndex(), UploadIndex()
        for each in found:
            self._add(each)
        self._cursor = cursor

    async def _follow(self, metadata: IMetadataStore, cursor: Cursor) -> bool:
        """Apply the changes after a cursor. Return false if a reload is necessary or cheaper."""
        if (size := self._size) <= SHORT_INDEX:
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
                is_known = self._shared.get(item_id) or self._in_buckets.get(item_id)
                if is_known or (change.kind is ChangeKind.CREATE and change.is_directory):
                    found.add(item_id)
        return found

    def _replace(self, upload_id: str, item: Inode | None) -> None:
        self._shared.discard(upload_id)
        self._in_buckets.discard(upload_id)
        if item is not None and retained_of(item).kind is Kind.UPLOAD:
            self._add(UploadSummary.of(item))

    def _add(self, upload: UploadSummary) -> None:
        (self._shared if upload.is_shared else self._in_buckets).put(upload)
