"""
The rules by which upgraded nodes agree on one migrated copy of the state. They do no I/O.

This is single-decree Paxos with Raft's rule for votes. Every node polls the others' :class:`Status`, and takes the
step that :func:`next_step` returns. A status may be stale, because each fact in it is durable before it is shown.

1. A node *stands* once a majority of the voters is upgraded and none of those ranks above it. It prepares its copy
   first, so that a migration which fails has changed nothing.
2. A node *votes* for a higher ballot whose candidate ranks at least as high as itself. A winner therefore has every
   entry that the old cluster has committed, and any copy that an earlier ballot may have chosen.
3. The winner *accepts* its own copy. The others download and accept it, unless they have voted for a later ballot.
4. The copy is *chosen* once a majority has accepted it in one ballot. Its holders start the new log from it. Any
   other node starts with an empty log, and gets an ordinary snapshot.

A node stores nothing before its first vote, so until then the old version can still use its files. Afterwards,
the old version refuses them. The old cluster can then commit nothing, because a majority has left it.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from callfs.raft.election import is_voter
from callfs.raft.membership import NO_MEMBERSHIP, Membership
from callfs.raft.messages import Count
from callfs.raft.quorum import majority
from callfs.raft.types import SnapshotMeta


class Ballot(NamedTuple):
    """One attempt to choose a copy. Ballots are ordered, and no two nodes use the same one."""

    number: Count
    node_id: str


NO_BALLOT = Ballot(0, "")

UNKNOWN_COPY = ""
"""The value of ``Status.chosen`` on a node that has joined the cluster after its takeover."""


class Copy(msgspec.Struct, frozen=True):
    """
    A migrated state on a node's disk.

    :param id: the random ID that its first holder gave it.
    :param meta: its position, which is beyond the end of the old log.
    :param size: the size of this node's file.
    :param sha256: the digest of this node's file. It differs between holders if one has repaired inline content.
    """

    id: str
    meta: SnapshotMeta
    size: Count
    sha256: bytes


class Status(msgspec.Struct, frozen=True):
    """
    A node's part in the takeover.

    :param log_end: the term and the index of the last entry in its old log.
    :param membership: the latest membership in its old log, or that of the copy once it has accepted one.
    :param committed: the term and the index of the last entry in its old log that it knows to be committed.
    :param vote: the highest ballot that it has voted for or accepted. It accepts no lower one.
    :param accepted: the ballot in which it has accepted ``copy``.
    :param copy: the copy that it has accepted, or has prepared for its own ballot.
    :param copy_end: the term and the index of the copy that it has accepted, or knows to be chosen.
    :param chosen: the ID of the chosen copy, once it knows that there is one. It then holds that copy or none.
    :param can_stand: the result of :func:`can_stand`. It affects only who stands, so it need not be durable.
    """

    node_id: str
    disk_id: str
    log_end: tuple[Count, Count] = (0, 0)
    membership: Membership = NO_MEMBERSHIP
    committed: tuple[Count, Count] = (0, 0)
    vote: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    copy: Copy | None = None
    copy_end: tuple[Count, Count] | None = None
    chosen: str | None = None
    can_stand: bool = False

    @property
    def rank(self) -> tuple[Ballot, tuple[int, int]]:
        """The order in which nodes are up to date. An accepted copy takes the place of the old log."""
        return self.accepted, self.log_end if self.accepted == NO_BALLOT else (0, 0)


class Prepare(NamedTuple):
    """The step that migrates a copy of this node's state."""


class Download(NamedTuple):
    """The step that fetches the copy of a peer."""

    holder: Status


type Step = Status | Prepare | Download
"""A status must be stored durably before it is shown. The other steps produce a spare copy."""


def missing_voters(own: Status, peers: Sequence[Status]) -> list[str]:
    """Return the voters that have not answered, unless the others are a majority."""
    if _has_majority(own, peers, lambda _: True):
        return []
    present = {each.node_id for each in (own, *peers) if is_voter(own.membership, each.node_id, each.disk_id)}
    return [name for name in own.membership.voters if name not in present]


def outdated_peers(own: Status, peers: Sequence[Status]) -> list[str]:
    """
    Return the peers whose copy lacks an entry that this node knows to be committed. It must not follow those.

    This happens only if a majority has returned to the old version after a takeover, from copies of their disks.
    """
    term, index = own.committed
    return [each.node_id for each in peers if (end := each.copy_end) and (end[0] < term or end[1] <= index)]


def can_stand(own: Status, peers: Sequence[Status]) -> bool:
    """Return whether a majority of the voters would vote for this node."""
    return _has_majority(own, peers, lambda each: each.rank <= own.rank)


def next_step(own: Status, peers: Sequence[Status], spare: Copy | None) -> Step | None:
    """
    Return what a node that knows of no chosen copy does next, or ``None`` if it waits.

    :param peers: the latest statuses of the upgraded nodes that it can reach.
    :param spare: a copy that it has just downloaded. A copy that it has just prepared is in ``own.copy``.
    """
    if decided := [each for each in peers if each.chosen is not None]:
        source = max(decided, key=lambda each: each.chosen != UNKNOWN_COPY)
        return replace(
            own, chosen=source.chosen, copy=_find(source.chosen, own.copy, spare), copy_end=source.copy_end
        )
    if own.accepted != NO_BALLOT and _has_majority(own, peers, lambda each: each.accepted == own.accepted):
        assert own.copy is not None
        return replace(own, chosen=own.copy.id)
    holder = max(peers, key=lambda each: each.accepted, default=own)
    if holder.accepted > own.accepted and holder.accepted >= own.vote:
        return _accept(own, holder, spare)
    is_candidate = own.vote.node_id == own.node_id and own.accepted < own.vote
    if is_candidate and _has_majority(own, peers, lambda each: each.vote == own.vote):
        assert own.copy is not None
        return _with_accepted(own, own.vote, own.copy)
    return _vote_or_stand(own, peers)


def _accept(own: Status, holder: Status, spare: Copy | None) -> Step:
    assert holder.copy is not None
    if (copy := _find(holder.copy.id, own.copy, spare)) is None:
        return Download(holder)
    return _with_accepted(own, holder.accepted, copy)


def _with_accepted(own: Status, ballot: Ballot, copy: Copy) -> Status:
    end = copy.meta.term, copy.meta.index
    return replace(own, vote=ballot, accepted=ballot, copy=copy, copy_end=end, membership=copy.meta.membership)


def _vote_or_stand(own: Status, peers: Sequence[Status]) -> Step | None:
    latest = max(each.vote for each in (own, *peers))
    able = [each for each in (own, *peers) if each.can_stand]
    candidate = next((each for each in able if each.node_id == latest.node_id and each.vote == latest), None)
    if candidate is not None and candidate.rank >= own.rank:
        return replace(own, vote=latest) if latest > own.vote else None
    if max(able, key=lambda each: (each.rank, each.node_id), default=None) is not own:
        return None
    return Prepare() if own.copy is None else replace(own, vote=Ballot(latest.number + 1, own.node_id))


def _has_majority(own: Status, peers: Sequence[Status], agrees: Callable[[Status], bool]) -> bool:
    """Return whether most voters agree. Learners, and members on another disk than their own, do not count."""
    voters = [each for each in (own, *peers) if is_voter(own.membership, each.node_id, each.disk_id)]
    return sum(map(agrees, voters)) >= majority(len(own.membership.voters))


def _find(copy_id: str | None, *copies: Copy | None) -> Copy | None:
    return next((each for each in copies if each is not None and each.id == copy_id), None)
