"""Reasons the core rejects a proposal."""

from __future__ import annotations

import enum


class Refusal(enum.Enum):
    """The reason a proposal was rejected. A rejected proposal is not added to the log."""

    NOT_LEADER = "not_leader"
    """This node is not the leader. :attr:`callfs.raft.core.Core.leader` names the leader, if it is known."""
    TRANSFERRING = "transferring"
    """A leadership transfer is in progress."""
    BUSY = "busy"
    """The uncommitted entries or the in-memory log have reached their size limit."""
    TOO_LARGE = "too_large"
    """The command does not fit in one message."""
    UNWRITABLE = "unwritable"
    """This node's disk is full."""
    NOT_YET = "not_yet"
    """The leader has not committed an entry in its current term yet (the 2015 correction to thesis 4.1)."""
    CHANGE_PENDING = "change_pending"
    """The previous membership change is not committed yet."""
    UNCHANGED = "unchanged"
    """The change would leave the membership as it is."""
    UNKNOWN_MEMBER = "unknown_member"
    """The node is not a member."""
    OTHER_DISK = "other_disk"
    """A member with that ID joined with a different disk, and must be removed first."""
    ADDRESS_TAKEN = "address_taken"
    """Another member already uses that Raft address."""
    LAST_VOTER = "last_voter"
    """The node is the only voter."""
    TOO_OLD = "too_old"
    """The node does not support the cluster's version, and the log may already contain entries of that version."""
    WITHOUT_MAJORITY = "without_majority"
    """Too few of the remaining voters were recently active to commit anything, including this change."""
    NOT_A_VOTER = "not_a_voter"
    """The node is a learner, and a learner cannot become leader."""
    UNREACHABLE = "unreachable"
    """The node has not responded within an election timeout, or is running on a different disk."""
