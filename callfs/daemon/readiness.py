"""Readiness checks for ``/health/ready`` and the ``callfs_ready`` metric."""

from collections.abc import Mapping
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.root import RootUnusable
from callfs.config.schema import Config
from callfs.daemon.node import Node
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.errors import CallFSError, MetadataUnavailable, StartupError
from callfs.runtime.deferreds import Mutex, returns_deferred, shielded, with_timeout
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND
lazy from callfs.daemon.cluster import Membership

BUCKET_CACHE_SECONDS = 5.0
"""How long the result of an S3 check is cached. Several load balancers may each poll every second or two."""
_MONITOR_SECONDS = 5.0
_MONITOR_BUCKET_SECONDS = 60.0
"""The interval between the S3 checks that are made only for the metric."""

_log = Logger()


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
        self._monitor: PeriodicJob | None = None
        self._reading = Mutex()

    def start_monitoring(self) -> None:
        """Keep the ``callfs_ready`` metric up to date, even if nobody requests ``/health/ready``."""
        self._bucket_checked_at = self._reactor.seconds()
        self._monitor = PeriodicJob(
            "readiness",
            lambda: self._check_all(in_background=True),
            interval_seconds=_MONITOR_SECONDS,
            clock=self._reactor,
            metrics=self._node.metrics,
            on_failure=lambda _: _log.failure("the readiness check failed", event="readiness_check_failed"),
        )
        self._monitor.start()

    def stop_monitoring(self) -> None:
        """Report the node as not ready from now on. An in-flight check is not awaited."""
        monitor, self._monitor = self._monitor, None
        if monitor is not None:
            monitor.stop()
        self._node.metrics.ready(False)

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
    async def _check_all(self, in_background: bool = False) -> Mapping[str, Mapping[str, Any]]:
        ready = self._node.site.ready
        metadata: dict[str, Any] = {"ok": ready, "type": self._config.metadata_store.type}
        locks: dict[str, Any] = {"ok": ready, "type": self._config.dlm.type}
        backends: dict[str, Any] = {"ok": ready}
        if (waiting := self._node.site.upgrade_wait) is not None:
            metadata |= {"message": waiting.message, "waiting_for": list(waiting.nodes)}
        if ready:
            # Run the checks concurrently: each may take its full timeout, and the caller will not wait for the sum.
            pending = (self._store_state(), self._locks_state(), self._backends_state(in_background))
            states = await gatherResults([Deferred.fromCoroutine(each) for each in pending], consumeErrors=True)
            for part, state in zip((metadata, locks, backends), states, strict=True):
                part |= state
        parts = {"metadata": metadata, "locks": locks, "backends": backends}
        if self._node.membership is not None:
            parts["raft"] = _raft_state(self._node.membership)
        if self._monitor is not None:
            self._node.metrics.ready(all(part["ok"] for part in parts.values()))
        return parts

    async def _store_state(self) -> Mapping[str, Any]:
        return await _run_check(self._node.store.check())

    async def _locks_state(self) -> Mapping[str, Any]:
        return await _run_check(self._node.locks.service.check())

    async def _backends_state(self, in_background: bool) -> Mapping[str, Any]:
        states: dict[str, Any] = {}
        if self._node.disk is not None:
            states[LOCAL_BACKEND] = await self._disk_state(self._node.disk)
        if self._node.bucket is not None:
            states[S3_BACKEND] = await self._s3_state(self._node.bucket, in_background)
        # A backend that only stores replicas is not required: they are added once it recovers.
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

    async def _s3_state(self, bucket: SharedBucket, in_background: bool) -> Mapping[str, Any]:
        """Check S3, or return a recent cached result, because S3 charges for each request."""
        if not bucket.gate.is_open:
            return {
                "ok": False,
                "message": "S3 has not responded since this node started, so content in S3 is unavailable",
            }
        age_seconds = self._reactor.seconds() - self._bucket_checked_at
        if in_background and age_seconds < _MONITOR_BUCKET_SECONDS:
            return self._bucket_state or {"ok": True}  # S3 has responded, or the gate would not be open
        if self._bucket_state is None or age_seconds >= BUCKET_CACHE_SECONDS:
            self._bucket_state = await _run_check(bucket.bucket.check())
            self._bucket_checked_at = self._reactor.seconds()
        return self._bucket_state

    @returns_deferred
    async def _read_identity(self, disk: LocalDisk) -> Identity | None:
        """Read the identity. On a hung disk, checks wait for the first one instead of blocking more threads."""
        await self._reading.acquire()
        reading = deferToThreadPool(self._reactor, self._node.pools.queries, disk.root.identity)

        def release(result: Any) -> Any:
            self._reading.release()
            return result

        identity: Identity | None = await shielded(reading.addBoth(release))
        return identity

    @returns_deferred
    async def _check_data_directory(self, disk: LocalDisk) -> None:
        """
        Check that the data directory is the same one as at startup.

        :raises RootUnusable: it is unreadable or has changed. The message omits the path, because the caller is
            unauthenticated.
        """
        pending = self._read_identity(disk)
        timeout_seconds = self._config.server.file_op_timeout
        try:
            identity = await with_timeout(
                pending, timeout_seconds, self._reactor, lambda: RootUnusable("the disk isn't responding")
            )
        except RootUnusable as error:
            raise RootUnusable("the data directory can't be read") from error
        if identity is None or not identity.is_same_directory(self.identity):
            raise RootUnusable("the data directory has changed since startup: is its disk mounted?")


async def _run_check(check: Deferred[None]) -> dict[str, Any]:
    """Wait for a check and convert its outcome to the state of a component."""
    try:
        await check
    except CallFSError as error:
        if isinstance(error, MetadataUnavailable) and error.is_damaged:
            return {"ok": False, "message": error.message, "damaged": True}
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
