"""
Detection of shards that were lost from a node's disk or with an entire node. Lost shards are queued for repair.

A node's downtime is measured with this process's own clock, from the last observed change in its heartbeat. Neither
clock skew nor a period in which all nodes were down can therefore make a node appear lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import cast

from twisted.application.service import Service
from twisted.internet.defer import DeferredList, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import BlobMissing
from callfs.errors import CallFSError
from callfs.fs.context import StorageContext
from callfs.fs.erasure.placement import node_order
from callfs.fs.erasure.repair_queue import queue_repair
from callfs.fs.maintenance.heartbeat import ALIVE_SECONDS
from callfs.fs.placement.rules import LOCAL_BACKEND
from callfs.ids import upload_prefix
from callfs.metadata.commands import PostponeReplication
from callfs.model import BlobRef, DamagedShards
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob

DISK_SCAN_SECONDS = 3600.0
NODE_CHECK_SECONDS = 60.0
LOST_NODE_RESCAN_SECONDS = 3600.0
"""Interval between scans of a lost node's shards, which catch files that another node failed to handle."""
PAGE_SIZE = 500
BATCH_SIZE = 16
"""Number of repairs queued concurrently, so that they share round trips to the store and its disk writes."""
_FAR_FUTURE = 1 << 62
_NO_BLOB = "0" * 26

_log = Logger()


