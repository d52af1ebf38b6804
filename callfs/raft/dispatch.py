"""Protocol tables: the action for each message type and role, and the handling of older and newer terms."""

import enum
from collections.abc import Mapping

from callfs.raft.messages import (
    Append,
    AppendRejection,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from callfs.raft.types import Role


class MessageAction(enum.Enum):
    """The action a node takes for a message of its current term."""

    IGNORE = enum.auto()
    APPEND = enum.auto()
    HEARTBEAT = enum.auto()
    UPDATE_PROGRESS = enum.auto()
    BACKTRACK = enum.auto()
    CONFIRM_ROUND = enum.auto()
    VOTE = enum.auto()
    COUNT_VOTE = enum.auto()
    CONFIRM_READ = enum.auto()
    SERVE_READS = enum.auto()
    CAMPAIGN = enum.auto()


class OnNewerTerm(enum.Enum):
    """The first step a node takes for a message with a newer term."""

    FOLLOW_SENDER = enum.auto()
    """Become a follower of the sender, which is the leader of that term."""
    BECOME_FOLLOWER = enum.auto()
    """Become a follower in that term, with no known leader."""
    BECOME_FOLLOWER_UNLESS_LEADER_ACTIVE = enum.auto()
    """
    Like ``BECOME_FOLLOWER``, but ignore the message if there is an active leader (CheckQuorum, thesis 4.2.3, 6.2).
    """
    KEEP_TERM_UNLESS_LEADER_ACTIVE = enum.auto()
    """Keep the current term, and ignore the message if there is an active leader (PreVote, thesis 9.6)."""
    KEEP_TERM = enum.auto()
    """Keep the current term, because a granted PreVote refers to a term that may never begin."""


class OnOlderTerm(enum.Enum):
    """A node's response to a message with an older term."""

    IGNORE = enum.auto()
    SEND_TERM = enum.auto()
    """Respond with the current term, so that the stale leader steps down."""
    REJECT_VOTE = enum.auto()
    """Reject the vote request, and report the current term."""


def _in_every_role(action: MessageAction) -> Mapping[Role, MessageAction]:
    return dict.fromkeys(Role, action)


def _in_roles(*roles: Role, action: MessageAction) -> Mapping[Role, MessageAction]:
    return {role: action if role in roles else MessageAction.IGNORE for role in Role}


_NOT_LEADER = (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE)

HANDLERS: Mapping[type[Message], Mapping[Role, MessageAction]] = {
    Append: _in_roles(*_NOT_LEADER, action=MessageAction.APPEND),
    Heartbeat: _in_roles(*_NOT_LEADER, action=MessageAction.HEARTBEAT),
    AppendResponse: _in_roles(Role.LEADER, action=MessageAction.UPDATE_PROGRESS),
    AppendRejection: _in_roles(Role.LEADER, action=MessageAction.BACKTRACK),
    HeartbeatResponse: _in_roles(Role.LEADER, action=MessageAction.CONFIRM_ROUND),
    VoteRequest: _in_every_role(MessageAction.VOTE),
    VoteResponse: _in_roles(Role.PRE_CANDIDATE, Role.CANDIDATE, action=MessageAction.COUNT_VOTE),
    ReadIndexRequest: _in_roles(Role.LEADER, action=MessageAction.CONFIRM_READ),
    ReadIndexResponse: _in_roles(Role.FOLLOWER, action=MessageAction.SERVE_READS),
    TimeoutNow: _in_roles(Role.FOLLOWER, action=MessageAction.CAMPAIGN),
}


def on_newer_term(message: Message) -> OnNewerTerm:
    """Return the first step to take for a message with a newer term."""
    match message:
        case VoteResponse(pre_vote=True, granted=True):
            return OnNewerTerm.KEEP_TERM
        case VoteRequest(pre_vote=True):
            return OnNewerTerm.KEEP_TERM_UNLESS_LEADER_ACTIVE
        case VoteRequest(forced=False):
            return OnNewerTerm.BECOME_FOLLOWER_UNLESS_LEADER_ACTIVE
        case Append() | Heartbeat():
            return OnNewerTerm.FOLLOW_SENDER
        case _:
            return OnNewerTerm.BECOME_FOLLOWER


def on_older_term(message: Message) -> OnOlderTerm:
    """Return how to respond to a message with an older term."""
    match message:
        case Append() | Heartbeat():
            return OnOlderTerm.SEND_TERM
        case VoteRequest():
            return OnOlderTerm.REJECT_VOTE
        case _:
            return OnOlderTerm.IGNORE
