"""Sends snapshots to peers that are too far behind to catch up from the log."""

import hashlib
from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.cluster.interfaces import ISnapshot, ITransport
from callfs.cluster.rpc_messages import (
    CHUNK_BYTES,
    Chunk,
    Install,
    MalformedRpc,
    Offer,
    RpcRequest,
    SnapshotPosition,
    decode_rpc_response,
    encode,
)
from callfs.cluster.transport.link import DeclinedByPeer, NoResponse, RequestNotSent
from callfs.runtime.deferreds import returns_deferred

CHECKSUM_BYTES = 8

_MAX_ATTEMPTS = 5
_RETRY_SECONDS = 0.5
_RESPONSE_TIMEOUT_SECONDS = 30.0
_INSTALL_TIMEOUT_SECONDS = 600.0
_CACHE_SECONDS = 30.0
_MAX_BACKOFF_SECONDS = 30.0


def chunk_checksum(data: bytes) -> bytes:
    """Return the checksum of a chunk."""
    return hashlib.blake2b(data, digest_size=CHECKSUM_BYTES).digest()


class SnapshotObserver(Protocol):
    """A callback for snapshot events."""

    def raft_snapshot(self, event: str) -> None:
        """Report that a snapshot was ``taken``, ``sent`` or ``installed``, or has ``failed``."""


class _SharedSnapshot:
    """A snapshot, and the number of transfers that are using it."""

    def __init__(self, snapshot: ISnapshot) -> None:
        self.snapshot = snapshot
        self.users = 0
        self.eviction_timer: IDelayedCall | None = None


