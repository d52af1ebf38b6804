"""Executes membership changes and leadership transfers on the leader."""

from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from callfs.cluster.bootstrap import PROBE_SECONDS, explain_refusal
from callfs.cluster.interfaces import ITransport, PeerIdentity, Step
from callfs.cluster.rpc_messages import Announce, Changed, Join, NotChanged, Remove, Transfer
from callfs.cluster.transport.connection import OUTCOME_UNKNOWN, RequestDeclined
from callfs.cluster.transport.handshake import HandshakeRefused
from callfs.cluster.transport.link import RequestNotSent
from callfs.raft.core import Core
from callfs.raft.errors import Refusal
from callfs.raft.membership import AddLearner, Member, MembershipChange, RemoveMember, UpdateMember
from callfs.raft.types import Position
from callfs.runtime.deferreds import with_timeout

_POLL_SECONDS = 0.05
_TEMPORARY = frozenset((Refusal.NOT_YET, Refusal.CHANGE_PENDING, Refusal.TRANSFERRING, Refusal.BUSY))

_MESSAGES: Mapping[Refusal, str] = frozendict(
    {
        Refusal.NOT_YET: "the leader has just been elected: try again",
        Refusal.CHANGE_PENDING: "another membership change is in progress: try again",
        Refusal.TRANSFERRING: "a leadership transfer is in progress: try again",
        Refusal.BUSY: "the leader is too busy: try again",
        Refusal.UNWRITABLE: "the leader's disk is full",
        Refusal.UNKNOWN_MEMBER: "the cluster has no such node",
        Refusal.OTHER_DISK: (
            "a node with that name already belongs to the cluster with a different disk: if its data was lost or "
            "replaced, remove it first ('callfs cluster remove')"
        ),
        Refusal.ADDRESS_TAKEN: "another node of the cluster has that raft address",
        Refusal.LAST_VOTER: "it is the only voter, and the cluster can't run without it",
        Refusal.WITHOUT_MAJORITY: (
            "another voter is currently unreachable, so removing this node would leave no majority: bring the "
            "other voter back, or remove it first"
        ),
        Refusal.NOT_A_VOTER: "the node is still catching up, so it can't become the leader",
        Refusal.UNREACHABLE: "the node hasn't responded to the leader recently, or is running on a different disk",
    }
)


