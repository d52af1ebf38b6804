"""
The consistency check between the metadata store and the blobs.

The check is read-only and can run alongside a daemon. It does not report operations in progress: staged files,
queued garbage, blobs within their grace period, and files that are replaced or removed during the check.
"""

import enum
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import batched

from callfs.backends.crc_hasher import hasher_for
from callfs.backends.interfaces import IMPOSSIBLE_SIZE, BlobDamaged, BlobMissing, IBlobBackend, IBlobReader
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, KeyUnavailable
from callfs.ids import UploadCount, page_around
from callfs.jobs.maintenance.blob_inventory import Inventory
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.maintenance.orphans import blob_pages, find_orphans, is_old, quarantined_ids
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import INLINE, BlobRef, ErasurePlacement, Inode, S3Placement
from callfs.runtime.deferreds import MAX_CONCURRENT
from callfs.runtime.in_flight import map_in_order
from callfs.storage.content.inline import open_inline_content
from callfs.storage.context import microseconds
from callfs.storage.discard import is_condemned
from callfs.storage.display import display_path
from callfs.storage.placement.rules import S3_BACKEND, backend_of, is_local

PAGE_SIZE = 2000
LIST_PAGE_SIZE = 1000
"""Number of blobs per backend listing request. This is the maximum that S3 returns."""
CHUNK_BYTES = 1 << 20

GRACE_SECONDS = 3600.0
"""Age below which a blob may belong to an upload in progress."""


class FindingKind(enum.Enum):
    """The kinds of findings."""

    MISSING_BLOB = "missing_blob"
    SET_ASIDE_BLOB = "set_aside_blob"
    WRONG_SIZE = "wrong_size"
    WRONG_CHECKSUM = "wrong_checksum"
    DAMAGED_SHARD = "damaged_shard"
    """
    A corrupt shard whose intact chunks are still needed, because other shards may be damaged in other stripes.
    """
    UNREADABLE_BLOB = "unreadable_blob"
    UNNAMED_BLOB = "unnamed_blob"
    UNCLAIMED_BLOB = "unclaimed_blob"
    """An unreferenced blob that may belong to a file whose metadata was lost. No repair removes it."""
    STORE = "store"


@dataclass(frozen=True, kw_only=True)
class Finding:
    """
    A problem found by the check.

    :param detail: a one-sentence description for the operator.
    :param path: the display path of the file that references the blob, or ``None`` if there is none.
    :param blob_id: the blob, or ``None`` for a problem in the store itself.
    :param backend: the name of the backend that has, or should have, the blob.
    :param is_replaceable: whether the file has another copy or enough other shards. Those on other nodes' disks
        are assumed to be intact unless they are marked as damaged.
    """

    kind: FindingKind
    detail: str
    path: str | None = None
    blob_id: str | None = None
    backend: str | None = None
    is_replaceable: bool = False


@dataclass(frozen=True)
class Progress:
    """
    The progress of the check.

    :param checked: the number of blobs checked so far.
    :param total: the total number of blobs, if known.
    """

    checked: int
    total: int | None = None


Report = AsyncGenerator[Finding | Progress]


