"""Discovers the other nodes and provides access to their blobs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from zope.interface import implementer

from callfs.backends.interfaces import IBlobBackend, IPeers
from callfs.backends.peer.backend import PeerBlobs
from callfs.backends.peer.circuit_breaker import Breaker, BreakerSettings
from callfs.backends.peer.requests import PeerCalls, PeerContext
from callfs.errors import CallFSError, MetadataUnavailable, PeerUnavailable
from callfs.model import Instance
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.threads import ThreadRunner

Registered = Callable[[], Deferred[Sequence[Instance]]]

_ASK_AGAIN_SECONDS = 1.0


class _Node:
    """The request session and the blob backend for one peer."""

    def __init__(self, calls: PeerCalls, blobs: PeerBlobs) -> None:
        self.calls = calls
        self.blobs = blobs
        self.seen_at: int | None = None


@implementer(IPeers)
class Peers:
    """
    A registry of the other nodes, built from the configuration and the metadata store.

    :param instance_id: the ID of this node.
    :param endpoint: the base URL of this node's API.
    :param configured: the configured base URLs by instance ID. They take precedence over registered ones.
    :param registered: lists the nodes in the metadata store. It is called for an unknown node, and again when a
        node fails, because the node may have moved or recovered.
    :param jobs: hashes large chunks in threads.
    """

    _log = Logger()

    def __init__(
        self,
        context: PeerContext,
        *,
        instance_id: str,
        endpoint: str,
        configured: Mapping[str, str],
        registered: Registered,
        jobs: ThreadRunner,
        breaker: BreakerSettings | None = None,
    ) -> None:
        self._context = context
        self._instance_id = instance_id
        self._endpoint = endpoint.rstrip("/")
        self._configured = {peer: url.rstrip("/") for peer, url in configured.items()}
        self._registered = registered
        self._jobs = jobs
        self._breaker = breaker or BreakerSettings(trial_seconds=context.timeout_seconds)
        self._endpoints: dict[str, str] = {}
        self._seen_at: dict[str, int] = {}
        self._doubtful: set[str] = set()
        self._asked_at: float | None = None
        self._nodes: dict[str, _Node] = {}

    @returns_deferred
    async def blobs(self, instance_id: str) -> IBlobBackend:
        return (await self._reachable(instance_id)).blobs

    async def calls(self, instance_id: str) -> PeerCalls:
        """
        Return the session for sending requests to a node.

        :raises callfs.errors.PeerUnavailable: as for :meth:`blobs`.
        """
        return (await self._reachable(instance_id)).calls

    async def _reachable(self, instance_id: str) -> _Node:
        if instance_id == self._instance_id:
            raise PeerUnavailable(f"{instance_id} is this node, which has no local disk")
        spared = self._nodes.get(instance_id)
        if spared is not None and spared.calls.is_circuit_open():
            # Refresh on every call instead of once a second. A node registers before it is ready, and the first
            # call after that must reach it.
            await self._ask_about(instance_id)
        node = self._node(instance_id, await self._endpoint_of(instance_id))
        if node.seen_at != (seen_at := self._seen_at.get(instance_id)):
            node.seen_at = seen_at
            node.calls.heartbeat_seen()
        node.calls.check_circuit()
        return node

    @returns_deferred
    async def known(self) -> Mapping[str, str]:
        await self._ask()
        # A forgotten node may still be in the configuration, and must not be given any data.
        configured = {peer: url for peer, url in self._configured.items() if peer in self._seen_at}
        return {**self._endpoints, **configured, self._instance_id: self._endpoint}

    @returns_deferred
    async def close(self) -> None:
        for node in self._nodes.values():
            await node.blobs.close()
        await self._context.client.close()

    async def _endpoint_of(self, instance_id: str) -> str:
        """
        Return the endpoint of a node.

        :raises PeerUnavailable: the node is unknown.
        """
        if (configured := self._configured.get(instance_id)) is not None:
            return configured
        if instance_id in self._endpoints and instance_id not in self._doubtful:
            return self._endpoints[instance_id]
        if instance_id not in self._endpoints or self._may_ask_again():
            await self._ask_about(instance_id)
        endpoint = self._endpoints.get(instance_id)
        if endpoint is None:
            raise PeerUnavailable(f"node {instance_id!r} is unknown or has no endpoint")
        return endpoint

    def _may_ask_again(self) -> bool:
        now = self._context.clock.seconds()
        return self._asked_at is None or now - self._asked_at >= _ASK_AGAIN_SECONDS

    async def _ask_about(self, instance_id: str) -> None:
        """Reload the registered nodes. If that fails, fall back to the last known state."""
        try:
            await self._ask()
        except MetadataUnavailable as error:
            if instance_id not in self._endpoints and instance_id not in self._configured:
                raise PeerUnavailable(f"the endpoint of node {instance_id} can't be looked up right now") from error
        except CallFSError as error:
            log_failed(self._log, "the registered nodes can't be read", error, event="peers_unknown")

    async def _ask(self) -> None:
        self._asked_at = self._context.clock.seconds()
        registered = await self._registered()
        self._seen_at = {instance.id: instance.last_seen_at for instance in registered}
        self._endpoints = {
            instance.id: instance.api_endpoint.rstrip("/")
            for instance in registered
            if instance.id != self._instance_id and instance.api_endpoint
        }

    def _node(self, instance_id: str, endpoint: str) -> _Node:
        """Return the state for a node. If its endpoint has changed, start with fresh state."""
        node = self._nodes.get(instance_id)
        if node is None or node.calls.endpoint != endpoint:
            self._doubtful.discard(instance_id)
            calls = PeerCalls(
                self._context,
                instance_id,
                endpoint,
                Breaker(self._breaker),
                failed=lambda: self._doubtful.add(instance_id),
                answered=lambda: self._doubtful.discard(instance_id),
            )
            node = self._nodes[instance_id] = _Node(calls, PeerBlobs(calls, self._jobs))
        return node
