"""Repair of the findings of a consistency check. This writes to the store, so the daemon must be stopped."""

import enum
from collections.abc import Callable, Mapping, Sequence
from itertools import batched

from callfs.backends.interfaces import IBlobBackend
from callfs.errors import BadRequest
from callfs.ids import UploadCount
from callfs.jobs.maintenance.fsck import PAGE_SIZE, Finding, FindingKind
from callfs.jobs.maintenance.orphans import Verdict, check_orphan_ratio, condemn_and_quarantine, restore_referenced
from callfs.metadata.buckets.versioning import version_id_of, versioning_of
from callfs.metadata.buckets.versions import DeleteObject, fingerprint
from callfs.metadata.commands import MarkDamaged, Purge, PurgeReason, Relocate, Remove
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import ROOT_USER, Inode, Preconditions, Principal
from callfs.paths import is_addressable, is_hidden
from callfs.storage.placement.rules import without_blob
from callfs.telemetry.metrics import Metrics


class TooManyOrphans(Exception):
    """So many blobs appear orphaned that the store itself is suspect. The message is for the operator."""


class Removed(enum.Enum):
    """The part of a file that was removed because its content was lost."""

    FILE = enum.auto()
    COPY = enum.auto()
    SHARD = enum.auto()


class Repair:
    """
    The repairs for a check's findings. The daemon must be stopped, because a SQLite store has a single writer.

    :param metadata: a metadata store that is open for writing.
    :param backends: this node's backends, by name.
    :param now: a function that returns the current wall-clock timestamp.
    :param metrics: the metrics in which repairs are counted.
    """

    def __init__(
        self,
        *,
        metadata: IMetadataStore,
        backends: Mapping[str, IBlobBackend],
        now: Callable[[], int],
        metrics: Metrics,
    ) -> None:
        self._metadata = metadata
        self._backends = backends
        self._now = now
        self._metrics = metrics

    async def quarantine(self, findings: Sequence[Finding], examined: int, force: bool = False) -> list[str]:
        """
        Quarantine orphaned blobs. They stay on disk until the daemon's janitor deletes them a week later.

        :param findings: findings of the kind ``UNNAMED_BLOB``.
        :param examined: the number of blobs examined, as counted by :meth:`ConsistencyCheck.check_orphans`.
        :param force: whether to proceed even if suspiciously many blobs appear orphaned.
        :return: the IDs of the quarantined blobs. Blobs that have since become referenced are skipped.
        :raises TooManyOrphans: more blobs appear orphaned than crashes could explain.
        """
        counted = UploadCount()
        counted.add(sorted(finding.blob_id or "" for finding in findings))
        orphans = counted.uploads
        if check_orphan_ratio(examined, orphans) is Verdict.ALARM and not force:
            raise TooManyOrphans(
                f"{orphans} of {examined} blobs are orphaned: the metadata store may be empty, outdated, or the "
                "wrong one. Nothing was changed"
            )
        quarantined: list[str] = []
        for name, backend in self._backends.items():
            ids = [f.blob_id for f in findings if f.backend == name and f.blob_id is not None]
            for batch in batched(ids, PAGE_SIZE, strict=False):
                quarantined += await condemn_and_quarantine(
                    batch, backend, self._metadata, self._now(), self._metrics
                )
        return quarantined

    async def restore_referenced(self) -> list[str]:
        """
        Restore the quarantined blobs that are referenced, as the daemon does at startup.

        :return: the IDs of the restored blobs.
        """
        ids: list[str] = []
        for backend in self._backends.values():
            ids += await restore_referenced(backend, self._metadata, self._metrics)
        return ids

    async def remove_file(self, finding: Finding) -> Removed | None:
        """
        Remove a file whose content is lost, provided that it still references the blob of the finding.

        If the file has other copies or enough other shards, only the reference to the lost blob is removed, and the
        reconciler replaces it. Nothing is removed for a damaged shard. A lost file is never left in the history,
        even under firm retention.

        A corrupt or truncated blob that the others cannot replace is only marked as damaged, because reads may
        still assemble the file from the intact chunks of all of them.

        :return: the part that was removed, or ``None`` if nothing was.
        :raises callfs.errors.BadRequest: the blob cannot be replaced, or the file is nested so deeply that an
            ancestor must first be moved up.
        :raises callfs.errors.CallFSError: as for :class:`callfs.metadata.commands.Remove` and
            :class:`callfs.metadata.commands.Relocate`.
        """
        if finding.blob_id is None or finding.kind is FindingKind.DAMAGED_SHARD:
            return None
        inode = await self._metadata.get_by_blob(finding.blob_id)
        if inode is None or inode.blob is None or inode.etag is None:
            return None
        at, root, others = (
            self._now(),
            Principal(ROOT_USER, is_admin=True, via="job"),
            without_blob(inode.blob, finding.blob_id),
        )
        if others is not None:
            # The mark adds the file to the layout index, lets the store lower its tolerance, and keeps other
            # nodes from relying on this blob.
            await self._metadata.apply(MarkDamaged(at=at, inode_id=inode.id, damaged=(finding.blob_id,)))
            if not finding.is_replaceable and finding.kind is not FindingKind.MISSING_BLOB:
                raise BadRequest(
                    f"{finding.path} has no intact replacement for blob {finding.blob_id}, but may still be "
                    "readable; download it, restore it from a backup, or delete it"
                )
            forget = Relocate(
                at=at,
                principal=root,
                inode_id=inode.id,
                expected_blob_ids=inode.blob.ids(),
                blob=others,
                garbage_not_before_at=at,
            )
            await self._metadata.apply(forget)
            return Removed.SHARD if inode.blob.shards else Removed.COPY
        await remove_lost_file(self._metadata, inode, finding.path or inode.path, at)
        return Removed.FILE


async def remove_lost_file(metadata: IMetadataStore, inode: Inode, path: str, at: int) -> None:
    """Destroy a lost file, even under firm retention. ``path`` is its name in messages."""
    item = (
        inode
        if is_hidden(inode.path)
        else await _remove_live(metadata, inode, Principal(ROOT_USER, is_admin=True, via="job"), at)
    )
    if item is not None:
        purge = Purge(at=at, paths=(item.path,), garbage_not_before_at=at, reason=PurgeReason.LOST)
        if not (await metadata.apply(purge)).paths:
            raise BadRequest(f"{path} was restored or purged in the meantime; run the check again")


async def _remove_live(metadata: IMetadataStore, file: Inode, principal: Principal, at: int) -> Inode | None:
    """Remove a file, and return it if it is now in the history. Purging it there records the loss."""
    assert file.etag is not None
    if not is_addressable(file.path):
        raise BadRequest(
            f"{file.path} is nested too deeply; move one of its parent directories closer to the root and retry"
        )
    chain = await metadata.get_chain(file.path)
    versioning = versioning_of(chain)
    if versioning is not None and versioning.is_suspended:
        # A delete marker would replace the version null, which may be intact.
        delete = DeleteObject(
            at=at,
            principal=principal,
            path=file.path,
            garbage_not_before_at=at,
            parent_ids=(),
            version_id=version_id_of(file),
            unchanged=fingerprint(file),
        )
        await metadata.apply(delete)
        item = await metadata.get_by_id(file.id)
        return item if item is not None and is_hidden(item.path) else None
    remove = Remove(
        at=at,
        principal=principal,
        path=file.path,
        garbage_not_before_at=at,
        preconditions=Preconditions(if_match=(file.etag,)),
    )
    return (await metadata.apply(remove)).item
