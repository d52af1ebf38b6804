"""Readiness checks for ``/health/ready``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.threads import deferToThreadPool

from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.root import RootUnusable
from callfs.config.schema import Config
from callfs.daemon.node import Node
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.errors import CallFSError, MetadataUnavailable, StartupError
from callfs.fs.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.runtime.deferreds import returns_deferred, with_timeout

if TYPE_CHECKING:
    from callfs.daemon.cluster import Membership

BUCKET_CACHE_SECONDS = 5.0
"""How long the result of an S3 check is cached. Several load balancers may each poll every second or two."""


class ReadinessChecks:
    """
    The readiness checks for each component of a node.

    :ivar identity: the identity of the data directory, set once it has been verified. Later checks must find the
        same identity.
    """

    def __init__(self, node: Node, config: Config, reactor: Any) -> None:
        self._node = node
        self._config = config
        self._reactor = reactor
        self.identity: Identity | None = None
        self._waiters: list[Deferred[Mapping[str, Mapping[str, Any]]]] = []
        self._bucket_state: Mapping[str, Any] | None = None
        self._bucket_checked_at = 0.0

    def parts(self) -> Deferred[Mapping[str, Mapping[str, Any]]]:
        """
        Return the state of each component by name: ``ok`` and any details.

        Requests that arrive during a check share its result, because the endpoint is unauthenticated and every
        check queries the metadata store and S3.
        """
        waiter: Deferred[Mapping[str, Mapping[str, Any]]] = Deferred()
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            self._check_all().addBoth(self._notify_waiters)
        return waiter

    def _notify_waiters(self, outcome: Any) -> None:
        waiters, self._waiters = self._waiters, []
        for each in waiters:
            if not each.called:
                each.callback(outcome)

    @returns_deferred
    async def _check_all(self) -> Mapping[str, Mapping[str, Any]]:
        ready = self._node.site.ready
        metadata: dict[str, Any] = {"ok": ready, "type": self._config.metadata_store.type}
        locks: dict[str, Any] = {"ok": ready, "type": self._config.dlm.type}
        backends: dict[str, Any] = {"ok": ready}
        if ready:
            # Run the checks concurrently: each may take its full timeout, and the caller will not wait for the sum.
            pending = (self._store_state(), self._locks_state(), self._backends_state())
            states = await gatherResults([Deferred.fromCoroutine(each) for each in pending], consumeErrors=True)
            for part, state in zip((metadata, locks, backends), states, strict=True):
                part |= state
        parts = {"metadata": metadata, "locks": locks, "backends": backends}
        if self._node.membership is not None:
            parts["raft"] = _raft_state(self._node.membership)
        return parts

    async def _store_state(self) -> Mapping[str, Any]:
        return await _run_check(self._node.store.check())

    async def _locks_state(self) -> Mapping[str, Any]:
        return await _run_check(self._node.locks.service.check())

    async def _backends_state(self) -> Mapping[str, Any]:
        states: dict[str, Any] = {}
        if self._node.disk is not None:
            states[LOCAL_BACKEND] = await self._disk_state(self._node.disk)
        if self._node.bucket is not None:
            states[S3_BACKEND] = await self._s3_state(self._node.bucket)
        # A backend that only stores replicas is not required: replications stay queued until it recovers.
        needed = {LOCAL_BACKEND, self._config.backend.default_backend}
        unavailable = [name for name, state in states.items() if not state["ok"]]
        found: dict[str, Any] = {"ok": needed.isdisjoint(unavailable), **states}
        return found | {"degraded": unavailable} if unavailable and found["ok"] else found

    async def _disk_state(self, disk: LocalDisk) -> Mapping[str, Any]:
        """Check the disk. A disk that rejects uploads still counts as ready, because reads and deletes work."""
        state = await _run_check(self._check_data_directory(disk))
        if not state["ok"]:
            return state
        timeout_seconds = self._config.server.file_op_timeout
        pending = with_timeout(disk.watch.problem(), timeout_seconds, self._reactor, TimeoutError)
        problem = await pending.addErrback(
            lambda failure: failure.trap(TimeoutError) and "the disk isn't responding"
        )
        return {**state, "writable": False, "message": problem} if problem else state

    async def _s3_state(self, bucket: SharedBucket) -> Mapping[str, Any]:
        """Check S3, or return a recent cached result, because S3 charges for each request."""
        if not bucket.gate.is_open:
            return {
                "ok": False,
                "message": "S3 has not responded since this node started, so content in S3 is unavailable",
            }
        now_seconds = self._reactor.seconds()
        if self._bucket_state is None or now_seconds >= self._bucket_checked_at + BUCKET_CACHE_SECONDS:
            self._bucket_state = await _run_check(bucket.bucket.check())
            self._bucket_checked_at = self._reactor.seconds()
        return self._bucket_state

    @returns_deferred
    async def _check_data_directory(self, disk: LocalDisk) -> None:
        """
        Check that the data directory is the same one as at startup.

        :raises RootUnusable: it is unreadable or has changed. The message omits the path, because the caller is
            unauthenticated.
        """
        pending = deferToThreadPool(self._reactor, self._node.pools.queries, disk.root.identity)
        timeout_seconds = self._config.server.file_op_timeout
        try:
            identity = await with_timeout(
                pending, timeout_seconds, self._reactor, lambda: RootUnusable("the disk isn't responding")
            )
        except RootUnusable as error:
            raise RootUnusable("the data directory can't be read") from error
        if identity != self.identity:
            raise RootUnusable("the data directory has changed since startup: is its disk mounted?")


async def _run_check(check: Deferred[None]) -> dict[str, Any]:
    """Wait for a check and convert its outcome to the state of a component."""
    try:
        await check
    except CallFSError as error:
        return {"ok": False, "message": error.message}
    except StartupError as error:
        return {"ok": False, "message": str(error)}
    return {"ok": True}


def _raft_state(membership: Membership) -> dict[str, Any]:
    """Return the state of the node's Raft member."""
    try:
        status = membership.raft.status()
    except MetadataUnavailable as error:
        return {"ok": False, "message": error.message}
    raft = status.raft
    found = {"role": raft.role.value, "leader": raft.leader, "term": raft.term, "applied_index": raft.applied}
    if status.stopped_because:
        # The reason may name files and nodes, and the caller is unauthenticated, so it only appears in the log.
        return {"ok": False, "message": "this node no longer participates in its metadata cluster", **found}
    return {"ok": raft.leader is not None and not raft.removed, **found}
