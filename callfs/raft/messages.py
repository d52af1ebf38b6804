"""
The messages exchanged between nodes, and the log entries they carry.

All messages are frozen values with a fixed MessagePack encoding: an array with a numeric type tag.
``msgspec.msgpack.Decoder(Message)`` is therefore the complete parser. Anything it accepts can be passed to
:meth:`callfs.raft.core.Core.step`, which ignores invalid messages.

Terms and log indexes start at 1, and 0 means "before the first". Entries are numerous and cannot form reference
cycles, so they are excluded from Python's garbage collector (``gc=False``, as for similar structs elsewhere).
"""

import enum
from typing import Annotated

import msgspec

type Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
"""A term, index or counter. It fits in a signed 64-bit column with headroom for additions."""


class EntryKind(enum.IntEnum):
    """The kind of a log entry."""

    NOOP = 0
    """The first entry of a leader's term. It has no effect on the state machine."""
    COMMAND = 1
    """A command for the state machine, which is opaque to Raft."""
    MEMBERSHIP = 2
    """
    A complete :class:`callfs.raft.membership.Membership`. It takes effect as soon as it is appended (thesis 4.1).
    """


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    A log entry.

    :param term: the term of the leader that created the entry.
    :param data: the command, an encoded membership, or nothing for a no-op.
    """

    index: Count
    term: Count
    kind: EntryKind
    data: bytes


class Append(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """
    The AppendEntries request (thesis figure 3.1). Without entries, it probes where the logs match.

    :param previous_index: the index of the entry that immediately precedes ``entries``.
    :param commit: the leader's commit index.
    """

    term: Count
    previous_index: Count
    previous_term: Count
    commit: Count
    entries: tuple[Entry, ...]


class AppendResponse(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """
    An acknowledgment that the sender's log durably matches the leader's up to ``match``.

    If its term is higher than the receiver's, it only announces the newer term.
    """

    term: Count
    match: Count


class AppendRejection(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """
    A report that the sender's log lacks the entry that precedes an :class:`Append` (end of thesis 3.3).

    :param previous_index: the ``previous_index`` of the rejected append.
    :param conflict_term: the term of the sender's entry at that index, or 0 if its log is too short.
    :param conflict_index: the sender's first index of that term, or its last index plus one if its log is too
        short.
    """

    term: Count
    previous_index: Count
    conflict_term: Count
    conflict_index: Count


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """
    A message that asserts leadership and carries the commit index.

    :param commit: the leader's commit index. It applies only to entries known to match the leader's log.
    :param round: a counter that starts at 1. A response confirms leadership for all reads that were pending when
        the round was sent. Round 0 only carries the commit index and gets no response.
    """

    term: Count
    commit: Count
    round: Count


class HeartbeatResponse(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """
    A confirmation that the sender follows this term's leader and has seen the given round.

    :param quorum_index: the index up to which the sender knows that its log matches the leader's. A restart during
        the term resets it to 0, although the leader still has the old match index. The sender cannot advance its
        commit index until the leader confirms the match again.
    """

    term: Count
    round: Count
    quorum_index: Count | None = None


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """
    The RequestVote request (thesis 3.4), or its PreVote variant (thesis 9.6).

    :param term: the candidate's term. In a PreVote, the term it would campaign in.
    :param pre_vote: whether this is a PreVote, which changes no term or vote.
    :param forced: whether the election is part of a leadership transfer (thesis 3.10). If so, voters grant the vote
        even though the old leader is active.
    """

    term: Count
    last_index: Count
    last_term: Count
    pre_vote: bool
    forced: bool


class VoteResponse(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """
    The response to a :class:`VoteRequest`.

    :param term: the voter's term. For a granted PreVote, the term of the request.
    """

    term: Count
    granted: bool
    pre_vote: bool


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """
    A follower's request for the index it must apply before it can serve a linearizable read (thesis 6.4).

    :param context: the follower's ID for the batch of reads that wait for the response. It is never reused.
    """

    term: Count
    context: Count


class ReadIndexResponse(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """The leader's confirmation that the reads identified by ``context`` are safe once ``index`` is applied."""

    term: Count
    context: Count
    index: Count


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """A request to start an election immediately, as part of a leadership transfer (thesis 3.10)."""

    term: Count


class Removed(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """
    A notification that the receiver is no longer a member.

    :param index: the index of the committed membership entry that excludes the receiver.
    """

    term: Count
    index: Count


Message = (
    Append
    | AppendResponse
    | AppendRejection
    | Heartbeat
    | HeartbeatResponse
    | VoteRequest
    | VoteResponse
    | ReadIndexRequest
    | ReadIndexResponse
    | TimeoutNow
    | Removed
)


class Sender(msgspec.Struct, frozen=True):
    """
    The sender of a message, as authenticated by the transport.

    :param disk_id: the random ID of the node's disk. A member's responses count only if this is the disk it joined
        with.
    """

    node_id: str
    disk_id: str


class Outgoing(msgspec.Struct, frozen=True):
    """A message addressed to a node. It may be lost, duplicated, delayed or reordered."""

    to: str
    message: Message
