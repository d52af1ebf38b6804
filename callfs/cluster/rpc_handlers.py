"""RPCs between nodes: the request handlers, and the client that sends requests to the leader."""

from collections.abc import Callable, Sequence
from itertools import compress

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall, deferLater

from callfs.cluster.command_envelope import MalformedRequest, decode_request
from callfs.cluster.interfaces import ChangeRefused, ITransport, PeerIdentity
from callfs.cluster.membership_changes import MembershipChanges
from callfs.cluster.rpc_messages import (
    Announce,
    Changed,
    Chunk,
    Forward,
    Install,
    Join,
    LogPosition,
    MalformedRpc,
    NotChanged,
    Offer,
    PeerMoved,
    Places,
    Refused,
    Remove,
    RpcRequest,
    RpcResponse,
    Transfer,
    decode_rpc_request,
    decode_rpc_response,
    encode,
)
from callfs.cluster.snapshots.receiver import SnapshotReceiver
from callfs.cluster.transport.connection import OUTCOME_UNKNOWN, RequestDeclined
from callfs.cluster.transport.link import DeclinedByPeer, NoResponse, RequestNotSent
from callfs.errors import MetadataUnavailable, OutcomeUnknown
from callfs.raft.core import Core
from callfs.raft.errors import Refusal
from callfs.runtime.deferreds import TaskGroup, returns_deferred

_RETRY_SECONDS = 0.05
_NO_LEADER = "the metadata cluster has no leader; nothing was changed"
_UNKNOWN = (
    "the leader of the metadata cluster didn't confirm this request: check whether it was applied before retrying"
)


def propose_forwarded(core: Core, requests: Sequence[bytes]) -> list[LogPosition | Refused]:
    """Propose the well-formed requests of a peer in order. A malformed request in the log would stop every node."""
    are_valid = [_is_well_formed(data) for data in requests]
    outcomes = iter(propose_requests(core, list(compress(requests, are_valid))))
    return [next(outcomes) if is_valid else Refused("MALFORMED") for is_valid in are_valid]


def _is_well_formed(data: bytes) -> bool:
    try:
        decode_request(data)
    except MalformedRequest:
        return False
    return True


def propose_requests(core: Core, requests: Sequence[bytes]) -> list[LogPosition | Refused]:
    """Propose requests in order, and return the outcome of each."""
    outcomes: list[LogPosition | Refused] = []
    while len(outcomes) < len(requests):
        result = core.propose_all(requests[len(outcomes) :])
        outcomes += [LogPosition(result.term, index) for index in range(result.index, result.index + result.count)]
        if result.refusal is Refusal.TOO_LARGE:
            outcomes.append(Refused(result.refusal.name))
        elif result.refusal is not None:
            # The same refusal applies to all remaining requests.
            outcomes += [Refused(result.refusal.name)] * (len(requests) - len(outcomes))
    return outcomes


class RpcHandlers:
    """
    The handlers for requests from peers.

    :param on_address_reported: called with a member's ID and the address at which another node reaches it.
    """

    def __init__(
        self,
        core: Core,
        changes: MembershipChanges,
        snapshot_receiver: SnapshotReceiver,
        *,
        on_address_reported: Callable[[str, str], None],
    ) -> None:
        self._core = core
        self._on_address_reported = on_address_reported
        self._changes = changes
        self._snapshot_receiver = snapshot_receiver
        self._tasks = TaskGroup()

    def stop(self) -> None:
        """Cancel the requests in flight."""
        self._tasks.stop()

    @returns_deferred
    async def handle_encoded(self, peer: PeerIdentity, payload: bytes) -> bytes:
        """
        Decode and handle a request, and return the encoded response.

        :raises RequestDeclined: the request is malformed, or this node cannot handle it.
        """
        try:
            request = decode_rpc_request(payload)
        except MalformedRpc:
            raise RequestDeclined("malformed") from None
        return encode(await self.handle(peer, request))

    async def handle(self, peer: PeerIdentity, request: RpcRequest) -> RpcResponse:
        """Return the response to a request."""
        match request:
            case Forward():
                return Places(tuple(propose_forwarded(self._core, request.requests)))
            case Join():
                return await self._tasks.run(self._changes.join(request))
            case Remove():
                return await self._tasks.run(self._changes.remove(request))
            case Announce():
                return await self._tasks.run(self._changes.announce(request, peer))
            case Transfer():
                return await self._tasks.run(self._changes.transfer(request))
            case PeerMoved():
                self._on_address_reported(request.node_id, request.raft_address)
                return Changed(self._core.membership)
            case Offer():
                return await self._snapshot_receiver.handle_offer(request)
            case Chunk():
                return await self._snapshot_receiver.handle_chunk(request)
            case Install():
                return await self._snapshot_receiver.handle_install(request)


