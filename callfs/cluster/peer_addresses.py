"""
The peers that a node connects to: all members, plus non-members that contact it and need responses.

A member is first dialed at its address in the membership. If that fails, the node cycles through the other
candidates: the address that the member announced when it connected, and the address in this node's configuration. A
member that moved is therefore found before the membership is updated. If all nodes move at the same time, the
cluster recovers once one node is configured with the others' addresses.

A wrong address is harmless, because the node at that address must authenticate its ID. With TLS, its certificate
must name its ID or a host from the membership or the configuration. An address that the peer announces is not
sufficient.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from callfs.cluster.interfaces import ITransport, PeerIdentity
from callfs.raft.membership import Member, Membership

NON_MEMBER_IDLE_SECONDS = 30.0
"""How long to keep the connection to an idle non-member."""

SEARCH_SECONDS = 3.0
"""How long to try a member's address at first. It exceeds the connect timeout, and doubles with each attempt."""

MAX_SEARCH_SECONDS = 60.0
"""The maximum time to try one address. A member that comes back announces its address anyway."""

MAX_NON_MEMBERS = 16


@dataclass
class _MemberAddress:
    """
    The known addresses of one member.

    :ivar current: the address being dialed.
    :ivar since: when dialing that address began, or when the member was last seen connected.
    :ivar announced: the address reported by the member itself, or by another node that reached it.
    :ivar attempts: the number of address switches since the member was last connected.
    """

    member: Member
    current: str
    since: float
    announced: str | None = None
    attempts: int = 0

    def candidates(self, configured: str | None) -> Sequence[str]:
        """Return the distinct candidate addresses, starting with the one in the membership."""
        candidates = (self.member.raft_address, self.announced, configured)
        return tuple(dict.fromkeys(address for address in candidates if address is not None))

    def search_seconds(self) -> float:
        """Return how long to try the current address."""
        return min(SEARCH_SECONDS * 2.0 ** min(self.attempts, 10), MAX_SEARCH_SECONDS)


class PeerAddressBook:
    """
    The address book that keeps the transport's list of peers up to date.

    A new node has no peers until a leader contacts it. A removed node is dropped from the other nodes' lists.

    :param node_id: this node's ID.
    :param monotonic: a monotonic clock, in seconds.
    :param configured: the Raft addresses from the configuration, by node ID.
    """

    def __init__(
        self,
        node_id: str,
        transport: ITransport,
        monotonic: Callable[[], float],
        configured: Mapping[str, str] | None = None,
    ) -> None:
        self._node_id = node_id
        self._transport = transport
        self._monotonic = monotonic
        self._configured = {name: at for name, at in (configured or {}).items() if name != node_id}
        self._members: dict[str, _MemberAddress] = {}
        self._non_members: dict[str, tuple[str, float]] = {}
        self._has_no_membership = False

    def begin(self) -> None:
        """
        Connect to the configured peers until there is a membership.

        A member that was stopped before it received a membership can announce its address only to nodes that it
        dials itself.
        """
        self._has_no_membership = not self._members
        self._update_transport()

    def update_members(self, membership: Membership) -> None:
        """Switch to a new membership."""
        others = [member for member in membership.members if member.node_id != self._node_id]
        self._members = {member.node_id: self._address_of(member) for member in others}
        self._has_no_membership = self._has_no_membership and not membership.members
        self._update_transport()

    def _address_of(self, member: Member) -> _MemberAddress:
        member_address = self._members.get(member.node_id)
        if member_address is None:
            return _MemberAddress(member, member.raft_address, self._monotonic())
        if member_address.current == member_address.member.raft_address:
            member_address.current = member.raft_address
        member_address.member = member
        return member_address

    def on_message(self, peer: PeerIdentity) -> None:
        """Record a message from a peer, and connect back to it if it is not a member."""
        if peer.node_id in self._members:
            self.on_incoming_connection(peer)
            return
        known = self._non_members.get(peer.node_id)
        if known is None and len(self._non_members) >= MAX_NON_MEMBERS:
            return
        self._non_members[peer.node_id] = (peer.raft_address, self._monotonic())
        if known is None or known[0] != peer.raft_address:
            self._update_transport()

    def on_incoming_connection(self, peer: PeerIdentity) -> None:
        """Record the address that a connecting member announces, and dial it there immediately."""
        member_address = self._members.get(peer.node_id)
        if member_address is not None and peer.disk_id == member_address.member.disk_id:
            self._record_announcement(member_address, peer.raft_address)

    def on_address_reported(self, node_id: str, address: str) -> None:
        """Record the address at which another node reaches a member."""
        member_address = self._members.get(node_id)
        if member_address is not None:
            self._record_announcement(member_address, address)

    def _record_announcement(self, member_address: _MemberAddress, address: str) -> None:
        if address == member_address.announced:
            return
        member_address.announced = address
        if member_address.current != address and member_address.member.node_id not in self._transport.connected():
            member_address.current, member_address.since = address, self._monotonic()
            self._update_transport()

    def moved_peers(self) -> Mapping[str, str]:
        """Return the members that are connected at a different address than the membership records."""
        moved = {
            name: each.current for name, each in self._members.items() if each.current != each.member.raft_address
        }
        connected = self._transport.connected() if moved else ()
        return {name: address for name, address in moved.items() if name in connected}

    def refresh(self) -> None:
        """Drop idle non-members, and try the next address of members that are not connected."""
        now = self._monotonic()
        oldest = now - NON_MEMBER_IDLE_SECONDS
        expired = [name for name, (_, at) in self._non_members.items() if at < oldest or name in self._members]
        for name in expired:
            del self._non_members[name]
        if self._try_next_addresses(now) or expired:
            self._update_transport()

    def _try_next_addresses(self, now: float) -> bool:
        overdue = [
            name
            for name, member_address in self._members.items()
            if now - member_address.since >= member_address.search_seconds()
        ]
        connected = self._transport.connected() if overdue else ()
        moved = False
        for name in overdue:
            member_address, candidates = (
                self._members[name],
                self._members[name].candidates(self._configured.get(name)),
            )
            member_address.since = now
            if name in connected:
                member_address.attempts = 0
            elif candidates != (member_address.current,):
                position = candidates.index(member_address.current) if member_address.current in candidates else -1
                member_address.current = candidates[(position + 1) % len(candidates)]
                member_address.attempts += 1
                moved = True
        return moved

    def _update_transport(self) -> None:
        configured = self._configured if self._has_no_membership else {}
        non_members = {name: address for name, (address, _) in self._non_members.items()}
        members = {name: member_address.current for name, member_address in self._members.items()}
        self._transport.set_peers({**configured, **non_members, **members}, self._trusted_addresses())

    def _trusted_addresses(self) -> Mapping[str, Sequence[str]]:
        """Return the members' addresses from the membership and the configuration, excluding announced ones."""
        known = {name: [member_address.member.raft_address] for name, member_address in self._members.items()}
        for name, address in self._configured.items():
            if name in known and address not in known[name]:
                known[name].append(address)
        return known
