"""Cluster membership and single-server membership changes (thesis 4.1)."""

from collections.abc import Iterable

import msgspec

from callfs.raft.errors import Refusal
from callfs.raft.messages import Entry, EntryKind


class Member(msgspec.Struct, frozen=True, array_like=True):
    """
    A member of the cluster.

    :param disk_id: the random ID of the disk the node joined with. On any other disk, the node does not vote or
        count toward a quorum.
    :param raft_address: the ``host:port`` that peers connect to.
    :param api_endpoint: the URL of the node's API, or an empty string if unknown.
    :param voter: ``False`` for a learner, which receives the log but does not count toward a quorum.
    """

    node_id: str
    disk_id: str
    raft_address: str
    api_endpoint: str
    voter: bool


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """
    The members of a cluster (a "configuration" in the thesis).

    :param cluster_id: the cluster's random ID. It is empty on a node that has not joined a cluster yet.
    :param members: the members, sorted by node ID.
    """

    cluster_id: str
    members: tuple[Member, ...]

    @property
    def voters(self) -> tuple[str, ...]:
        """The IDs of the voters."""
        return tuple(member.node_id for member in self.members if member.voter)

    def get(self, node_id: str) -> Member | None:
        """Return the member with the given ID, or ``None``."""
        return next((member for member in self.members if member.node_id == node_id), None)


NO_MEMBERSHIP = Membership("", ())
"""The membership of a node that has not joined a cluster."""


class AddLearner(msgspec.Struct, frozen=True, tag="add_learner"):
    """
    A change that adds a node as a learner. The leader promotes the learner once it has nearly caught up.

    If the node ID and disk ID match an existing member, only the addresses are updated.

    :param member: the node to add. Its ``voter`` field is ignored.
    """

    member: Member


class RemoveMember(msgspec.Struct, frozen=True, tag="remove_member"):
    """A change that permanently removes a node. To return, the node must join again."""

    node_id: str


class UpdateMember(msgspec.Struct, frozen=True, tag="update_member"):
    """
    A change to a member's addresses. Fields that are ``None`` are left unchanged.

    The Raft address may be one that is still recorded for another member. Otherwise two members that swapped
    addresses could not announce the swap.

    :param disk_id: the disk of the announcing node, which must be the disk it joined with.
    """

    node_id: str
    disk_id: str
    raft_address: str | None = None
    api_endpoint: str | None = None


class Promote(msgspec.Struct, frozen=True, tag="promote"):
    """A change that promotes a learner to voter. The leader proposes it automatically."""

    node_id: str


class Disown(msgspec.Struct, frozen=True, tag="disown"):
    """
    A change that invalidates a member's disk because the disk was rolled back to an earlier state.

    Such a member has lost entries that it acknowledged, and its record of past votes. No leader counts it toward a
    quorum until it has been removed and has joined again. The leader proposes this change automatically.
    """

    node_id: str


type MembershipChange = AddLearner | RemoveMember | UpdateMember | Promote | Disown

NO_DISK = ""
"""The disk ID of a member whose disk was invalidated by :class:`Disown`. It matches no real disk."""


class MembershipHistory:
    """
    The memberships in the log, oldest first. Each takes effect at its entry, whether or not that is committed.

    :param index: the log's compaction point.
    :param membership: the membership in effect at that index.
    """

    def __init__(self, index: int, membership: Membership) -> None:
        self._memberships: list[tuple[int, Membership]] = [(index, membership)]

    @property
    def index(self) -> int:
        """The index of the entry that holds the current membership."""
        return self._memberships[-1][0]

    @property
    def current(self) -> Membership:
        """The current membership."""
        return self._memberships[-1][1]

    def at(self, index: int) -> Membership:
        """Return the membership in effect at ``index``, which must not be before the compaction point."""
        return next(membership for since, membership in reversed(self._memberships) if since <= index)

    def was_member(self, node_id: str, disk_id: str) -> bool:
        """Return whether the node, with the given disk, appears in any membership in the history."""
        members = (membership.get(node_id) for _, membership in self._memberships)
        return any(member is not None and member.disk_id == disk_id for member in members)

    def append(self, entries: Iterable[Entry]) -> None:
        """
        Record the memberships contained in newly appended entries.

        :raises msgspec.ValidationError, msgspec.DecodeError: a membership entry is malformed. Nothing was recorded.
        """
        self._memberships.extend(
            [
                (entry.index, decode_membership(entry.data))
                for entry in entries
                if entry.kind is EntryKind.MEMBERSHIP
            ]
        )

    def truncate(self, index: int) -> None:
        """Discard the memberships from ``index`` on."""
        while len(self._memberships) > 1 and self._memberships[-1][0] >= index:
            self._memberships.pop()

    def compact(self, index: int) -> None:
        """Discard the memberships older than the one in effect at ``index``."""
        in_effect = self.at(index)
        self._memberships = [(index, in_effect), *(item for item in self._memberships if item[0] > index)]