class SnapshotSender:
    """
    A sender of snapshots to the peers that need one. Concurrent transfers share one snapshot.

    A snapshot is cached for a while after a transfer ends, so that an interrupted transfer can resume.

    :param take: takes a snapshot of the current state.
    :param is_current: returns whether the log still has all entries after the given snapshot index.
    :param on_sent: called with the peer and the snapshot index once the peer has the snapshot.
    :param on_failed: called with the peer if the transfer fails.
    """

    _log = Logger()

    def __init__(
        self,
        transport: ITransport,
        clock: IReactorTime,
        *,
        take: Callable[[], Deferred[ISnapshot]],
        is_current: Callable[[int], bool],
        on_sent: Callable[[str, int], None],
        on_failed: Callable[[str], None],
        observer: SnapshotObserver,
    ) -> None:
        self._transport = transport
        self._clock = clock
        self._take = take
        self._is_current = is_current
        self._on_sent = on_sent
        self._on_failed = on_failed
        self._observer = observer
        self._cached: _SharedSnapshot | None = None
        self._lock = DeferredLock()
        self._in_flight: dict[str, Deferred[None]] = {}
        self._failures: dict[str, int] = {}
        self._stopped = False

    def send(self, node_id: str) -> None:
        """Start sending a snapshot, unless a transfer to that peer is in progress."""
        if node_id in self._in_flight or self._stopped:
            return
        sending = self._in_flight[node_id] = Deferred.fromCoroutine(self._send(node_id))
        if sending.called:
            self._in_flight.pop(node_id, None)

    @returns_deferred
    async def stop(self) -> None:
        """Cancel all transfers, and release the snapshot."""
        self._stopped = True
        for sending in list(self._in_flight.values()):
            sending.cancel()
        if self._cached is not None:
            cached, self._cached = self._cached, None
            await self._close(cached)

    async def _send(self, node_id: str) -> None:
        shared: _SharedSnapshot | None = None
        index = 0
        try:
            await self._back_off(node_id)
            shared = await self._acquire()
            index = shared.snapshot.meta.index
            await self._deliver(node_id, shared.snapshot)
        except Exception as error:
            self._observer.raft_snapshot("failed")
            if not self._stopped:
                self._log.warn(
                    "couldn't send a snapshot to {node}: {error}",
                    event="raft_snapshot_failed",
                    node=node_id,
                    error=str(error),
                )
            index = 0
            if not isinstance(error, RequestNotSent | NoResponse):
                self._failures[node_id] = self._failures.get(node_id, 0) + 1
        else:
            self._failures.pop(node_id, None)
        finally:
            self._in_flight.pop(node_id, None)
            if shared is not None:
                self._release(shared)
        if index:
            self._observer.raft_snapshot("sent")
            self._log.info(
                "sent a snapshot up to index {index} to {node}",
                event="raft_snapshot_sent",
                index=index,
                node=node_id,
            )
            self._on_sent(node_id, index)
        elif not self._stopped:
            self._on_failed(node_id)

    async def _back_off(self, node_id: str) -> None:
        """
        Back off exponentially after failures.

        A peer may be out of space for a long time, and should not be sent a full snapshot every second.
        """
        failures = self._failures.get(node_id, 0)
        if failures:
            seconds = min(_RETRY_SECONDS * 2.0 ** min(failures - 1, 30), _MAX_BACKOFF_SECONDS)
            await deferLater(self._clock, seconds)

    # Snapshot cache

    async def _acquire(self) -> _SharedSnapshot:
        async with self._lock:
            cached = self._cached
            if cached is None or not self._is_current(cached.snapshot.meta.index):
                cached = await self._take_new()
            cached.users += 1
        if cached.eviction_timer is not None:
            cached.eviction_timer.cancel()
            cached.eviction_timer = None
        return cached

    async def _take_new(self) -> _SharedSnapshot:
        old, self._cached = self._cached, None
        if old is not None and not old.users:
            await self._close(old)
        snapshot = await self._take()
        self._observer.raft_snapshot("taken")
        shared = self._cached = _SharedSnapshot(snapshot)
        return shared

    def _release(self, shared: _SharedSnapshot) -> None:
        shared.users -= 1
        if shared.users:
            return
        if shared is self._cached and not self._stopped:
            shared.eviction_timer = self._clock.callLater(_CACHE_SECONDS, self._evict, shared)
        else:
            self._close(shared)

    def _evict(self, shared: _SharedSnapshot) -> None:
        shared.eviction_timer = None
        if self._cached is shared:
            self._cached = None
        self._close(shared)

    def _close(self, shared: _SharedSnapshot) -> Deferred[None]:
        if shared.eviction_timer is not None:
            shared.eviction_timer.cancel()
            shared.eviction_timer = None
        return shared.snapshot.close().addErrback(
            lambda failure: self._log.failure("couldn't remove a snapshot", failure)
        )

    # Transfer

    async def _deliver(self, node_id: str, snapshot: ISnapshot) -> None:
        """Send a snapshot, resuming after each interruption. Any progress resets the count of failed attempts."""
        attempts, reached = 0, 0
        while True:
            try:
                reached_now = [reached]
                await self._stream(node_id, snapshot, reached_now)
                return
            except (RequestNotSent, NoResponse) as error:
                attempts = 0 if reached_now[0] > reached else attempts + 1
                reached = max(reached, reached_now[0])
                if attempts >= _MAX_ATTEMPTS or self._stopped:
                    raise error
            await deferLater(self._clock, _RETRY_SECONDS)

    async def _stream(self, node_id: str, snapshot: ISnapshot, reached: list[int]) -> None:
        wanted = await self._request(node_id, Offer(snapshot.meta, snapshot.size, snapshot.sha256))
        while not wanted.finished and wanted.offset < snapshot.size:
            reached[0] = max(reached[0], wanted.offset)
            data = await snapshot.read(wanted.offset, CHUNK_BYTES)
            chunk = Chunk(snapshot.sha256, wanted.offset, data, chunk_checksum(data))
            wanted = await self._request(node_id, chunk)
        if not wanted.finished:
            reached[0] = snapshot.size
            wanted = await self._request(node_id, Install(snapshot.sha256), _INSTALL_TIMEOUT_SECONDS)
        if not wanted.finished:
            raise DeclinedByPeer("damaged")

    async def _request(
        self, node_id: str, request: RpcRequest, seconds: float = _RESPONSE_TIMEOUT_SECONDS
    ) -> SnapshotPosition:
        reply = decode_rpc_response(await self._transport.request(node_id, encode(request), seconds))
        if not isinstance(reply, SnapshotPosition):
            raise MalformedRpc("unexpected response type")
        return reply
