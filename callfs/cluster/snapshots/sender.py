"""Sends snapshots to peers that are too far behind to catch up from the log."""

from __future__ import annotations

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
    NotUnderstood,
    Offer,
    RpcRequest,
    Wanted,
    decode_rpc_response,
    encode,
)
from callfs.cluster.transport.link import DeclinedByPeer, Unanswered, Unsent
from callfs.runtime.deferreds import returns_deferred

CHECKSUM_BYTES = 8

_ATTEMPTS = 5
_PAUSE_SECONDS = 0.5
_ANSWER_SECONDS = 30.0
_INSTALL_SECONDS = 600.0
_KEPT_SECONDS = 30.0
_LONGEST_REST_SECONDS = 30.0


def chunk_checksum(data: bytes) -> bytes:
    """Return the checksum of a chunk."""
    return hashlib.blake2b(data, digest_size=CHECKSUM_BYTES).digest()


class SnapshotObserver(Protocol):
    """A callback for snapshot events."""

    def raft_snapshot(self, event: str) -> None:
        """Report that a snapshot was ``taken``, ``sent`` or ``installed``, or has ``failed``."""


class _Copy:
    """A snapshot, and the number of transfers that are using it."""

    def __init__(self, snapshot: ISnapshot) -> None:
        self.snapshot = snapshot
        self.users = 0
        self.closing: IDelayedCall | None = None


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
        sent: Callable[[str, int], None],
        failed: Callable[[str], None],
        observer: SnapshotObserver,
    ) -> None:
        self._transport = transport
        self._clock = clock
        self._take = take
        self._is_current = is_current
        self._sent = sent
        self._failed = failed
        self._observer = observer
        self._kept: _Copy | None = None
        self._taking = DeferredLock()
        self._under_way: dict[str, Deferred[None]] = {}
        self._failures: dict[str, int] = {}
        self._stopped = False

    def send(self, node_id: str) -> None:
        """Start sending a snapshot, unless a transfer to that peer is in progress."""
        if node_id in self._under_way or self._stopped:
            return
        sending = self._under_way[node_id] = Deferred.fromCoroutine(self._send(node_id))
        if sending.called:
            self._under_way.pop(node_id, None)

    @returns_deferred
    async def stop(self) -> None:
        """Cancel all transfers, and release the snapshot."""
        self._stopped = True
        for sending in list(self._under_way.values()):
            sending.cancel()
        if self._kept is not None:
            kept, self._kept = self._kept, None
            await self._close(kept)

    async def _send(self, node_id: str) -> None:
        copy: _Copy | None = None
        index = 0
        try:
            await self._rest(node_id)
            copy = await self._copy()
            index = copy.snapshot.meta.index
            await self._deliver(node_id, copy.snapshot)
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
            if not isinstance(error, Unsent | Unanswered):
                self._failures[node_id] = self._failures.get(node_id, 0) + 1
        else:
            self._failures.pop(node_id, None)
        finally:
            self._under_way.pop(node_id, None)
            if copy is not None:
                self._release(copy)
        if index:
            self._observer.raft_snapshot("sent")
            self._log.info(
                "sent a snapshot up to index {index} to {node}",
                event="raft_snapshot_sent",
                index=index,
                node=node_id,
            )
            self._sent(node_id, index)
        elif not self._stopped:
            self._failed(node_id)

    async def _rest(self, node_id: str) -> None:
        """
        Back off exponentially after failures.

        A peer may be out of space for a long time, and should not be sent a full snapshot every second.
        """
        failures = self._failures.get(node_id, 0)
        if failures:
            seconds = min(_PAUSE_SECONDS * 2.0 ** min(failures - 1, 30), _LONGEST_REST_SECONDS)
            await deferLater(self._clock, seconds)

    # Snapshot cache

    async def _copy(self) -> _Copy:
        async with self._taking:
            kept = self._kept
            if kept is None or not self._is_current(kept.snapshot.meta.index):
                kept = await self._fresh_copy()
            kept.users += 1
        if kept.closing is not None:
            kept.closing.cancel()
            kept.closing = None
        return kept

    async def _fresh_copy(self) -> _Copy:
        old, self._kept = self._kept, None
        if old is not None and not old.users:
            await self._close(old)
        snapshot = await self._take()
        self._observer.raft_snapshot("taken")
        copy = self._kept = _Copy(snapshot)
        return copy

    def _release(self, copy: _Copy) -> None:
        copy.users -= 1
        if copy.users:
            return
        if copy is self._kept and not self._stopped:
            copy.closing = self._clock.callLater(_KEPT_SECONDS, self._forget, copy)
        else:
            self._close(copy)

    def _forget(self, copy: _Copy) -> None:
        copy.closing = None
        if self._kept is copy:
            self._kept = None
        self._close(copy)

    def _close(self, copy: _Copy) -> Deferred[None]:
        if copy.closing is not None:
            copy.closing.cancel()
            copy.closing = None
        return copy.snapshot.close().addErrback(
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
            except (Unsent, Unanswered) as error:
                attempts = 0 if reached_now[0] > reached else attempts + 1
                reached = max(reached, reached_now[0])
                if attempts >= _ATTEMPTS or self._stopped:
                    raise error
            await deferLater(self._clock, _PAUSE_SECONDS)

    async def _stream(self, node_id: str, snapshot: ISnapshot, reached: list[int]) -> None:
        wanted = await self._ask(node_id, Offer(snapshot.meta, snapshot.size, snapshot.sha256))
        while not wanted.finished and wanted.offset < snapshot.size:
            reached[0] = max(reached[0], wanted.offset)
            data = await snapshot.read(wanted.offset, CHUNK_BYTES)
            piece = Chunk(snapshot.sha256, wanted.offset, data, chunk_checksum(data))
            wanted = await self._ask(node_id, piece)
        if not wanted.finished:
            reached[0] = snapshot.size
            wanted = await self._ask(node_id, Install(snapshot.sha256), _INSTALL_SECONDS)
        if not wanted.finished:
            raise DeclinedByPeer("damaged")

    async def _ask(self, node_id: str, asking: RpcRequest, seconds: float = _ANSWER_SECONDS) -> Wanted:
        reply = decode_rpc_response(await self._transport.ask(node_id, encode(asking), seconds))
        if not isinstance(reply, Wanted):
            raise NotUnderstood("unexpected response type")
        return reply
