"""Node shutdown, which is graceful until the timeout expires and forced after that."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from callfs.daemon.node import Node
from callfs.fs.maintenance.heartbeat import Heartbeat
from callfs.runtime.deferreds import shielded, with_timeout

_log = Logger()

_LAST_SECONDS = 1.0
"""Extra time that aborted components get to finish."""

_AT_LEAST_SECONDS = 0.1
"""Minimum time that each step gets, even after the deadline."""


class _TooLate(Exception):
    """Raised when a shutdown step times out."""


class Shutdown:
    """
    The shutdown sequence of a node.

    Anything still pending at the deadline is aborted, such as a transfer or a request to an unresponsive bucket or
    node. This is as safe as a crash, which also leaves nothing half done.

    :param reactor: the clock used for timeouts.
    :param grace_seconds: ``server.shutdown_timeout``, counted from now.
    """

    def __init__(self, node: Node, reactor: Any, patience_seconds: float) -> None:
        self._node = node
        self._reactor = reactor
        self._patience_seconds = patience_seconds
        self._ends_at: float = reactor.seconds() + patience_seconds
        self._cutting: IDelayedCall = reactor.callLater(patience_seconds, self._cut)

    async def run(self, heartbeat: Heartbeat | None) -> None:
        """
        Stop all components in dependency order.

        :param heartbeat: the node's heartbeat, if it has been started.
        """
        node = self._node
        others = node.processes.stop(self._left_seconds())
        await gatherResults([node.site.stop(self._left_seconds()), node.transfers.stop(), others])
        await node.metrics_site.stop(0)
        # Uploads that were complete when their client disconnected may still be committing.
        await self._in_time("uploads", lambda: Deferred.fromCoroutine(node.filesystem.settled()))
        await self._in_time("upload maintenance", node.filesystem.uploads.stop)
        if heartbeat is not None:
            await self._in_time("the heartbeat", heartbeat.stopService)
        for care in node.shard_care:
            await self._in_time("shard maintenance", care.stopService)
        await self._in_time("replication", node.replicator.stopService)
        await self._in_time("the janitor", node.janitor.stopService)
        if node.disk is not None:
            node.disk.watch.stopService()
        for place in (node.disk, node.bucket):
            if place is not None:
                await self._in_time(f"the backend {place.blobs.name}", place.blobs.close)
        await self._in_time("peer connections", node.others.peers.close)
        await self._in_time("locks", node.locks.service.close)
        await node.store.close()
        node.certificates.stop()
        if node.membership is not None:
            if node.membership.certificate_watch is not None:
                node.membership.certificate_watch.stop()
            await node.membership.raft.stop()
        if node.disk is not None:
            node.disk.root.unlock()
        node.pools.stop()
        if self._cutting.active():
            self._cutting.cancel()

    def _left_seconds(self, more_seconds: float = 0.0) -> float:
        now_seconds: float = self._reactor.seconds()
        return max(0.0, self._ends_at + more_seconds - now_seconds)

    def _cut(self) -> None:
        self._node.transfers.cut()
        if self._node.bucket is not None:
            self._node.bucket.bucket.abort()

    async def _in_time(self, what: str, step: Callable[[], Deferred[None]]) -> None:
        """Wait for a step until the deadline. A step that times out continues in the background."""
        limit_seconds = max(_AT_LEAST_SECONDS, self._left_seconds(_LAST_SECONDS))
        try:
            await with_timeout(shielded(step()), limit_seconds, self._reactor, _TooLate)
        except _TooLate:
            _log.warn(
                "no longer waiting for {what} to stop: server.shutdown_timeout ({seconds} s) has expired",
                event="stop_cut",
                what=what,
                seconds=self._patience_seconds,
            )
        except Exception:
            _log.failure("{what} did not stop cleanly", event="stop_failed", what=what)