class ShardMonitor(Service):
    """
    A service that detects lost shards.

    It compares this node's disk with the metadata at startup and hourly, and checks for lost nodes every minute.

    :param context: this node's context, with its store and backends open.
    :param repair_delay_seconds: how long a node must be down before its shards are rebuilt elsewhere.
    """

    def __init__(self, context: StorageContext, repair_delay_seconds: float) -> None:
        self._context = context
        self._repair_delay_seconds = repair_delay_seconds
        self._heartbeats: dict[str, tuple[int, float]] = {}
        self._next_rescans: dict[str, float] = {}
        self._disk_scan = self._job("shard_census", self._scan_disk, DISK_SCAN_SECONDS)
        check_seconds = min(NODE_CHECK_SECONDS, repair_delay_seconds)
        self._nodes = self._job("lost_nodes", self._check_for_lost_nodes, check_seconds)

    def startService(self) -> None:
        """Start the service. The jobs run only if erasure coding is enabled."""
        Service.startService(self)
        if self._context.settings.erasure.enabled:
            self._disk_scan.start(immediately=True)
            self._nodes.start(immediately=True)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the service and wait for work in progress."""
        if self.running:
            Service.stopService(self)
            await gatherResults([self._disk_scan.stop(), self._nodes.stop()])

    def _job(self, name: str, work: Callable[[], Awaitable[None]], interval_seconds: float) -> PeriodicJob:
        def failed(error: Exception) -> None:
            self._context.metrics.error("repair", type(error).__name__)
            log_failed(_log, "{work} failed; it will be retried", error, event="shard_watch_failed", work=name)

        return PeriodicJob(
            name,
            work,
            interval_seconds=interval_seconds,
            clock=self._context.clock,
            metrics=self._context.metrics,
            on_failure=failed,
        )

    async def _scan_disk(self) -> None:
        """Queue the repair of shards that are missing from this node's disk or have the wrong size."""
        context = self._context
        if LOCAL_BACKEND not in context.backends:
            return
        after, lost = "", 0
        while page := await context.metadata.list_blobs(after, PAGE_SIZE, context.settings.instance_id):
            if self._disk_scan.should_stop():
                return
            missing = [(blob, path) for blob, path in page if path and not await self._is_present(blob)]
            lost += await self._queue_repairs(missing)
            after = page[-1][0].id
        if lost:
            context.metrics.error("repair", "shards_missing")
            _log.error(
                "shards of {count} files are missing or damaged on this node's disk; they will be rebuilt",
                event="shards_missing",
                count=lost,
            )

    async def _is_present(self, blob: BlobRef) -> bool:
        try:
            return (await self._context.backends[LOCAL_BACKEND].stat(blob.id)).size == blob.size
        except BlobMissing:
            return False

    async def _queue_repairs(self, lost: Collection[tuple[BlobRef, str]]) -> int:
        """Queue the repair of those blobs that are shards, and return the number of files affected."""
        by_path: dict[str, set[str]] = {}
        for blob, path in lost:
            by_path.setdefault(path, set()).add(blob.id)
        files, count = list(by_path.values()), 0
        for start in range(0, len(files), BATCH_SIZE):
            batch = DeferredList(
                [self._queue_path_repairs(ids) for ids in files[start : start + BATCH_SIZE]], consumeErrors=True
            )
            for succeeded, outcome in await batch:
                if not succeeded:
                    cast(Failure, outcome).raiseException()
                count += outcome
        return count

    @returns_deferred
    async def _queue_path_repairs(self, blob_ids: set[str]) -> int:
        """
        Queue the repair of the blobs listed under one path, and return the number of files affected.

        Files are looked up by blob ID, because a file may have been moved, and several files can share a truncated
        path.
        """
        count = 0
        while blob_ids:
            blob_id = min(blob_ids)
            inode = await self._context.metadata.get_by_blob(blob_id)
            blob = None if inode is None else inode.blob
            of_file = {blob_id} if blob is None else blob_ids & {blob_id, *blob.ids()}
            if inode is not None and blob is not None and blob.shards:
                count += await queue_repair(self._context, inode, of_file)
            blob_ids = blob_ids - of_file
        return count

    async def _check_for_lost_nodes(self) -> None:
        """Queue rebuilds of the shards on lost nodes. The files are partitioned among the live nodes by ID."""
        ages = await self._heartbeat_ages()
        own_id = self._context.settings.instance_id
        lost = [
            node
            for node, seconds in ages.items()
            if seconds >= self._repair_delay_seconds and not await self._is_responsive(node)
        ]
        live = [own_id, *(node for node, since in ages.items() if since < ALIVE_SECONDS and node not in lost)]
        for node in ages.keys() - live:
            if min(live) == own_id:
                await self._take_over_repairs(node)
        if 2 * len(lost) > len(ages) + 1:
            self._context.metrics.error("repair", "most_nodes_lost")
            _log.critical(
                "{count} of {all} nodes appear to be lost, so no shards will be rebuilt. Check whether this node "
                "is cut off from the network",
                event="most_nodes_lost",
                count=len(lost),
                all=len(ages) + 1,
            )
            return
        seconds = self._context.clock.seconds()
        for node in lost:
            if seconds >= self._next_rescans.get(node, 0.0):
                await self._replace_shards_of(node, live)
                self._next_rescans[node] = seconds + LOST_NODE_RESCAN_SECONDS

    async def _heartbeat_ages(self) -> dict[str, float]:
        """Return, for each other node with a disk, how long this node has observed no new heartbeat from it."""
        context, seconds = self._context, self._context.clock.seconds()
        nodes = [node for node in await context.metadata.instances() if node.root_id]
        heartbeats = {node.id: node.last_seen_at for node in nodes if node.id != context.settings.instance_id}
        self._heartbeats = {
            node: self._heartbeats[node] if self._heartbeats.get(node, (None, 0.0))[0] == at else (at, seconds)
            for node, at in heartbeats.items()
        }
        return {node: seconds - since for node, (_, since) in self._heartbeats.items()}

    async def _is_responsive(self, node: str) -> bool:
        """
        Return whether a node responds to requests, which it may do even if it cannot reach the metadata store.
        """
        try:
            await (await self._context.peers.blobs(node)).stat(_NO_BLOB)
        except BlobMissing:
            return True
        except CallFSError:
            return False
        return True

    async def _replace_shards_of(self, node: str, live: Collection[str]) -> None:
        context, after, count = self._context, "", 0
        while page := await context.metadata.list_blobs(after, PAGE_SIZE, node):
            if self._nodes.should_stop():
                return
            # The shards of one upload share an ID prefix, so one node handles all shards of a file.
            mine = [each for each in page if each[1] and self._is_mine(each[0].id, live)]
            count += await self._queue_repairs(mine)
            after = page[-1][0].id
        if count:
            _log.warn(
                "node {node} is lost; shards of {count} files will be rebuilt on other nodes",
                event="node_lost",
                node=node,
                count=count,
            )

    def _is_mine(self, shard_id: str, live: Collection[str]) -> bool:
        return node_order(upload_prefix(shard_id), "", live)[0] == self._context.settings.instance_id

    async def _take_over_repairs(self, node: str) -> None:
        """
        Take over an unresponsive node's shard repairs. Its replica tasks stay, because it holds their content.
        """
        metadata = self._context.metadata
        for entry in await metadata.replications(_FAR_FUTURE, node, PAGE_SIZE):
            if isinstance(entry.order.target, DamagedShards):
                at, own_id = self._context.now(), self._context.settings.instance_id
                await metadata.apply(PostponeReplication(at=at, blob_id=entry.blob_id, due_at=at, by=own_id))
