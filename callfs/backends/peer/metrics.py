"""Metrics for calls to other nodes."""

from prometheus_client import CollectorRegistry, Counter, Gauge

from callfs.backends.peer.circuit_breaker import BreakerState

_LEVELS = {BreakerState.CLOSED: 0, BreakerState.HALF_OPEN: 1, BreakerState.OPEN: 2}


class PeerMetrics:
    """
    Metrics labeled by peer. The number of series grows with the number of nodes.

    :param registry: the node's metrics registry.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        self._requests = Counter(
            "callfs_peer_requests_total", "Calls to other nodes.", ["peer", "operation"], registry=registry
        )
        self._failures = Counter(
            "callfs_peer_failures_total",
            "Calls to other nodes that failed. Alert if it rises with the reason credentials, identity or tls.",
            ["peer", "reason"],
            registry=registry,
        )
        self._breakers = Gauge(
            "callfs_peer_breaker_state",
            "Circuit breaker state for a peer: 0 closed, 1 half-open, 2 open.",
            ["peer"],
            registry=registry,
        )

    def peer_request(self, peer: str, operation: str) -> None:
        """
        Count a call.

        :param operation: ``stage``, ``open``, ``read``, ``stat``, ``delete``, ``probe`` or ``pass_on``.
        """
        self._requests.labels(peer, operation).inc()

    def peer_failure(self, peer: str, reason: str) -> None:
        """
        Count a failed call.

        :param reason: ``connection``, ``timeout``, ``tls``, ``cut`` (connection lost), ``credentials``,
            ``identity``, ``spared`` (circuit breaker open), ``storage`` or ``answer`` (invalid response).
        """
        self._failures.labels(peer, reason).inc()

    def peer_breaker(self, peer: str, state: BreakerState) -> None:
        """Set the state of a peer's circuit breaker."""
        self._breakers.labels(peer).set(_LEVELS[state])
