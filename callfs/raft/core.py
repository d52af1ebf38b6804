"""
The Raft core of one node: a state machine without I/O.

The driver feeds in messages, ticks, proposals, reads and completed writes. It then calls :meth:`Core.ready` and
handles the result until that is ``None``. The core produces output only through that method, so all inputs of one
reactor iteration result in one batch of entries and messages, and one write.

::

    core.step(sender, message); core.propose_all(commands); core.tick(); ...
    while (ready := core.ready()) is not None:
        send ready.messages           # immediately
        store ready.write             # in a thread, in order; then core.persisted(write.number)
        apply ready.committed         # in order; then core.applied(index)
        serve ready.reads             # from the local state machine, immediately
"""

from collections.abc import Sequence

from callfs.raft.election import Election
from callfs.raft.errors import Refusal
from callfs.raft.membership import Membership, MembershipChange
from callfs.raft.message_handlers import MessageHandlers
from callfs.raft.messages import Entry, Message, Sender
from callfs.raft.proposal_limits import ProposalLimits
from callfs.raft.read_index import Reads
from callfs.raft.replication import Replication
from callfs.raft.roles import Roles
from callfs.raft.state import RaftState
from callfs.raft.types import (
    PersistedState,
    Position,
    ProposeResult,
    RandomSource,
    Ready,
    Role,
    Settings,
    SnapshotMeta,
    SoftState,
    Status,
)


