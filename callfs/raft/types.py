"""The input and output types of the core."""

import enum
from typing import Protocol

import msgspec

from callfs.raft.errors import Refusal
from callfs.raft.membership import NO_DISK, NO_MEMBERSHIP, Member, Membership
from callfs.raft.messages import Count, Entry, EntryKind, Outgoing


class RandomSource(Protocol):
    """
    A source of random numbers, such as :class:`random.Random`.

    It must not repeat its sequence after a restart, because the numbers distinguish stale responses from current
    ones.
    """

    def randrange(self, start: int, stop: int) -> int:
        """Return an integer in the range [``start``, ``stop``)."""


MAX_LOG_BYTES = 128 * 2**20


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """
    The settings of a core. They should be the same on all nodes, but correctness does not depend on that.

    :param election_ticks: the minimum election timeout. The actual timeout is randomized up to twice this value.
    :param heartbeat_ticks: the heartbeat interval, at most a third of ``election_ticks``.
    :param idle_heartbeat_ticks: a longer heartbeat interval, with the same limit, for a leader whose followers all
        respond and are up to date.
    :param max_inflight: the maximum number of in-flight appends per follower.
    :param max_inflight_bytes: the maximum total size of the in-flight appends per follower.
    :param max_batch_bytes: the maximum size of one append. A single larger entry is still sent.
    :param max_apply_bytes: the maximum size of the committed entries handed out to be applied at one time.
    :param max_entry_bytes: the maximum size of one command. It must fit in a transport message with headroom.
    :param max_uncommitted_bytes: the size of uncommitted entries above which proposals are rejected as busy.
    :param max_log_bytes: the size of the in-memory log above which compaction retains no entries for slow
        followers. Above twice this size, no entries are accepted until the log is compacted.
    :param keep_entries: the number of entries that compaction retains for slow followers.
    :param promotion_lag: the maximum number of entries a learner may lag behind and still be promoted to voter.
    """

    election_ticks: int = 10
    heartbeat_ticks: int = 1
    idle_heartbeat_ticks: int = 0
    max_inflight: int = 256
    max_inflight_bytes: int = 16 * 2**20
    max_batch_bytes: int = 2**20
    max_apply_bytes: int = 4 * 2**20
    max_entry_bytes: int = 8 * 2**20
    max_uncommitted_bytes: int = 64 * 2**20
    max_log_bytes: int = MAX_LOG_BYTES
    keep_entries: int = 4096
    promotion_lag: int = 64


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """
    The state that must survive a restart: the term, the vote and the commit index.

    :param vote: the node voted for in ``term``, or ``None``.
    :param commit: the commit index. It may be stale, because it is only written along with other changes.
    """

    term: Count
    vote: str | None
    commit: Count


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True):
    """
    The metadata of a snapshot, which contains the effect of all entries up to ``index``.

    :param index: the index of the last included entry.
    :param term: the term of that entry.
    :param membership: the membership in effect at that entry.
    """

    index: Count
    term: Count
    membership: Membership


class PersistedState(msgspec.Struct, frozen=True, kw_only=True):
    """
    The durable state that a node starts from.

    :param point: the compaction point. Entries up to and including it have been discarded.
    :param entries: the consecutive entries after the compaction point.
    :param applied: the state machine's applied index, between the compaction point and the last entry (see
        :func:`reconcile_with_state`).
    :param log_is_stale: whether the stored log differs from ``entries`` and must be discarded in favor of
        ``point``.
    """

    hard_state: HardState = HardState(0, None, 0)
    point: SnapshotMeta = SnapshotMeta(0, 0, NO_MEMBERSHIP)
    entries: tuple[Entry, ...] = ()
    applied: int = 0
    log_is_stale: bool = False


class Write(msgspec.Struct, frozen=True, kw_only=True):
    """
    An atomic write to stable storage. Writes must become durable in the order of ``number``.

    Apply the fields in this order: ``discard_log``, ``point``, ``entries``, ``hard_state``. Consecutive writes may
    share one transaction. Report completion with :meth:`callfs.raft.core.Core.persisted`.

    :param number: a sequence number that starts at 1.
    :param discard_log: whether to delete all stored entries.
    :param point: a new compaction point. Store it, and delete the stored entries up to its index.
    :param entries: consecutive entries to append. First delete any stored entries at or after the first one's
        index.
    :param hard_state: the new hard state, or ``None`` to keep the stored one.
    """

    number: int
    discard_log: bool = False
    point: SnapshotMeta | None = None
    entries: tuple[Entry, ...] = ()
    hard_state: HardState | None = None


