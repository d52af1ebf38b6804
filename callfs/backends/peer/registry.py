"""Discovers the other nodes and provides access to their blobs."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from urllib.parse import quote

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from zope.interface import implementer

from callfs.backends.interfaces import BlobMissing, IBlobBackend, IPeers
from callfs.backends.peer.backend import PeerBackend
from callfs.backends.peer.circuit_breaker import BreakerSettings, CircuitBreaker
from callfs.backends.peer.client import Recipient
from callfs.backends.peer.requests import PeerContext, PeerSession
from callfs.backends.peer.responses import read_small
from callfs.backends.peer.suspicion import FailureDetector, SuspicionTable
from callfs.errors import CallFSError, MetadataUnavailable, PeerUnavailable
from callfs.model import Instance
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.http.response_body import BodyFailed
from callfs.runtime.threads import ThreadRunner

ListInstances = Callable[[], Deferred[Sequence[Instance]]]

_MIN_REFRESH_SECONDS = 1.0


class _Node:
    """The request session and the blob backend for one peer."""

    def __init__(self, session: PeerSession, blobs: PeerBackend) -> None:
        self.session = session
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
    :param suspected: the suspected nodes, if other processes share them.
    """

    _log = Logger()

    def __init__(
        self,
        context: PeerContext,
        *,
        instance_id: str,
        endpoint: str,
        configured: Mapping[str, str],
        registered: ListInstances,
        jobs: ThreadRunner,
        breaker: BreakerSettings | None = None,
        suspected: SuspicionTable | None = None,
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
        self._with_disk: set[str] = set()
        self._may_have_moved: set[str] = set()
        self._refreshed_at: float | None = None
        self._nodes: dict[str, _Node] = {}
        table = suspected or SuspicionTable()
        self._detector = FailureDetector(context.clock, table, self._check, self._still_exists)

    @returns_deferred
    async def blobs(self, instance_id: str) -> IBlobBackend:
        return (await self._resolve(instance_id)).blobs

    @returns_deferred
    async def inline_content(self, instance_id: str, blob_id: str, size: int) -> bytes:
        session = await self.session(instance_id)
        try:
            response = await session.request("open", "GET", f"/v1/internal/inline?id={quote(blob_id)}")
            return await read_small(response, self._context.clock, self._context.timeout_seconds, size)
        except (BlobMissing, BodyFailed) as error:
            raise PeerUnavailable(f"node {instance_id} did not send the inline content") from error

    async def session(self, instance_id: str) -> PeerSession:
        """
        Return the session for sending requests to a node.

        :raises callfs.errors.PeerUnavailable: as for :meth:`blobs`.
        """
        return (await self._resolve(instance_id)).session

    async def _resolve(self, instance_id: str) -> _Node:
        if instance_id == self._instance_id:
            raise PeerUnavailable(f"{instance_id} is this node, which has no local disk")
        existing = self._nodes.get(instance_id)
        if existing is not None and existing.session.is_circuit_open():
            # Refresh on every call instead of once a second. A node registers before it is ready, and the first
            # call after that must reach it.
            await self._refresh_for(instance_id)
        node = self._node(instance_id, await self._endpoint_of(instance_id))
        if node.seen_at != (seen_at := self._seen_at.get(instance_id)):
            node.seen_at = seen_at
            node.session.heartbeat_seen()
        node.session.check_circuit()
        return node

    @returns_deferred
    async def known(self) -> Mapping[str, str]:
        await self._refresh()
        # A forgotten node may still be in the configuration, and must not be given any data.
        configured = {peer: url for peer, url in self._configured.items() if peer in self._seen_at}
        return {**self._endpoints, **configured, self._instance_id: self._endpoint}

    def probe(self, instance_id: str) -> Deferred[bool]:
        return succeed(False) if instance_id == self._instance_id else self._detector.probe(instance_id)

    def is_suspected(self, instance_id: str) -> bool:
        return self._detector.is_suspected(instance_id)

    @returns_deferred
    async def _check(self, instance_id: str) -> bool:
        """Send a probe. Use the cached endpoint, so that a slow metadata store does not make the probe fail."""
        cached = self._configured.get(instance_id) or self._endpoints.get(instance_id)
        return await self._node(instance_id, cached or await self._endpoint_of(instance_id)).session.probe()

    async def _still_exists(self, instance_id: str) -> bool:
        """Look up an unresponsive node, which may have moved or been forgotten."""
        if self._may_refresh():
            with suppress(PeerUnavailable):
                await self._refresh_for(instance_id)
        return instance_id in self._seen_at

    @returns_deferred
    async def close(self) -> None:
        self._detector.close()
        for node in self._nodes.values():
            await node.blobs.close()
        await self._context.client.close()

    async def _endpoint_of(self, instance_id: str) -> str:
        """
        Return the endpoint of a node.

        :raises PeerUnavailable: the node is unknown.
        """
        if (configured := self._configured.get(instance_id)) is not None:
            if instance_id not in self._seen_at and self._may_refresh():
                await self._refresh_for(instance_id)  # its credentials depend on whether it has a disk
            return configured
        if instance_id in self._endpoints and instance_id not in self._may_have_moved:
            return self._endpoints[instance_id]
        if instance_id not in self._endpoints or self._may_refresh():
            await self._refresh_for(instance_id)
        endpoint = self._endpoints.get(instance_id)
        if endpoint is None:
            raise PeerUnavailable(f"node {instance_id!r} is unknown or has no endpoint")
        return endpoint

    def _may_refresh(self) -> bool:
        now = self._context.clock.seconds()
        return self._refreshed_at is None or now - self._refreshed_at >= _MIN_REFRESH_SECONDS

    async def _refresh_for(self, instance_id: str) -> None:
        """Reload the registered nodes. If that fails, fall back to the last known state."""
        try:
            await self._refresh()
        except MetadataUnavailable as error:
            if instance_id not in self._endpoints and instance_id not in self._configured:
                raise PeerUnavailable(f"the endpoint of node {instance_id} can't be looked up right now") from error
        except CallFSError as error:
            log_failed(self._log, "the registered nodes can't be read", error, event="peers_unknown")

    async def _refresh(self) -> None:
        self._refreshed_at = self._context.clock.seconds()
        registered = await self._registered()
        self._seen_at = {instance.id: instance.last_seen_at for instance in registered}
        self._with_disk = {instance.id for instance in registered if instance.root_id is not None}
        self._endpoints = {
            instance.id: instance.api_endpoint.rstrip("/")
            for instance in registered
            if instance.id != self._instance_id and instance.api_endpoint
        }

    def _node(self, instance_id: str, endpoint: str) -> _Node:
        """Return the state for a node. If its endpoint has changed, start with fresh state."""
        node = self._nodes.get(instance_id)
        if node is None or node.session.endpoint != endpoint:
            self._may_have_moved.discard(instance_id)
            session = PeerSession(
                self._context,
                instance_id,
                endpoint,
                CircuitBreaker(self._breaker),
                on_failure=lambda: self._record_failure(instance_id),
                on_response=lambda: self._may_have_moved.discard(instance_id),
            )
            node = self._nodes[instance_id] = _Node(session, PeerBackend(session, self._jobs))
        node.session.recipient = Recipient(instance_id, instance_id in self._with_disk)
        return node

    def _record_failure(self, instance_id: str) -> None:
        self._may_have_moved.add(instance_id)
        self._detector.suspect(instance_id)
