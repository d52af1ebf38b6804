"""Node shutdown, which is graceful until the timeout expires and forced after that."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from callfs.daemon.node import Node
from callfs.runtime.deferreds import shielded, with_timeout

_log = Logger()

_ABORT_GRACE_SECONDS = 1.0
"""Extra time that aborted components get to finish."""

_MIN_STEP_SECONDS = 0.1
"""Minimum time that each step gets, even after the deadline."""


class _StepTimeout(Exception):
    """Raised when a shutdown step times out."""


class Shutdown:
    """
    The shutdown sequence of a node.

    Anything still pending at the deadline is aborted, such as a transfer or a request to an unresponsive bucket or
    node. This is as safe as a crash, which also leaves nothing half done.

    :param reactor: the clock used for timeouts.
    :param grace_seconds: ``server.shutdown_timeout``, counted from now.
    """

    def __init__(self, node: Node, reactor: Any, grace_seconds: float) -> None:
        self._node = node
        self._reactor = reactor
        self._grace_seconds = grace_seconds
        self._deadline: float = reactor.seconds() + grace_seconds
        self._abort_timer: IDelayedCall = reactor.callLater(grace_seconds, self._abort)

    async def run(self) -> None:
        """Stop all components in dependency order."""
        node = self._node
        await node.processes.serve_held(self._remaining_seconds() / 4)
        workers_stopped = node.processes.stop(self._remaining_seconds())
        site_stopped = node.site.stop(self._remaining_seconds())
        first_jobs_stopped = self._stop_jobs(node.jobs.stopping_first)
        node.filesystem.changes.stop()  # the site would otherwise wait for the long polls
        node.filesystem.leases.stop()
        # Short requests finish in the first half. Long ones need the second to store what they have received.
        halfway = self._reactor.callLater(self._remaining_seconds() / 2, self._end_long_requests)
        await gatherResults([site_stopped, node.transfers.stop(), workers_stopped])
        if halfway.active():
            halfway.cancel()
        await first_jobs_stopped
        await node.metrics_site.stop(0)
        await self._run_step("thumbnails", node.thumbnail_generator.stop)
        node.filesystem.copies.stop()
        # Uploads that were complete when their client disconnected may still be committing.
        await self._run_step("uploads", lambda: Deferred.fromCoroutine(node.filesystem.wait_for_background_tasks()))
        await self._run_step("upload maintenance", node.filesystem.uploads.stop)
        if node.read_cache is not None:
            await self._run_step("the read cache", node.read_cache.stored.close)
        await self._stop_jobs(node.jobs)
        if node.read_cache is not None:
            await self._run_step("the record of the read cache", node.cache_tracker.close)
        if node.departures is not None and node.jobs.running:  # the jobs have started, so the node has registered
            await self._run_step("the registration", node.departures.leave)
        for backend in (node.disk, node.bucket):
            if backend is not None:
                await self._run_step(f"the backend {backend.blobs.name}", backend.blobs.close)
        await self._run_step("peer connections", node.peer_clients.peers.close)
        await self._run_step("locks", node.locks.service.close)
        await node.store.close()
        node.certificates.stop()
        if node.membership is not None:
            if node.membership.certificate_watch is not None:
                node.membership.certificate_watch.stop()
            await node.membership.raft.stop()
        if node.disk is not None:
            node.disk.root.unlock()
        node.pools.stop()
        if self._abort_timer.active():
            self._abort_timer.cancel()

    def _stop_jobs(self, jobs: Iterable[Service]) -> Deferred[list[None]]:
        """Stop the running jobs together, because each may have to wait for an unavailable store."""
        steps = [
            self._run_step(str(job.name), partial(maybeDeferred, job.stopService)) for job in jobs if job.running
        ]
        return gatherResults([Deferred.fromCoroutine(step) for step in steps])

    def _end_long_requests(self) -> None:
        for queue in self._node.queues.all.values():
            queue.refuse_all("it is stopping")
        self._node.filesystem.shared_uploads.stop_appending()

    def _remaining_seconds(self, extra_seconds: float = 0.0) -> float:
        now_seconds: float = self._reactor.seconds()
        return max(0.0, self._deadline + extra_seconds - now_seconds)

    def _abort(self) -> None:
        self._node.transfers.abort()
        if self._node.bucket is not None:
            self._node.bucket.bucket.abort()

    async def _run_step(self, component: str, step: Callable[[], Deferred[None]]) -> None:
        """Wait for a step until the deadline. A step that times out continues in the background."""
        limit_seconds = max(_MIN_STEP_SECONDS, self._remaining_seconds(_ABORT_GRACE_SECONDS))
        try:
            await with_timeout(shielded(step()), limit_seconds, self._reactor, _StepTimeout)
        except _StepTimeout:
            _log.warn(
                "no longer waiting for {what} to stop: server.shutdown_timeout ({seconds} s) has expired",
                event="stop_cut",
                what=component,
                seconds=self._grace_seconds,
            )
        except Exception:
            _log.failure("{what} did not stop cleanly", event="stop_failed", what=component)
