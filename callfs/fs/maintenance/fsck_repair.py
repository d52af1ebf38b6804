"""Repair of the findings of a consistency check. This writes to the store, so the daemon must be stopped."""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence

from callfs.backends.interfaces import IBlobBackend
from callfs.errors import BadRequest
from callfs.fs.maintenance.fsck import PAGE_SIZE, Finding, FindingKind
from callfs.fs.maintenance.orphans import Verdict, check_orphan_ratio, condemn_and_quarantine, restore_referenced
from callfs.fs.placement.rules import without_blob
from callfs.ids import UploadCount
from callfs.metadata.commands import Relocate, Remove
from callfs.metadata.features import Feature
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.commands import MarkDamaged
from callfs.metadata.storage.stored import recorded
from callfs.model import (
    ROOT_USER,
    BlobRef,
    DamagedShards,
    LocalPlacement,
    Preconditions,
    Principal,
    ReplicationTask,
)
from callfs.paths import is_addressable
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
            for start in range(0, len(ids), PAGE_SIZE):
                quarantined += await condemn_and_quarantine(
                    ids[start : start + PAGE_SIZE], backend, self._metadata, self._now(), self._metrics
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

        If the file has other copies or enough other shards, only the reference to the lost blob is removed, and a
        lost shard is queued for a rebuild. Nothing is removed for a damaged shard.

        :return: the part that was removed, or ``None`` if nothing was.
        :raises callfs.errors.BadRequest: the file is nested so deeply that an ancestor must first be moved up.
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
            Principal(ROOT_USER, is_admin=True),
            without_blob(inode.blob, finding.blob_id),
        )
        if others is not None:
            if recorded(inode) is not None:
                # Without the mark, the store would refuse to lower the file's tolerance.
                await self._metadata.apply(MarkDamaged(at=at, inode_id=inode.id, damaged=(finding.blob_id,)))
            forget = Relocate(
                at=at,
                principal=root,
                inode_id=inode.id,
                expected_blob_ids=inode.blob.ids(),
                blob=others,
                garbage_not_before_at=at,
                replicate=await self._repair_task(inode.blob, finding.blob_id),
            )
            await self._metadata.apply(forget)
            return Removed.SHARD if inode.blob.shards else Removed.COPY
        if not is_addressable(inode.path):
            raise BadRequest(
                f"{inode.path} is nested too deeply; move one of its parent directories closer to the root and "
                "retry"
            )
        remove = Remove(
            at=at,
            principal=root,
            path=inode.path,
            garbage_not_before_at=at,
            preconditions=Preconditions(if_match=(inode.etag,)),
        )
        await self._metadata.apply(remove)
        return Removed.FILE

    async def _repair_task(self, blob: BlobRef, lost_id: str) -> ReplicationTask | None:
        """
        Return the task that rebuilds a lost shard, assigned to the node that held it.

        The task is necessary because no scan detects a missing shard once its reference has been removed.
        """
        if not blob.shards or not self._metadata.supports(Feature.SHARDS):
            return None
        placement = next(shard.placement for shard in blob.shards if shard.id == lost_id)
        if isinstance(placement, LocalPlacement):
            return ReplicationTask(DamagedShards(), placement.instance_id)
        nodes = sorted(instance.id for instance in await self._metadata.instances())
        return ReplicationTask(DamagedShards(), nodes[0]) if nodes else None
