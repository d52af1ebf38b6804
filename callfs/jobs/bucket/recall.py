"""
The recall, which moves content from the bucket to the disks while it stays readable and writable.

A pass walks a directory in batches. It also cancels the moves to the bucket that are still pending. An interruption
leaves at worst orphaned blobs, and a repeated batch skips what is done. A dry run makes the same plans, and passes
the space that they need from batch to batch.

A rename can hide a file from a walk, so a pass over the root ends with a scan of all blobs.
"""

import shlex
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace
from twisted.logger import Logger

from callfs import paths
from callfs.errors import (
    BadRequest,
    Conflict,
    FileNotFound,
    InsufficientStorage,
    MetadataUnavailable,
    NotADirectory,
)
from callfs.fs.context import FileContext
from callfs.jobs.bucket.reports import BucketReport, BucketReports
from callfs.jobs.file_batch import FileBatch, Item, SpaceBudget, space_for
from callfs.metadata.storage.layout import BUCKET, Layout
from callfs.metadata.storage.policy import StoragePolicy, own_policy, policy_of
from callfs.metadata.storage.stored import COPIES, S3, Goal, stored_of
from callfs.metadata.storage.walks import TIERING
from callfs.model import INLINE, Inode, S3Placement
from callfs.storage.cluster_state import read_cluster, read_policy
from callfs.storage.content.executor import ROOT, Change, change_layout, layout_of
from callfs.storage.placement.cluster import Cluster, slot_of
from callfs.storage.placement.planner import Planner
from callfs.storage.tree_walk import with_deep_descendants

PAGE_SIZE = 1000
_CONCURRENT_FILES = 8
_SCAN = "#"
"""Starts a cursor of the scan of all blobs. The cursors of the walk are paths."""

_log = Logger()


@dataclass
class RecallProgress:
    """
    The result of one batch.

    :param files: the number of files that were changed, or would be.
    :param bytes: the size of their new copies and shards.
    :param failed: the path and the reason for each file that stays in the bucket.
    :param planned: the space that the plans take on each node, including that of a dry run's earlier batches.
    :param after: the cursor for the next batch, or ``None`` after the last one.
    """

    files: int = 0
    bytes: int = 0
    failed: list[tuple[str, str]] = field(default_factory=list)
    planned: Counter[str] = field(default_factory=Counter)
    after: str | None = None


async def recall_batch(
    context: FileContext,
    reports: BucketReports,
    path: str,
    *,
    after: str,
    keep_seconds: float,
    is_dry_run: bool,
    planned: Mapping[str, int],
) -> RecallProgress:
    """
    Recall files below a directory for a few seconds. For administrators only.

    :param keep_seconds: how long the objects stay in the bucket, because backups may refer to them.
    :param planned: the result of a dry run's previous batch.
    :raises callfs.errors.Conflict: a policy or a setting would send content back.
    """
    chain = await context.metadata.get_chain(path)
    if chain[-1].path != path:
        raise FileNotFound(f"{path} does not exist")
    if not chain[-1].is_directory:
        raise NotADirectory(f"{path} is a file; a recall applies to a directory")
    nodes = [await reports.own(), *await reports.of_peers()]
    _check_settings(nodes)
    await _check_policies(context, chain)
    budget = SpaceBudget({each.instance_id: each.spare_bytes for each in nodes if each.spare_bytes is not None})
    budget.taken.update(planned)
    cluster = await read_cluster(context)
    batch = FileBatch(
        context, after, concurrency=_CONCURRENT_FILES, fatal=(MetadataUnavailable,), log_failure=_log_failure
    )
    recall = _Recall(context, batch, cluster, budget, keep_seconds, is_dry_run)
    if path == paths.ROOT and after.startswith(_SCAN):
        await recall.scan(after.removeprefix(_SCAN))
    else:
        await recall.walk(chain[-1], after)
        if batch.after is None and path == paths.ROOT and not is_dry_run:
            batch.after = _SCAN
    if recall.files and not is_dry_run:
        context.on_garbage_queued()
    return RecallProgress(recall.files, recall.bytes, batch.failed, budget.taken, batch.after)


def _log_failure(path: str) -> None:
    _log.failure("{path} could not be recalled", event="recall_failed", path=path)


def _check_settings(nodes: Sequence[BucketReport]) -> None:
    for node in nodes:
        if node.settings:
            raise Conflict(
                f"node {node.instance_id} sends content to S3 because of {' and '.join(node.settings)}; change "
                "that on all nodes, and restart them first"
            )


async def _check_policies(context: FileContext, chain: Sequence[Inode]) -> None:
    path = chain[-1].path
    if policy_of(chain).s3_after:
        raise _tiering_error(path)
    async for record in TIERING.read_all(context.metadata):
        directory = await context.metadata.get_by_id(record.name)
        if directory is None or paths.is_hidden(directory.path):
            continue
        if own_policy(directory).s3_after and paths.is_within(directory.path, path):
            raise _tiering_error(directory.path)


def _tiering_error(path: str) -> Conflict:
    return Conflict(
        f"the policy of {path} would move content back to S3; first run callfs policy set {shlex.quote(path)} "
        "--s3-after never"
    )


def _uses_bucket(file: Inode) -> bool:
    """Return whether a file has a piece in the bucket, or is about to get one."""
    layout, goal = layout_of(file), stored_of(file).goal
    return BUCKET in layout.intact or BUCKET in layout.damaged or S3 in (goal.form, goal.replica)


def _goal_on_disks(file: Inode, policy: StoragePolicy) -> Goal:
    """Return a file's goal without the bucket. Only a pin to the disks remains."""
    goal, layout = stored_of(file).goal, layout_of(file)
    if goal.form == S3:
        goal = Goal()
    elif layout.intact.keys() <= {BUCKET}:
        goal = Goal(form=goal.form)
    return policy.goal(replace(goal, replica=None), file.size)