class ConsistencyCheck:
    """
    A consistency check of the metadata store and one node's backends.

    :param metadata: an open metadata store. Read-only access is enough.
    :param backends: this node's backends, by name.
    :param instance_id: this node's ID. Blobs on other nodes' disks are not checked.
    :param now: a function that returns the current wall-clock timestamp.
    :param deep: whether to read all content and verify its SHA-256. Hashing runs in the calling thread, so do not
        use this in a busy reactor.
    :param grace_seconds: the age below which blobs are not reported as orphaned.
    :param keys: the keys for inline content.
    :ivar unchecked_objects: the number of blobs that :meth:`check_files` has skipped for lack of a bucket.
    """

    def __init__(
        self,
        *,
        metadata: IMetadataStore,
        backends: Mapping[str, IBlobBackend],
        instance_id: str,
        now: Callable[[], int],
        deep: bool = False,
        grace_seconds: float = GRACE_SECONDS,
        keys: Keyring | None = None,
    ) -> None:
        self.unchecked_objects = 0
        self._keys = keys or Keyring()
        self._metadata = metadata
        self._backends = backends
        self._instance_id = instance_id
        self._now = now
        self._deep = deep
        self._grace_seconds = grace_seconds
        self._quarantined: dict[str, frozenset[str]] = {}

    def check_store(self) -> Report:
        """
        Check the store's own integrity and CallFS's invariants in it. This is slow and reports no progress.

        The check starts at once, so another one can run before its report is read.
        """
        details = self._metadata.verify()

        async def report() -> Report:
            for detail in await details:
                yield Finding(kind=FindingKind.STORE, detail=detail)

        return report()

    async def check_files(self) -> Report:
        """
        Check that every file's blob exists and has the right size and, with ``deep``, the right digest.

        Inline content is read from the metadata store. Blobs on other nodes' disks are left to those nodes. Without
        ``deep``, blobs are compared with the listing of their backend, a thousand at a time, and only mismatches
        cost an individual request.

        :raises callfs.errors.CallFSError: the store is unavailable, the bucket cannot be listed, or there is no
            space for temporary files.
        """
        total = (await self._metadata.statistics()).files
        checked, after = 0, ""
        with ExitStack() as stack:
            inventories = {name: stack.enter_context(closing(Inventory())) for name in self._backends}
            while (page := await self._metadata.scan_blobs(after, PAGE_SIZE)).count:
                if S3_BACKEND not in self._backends:
                    self.unchecked_objects += sum(blob.placement == S3Placement() for blob in page.unverified)
                listed = [blob for blob in page.unverified if self._is_checked_by_listing(blob)]
                for name, inventory in inventories.items():
                    inventory.expect(blob for blob in listed if backend_of(blob.placement) == name)
                individual = [blob for blob in page.unverified if not self._is_checked_by_listing(blob)]
                checked += page.count - len(page.unverified)
                for batch in batched(individual, MAX_CONCURRENT, strict=False):
                    for finding in await self._findings(batch):
                        yield finding
                    checked += len(batch)
                    if self._deep:
                        yield Progress(checked, max(checked, total))
                yield Progress(checked, max(checked, total))
                after = page.last_id
            for name, inventory in inventories.items():
                expected = len(inventory)
                async for step in self._compare_with_listing(name, inventory, checked, total):
                    yield step
                checked += expected
        yield Progress(checked, checked)

    async def _compare_with_listing(self, name: str, inventory: Inventory, checked: int, total: int) -> Report:
        """Compare the blobs expected on a backend with its listing."""
        try:
            if len(inventory):
                async for page in blob_pages(self._backends[name], LIST_PAGE_SIZE):
                    checked += inventory.mark_seen(page)
                    yield Progress(checked, max(checked, total))
        except CallFSError:
            # If part of a disk is unreadable, the individual checks name the affected files.
            if name == S3_BACKEND:
                raise
        after = ""
        while ids := inventory.missing(after, MAX_CONCURRENT):
            # The listing is newer than the inventory, so it omits blobs that were since relocated or removed.
            for finding in await self._findings(await self._still_referenced(ids)):
                yield finding
            checked += len(ids)
            yield Progress(checked, max(checked, total))
            after = ids[-1]

    def _is_checked_by_listing(self, blob: BlobRef) -> bool:
        """Return whether a listing is enough to check a blob, which is cheaper than an individual request."""
        return (
            not self._deep
            and blob.placement != INLINE
            and is_local(blob.placement, self._instance_id, self._backends)
        )

    async def _findings(self, blobs: Sequence[BlobRef]) -> list[Finding]:
        """Check each blob individually and return the findings."""
        findings: list[Finding] = []
        for blob, found in zip(blobs, await self._check_blobs(blobs), strict=True):
            # Report a renamed file under its current path, and do not report a replaced or removed one.
            current = None if found is None else await self._current_reference(blob.id)
            if found is not None and current is not None:
                findings.append(await self._finding(blob, await display_path(self._metadata, current[1]), *found))
        return findings

    async def _finding(self, blob: BlobRef, path: str, kind: FindingKind, detail: str) -> Finding:
        inode = await self._metadata.get_by_blob(blob.id)
        is_shard = inode is not None and inode.blob is not None and bool(inode.blob.shards)
        is_replaceable = inode is not None and await self._is_replaceable(inode, blob.id)
        if kind is FindingKind.WRONG_CHECKSUM and is_shard:
            kind = FindingKind.DAMAGED_SHARD
            detail += ": it is a shard that needs repair; its intact chunks are still used"
        elif kind is not FindingKind.UNREADABLE_BLOB and is_replaceable:
            detail += (
                ": it is a shard that can be rebuilt from the others" if is_shard else ": the file has another copy"
            )
        backend = backend_of(blob.placement)
        return Finding(
            kind=kind, detail=detail, path=path, blob_id=blob.id, backend=backend, is_replaceable=is_replaceable
        )

    async def _is_replaceable(self, inode: Inode, blob_id: str) -> bool:
        """Return whether a file can be read without a blob and without its other blobs that have problems here."""
        assert inode.blob is not None
        others = [each for each in inode.blob.stored_blobs() if each.id not in {blob_id, *damaged_ids(inode)}]
        usable = (await self._check_blobs(others)).count(None)
        placement = inode.blob.placement
        return usable >= (placement.data_shards if isinstance(placement, ErasurePlacement) else 1)

    async def recheck(self, finding: Finding) -> Finding | None:
        """
        Check the blob of a finding again, before an irreversible repair.

        :return: the current finding, or ``None`` if the blob is healthy or no longer referenced.
        """
        referenced = None if finding.blob_id is None else await self._current_reference(finding.blob_id)
        findings = [] if referenced is None else await self._findings([referenced[0]])
        return findings[0] if findings else None

    async def check_orphans(self) -> Report:
        """
        Check that every blob on this node's backends is referenced by a file.

        Progress reports count the shards of one upload as one blob.
        """
        is_held = await held_blobs(self._metadata)
        for name, backend in self._backends.items():
            checked = UploadCount()
            async for page in blob_pages(backend, LIST_PAGE_SIZE):
                before_at = self._now() - microseconds(self._grace_seconds)
                settled = [b.id for b in page if is_old(b, before_at) or is_held(b.id)]
                for blob_id in await find_orphans(settled, backend, self._metadata):
                    if not is_held(blob_id) and await is_condemned(self._metadata, blob_id):
                        continue
                    yield Finding(
                        kind=FindingKind.UNCLAIMED_BLOB if is_held(blob_id) else FindingKind.UNNAMED_BLOB,
                        detail=f"blob {blob_id} is not referenced by any file",
                        blob_id=blob_id,
                        backend=name,
                    )
                checked.add(blob.id for blob in page)
                yield Progress(checked.uploads)

    async def _still_referenced(self, ids: Sequence[str]) -> list[BlobRef]:
        referenced = [await self._current_reference(blob_id) for blob_id in ids]
        return [each[0] for each in referenced if each is not None]

    async def _current_reference(self, blob_id: str) -> tuple[BlobRef, str] | None:
        """Return the blob and the path of the file that references it, or ``None`` if no file does."""
        for blob, path in await self._metadata.list_blobs(*page_around(blob_id)):
            # A blob in a removed tree has no path and is about to be deleted.
            if blob.id == blob_id and path:
                return blob, path
        return None

    async def _check_blobs(self, blobs: Sequence[BlobRef]) -> list[tuple[FindingKind, str] | None]:
        """Check blobs concurrently, because each blob that is not on this node's disk costs a request."""
        return await map_in_order(blobs, self._check_blob)

    async def _check_blob(self, blob: BlobRef) -> tuple[FindingKind, str] | None:
        if blob.placement != INLINE and not is_local(blob.placement, self._instance_id, self._backends):
            return None
        backend = backend_of(blob.placement)
        try:
            size, sha256 = await self._measure(self._backends.get(backend), blob)
        except BlobMissing:
            if await self._is_quarantined(backend, blob):
                return (
                    FindingKind.SET_ASIDE_BLOB,
                    f"blob {blob.id} is quarantined; starting the daemon or running a repair restores it",
                )
            return FindingKind.MISSING_BLOB, f"blob {blob.id} is missing"
        except BlobDamaged:
            return FindingKind.WRONG_CHECKSUM, f"the content of blob {blob.id} has changed, and fails to decrypt"
        except KeyUnavailable:
            raise
        except CallFSError as error:
            return FindingKind.UNREADABLE_BLOB, f"blob {blob.id} can't be read: {error.message}"
        if size == IMPOSSIBLE_SIZE:
            return FindingKind.WRONG_SIZE, f"blob {blob.id} has a size that no encrypted blob can have"
        if size != blob.size:
            return FindingKind.WRONG_SIZE, f"blob {blob.id} has {size} bytes instead of {blob.size}"
        if sha256 != blob.sha256:
            return FindingKind.WRONG_CHECKSUM, f"the content of blob {blob.id} has changed"
        return None

    async def _is_quarantined(self, backend: str, blob: BlobRef) -> bool:
        """
        Return whether a blob is quarantined. The list is cached, because referenced blobs are never added to it.
        """
        if backend in self._backends and backend not in self._quarantined:
            self._quarantined[backend] = await quarantined_ids(self._backends[backend])
        return blob.id in self._quarantined.get(backend, ())

    async def _measure(self, backend: IBlobBackend | None, blob: BlobRef) -> tuple[int, bytes]:
        """
        Return the size and digest of a stored blob. If the content is not read, the expected digest is assumed.
        """
        if backend is None:
            reader = await open_inline_content(self._metadata, self._keys, blob.id)
        elif self._deep:
            reader = await backend.open(blob.id)
        else:
            return (await backend.stat(blob.id)).size, blob.sha256
        try:
            return reader.size, await _digest(reader, blob)
        finally:
            reader.close()


async def _digest(reader: IBlobReader, blob: BlobRef) -> bytes:
    hasher = hasher_for(blob.sha256)
    offset = 0
    while chunk := await reader.read(offset, CHUNK_BYTES):
        hasher.update(chunk)
        offset += len(chunk)
    return hasher.digest()
