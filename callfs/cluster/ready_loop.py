"""
The loop that feeds the core and executes its output, once per reactor iteration.

Inputs (messages, proposals, reads and completed writes) go into the core immediately. Its output is collected once,
at the end of the iteration. Entries, messages and writes are therefore batched under load, and are not delayed when
the node is idle.
"""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.cluster.applier import Applier
from callfs.cluster.interfaces import ITransport
from callfs.cluster.log.writer import DiskLog
from callfs.cluster.metrics import EventLogger
from callfs.cluster.peer_addresses import PeerAddressBook
from callfs.cluster.proposals import MAX_FORWARDED_BYTES, Proposal, Proposals
from callfs.cluster.reads import PendingReads
from callfs.cluster.rpc_handlers import propose_requests
from callfs.cluster.rpc_messages import Forward, MalformedRpc, Places, decode_rpc_response, encode
from callfs.cluster.snapshots.sender import SnapshotSender
from callfs.cluster.ticker import Ticker
from callfs.cluster.transport.connection import OUTCOME_UNKNOWN
from callfs.cluster.transport.link import DeclinedByPeer, RequestNotSent
from callfs.raft.core import Core
from callfs.raft.messages import Message, Outgoing
from callfs.raft.types import Ready

_encode = msgspec.msgpack.Encoder().encode

Batch = list[tuple[Proposal, bytes]]