class LeaderClient:
    """
    A client that sends a request to the leader, which may be this node, and retries until it gets a response.

    :param node_id: this node's ID.
    :param timeout_seconds: how long to keep retrying.
    """

    def __init__(
        self, core: Core, node_id: str, transport: ITransport, clock: IReactorTime, *, timeout_seconds: float
    ) -> None:
        self._core = core
        self._node_id = node_id
        self._transport = transport
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._tasks = TaskGroup()

    def stop(self) -> None:
        """Fail the requests in flight."""
        self._tasks.stop()

    def send(self, request: RpcRequest, local_handlers: RpcHandlers, identity: PeerIdentity) -> Deferred[Changed]:
        """
        Send a request to the leader. It must be idempotent, because it is resent if no response arrives.

        :param local_handlers: the handlers to use if this node is the leader.
        :raises ChangeRefused: the leader refused the request.
        :raises callfs.errors.MetadataUnavailable: there is no leader.
        :raises callfs.errors.OutcomeUnknown: no response arrived.
        """
        return self._tasks.run(self._send_with_retry(request, local_handlers, identity))

    async def _send_with_retry(
        self, request: RpcRequest, local_handlers: RpcHandlers, identity: PeerIdentity
    ) -> Changed:
        deadline = self._clock.seconds() + self._timeout_seconds
        uncertain = False
        while self._clock.seconds() < deadline:
            try:
                reply = await self._send_once(request, local_handlers, identity, deadline - self._clock.seconds())
            except CancelledError:
                uncertain = True
                break
            except RequestNotSent:
                pass
            except (DeclinedByPeer, RequestDeclined) as error:
                uncertain = uncertain or error.reason == OUTCOME_UNKNOWN
            except NoResponse, MalformedRpc:
                uncertain = True
            else:
                if isinstance(reply, NotChanged):
                    raise ChangeRefused(reply.reason, reply.message)
                if isinstance(reply, Changed):
                    return reply
            try:
                await deferLater(self._clock, _RETRY_SECONDS)
            except CancelledError:
                break
        raise OutcomeUnknown(_UNKNOWN) if uncertain else MetadataUnavailable(_NO_LEADER)

    async def _send_once(
        self, request: RpcRequest, local_handlers: RpcHandlers, identity: PeerIdentity, seconds: float
    ) -> RpcResponse:
        leader = self._core.leader
        if leader is None:
            raise RequestNotSent("there is no leader")
        if leader == self._node_id:
            return await local_handlers.handle(identity, request)
        return decode_rpc_response(await self._response_from(leader, encode(request), seconds))

    async def _response_from(self, leader: str, payload: bytes, seconds: float) -> bytes:
        """Return the leader's response. Stop waiting if the leader changes, because the old one may be hung."""
        pending = self._transport.request(leader, payload, seconds)
        superseded = False

        def check_leader() -> None:
            nonlocal superseded
            if self._core.leader not in (None, leader):
                superseded = True
                pending.cancel()

        check_loop = LoopingCall(check_leader)
        check_loop.clock = self._clock
        check_loop.start(_RETRY_SECONDS, now=False)
        try:
            return await pending
        except CancelledError:
            if superseded:
                raise NoResponse("the leader has changed") from None
            raise
        finally:
            check_loop.stop()