def encode_membership(membership: Membership) -> bytes:
    """Encode a membership as the data of a log entry."""
    return msgspec.msgpack.encode(membership)


def decode_membership(data: bytes) -> Membership:
    """
    Decode a membership from the data of a log entry.

    :raises msgspec.ValidationError, msgspec.DecodeError: the data is not a valid membership.
    """
    return msgspec.msgpack.decode(data, type=Membership)


def apply_change(membership: Membership, change: MembershipChange) -> Membership | Refusal:
    """
    Return the membership that results from a single-server change.

    :returns: the new membership, or ``UNCHANGED``, ``UNKNOWN_MEMBER``, ``OTHER_DISK``, ``ADDRESS_TAKEN`` or
        ``LAST_VOTER``.
    """
    match change:
        case AddLearner(member):
            outcome = _added(membership, member)
        case UpdateMember():
            outcome = _updated(membership, change)
        case Promote(node_id):
            outcome = _promoted(membership, node_id)
        case Disown(node_id):
            outcome = _disowned(membership, node_id)
        case RemoveMember(node_id):
            return _removed(membership, node_id)
    if isinstance(outcome, Refusal):
        return outcome
    return _with_member(membership, outcome)


def _added(membership: Membership, member: Member) -> Member | Refusal:
    existing = membership.get(member.node_id)
    if existing is not None and existing.disk_id != member.disk_id:
        return Refusal.OTHER_DISK
    if any(other.raft_address == member.raft_address for other in _others(membership, member.node_id)):
        return Refusal.ADDRESS_TAKEN
    return msgspec.structs.replace(member, voter=existing is not None and existing.voter)


def _updated(membership: Membership, change: UpdateMember) -> Member | Refusal:
    existing = membership.get(change.node_id)
    if existing is None:
        return Refusal.UNKNOWN_MEMBER
    if existing.disk_id != change.disk_id:
        return Refusal.OTHER_DISK
    updates = {
        name: value for name in ("raft_address", "api_endpoint") if (value := getattr(change, name)) is not None
    }
    return msgspec.structs.replace(existing, **updates)


def _promoted(membership: Membership, node_id: str) -> Member | Refusal:
    existing = membership.get(node_id)
    return Refusal.UNKNOWN_MEMBER if existing is None else msgspec.structs.replace(existing, voter=True)


def _disowned(membership: Membership, node_id: str) -> Member | Refusal:
    existing = membership.get(node_id)
    return Refusal.UNKNOWN_MEMBER if existing is None else msgspec.structs.replace(existing, disk_id=NO_DISK)


def _removed(membership: Membership, node_id: str) -> Membership | Refusal:
    existing = membership.get(node_id)
    if existing is None:
        return Refusal.UNKNOWN_MEMBER
    if membership.voters == (node_id,):
        return Refusal.LAST_VOTER
    return Membership(membership.cluster_id, tuple(other for other in membership.members if other is not existing))


def _with_member(membership: Membership, member: Member) -> Membership | Refusal:
    """Return the membership with a member added or replaced."""
    members = tuple(sorted([*_others(membership, member.node_id), member], key=lambda other: other.node_id))
    return Refusal.UNCHANGED if members == membership.members else Membership(membership.cluster_id, members)


def _others(membership: Membership, node_id: str) -> list[Member]:
    return [other for other in membership.members if other.node_id != node_id]