class _Recall:
    def __init__(
        self,
        context: FileContext,
        batch: FileBatch,
        cluster: Cluster,
        budget: SpaceBudget,
        keep_seconds: float,
        is_dry_run: bool,
    ) -> None:
        self.files = self.bytes = 0
        self._context = context
        self._batch = batch
        self._cluster = cluster
        self._budget = budget
        self._keep_seconds = keep_seconds
        self._is_dry_run = is_dry_run

    async def walk(self, directory: Inode, after: str) -> None:
        """Recall the files in a page of the walk."""
        if after and not after.startswith(paths.ELLIPSIS):
            raise BadRequest("invalid cursor: use the next_cursor value of the previous batch")
        page = await self._context.metadata.walk_below(directory.id, after, PAGE_SIZE)
        items = [Item(entry.path, entry.path, partial(self._visit, entry, directory)) for entry in page]
        await self._batch.run_page(items, page[-1].path if len(page) == PAGE_SIZE else None)

    async def scan(self, after: str) -> None:
        """Recall the files that have a blob of the next page in the bucket."""
        page = await self._context.metadata.list_blobs(after, PAGE_SIZE)
        items = [
            Item(_SCAN + blob.id, path, partial(self._recall_blob, blob.id))
            for blob, path in page
            if blob.placement == S3Placement()
        ]
        await self._batch.run_page(items, _SCAN + page[-1][0].id if len(page) == PAGE_SIZE else None)

    async def _visit(self, entry: Inode, directory: Inode) -> None:
        metadata = self._context.metadata
        async for found in with_deep_descendants(metadata, [entry], directory.path.rstrip("/")):
            if found.blob is None or found.blob.placement == INLINE:
                continue
            is_candidate = _uses_bucket(found) or paths.is_hidden(found.path)
            if is_candidate and (file := await metadata.get_by_id(found.id)) is not None:
                await self._batch.attempt(file.path, partial(self._recall, file))

    async def _recall_blob(self, blob_id: str) -> None:
        if (file := await self._batch.file_of(blob_id)) is not None:
            await self._recall(file)

    async def _recall(self, file: Inode) -> None:
        if (size := await self._move(file, await read_policy(self._context, file))) is not None:
            self.files += 1
            self.bytes += size

    async def _move(self, file: Inode, policy: StoragePolicy) -> int | None:
        """Return the size of the file's new pieces, or ``None`` if it needs no change."""
        if not self._is_dry_run:
            changed = await change_layout(self._context, file, partial(self._plan, policy), ROOT)
            return None if changed is None else changed.bytes
        if (change := self._plan(policy, file, ())) is None:
            return None
        return _new_pieces(file, change.layout).total() * _piece_bytes(file, change.layout)

    def _plan(self, policy: StoragePolicy, file: Inode, failed: Collection[str]) -> Change | None:
        if file.blob is None or file.blob.placement == INLINE:
            return None
        # The history keeps the policy of its time, which nobody can change. Only a pin overrides its s3_after.
        needs_pin = bool(policy.s3_after) and paths.is_hidden(file.path)
        goal, layout = _goal_on_disks(file, policy), layout_of(file)
        if _uses_bucket(file):
            placed = self._place(file, goal, failed)
            if placed is None and failed:
                return None  # the caller raises the error of the node that has failed
            if placed is None:
                raise InsufficientStorage(
                    "it does not fit on the available disks with the redundancy of its policy; free up space, or "
                    "add or start a node"
                )
            layout = placed
        elif not needs_pin or goal.is_pinned or layout.damaged:
            return None
        if needs_pin:
            goal = replace(goal, form=layout.form, is_pinned=True)
        return Change(cluster=self._cluster, layout=layout, goal=goal, keep_seconds=self._keep_seconds)

    def _place(self, file: Inode, goal: Goal, failed: Collection[str]) -> Layout | None:
        """Return a layout on the disks that meets the goal, and take its space from the spare space."""
        cluster, layout = self._cluster, layout_of(file)
        accepting = {node.id for node in cluster.nodes.values() if not node.is_draining}
        receivers = sorted(accepting.intersection(self._budget.spare).difference(failed))
        required = _required_tolerance(layout, goal, cluster)
        while True:
            planner = Planner(cluster=cluster, receivers=receivers, leaving=(BUCKET,), slot=slot_of(file.id))
            wanted = planner.plan(layout, goal) or layout
            if BUCKET in wanted.intact or wanted.tolerance(cluster.topology.zone_of) < required:
                return None
            space = space_for(_piece_bytes(file, wanted))
            needed = {node: count * space for node, count in _new_pieces(file, wanted).items()}
            if not (full := self._budget.take(needed)):
                return wanted
            receivers = [node for node in receivers if node not in full]


def _required_tolerance(layout: Layout, goal: Goal, cluster: Cluster) -> int:
    """Return the number of zones whose loss a file must survive after its recall."""
    target = cluster.topology.target(goal.survive or 0)
    if goal.is_pinned and goal.form == layout.form != COPIES:
        # Shards that a client chose can rule out the target whatever the disks, as 2+1 does under "survive: 2".
        return min(target, max(0, layout.tolerance(cluster.topology.zone_of)))
    return target


def _new_pieces(file: Inode, wanted: Layout) -> Counter[str]:
    """Return the number of pieces that each node receives."""
    layout = layout_of(file)
    return Counter(wanted.intact) - Counter(layout.intact if layout.form == wanted.form else {})


def _piece_bytes(file: Inode, layout: Layout) -> int:
    return -(-file.size // layout.needed)