class MembershipChanges:
    """
    The handler of membership requests. On any node but the leader, it declines them with ``not_leader``.

    :param core: this node's Raft core.
    :param node_id: this node's ID.
    :param timeout_seconds: the timeout for a membership change.
    :param election_seconds: the election timeout. A leadership transfer may take twice as long.
    :param wake: called when the core has work to do.
    """

    def __init__(
        self,
        core: Core,
        node_id: str,
        transport: ITransport,
        clock: IReactorTime,
        *,
        timeout_seconds: float,
        election_seconds: float,
        wake: Callable[[], None],
    ) -> None:
        self._core = core
        self._node_id = node_id
        self._transport = transport
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._election_seconds = election_seconds
        self._wake = wake
        self._waiting: list[tuple[Position, Deferred[bool]]] = []

    def applied(self, steps: Sequence[Step]) -> None:
        """Notify the callers whose changes are decided by these applied entries."""
        if not self._waiting:
            return
        last, terms = steps[-1], {step.index: step.term for step in steps}
        for position, waiting in list(self._waiting):
            if position.index <= last.index or position.term < last.term:
                self._waiting.remove((position, waiting))
                waiting.callback(terms.get(position.index) == position.term)

    def stop(self) -> None:
        """Notify all callers that the outcome of their change is unknown."""
        pending, self._waiting = self._waiting, []
        for _, waiting in pending:
            waiting.errback(RequestDeclined(OUTCOME_UNKNOWN))

    async def join(self, request: Join) -> Changed | NotChanged:
        """Verify the node at the given address, and add it as a learner."""
        self._require_leader()
        if request.node_id == self._node_id:
            return self._join_self(request)
        peer = await self._probe(request.node_id, request.raft_address)
        if isinstance(peer, NotChanged):
            return peer
        endpoint = request.api_endpoint or peer.api_endpoint
        member = Member(peer.node_id, peer.disk_id, request.raft_address, endpoint, False)
        return await self._change(AddLearner(member))

    async def _probe(self, node_id: str, address: str) -> PeerIdentity | NotChanged:
        """Connect to an address, and verify that the expected node is listening there."""
        try:
            return await self._transport.probe(address, node_id, PROBE_SECONDS)
        except HandshakeRefused as error:
            explanation = explain_refusal(error) or str(error)
            return NotChanged(error.reason, f"node {node_id} was not found at {address}: {explanation}")
        except RequestNotSent as error:
            return NotChanged("unreachable", f"the leader can't reach {address}: {error}")

    def _join_self(self, request: Join) -> Changed | NotChanged:
        own = self._core.membership.get(request.node_id)
        if own is not None and own.raft_address == request.raft_address:
            return Changed(self._core.membership)
        return NotChanged(
            "node", f"node {request.node_id} is the leader, and its address isn't {request.raft_address}"
        )

    async def remove(self, request: Remove) -> Changed | NotChanged:
        """Remove a node. Removing a node that is not a member succeeds."""
        reply = await self._change(RemoveMember(request.node_id))
        if isinstance(reply, NotChanged) and reply.reason == Refusal.UNKNOWN_MEMBER.value:
            return Changed(self._core.membership)
        return reply

    async def announce(self, request: Announce, peer: PeerIdentity) -> Changed | NotChanged:
        """Update a member's addresses, after verifying that it is reachable at a new Raft address."""
        self._require_leader()
        member = self._core.membership.get(peer.node_id)
        if member is not None and member.raft_address != request.raft_address and peer.node_id != self._node_id:
            found = await self._probe(peer.node_id, request.raft_address)
            if isinstance(found, NotChanged):
                return found
        return await self._change(
            UpdateMember(peer.node_id, peer.disk_id, request.raft_address, request.api_endpoint)
        )

    async def transfer(self, request: Transfer) -> Changed | NotChanged:
        """Transfer leadership, and wait until the target is the leader."""
        self._require_leader()
        refusal = self._core.transfer_leadership(request.node_id)
        if refusal is not None:
            return _not_changed(refusal)
        self._wake()
        deadline = self._clock.seconds() + 2 * self._election_seconds
        while self._clock.seconds() < deadline:
            if self._core.leader == request.node_id:
                return Changed(self._core.membership)
            await deferLater(self._clock, _POLL_SECONDS)
        return NotChanged("timeout", f"node {request.node_id} didn't take over leadership in time")

    def _require_leader(self) -> None:
        if self._core.leader != self._node_id:
            raise RequestDeclined("not_leader")

    async def _change(self, change: MembershipChange) -> Changed | NotChanged:
        deadline = self._clock.seconds() + self._timeout_seconds
        while True:
            result = self._core.propose_membership(change)
            if result is Refusal.NOT_LEADER:
                raise RequestDeclined("not_leader")
            if result is Refusal.UNCHANGED:
                return Changed(self._core.membership)
            if isinstance(result, Position):
                return await self._wait_for_commit(result, max(deadline - self._clock.seconds(), _POLL_SECONDS))
            if result not in _TEMPORARY or self._clock.seconds() > deadline:
                return _not_changed(result)
            await deferLater(self._clock, _POLL_SECONDS)

    async def _wait_for_commit(self, position: Position, seconds: float) -> Changed:
        """Wait until a change is committed and applied locally. Without a quorum, this times out."""
        waiting: Deferred[bool] = Deferred()
        self._waiting.append((position, waiting))
        self._wake()
        try:
            is_committed = await with_timeout(
                waiting, seconds, self._clock, lambda: RequestDeclined(OUTCOME_UNKNOWN)
            )
        finally:
            self._waiting = [each for each in self._waiting if each[1] is not waiting]
        if not is_committed:
            raise RequestDeclined("not_leader")
        return Changed(self._core.membership)


def _not_changed(refusal: Refusal) -> NotChanged:
    return NotChanged(refusal.value, _MESSAGES.get(refusal, refusal.value))
