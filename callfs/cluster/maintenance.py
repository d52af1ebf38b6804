"""A node's periodic work: compacting the log, announcing its addresses, and reporting its status."""

from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.cluster.interfaces import ChangeRefused, PeerIdentity, StateUnusable
from callfs.cluster.metrics import ClusterObserver
from callfs.cluster.rpc_messages import Announce, PeerMoved
from callfs.cluster.settings import ClusterSettings
from callfs.errors import InsufficientStorage
from callfs.raft.core import Core
from callfs.raft.types import Status
from callfs.runtime.deferreds import Signal

_NOT_A_MEMBER_SECONDS = 5.0
_STATUS_SECONDS = 1.0
_ANNOUNCE_SECONDS = 1.0
_IDLE_ENTRY_SECONDS = 15.0
_IDLE_INTERVALS = 10


class Maintenance:
    """
    The scheduler for a node's periodic work.

    :param identity: returns this node's current identity.
    :param compact: makes the state durable and compacts the log.
    :param moved_peers: returns the members that are connected at a different address than the membership records,
        with that address.
    :param announce: sends the leader this node's addresses, or the new address of a member that has moved.
    """

    _log = Logger()

    def __init__(
        self,
        core: Core,
        settings: ClusterSettings,
        clock: IReactorTime,
        *,
        identity: Callable[[], PeerIdentity],
        compact: Callable[[], Deferred[None]],
        moved_peers: Callable[[], Mapping[str, str]],
        announce: Callable[[Announce | PeerMoved], Deferred[Any]],
        observer: ClusterObserver,
    ) -> None:
        self._core = core
        self._settings = settings
        self._max_log_bytes = settings.core_settings().max_log_bytes
        self._clock = clock
        self._identity = identity
        self._compact = compact
        self._moved_peers = moved_peers
        self._announce = announce
        self._observer = observer
        self._compacted_at = clock.seconds()
        self._compacted_index = core.status().first_index - 1
        self._is_compacting = False
        self._compaction_finished = Signal()
        self._announcing = False
        self._reporting_moved = False
        self._refusal = ""
        self._wrong_disks: set[str] = set()
        self._not_a_member_seconds = 0.0
        self._reported_at = self._announced_at = clock.seconds()

    def run_due(self, halt: Callable[[str], None]) -> None:
        """Run the tasks that are due. This is called frequently."""
        status = self._core.status()
        now = self._clock.seconds()
        if self._is_compaction_due(status, now):
            self._start_compaction(status, now, halt)
        if now - self._reported_at >= _STATUS_SECONDS:
            self._reported_at = now
            self._observer.raft_status(status, status.leader_silent_ticks * self._settings.tick_seconds)
            self._report_wrong_disks(status)
            self._report_not_a_member(status)
        if now - self._announced_at >= _ANNOUNCE_SECONDS and not self._announcing:
            self._announced_at = now
            self._announce_if_due(status)
            self._report_moved_peers(status)

    def wait_idle(self) -> Deferred[None]:
        """Return a Deferred that fires when no compaction is in progress."""
        return self._compaction_finished.wait() if self._is_compacting else succeed(None)

    def _report_wrong_disks(self, status: Status) -> None:
        wrong_disks = {peer.node_id for peer in status.peers if peer.other_disk}
        for node_id in sorted(wrong_disks - self._wrong_disks):
            self._observer.error("raft", "other_disk")
            self._log.error(
                "node {node} is not running on the disk it joined with, or has lost entries it acknowledged, so "
                "it doesn't count toward a quorum: if its data was lost or restored, remove it ('callfs cluster "
                "remove {node}'), empty its raft.data_dir, and join it again ('callfs cluster join' on that node)",
                event="raft_other_disk",
                node=node_id,
            )
        self._wrong_disks = wrong_disks

    def _report_not_a_member(self, status: Status) -> None:
        """
        Warn if a leader is in contact with this node, but the membership does not list the node with its disk.

        A node that is still receiving its first snapshot triggers the same warning.
        """
        own, member = self._identity(), status.membership.get(self._settings.node_id)
        if status.leader is None or (member is not None and member.disk_id == own.disk_id):
            self._not_a_member_seconds = 0.0
            return
        self._not_a_member_seconds += _STATUS_SECONDS
        if self._not_a_member_seconds == _NOT_A_MEMBER_SECONDS:
            self._observer.error("raft", "no_member")
            self._log.warn(
                "the cluster led by {leader} has not sent this node a membership that includes it and its disk. "
                "Unless the node is still joining, its data was lost or restored, and it doesn't count toward a "
                "quorum: remove it ('callfs cluster remove {node}'), empty its raft.data_dir, and join it again "
                "('callfs cluster join')",
                event="raft_no_member",
                leader=status.leader,
                node=self._settings.node_id,
            )

    def _is_compaction_due(self, status: Status, now: float) -> bool:
        new_entries = status.applied - self._compacted_index
        if self._is_compacting or new_entries <= 0:
            return False
        settings, seconds = self._settings, now - self._compacted_at
        # A checkpoint writes more than the few entries with which idle nodes show that they are alive.
        is_idle = new_entries * _IDLE_ENTRY_SECONDS <= seconds * len(status.membership.members)
        return (
            new_entries >= settings.snapshot_threshold
            or seconds >= settings.snapshot_interval_seconds * (_IDLE_INTERVALS if is_idle else 1)
            or status.log_bytes > self._max_log_bytes
        )

    def _start_compaction(self, status: Status, now: float, halt: Callable[[str], None]) -> None:
        self._compacted_at = now
        self._compacted_index = status.applied

        def failed(failure: Failure) -> None:
            if failure.check(InsufficientStorage):
                self._log.warn(
                    "no space to checkpoint the state machine: the log was not compacted", event="raft_cut_failed"
                )
            elif failure.check(StateUnusable):
                halt(f"can't checkpoint the raft state machine: {failure.value}")
            else:
                self._log.failure("checkpointing the state machine failed", failure, event="raft_cut_failed")
                halt("can't checkpoint the raft state machine: see the log")

        def finished(_: None) -> None:
            self._is_compacting = False
            self._compaction_finished.fire()

        self._is_compacting = True
        self._compact().addErrback(failed).addCallback(finished)

    def _announce_if_due(self, status: Status) -> None:
        """Announce this node's addresses if they differ from those in the membership."""
        own, member = self._identity(), status.membership.get(self._settings.node_id)
        if member is None or member.disk_id != own.disk_id or status.leader is None:
            return
        endpoint = own.api_endpoint or member.api_endpoint
        if (member.raft_address, member.api_endpoint) == (own.raft_address, endpoint):
            return
        self._announcing = True

        def finished(result: object) -> None:
            self._announcing = False
            if isinstance(result, Failure):
                self._announcement_refused(result)

        self._announce(Announce(own.raft_address, endpoint)).addBoth(finished)

    def _announcement_refused(self, failure: Failure) -> None:
        error = failure.value
        if isinstance(error, ChangeRefused) and error.message != self._refusal:
            self._refusal = error.message
            self._log.warn(
                "the cluster rejected this node's addresses: {reason}. Check raft.advertise_addr",
                event="raft_addresses_refused",
                reason=error.message,
            )
        else:
            self._log.debug("couldn't announce this node's addresses: {error}", error=str(error))

    def _report_moved_peers(self, status: Status) -> None:
        """
        Report the addresses of members that have moved to the leader, which may be unable to find them itself.
        """
        if self._reporting_moved or status.leader in (None, self._settings.node_id):
            return
        requests = [self._announce(PeerMoved(*moved)) for moved in self._moved_peers().items()]
        if not requests:
            return
        self._reporting_moved = True

        def finished(_: object) -> None:
            self._reporting_moved = False

        DeferredList(requests, consumeErrors=True).addBoth(finished)