class Role(enum.Enum):
    """The role of a node (thesis 3.3, 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Position(msgspec.Struct, frozen=True, gc=False):
    """
    The position of a proposal in the log.

    The proposal succeeded if the entry committed at ``index`` has this term. It was lost if that entry has another
    term.
    """

    term: int
    index: int


class ProposeResult(msgspec.Struct, frozen=True):
    """
    The result of a batch of proposals. The first ``count`` commands were appended at consecutive indexes.

    :param index: the index of the first command. It is meaningless if ``count`` is 0.
    :param refusal: the reason the next command was rejected, or ``None`` if all were accepted.
    """

    term: int
    index: int
    count: int
    refusal: Refusal | None


class SoftState(msgspec.Struct, frozen=True):
    """
    The volatile state reported to observers: role, term and leader.

    :param leader: the leader of ``term``, if known.
    :param removed: whether a leader reported that this node is no longer a member. A removed node does not
        campaign.
    """

    role: Role
    term: int
    leader: str | None
    removed: bool


class SafeRead(msgspec.Struct, frozen=True):
    """
    A read that can now be served from the local state machine.

    :param token: the token passed to :meth:`callfs.raft.core.Core.read`.
    :param index: the read index, which has been applied.
    """

    token: int
    index: int


class Ready(msgspec.Struct, frozen=True, kw_only=True):
    """
    The work the driver must do next. Each item is returned only once.

    :param write: the write to make durable, after all earlier writes.
    :param messages: messages that may be sent immediately, before the write completes. Messages that depend on
        durable state are returned only after :meth:`callfs.raft.core.Core.persisted`.
    :param committed: entries to apply in order, all durable on this node. No-ops and memberships are included
        because they advance the applied index.
    :param reads: reads that can be served now.
    :param failed_reads: the tokens of reads that got no response. They are safe to retry.
    :param snapshots: the nodes that need a snapshot. The driver streams one to each and then calls
        ``snapshot_sent`` or ``snapshot_failed``. The requests are obsolete once this node loses leadership.
    :param soft_state: the new soft state, if it changed.
    :param membership: the new membership, if it changed. It determines the peers to connect to, and may be
        uncommitted.
    """

    write: Write | None = None
    messages: tuple[Outgoing, ...] = ()
    committed: tuple[Entry, ...] = ()
    reads: tuple[SafeRead, ...] = ()
    failed_reads: tuple[int, ...] = ()
    snapshots: tuple[str, ...] = ()
    soft_state: SoftState | None = None
    membership: Membership | None = None


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """
    The leader's view of a follower's progress.

    :param state: ``probe``, ``replicate`` or ``snapshot``.
    :param match: the index up to which the follower has durably replicated the log.
    :param silent_ticks: the number of ticks since the follower's last message.
    :param other_disk: whether the follower's disk differs from the one it joined with, or was rolled back. If so,
        the follower does not count toward a quorum.
    """

    node_id: str
    voter: bool
    state: str
    match: int
    next_index: int
    inflight: int
    silent_ticks: int
    other_disk: bool


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """
    The full status of a node, for metrics and ``cluster status``.

    :param durable: the index of the last durable entry in the local log.
    :param leader_silent_ticks: the number of ticks since the leader's last message, or 0 on the leader.
    :param refused_conflicts: the number of appends that conflicted with locally committed entries. Any value above
        0 means that a node has lost or forged data.
    :param peers: the followers, sorted by ID. This is empty except on the leader.
    """

    node_id: str
    role: Role
    term: int
    leader: str | None
    removed: bool
    writable: bool
    commit: int
    applied: int
    durable: int
    last_index: int
    first_index: int
    log_bytes: int
    leader_silent_ticks: int
    transferring_to: str | None
    refused_conflicts: int
    membership: Membership
    peers: tuple[PeerStatus, ...]

    @property
    def rejected_members(self) -> list[Member]:
        """The members whose disk does not count. All nodes know of a rollback; only the leader sees a new disk."""
        seen = {peer.node_id for peer in self.peers if peer.other_disk}
        return [each for each in self.membership.members if each.node_id in seen or each.disk_id == NO_DISK]


def bootstrap_write(membership: Membership) -> Write:
    """
    Return the first write of a new cluster: one entry that holds the initial membership.

    All nodes that store this write belong to the same cluster. Other nodes receive the entry through replication.

    :param membership: the initial membership, with a cluster ID and at least one voter.
    :raises ValueError: the membership has no cluster ID or no voter.
    """
    if not membership.cluster_id or not membership.voters:
        raise ValueError("a new cluster requires an ID and at least one voter")
    entry = Entry(1, 1, EntryKind.MEMBERSHIP, msgspec.msgpack.encode(membership))
    return Write(number=0, entries=(entry,), hard_state=HardState(1, None, 1))


def reconcile_with_state(saved: PersistedState, state: SnapshotMeta) -> PersistedState:
    """
    Reconcile the persisted log with the state machine's applied index.

    A snapshot installed shortly before a crash may be ahead of the log. The remaining log is then obsolete, and the
    snapshot replaces it. The storage layer must record that before any other write, so the core issues that write
    first.

    :param state: the last entry in the state machine's file, and the membership in effect at that entry.
    :raises ValueError: the state machine is behind the compaction point, so the entries in between are missing.
    """
    if state.index < saved.point.index:
        raise ValueError(f"the applied index is {state.index}, but the log begins after {saved.point.index}")
    if state.index == saved.point.index or _has_entry(saved.entries, state.index, state.term):
        return msgspec.structs.replace(saved, applied=state.index)
    stored = saved.hard_state
    newer = state.term > stored.term
    return PersistedState(
        hard_state=HardState(state.term, None, state.index)
        if newer
        else HardState(stored.term, stored.vote, state.index),
        point=state,
        applied=state.index,
        log_is_stale=True,
    )


def _has_entry(entries: tuple[Entry, ...], index: int, term: int) -> bool:
    if not entries or not entries[0].index <= index <= entries[-1].index:
        return False
    return entries[index - entries[0].index].term == term
