"""The TCP connections between this node and all its peers."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults, maybeDeferred, succeed
from twisted.internet.endpoints import HostnameEndpoint, serverFromString
from twisted.internet.interfaces import IListeningPort, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.logger import Logger
from zope.interface import implementer

from callfs.cluster.interfaces import ITransport, PeerIdentity, Receiver
from callfs.cluster.transport.certificates import CERTIFICATE_REFUSED, CertificateVerifier
from callfs.cluster.transport.connection import AllowsAddress, ConnectionDropped, IncomingConnection, PeerConnection
from callfs.cluster.transport.handshake import NONCE_BYTES, Acceptor, Dialer, HandshakeRefused
from callfs.cluster.transport.link import LinkObserver, LinkTiming, PeerLink, RequestNotSent
from callfs.cluster.transport.tls import PeerTLS
from callfs.config.addresses import endpoint_description, parse_host_port
from callfs.ids import TokenBytes
from callfs.runtime.deferreds import Signal, returns_deferred, with_timeout

MAX_UNAUTHENTICATED = 64
"""The maximum number of incoming connections with a handshake in progress. Beyond it, the oldest is closed."""

_REFUSAL_LOG_SECONDS = 60.0


@implementer(ITransport)
class PeerTransport:
    """
    A transport to peers that know the internal secret and, if TLS is configured, have a matching certificate.

    :param bind_address: the ``host:port`` to listen on.
    :param reactor: the reactor used for networking, name resolution and timers.
    :param secrets: returns one or more secrets. It is called for every handshake, so that secrets can be rotated.
    :param token_bytes: generates nonces.
    :param random: returns a number from 0 to 1, used for jitter between connection attempts.
    :param observer: the receiver of connection and message loss events.
    :param tls: the TLS credentials, or ``None`` for plain TCP.
    :param dual_stack: whether ``:port`` may listen on ``::`` for both IPv6 and IPv4.
    :param allows_address: confines a published secret to some IP addresses. It applies to incoming connections.
    """

    _log = Logger()

    def __init__(
        self,
        bind_address: str,
        *,
        reactor: Any,
        secrets: Callable[[], Sequence[bytes]],
        token_bytes: TokenBytes,
        random: Callable[[], float],
        observer: LinkObserver,
        timing: LinkTiming = LinkTiming(),
        tls: PeerTLS | None = None,
        dual_stack: bool = False,
        allows_address: AllowsAddress = lambda _secret, _address: succeed(True),
    ) -> None:
        self._bind_address = bind_address
        self._reactor = reactor
        self._secrets = secrets
        self._token_bytes = token_bytes
        self._random = random
        self._observer = observer
        self._timing = timing
        self._tls = tls
        self._certificates = CertificateVerifier()
        self._dual_stack = dual_stack
        self._allows_address = allows_address
        self._next_refusal_log = -math.inf
        self._port: IListeningPort | None = None
        self._links: dict[str, tuple[str, PeerLink]] = {}
        self._closing: set[Deferred[None]] = set()
        self._incoming: dict[str, IncomingConnection] = {}
        # This dictionary serves as an ordered set.
        self._accepted: dict[IncomingConnection, None] = {}
        self._logged_duplicate: tuple[str, str, str] | None = None
        self._all_closed = Signal()
        self._running = False

    @returns_deferred
    async def start(self, identity: Callable[[], PeerIdentity], receiver: Receiver) -> None:
        """
        Listen for peers.

        :raises twisted.internet.error.CannotListenError: the address is in use or does not belong to this machine.
        """
        self._identity = identity
        self._receiver = receiver
        self._running = True
        factory: Any = _IncomingFactory(self._accept)
        if self._tls is not None:
            factory = self._tls.wrap_factory(factory)
        endpoint = serverFromString(self._reactor, endpoint_description(self._bind_address, self._dual_stack))
        self._port = await endpoint.listen(factory)

    @returns_deferred
    async def stop(self) -> None:
        """Close all connections, and wait until they are closed."""
        self._running = False
        if self._port is not None:
            await maybeDeferred(self._port.stopListening)
        self.set_peers({})
        if self._accepted:
            closed = self._all_closed.wait()
            for connection in list(self._accepted):
                connection.drop(ConnectionDropped("stopped"))
            await closed
        await gatherResults(list(self._closing))

    def set_peers(self, addresses: Mapping[str, str], known: Mapping[str, Sequence[str]] | None = None) -> None:
        """Connect to exactly these nodes. A connection whose address is unchanged is kept."""
        for node_id, (address, link) in list(self._links.items()):
            if addresses.get(node_id) != address:
                del self._links[node_id]
                self._close_link(link)
        for node_id, address in addresses.items():
            if node_id not in self._links and (endpoint := self._endpoint(address)) is not None:
                link = self._link(node_id, address, endpoint, self._receiver.on_outgoing_connection)
                self._links[node_id] = (address, link)
                link.start()
        if self._running and self._certificates.set_known_addresses(known or {}) and self._tls is not None:
            self._reverify_peers()

    def identity_changed(self) -> None:
        """Reconnect to all peers."""
        for _, link in list(self._links.values()):
            link.reconnect()
        for connection in list(self._accepted):
            connection.drop(ConnectionDropped("replaced"))

    def connected(self) -> tuple[str, ...]:
        """Return the nodes that this one is connected to."""
        return tuple(sorted(node_id for node_id, (_, link) in self._links.items() if link.peer is not None))

    def unreachable(self) -> Mapping[str, str]:
        """Return the nodes that this one can't connect to, and why."""
        return {node_id: link.problem for node_id, (_, link) in self._links.items() if link.problem}

    def send(self, node_id: str, payload: bytes) -> None:
        """Send a message; it may be lost."""
        if node_id in self._links:
            self._links[node_id][1].send(payload)

    def request(self, node_id: str, payload: bytes, timeout_seconds: float) -> Deferred[bytes]:
        """Send a request, and return the response."""
        if node_id not in self._links:
            response: Deferred[bytes] = Deferred()
            response.errback(RequestNotSent("this node has no connection to the peer"))
            return response
        return self._links[node_id][1].request(payload, timeout_seconds)

    @returns_deferred
    async def probe(self, address: str, node_id: str, timeout_seconds: float) -> PeerIdentity:
        """Return the identity of the node at an address, using the existing connection if there is one."""
        known = self._links.get(node_id)
        if known is not None and known[0] == address and known[1].peer is not None:
            return known[1].peer
        endpoint = self._endpoint(address)
        if endpoint is None:
            raise RequestNotSent("invalid address (expected host:port)")
        found: Deferred[PeerIdentity] = Deferred()
        link = self._link(
            node_id,
            address,
            endpoint,
            lambda peer: None if found.called else found.callback(peer),
            lambda error: None if found.called else found.errback(error),
            is_probe=True,
        )
        link.start()
        try:
            return await with_timeout(
                found, timeout_seconds, self._reactor, lambda: RequestNotSent("no response from that address")
            )
        except CancelledError, HandshakeRefused, RequestNotSent:
            raise
        except Exception as error:
            raise RequestNotSent(f"no response from that address: {error}") from error
        finally:
            self._close_link(link)

    def _link(
        self,
        node_id: str,
        address: str,
        endpoint: IStreamClientEndpoint,
        on_opened: Callable[[PeerIdentity], None],
        on_failed: Callable[[Exception], None] = lambda _: None,
        is_probe: bool = False,
    ) -> PeerLink:
        verify = self._certificates.verify_probed if is_probe else self._certificates.verify_peer

        def admit(connection: PeerConnection, peer: PeerIdentity) -> str | None:
            rejection = None if self._tls is None else verify(connection.certificate_names(), peer.node_id, address)
            return rejection or self._receiver.admit(peer)

        return PeerLink(
            node_id,
            endpoint,
            clock=self._reactor,
            timing=self._timing,
            handshake=lambda connection: Dialer(
                self._identity(),
                node_id,
                self._secrets(),
                self._token_bytes(NONCE_BYTES),
                lambda peer: admit(connection, peer),
            ),
            random=self._random,
            observer=self._observer,
            on_opened=on_opened,
            on_failed=on_failed,
            is_probe=is_probe,
        )

    def _close_link(self, link: PeerLink) -> None:
        closing = link.stop()
        if not closing.called:
            self._closing.add(closing)
            closing.addCallback(lambda _: self._closing.discard(closing))

    def _endpoint(self, address: str) -> IStreamClientEndpoint | None:
        parsed = parse_host_port(address)
        if parsed is None or not parsed.host:
            return None
        endpoint = HostnameEndpoint(self._reactor, parsed.host, parsed.port, timeout=self._timing.connect_seconds)
        return endpoint if self._tls is None else self._tls.wrap_endpoint(endpoint, parsed.host)

    # Incoming connections

    def _accept(self) -> IncomingConnection | None:
        unauthenticated = [connection for connection in self._accepted if connection.peer is None]
        if not self._running or len(unauthenticated) >= 2 * MAX_UNAUTHENTICATED:
            self._observer.peer_refused("crowded")
            return None
        handshaking = [connection for connection in unauthenticated if connection.dropped is None]
        if len(handshaking) >= MAX_UNAUTHENTICATED:
            # Drop the oldest. A legitimate peer completes its handshake in two round trips.
            handshaking[0].drop(ConnectionDropped("crowded"))
        connection = IncomingConnection(
            self._reactor,
            self._timing.idle_seconds,
            handshake=lambda connection: Acceptor(
                self._identity(),
                self._secrets(),
                self._token_bytes(NONCE_BYTES),
                lambda peer: self._certificate_refusal(connection, peer) or self._admit(peer),
            ),
            allows_address=self._check_address,
            on_opened=self._peer_connected,
            on_message=self._receiver.handle_message,
            on_request=self._receiver.handle_request,
            on_lost=self._connection_lost,
        )
        self._accepted[connection] = None
        return connection

    @returns_deferred
    async def _check_address(self, secret: bytes, address: str) -> bool:
        if await self._allows_address(secret, address):
            return True
        if (now := self._reactor.seconds()) >= self._next_refusal_log:
            self._next_refusal_log = now + _REFUSAL_LOG_SECONDS
            self._log.warn(
                "refused a raft connection from {address}, because the internal secret is a published example: "
                "replace auth.internal_proxy_secret on all nodes, or list that node in raft.peers and restart",
                event="raft_secret_refused",
                address=address,
            )
        return False

    def _certificate_refusal(self, connection: PeerConnection, peer: PeerIdentity) -> str | None:
        """Return the reason code for rejecting an incoming peer's certificate, or ``None``."""
        if self._tls is None:
            return None
        return self._certificates.verify_peer(connection.certificate_names(), peer.node_id, peer.raft_address)

    def _reverify_peers(self) -> None:
        """Verify the connected peers against the new membership."""
        for connection in list(self._incoming.values()):
            assert connection.peer is not None
            if self._certificate_refusal(connection, connection.peer) is not None:
                connection.drop(HandshakeRefused(CERTIFICATE_REFUSED))
        for node_id, (address, link) in list(self._links.items()):
            if (
                link.peer is not None
                and self._certificates.verify_peer(link.certificate_names(), node_id, address) is not None
            ):
                link.reconnect()

    def _admit(self, peer: PeerIdentity) -> str | None:
        """
        Admit a peer, unless a node with the same ID is connected from another address.

        A node that has moved is no longer active at its old address, so the new peer must be a clone.
        """
        earlier = self._incoming.get(peer.node_id)
        if earlier is None or earlier.peer is None or earlier.peer.raft_address == peer.raft_address:
            return self._receiver.admit(peer)
        duplicate = (peer.node_id, earlier.peer.raft_address, peer.raft_address)
        if self._logged_duplicate != duplicate:
            self._logged_duplicate = duplicate
            self._log.error(
                "node {node} is running at {known}, and a copy of it at {other}: stop the duplicate",
                event="raft_twin",
                node=peer.node_id,
                known=earlier.peer.raft_address,
                other=peer.raft_address,
            )
        return "twin"

    def _peer_connected(self, connection: IncomingConnection) -> None:
        assert connection.peer is not None
        node_id = connection.peer.node_id
        earlier = self._incoming.get(node_id)
        self._incoming[node_id] = connection
        if earlier is not None:
            earlier.close(ConnectionDropped("replaced"))  # it may be a probe whose answer is still buffered
        self._receiver.on_incoming_connection(connection.peer)

    def _connection_lost(self, connection: IncomingConnection, reason: Exception | None) -> None:
        self._accepted.pop(connection, None)
        if connection.peer is not None and self._incoming.get(connection.peer.node_id) is connection:
            del self._incoming[connection.peer.node_id]
        if isinstance(reason, ConnectionDropped | HandshakeRefused) and reason.reason not in (
            "stopped",
            "replaced",
        ):
            self._observer.peer_refused(reason.reason)
        if not self._accepted:
            self._all_closed.fire()


class _IncomingFactory(Factory):
    noisy = False

    def __init__(self, create: Callable[[], IncomingConnection | None]) -> None:
        self._create = create

    def buildProtocol(self, _address: Any) -> IncomingConnection | None:
        return self._create()