class ReadyLoop:
    """
    The loop that calls ``Core.ready()`` and executes the results until no work is left.

    :param node_id: this node's ID.
    :param forward_seconds: how long to wait for the leader to append forwarded commands.
    :param on_ticks: called whenever the core's clock may have advanced.
    :param on_failed: called after an unexpected exception, from which the node cannot recover.
    """

    _log = Logger()

    def __init__(
        self,
        core: Core,
        node_id: str,
        clock: IReactorTime,
        *,
        log: DiskLog,
        transport: ITransport,
        applier: Applier,
        proposals: Proposals,
        reads: PendingReads,
        snapshot_sender: SnapshotSender,
        peer_addresses: PeerAddressBook,
        event_logger: EventLogger,
        forward_seconds: float,
        tick_seconds: float,
        on_ticks: Callable[[], None],
        on_failed: Callable[[str], None],
    ) -> None:
        self._core = core
        self._node_id = node_id
        self._clock = clock
        self._disk_log = log
        self._transport = transport
        self._applier = applier
        self._proposals = proposals
        self._reads = reads
        self._snapshot_sender = snapshot_sender
        self._peer_addresses = peer_addresses
        self._event_logger = event_logger
        self._forward_seconds = forward_seconds
        self._on_failed = on_failed
        self._on_ticks = on_ticks
        self._ticker = Ticker(
            clock, tick_seconds, partial(self.guarded, self._advance), self._ticks_until_due, self._on_tick_due
        )
        self._scheduled: IDelayedCall | None = None
        self._forwarded_to: dict[Deferred[bytes], str] = {}
        self._stopped = False
        self._is_running = False

    def wake(self) -> None:
        """
        Schedule a run at the end of this reactor iteration. Work that arises during a run is handled in that run.
        """
        if self._scheduled is None and not self._stopped and not self._is_running:
            self._scheduled = self._clock.callLater(0, self._run)

    def start(self) -> None:
        """Start the core's clock."""
        self._ticker.start()

    @property
    def is_idle(self) -> bool:
        """Whether the node has nothing to do but send or receive heartbeats."""
        return self._ticker.is_asleep

    def catch_up(self) -> None:
        """Bring the core's clock up to date. Call this before an input."""
        if self._ticker.is_asleep:
            self._ticker.catch_up()

    def stop(self) -> None:
        """Stop the loop."""
        self._stopped = True
        self._ticker.stop()
        if self._scheduled is not None:
            self._scheduled.cancel()
            self._scheduled = None

    def guarded(self, work: Callable[..., None], *args: object) -> None:
        """Call into the core, and stop the node if that raises an exception."""
        try:
            work(*args)
        except Exception:
            self._log.failure("unexpected error in raft", event="raft_broken")
            self._on_failed("unexpected error in raft: see the log")

    def _advance(self, ticks: int) -> None:
        for _ in range(ticks):
            self._core.tick()

    def _ticks_until_due(self) -> int:
        return 1 if self._proposals.has_pending or self._reads.has_pending else self._core.ticks_until_due()

    def _on_tick_due(self) -> None:
        self.guarded(self._expire_and_retry)
        self.guarded(self._on_ticks)
        self.wake()

    def _expire_and_retry(self) -> None:
        self._proposals.expire()
        self._proposals.retry()
        self._reads.expire()
        self._reads.retry()

    def _run(self) -> None:
        self._scheduled = None
        self._is_running = True
        self.catch_up()
        self.guarded(self._process_ready)
        self._is_running = False
        if self._ticker.is_asleep:
            self._ticker.replan()
            self.guarded(self._on_ticks)
        if self._reads.has_due:
            self.wake()

    def _process_ready(self) -> None:
        # Take reads once per iteration. On a single node, a caller that reads in a loop would otherwise starve the
        # reactor.
        for token in self._reads.take():
            self._core.read(token)
            self._applier.apply_now()
        while not self._stopped:
            self._propose()
            ready = self._core.ready()
            if ready is None:
                return
            # A caller that receives a result may submit its next request immediately.
            self._execute(ready)

    def _execute(self, ready: Ready) -> None:
        if ready.membership is not None:
            self._peer_addresses.update_members(ready.membership)
            self._event_logger.membership(ready.membership)
        if ready.write is not None:
            # Queue the write first, so that its thread can start the disk I/O while the messages are sent.
            self._disk_log.write(ready.write)
        self._send(ready.messages)
        if ready.write is not None and ready.write.entries and self._proposals.has_pending:
            self._applier.expect(ready.write.entries)
        if ready.committed:
            # Let a write go first: its thread briefly needs the GIL, and callers are waiting for the disk.
            self._applier.add(
                ready.committed,
                later=ready.write is not None,
                awaited=self._proposals.has_pending or self._reads.has_in_flight,
            )
        if ready.reads:
            self._reads.complete(ready.reads)
        if ready.failed_reads:
            self._reads.failed(ready.failed_reads)
        for node_id in ready.snapshots:
            self._snapshot_sender.send(node_id)
        if ready.soft_state is not None:
            self._event_logger.soft_state_changed(ready.soft_state)
            self._cancel_former_leaders()
            self._proposals.retry()
            self._reads.retry()

    def _send(self, messages: Sequence[Outgoing]) -> None:
        """Send messages. A message that goes to several peers is encoded only once."""
        encoded: Message | None = None
        for outgoing in messages:
            if outgoing.message is not encoded:
                encoded = outgoing.message
                payload = _encode(encoded)
            self._transport.send(outgoing.to, payload)

    def _propose(self) -> None:
        leader = self._core.leader
        if leader is None:
            return
        batch = self._proposals.take()
        if not batch:
            return
        self._applier.apply_now()
        if leader == self._node_id:
            proposals = [proposal for proposal, _ in batch]
            self._proposals.record_outcomes(proposals, propose_requests(self._core, [data for _, data in batch]))
            return
        for part in _split_batch(batch):
            self._forward(leader, part)

    def _forward(self, leader: str, batch: Batch) -> None:
        request = encode(Forward(tuple(data for _, data in batch)))
        pending = self._transport.request(leader, request, self._forward_seconds)
        self._forwarded_to[pending] = leader

        def finished(result: bytes | Failure) -> bytes | Failure:
            self._forwarded_to.pop(pending, None)
            return result

        pending.addBoth(finished)
        pending.addCallbacks(
            self._on_forwarded, self._on_forward_failed, callbackArgs=(batch,), errbackArgs=(batch,)
        )

    def _cancel_former_leaders(self) -> None:
        """Cancel requests to a former leader, which may be hung. They are retried with the new leader."""
        leader = self._core.leader
        for pending, target in list(self._forwarded_to.items()):
            if leader not in (None, target):
                pending.cancel()

    def _on_forwarded(self, response: bytes, batch: Batch) -> None:
        try:
            reply = decode_rpc_response(response)
        except MalformedRpc:
            reply = None
        if isinstance(reply, Places) and len(reply.outcomes) == len(batch):
            self._proposals.record_outcomes([proposal for proposal, _ in batch], reply.outcomes)
        else:
            for proposal, _ in batch:
                self._proposals.unanswered(proposal)

    def _on_forward_failed(self, failure: Failure, batch: Batch) -> None:
        error = failure.value
        not_appended = isinstance(error, RequestNotSent) or (
            isinstance(error, DeclinedByPeer) and error.reason != OUTCOME_UNKNOWN
        )
        for proposal, _ in batch:
            if not_appended:
                self._proposals.refused(proposal, "NOT_LEADER")
            else:
                self._proposals.unanswered(proposal)


def _split_batch(batch: Batch) -> list[Batch]:
    parts: list[Batch] = []
    remaining = 0
    for item in batch:
        remaining -= len(item[1])
        if remaining < 0:
            parts.append([])
            remaining = MAX_FORWARDED_BYTES - len(item[1])
        parts[-1].append(item)
    return parts