class Core:
    """
    The Raft state machine of one node (etcd's ``RawNode``).

    :param node_id: this node's ID.
    :param disk_id: the random ID of this node's disk.
    :param saved: the state loaded from stable storage, or a default :class:`callfs.raft.types.PersistedState` for a
        new disk.
    :param settings: timeouts in ticks, and size limits.
    :param random: the source of randomness. The same seed and inputs produce the same run.
    :raises ValueError: ``saved`` is inconsistent, for example because its log has a gap.

    The ``*_type`` class attributes exist for mutation testing. A subclass can replace a component to break one
    rule, and the simulation must detect it:

    - ``Election.uses_pre_vote``: PreVote.
    - ``Replication.own_match``: a leader counts only the durable part of its own log.
    - ``Replication.may_commit``: only entries of the current term are committed by counting replicas.
    - ``Reads.request``: ReadIndex.
    - ``Reads.knows_commit_index`` and ``Reads.is_quorum_with``: when a follower's request needs no round.

    A further rule, that votes survive a restart, is the responsibility of the storage layer.
    """

    election_type: type[Election] = Election
    replication_type: type[Replication] = Replication
    reads_type: type[Reads] = Reads

    def __init__(
        self, *, node_id: str, disk_id: str, saved: PersistedState, settings: Settings, random: RandomSource
    ) -> None:
        self._state = state = RaftState(
            node_id=node_id, disk_id=disk_id, saved=saved, settings=settings, random=random
        )
        self._replication = self.replication_type(state)
        self._reads = self.reads_type(state, self._replication)
        self._roles = Roles(
            state,
            election=self.election_type(state),
            replication=self._replication,
            reads=self._reads,
        )
        self._handlers = MessageHandlers(state, self._roles)
        self._proposal_limits = ProposalLimits(state)
        self._applying_index = saved.applied
        self._installing = False
        self._reported_soft_state: SoftState | None = None
        self._reported_membership: Membership | None = None

    @property
    def role(self) -> Role:
        """The node's current role."""
        return self._state.role

    @property
    def leader(self) -> str | None:
        """The ID of the current term's leader, if known. On the leader, this is the node's own ID."""
        return self._state.leader

    @property
    def commit_index(self) -> int:
        """The index of the last entry known to be committed."""
        return self._state.commit

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log."""
        return self._state.log.last_index

    @property
    def applied_index(self) -> int:
        """The index of the last entry that the driver reported as applied."""
        return self._state.applied

    @property
    def membership(self) -> Membership:
        """The current membership: the latest one in the log, whether or not it is committed."""
        return self._state.membership

    def ticks_until_due(self) -> int:
        """
        Return the number of the next tick that may produce output, unless another input comes first.

        The driver may delay the ticks before that one, provided that it delivers them before any other input.
        """
        return self._roles.ticks_until_due()

    # -- inputs

    def tick(self) -> None:
        """Advance the clock by one tick."""
        self._roles.tick()

    def step(self, sender: Sender, message: Message) -> None:
        """Process a message from a peer. Invalid messages are ignored and never raise an exception."""
        self._handlers.step(sender, message)

    def propose_all(self, commands: Sequence[bytes]) -> ProposeResult:
        """
        Append commands in order until one is rejected (leader only). The next :meth:`ready` sends them.

        :returns: the positions of the accepted commands, and the reason the next one was rejected: ``NOT_LEADER``,
            ``TRANSFERRING``, ``BUSY``, ``TOO_LARGE`` or ``UNWRITABLE``.
        """
        state = self._state
        count, refusal = 0, self._write_refusal()
        if refusal is None:
            count, refusal = self._proposal_limits.count_accepted(commands)
        index = state.log.last_index + 1
        if count:
            state.append_commands(commands[:count])
        return ProposeResult(state.term, index, count, refusal)

    def propose_membership(self, change: MembershipChange) -> Position | Refusal:
        """
        Propose a single-server membership change (leader only, thesis 4.1).

        :returns: the position of the membership entry, any refusal of :meth:`propose_all`, or ``NOT_YET``,
            ``CHANGE_PENDING``, ``UNCHANGED``, ``UNKNOWN_MEMBER``, ``OTHER_DISK``, ``ADDRESS_TAKEN``,
            ``LAST_VOTER`` or ``WITHOUT_MAJORITY``.
        """
        return self._write_refusal() or self._roles.changes.propose(change)

    def read(self, token: int) -> None:
        """
        Request a linearizable read on this node, in any role (ReadIndex, thesis 6.4).

        The token is returned in ``Ready.reads`` once this node has applied everything that was committed at the
        time of the request. It is returned in ``Ready.failed_reads`` if no response arrives within two election
        timeouts, or if this node loses leadership. Pending reads share one heartbeat round.
        """
        self._reads.request(token)

    def transfer_leadership(self, to: str | None) -> Refusal | None:
        """
        Start a leadership transfer (leader only, thesis 3.10). Proposals are rejected while it is in progress.

        The transfer is aborted after an election timeout. Completion is reported through ``Ready.soft_state``.

        :param to: the target voter, or ``None`` for the most up-to-date one.
        :returns: ``None`` if the transfer is in progress or the target is this node. Otherwise ``NOT_LEADER``,
            ``UNKNOWN_MEMBER``, ``NOT_A_VOTER`` or ``UNREACHABLE``.
        """
        if self._state.role is not Role.LEADER:
            return Refusal.NOT_LEADER
        return self._roles.transfer.start(to)

    def campaign(self) -> None:
        """
        Start an election without waiting for the election timeout.

        This is intended for the first node of a cluster. It has no effect on a node that cannot become leader.
        """
        if self._state.role is not Role.LEADER:
            self._roles.campaign()

    def set_writable(self, writable: bool) -> None:
        """
        Report whether this node's disk has free space.

        A node without free space rejects proposals and does not campaign. If it is the leader, it transfers
        leadership as soon as another voter is up to date, and keeps serving reads until then.

        The node still accepts entries from a leader. On a nearly full disk the write succeeds. On a full disk the
        write stays pending and is retried, and the entries are not acknowledged until it completes.
        """
        self._state.writable = writable
        if not writable and self._state.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            self._roles.become_follower(self._state.term, None)

    # -- reports from the driver

    def persisted(self, number: int) -> None:
        """Report that all writes up to and including ``number`` are durable."""
        self._state.outbox.extend(self._state.durability.persisted(number))
        self._roles.persisted()

    def applied(self, index: int) -> None:
        """Report that the state machine has applied all entries up to ``index``."""
        self._state.applied = max(self._state.applied, min(index, self._applying_index))

    def compact(self, checkpointed: int) -> None:
        """
        Compact the log, given that the state machine is durable up to index ``checkpointed``.

        Some entries are retained for slow followers (see ``keep_entries`` and ``max_log_bytes``). The compaction
        reaches the storage layer in the next write.
        """
        state, settings = self._state, self._state.settings
        index = min(checkpointed, state.applied, state.durability.index)
        if state.log.size_bytes <= settings.max_log_bytes:
            index = min(index, state.applied - settings.keep_entries)
        if index > state.log.compacted_index:
            state.compact(index)

    # -- sending snapshots

    def snapshot_sent(self, to: str, index: int) -> None:
        """Report that the peer has installed a snapshot up to ``index``."""
        progress = self._replication.peers.get(to)
        if progress is not None:
            progress.snapshot_ended(min(index, self._state.log.last_index))

    def snapshot_failed(self, to: str) -> None:
        """Report that sending a snapshot failed. Another is requested once the peer responds again."""
        progress = self._replication.peers.get(to)
        if progress is not None:
            progress.snapshot_ended(None)

    # -- receiving snapshots

    def wants_snapshot(self, meta: SnapshotMeta) -> bool:
        """Return whether the snapshot would advance this node. Call this before receiving the snapshot."""
        state = self._state
        if state.log.term_at(meta.index) == meta.term:
            state.commit = max(state.commit, meta.index)
        if meta.index > state.commit and state.role is not Role.LEADER:
            return True
        self._roles.acknowledge()
        return False

    def begin_installation(self, meta: SnapshotMeta) -> bool:
        """
        Prepare to replace the state machine with a snapshot that has been fully received and is durable.

        If this returns ``True``, no committed entries are handed out until :meth:`snapshot_installed` or
        :meth:`installation_failed` is called. The driver must apply the entries it already has before it replaces
        the state.

        :returns: ``False`` if the snapshot is no longer needed, or another one is being installed.
        """
        if self._installing or not self.wants_snapshot(meta):
            return False
        self._installing = True
        return True

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        """Report that the snapshot is durably installed. The log continues from it, and the leader is notified."""
        state = self._state
        self._installing = False
        if meta.index <= state.applied:
            return
        if meta.term > state.term:
            self._roles.become_follower(meta.term, None)
        if state.log.term_at(meta.index) == meta.term:
            state.compact(meta.index)
        else:
            state.restore(meta)
        state.commit = max(state.commit, meta.index)
        state.applied = self._applying_index = meta.index
        self._roles.snapshot_installed(meta.index)

    def installation_failed(self) -> None:
        """Report that installing the snapshot failed and the previous state is still in use."""
        self._installing = False

    # -- outputs

    def ready(self) -> Ready | None:
        """Return the pending work, or ``None``. After each batch of inputs, call this until it returns ``None``."""
        state = self._state
        self._reads.flush()
        committed = self._take_committed()
        snapshots: tuple[str, ...] = ()
        if state.role is Role.LEADER:
            # Applying entries may trigger new proposals, whose appends carry the commit index. If it does not, the
            # next call sends the commit index separately.
            snapshots = self._replication.send_appends(send_commit=not committed)
        write = state.durability.take_write(state.log, state.hard_state)
        state.outbox.extend(state.durability.take_persisted_messages())
        reads, failed_reads = self._reads.take(state.applied)
        messages = state.take_messages()
        soft_state, membership = self._changed_soft_state(), self._changed_membership()
        if not (write or messages or committed or reads or failed_reads or snapshots or soft_state or membership):
            return None
        return Ready(
            write=write,
            messages=messages,
            committed=committed,
            reads=reads,
            failed_reads=failed_reads,
            snapshots=snapshots,
            soft_state=soft_state,
            membership=membership,
        )

    def status(self) -> Status:
        """Return this node's status for operators and metrics."""
        state = self._state
        return Status(
            node_id=state.node_id,
            role=state.role,
            term=state.term,
            leader=state.leader,
            removed=state.removed,
            writable=state.writable,
            commit=state.commit,
            applied=state.applied,
            durable=state.durability.index,
            last_index=state.log.last_index,
            first_index=state.log.compacted_index + 1,
            log_bytes=state.log.size_bytes,
            leader_silent_ticks=self._roles.leader_silent_ticks,
            transferring_to=self._roles.transfer.transferee,
            refused_conflicts=state.refused_conflicts,
            membership=state.membership,
            peers=self._replication.status(),
        )

    def _write_refusal(self) -> Refusal | None:
        if self._state.role is not Role.LEADER:
            return Refusal.NOT_LEADER
        if not self._state.writable:
            return Refusal.UNWRITABLE
        return Refusal.TRANSFERRING if self._roles.transfer.transferee is not None else None

    def _take_committed(self) -> tuple[Entry, ...]:
        """
        Return the next entries to apply. They are both committed and durable on this node.

        The state machine is therefore never ahead of the local log, even after a crash.
        """
        state, limit = self._state, self._state.settings.max_apply_bytes
        stop = min(state.commit, state.durability.index)
        if self._installing or stop <= self._applying_index:
            return ()
        if state.log.bytes_between(state.applied, self._applying_index) >= limit:
            return ()
        committed = state.log.slice(self._applying_index + 1, stop, limit)
        self._applying_index = committed[-1].index
        return committed

    def _changed_soft_state(self) -> SoftState | None:
        state = self._state
        soft_state = SoftState(state.role, state.term, state.leader, state.removed)
        if soft_state == self._reported_soft_state:
            return None
        self._reported_soft_state = soft_state
        return soft_state

    def _changed_membership(self) -> Membership | None:
        membership = self._state.membership
        if membership is self._reported_membership:
            return None
        self._reported_membership = membership
        return membership
