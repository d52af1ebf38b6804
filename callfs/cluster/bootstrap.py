"""Bootstraps a cluster, elects its first leader, and explains why a node is not a cluster member."""

from collections.abc import Callable, Mapping

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.cluster.interfaces import ITransport, PeerIdentity
from callfs.cluster.settings import ClusterSettings
from callfs.cluster.transport.handshake import ADDRESS_REFUSED, HandshakeRefused
from callfs.cluster.transport.link import RequestNotSent
from callfs.errors import CannotTakePart
from callfs.raft.core import Core
from callfs.raft.membership import Member, Membership
from callfs.raft.types import Role
from callfs.runtime.deferreds import returns_deferred

PROBE_SECONDS = 3.0
_RETRY_SECONDS = 0.5
LISTEN_SECONDS = 2.5
"""How long to wait for existing members to connect. They redial an unavailable peer at least once per second."""


class BootstrapFailed(CannotTakePart):
    """A cluster cannot be formed from the configured nodes. The message is intended for the operator."""


class ClusterFormation:
    """
    Discovery of the initial members of a new cluster.

    Every node must respond once, so that the initial membership records each node's disk ID. Otherwise a node that
    came back without its log would be mistaken for the original.

    :param identity: this node's identity.
    """

    _log = Logger()

    def __init__(
        self, settings: ClusterSettings, identity: PeerIdentity, transport: ITransport, clock: IReactorTime
    ) -> None:
        self._settings = settings
        self._identity = identity
        self._transport = transport
        self._clock = clock
        self._existing_member: PeerIdentity | None = None

    def record_peer(self, peer: PeerIdentity) -> None:
        """Record a peer that connected to this node. Cluster members connect only to nodes they already know."""
        if peer.cluster_id:
            self._existing_member = self._existing_member or peer

    @returns_deferred
    async def membership(self, cluster_id: str) -> Membership:
        """
        Wait for all configured peers, and return the initial membership.

        If there are no other peers, wait briefly in case members of a cluster that this node used to belong to
        connect to it.

        :param cluster_id: the ID of the new cluster.
        :return: a membership in which all nodes are voters.
        :raises BootstrapFailed: a peer already belongs to a cluster, is not the configured node, or has a different
            secret. Also raised if a member of an existing cluster connects, which means that this node has lost its
            log.
        """
        settings = self._settings
        others = {name: address for name, address in settings.peers.items() if name != settings.node_id}
        discoveries = [self._start_discovery(name, address) for name, address in others.items()]
        try:
            found = await gatherResults(discoveries, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        finally:
            for each in discoveries:
                each.cancel()
        if not others:
            await deferLater(self._clock, LISTEN_SECONDS)
        self._check_not_former_member()
        own = _member(self._identity, settings.raft_address, settings.api_peer_endpoints)
        members = [own, *(_member(each, others[each.node_id], settings.api_peer_endpoints) for each in found)]
        return Membership(cluster_id, tuple(sorted(members, key=lambda member: member.node_id)))

    def _check_not_former_member(self) -> None:
        if self._existing_member is not None:
            raise BootstrapFailed(
                "this node is configured to bootstrap a new cluster (raft.bootstrap), but node "
                f"{self._existing_member.node_id} at {self._existing_member.raft_address} already belongs to a "
                "cluster and is trying to reach it. This node seems to be a member that has lost its log. Set "
                "raft.bootstrap to false, remove the node from that cluster ('callfs cluster remove "
                f"{self._settings.node_id}'), and join it again ('callfs cluster join')"
            )

    def _start_discovery(self, node_id: str, address: str) -> Deferred[PeerIdentity]:
        return Deferred.fromCoroutine(self._discover(node_id, address))

    async def _discover(self, node_id: str, address: str) -> PeerIdentity:
        logged = False
        while True:
            try:
                peer = await self._transport.probe(address, node_id, PROBE_SECONDS)
            except (HandshakeRefused, RequestNotSent) as error:
                explanation = explain_refusal(error) if isinstance(error, HandshakeRefused) else None
                # The peer may be unable to resolve this node's name yet.
                is_unknown = isinstance(error, HandshakeRefused) and error.reason == ADDRESS_REFUSED
                if explanation is not None and not is_unknown:
                    raise BootstrapFailed(
                        f"can't form a cluster with node {node_id} at {address}: {explanation}"
                    ) from error
                # Any other failure is transient. For example, the peer may be shutting down.
                if not logged:
                    logged = True
                    self._log.info(
                        "waiting for node {node} at {address} to form a cluster: {error}",
                        event="raft_waiting_for_peer",
                        node=node_id,
                        address=address,
                        error=explanation or str(error),
                    )
                await deferLater(self._clock, _RETRY_SECONDS)
                continue
            if peer.cluster_id:
                raise BootstrapFailed(
                    f"node {node_id} at {address} already belongs to a cluster: set raft.bootstrap to false and "
                    "join this node to it ('callfs cluster join')"
                )
            return peer


_REFUSAL_EXPLANATIONS: Mapping[str, str] = {
    ADDRESS_REFUSED: (
        "its internal secret is a published example, which it accepts only from the nodes that it knows; replace "
        "auth.internal_proxy_secret on all nodes, or list all members in its raft.peers and restart it"
    ),
    "certificate": (
        "its certificate (raft.tls_cert_file on that node) matches neither its ID nor the host of this address; "
        "the log of the connecting node lists the names in the certificate"
    ),
    "cluster": "it belongs to another cluster",
    "malformed": "the service at this address isn't the raft port of a CallFS node",
    "node": "a different node is listening at this address",
    "secret": "it uses a different internal secret (auth.internal_proxy_secret)",
    "self": "it is the connecting node itself, or a copy of its disk",
    "twin": "a node with the same name is already connected from another address",
    "version": "it runs a version of CallFS with another format: install the same version on all nodes",
}
_CERTIFICATE_REJECTED_BY_PEER = (
    "it rejects the certificate of the connecting node (raft.tls_cert_file on that node); its log gives the reason"
)


def explain_refusal(error: HandshakeRefused) -> str | None:
    """Explain a refused handshake to the operator, or return ``None`` if the cause is transient."""
    if error.by_peer and error.reason == "certificate":
        return _CERTIFICATE_REJECTED_BY_PEER
    return _REFUSAL_EXPLANATIONS.get(error.reason)


def _member(peer: PeerIdentity, address: str, endpoints: Mapping[str, str]) -> Member:
    endpoint = peer.api_endpoint or endpoints.get(peer.node_id, "")
    return Member(peer.node_id, peer.disk_id, address, endpoint, True)


CHECKS_PER_CAMPAIGN = 5
"""The initial number of checks for which a bootstrapping node waits for votes. It doubles with each campaign."""

LEADERLESS_ELECTIONS = 2
"""The number of election timeouts within which a leader is elected, if one can be elected at all."""


class InitialElection:
    """
    The first election of a newly formed cluster, which has no existing leader to wait for.

    The node campaigns repeatedly until there is a leader. Peers can respond only after they have opened their own
    connections, and they reconnect when they learn their cluster ID.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._is_forming = False
        self._commit = 0
        self._checks = 0
        self._checks_per_campaign = CHECKS_PER_CAMPAIGN

    def begin(self) -> None:
        """Start campaigning until there is a leader."""
        self._is_forming = True
        self._commit = self._core.commit_index
        self._core.campaign()

    def check(self) -> bool:
        """Campaign again if it is due, and return whether a campaign was started."""
        if self._is_forming:
            # A leader may have been elected and lost since the last check, which shows in the commit index.
            self._is_forming = self._core.leader is None and self._core.commit_index == self._commit
        if not self._is_forming:
            return False
        if self._core.role is Role.CANDIDATE:
            # Votes may have been lost, or may only be delayed by slow disks.
            self._checks += 1
            if self._checks < self._checks_per_campaign:
                return False
            self._checks, self._checks_per_campaign = 0, 2 * self._checks_per_campaign
        self._core.campaign()
        return True


class LeaderlessShutdown:
    """
    A shutdown watchdog that fails pending requests if no leader can be elected, so that the node can stop.

    :param monotonic: a monotonic clock, in seconds.
    :param election_seconds: the election timeout.
    :param fail_pending: fails all pending and future requests. It may be called more than once.
    """

    def __init__(
        self, core: Core, monotonic: Callable[[], float], election_seconds: float, fail_pending: Callable[[], None]
    ) -> None:
        self._core = core
        self._monotonic = monotonic
        self._max_leaderless_seconds = LEADERLESS_ELECTIONS * election_seconds
        self._fail_pending = fail_pending
        self._started = False
        self._leader_seen_at = monotonic()

    def begin(self) -> None:
        """Start watching for a missing leader. The node stops once its pending requests have finished."""
        self._started = True

    def check(self) -> None:
        """Fail pending requests if there has been no leader for longer than an election takes."""
        if self._core.leader is not None:
            self._leader_seen_at = self._monotonic()
        elif self._started and self._monotonic() - self._leader_seen_at > self._max_leaderless_seconds:
            self._fail_pending()


_REMOVED = "this node was removed from the metadata cluster: use a current member instead"
_NOT_JOINED = (
    "this node doesn't belong to a metadata cluster yet: add it to one with 'callfs cluster join', or set "
    "raft.bootstrap: true on the first node of a new cluster"
)
_NO_LOG_YET = (
    "this node hasn't received the metadata cluster's log yet: it arrives automatically if the node joined with "
    "its current disk; check that with 'callfs cluster status'"
)


def explain_non_membership(core: Core, cluster_id: str) -> str | None:
    """
    Explain why a node is not a member of its cluster.

    :param cluster_id: the ID of the node's cluster, or an empty string if it has none yet.
    :return: the explanation, or ``None`` if the node is a member.
    """
    if not cluster_id:
        return _NOT_JOINED
    if core.status().removed:
        return _REMOVED
    return None if core.membership.members else _NO_LOG_YET


def explain_no_cluster(settings: ClusterSettings, *, is_forming: bool) -> str:
    """Explain to the operator why a node without a cluster cannot perform a membership change."""
    name = settings.node_id
    if is_forming and settings.bootstrap:
        detail = (
            "and is waiting for all nodes in its raft.peers: check that they are running, and retry once it is "
            "the leader"
            if set(settings.peers) - {name}
            else "which takes a few seconds because it first checks for an earlier membership: retry shortly"
        )
        return f"node {name} is forming a cluster, {detail}"
    return (
        f"node {name} doesn't belong to a cluster: use a node that does, or first bootstrap a cluster by setting "
        "raft.bootstrap: true on one node"
    )
