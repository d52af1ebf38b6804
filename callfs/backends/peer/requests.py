"""Sends requests to one peer through its circuit breaker, and verifies that the intended node responded."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger, LogLevel
from twisted.web.iweb import IResponse

from callfs.backends.interfaces import BeingVerified, BlobDamaged, BlobMissing
from callfs.backends.peer.circuit_breaker import BreakerState, CircuitBreaker
from callfs.backends.peer.client import PeerClient, Recipient
from callfs.backends.peer.metrics import PeerMetrics
from callfs.backends.peer.responses import ErrorBody, discard_body, header, parse_error, read_small
from callfs.errors import ContentLost, HistoryProtected, InsufficientStorage, PayloadTooLarge, PeerUnavailable
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.response_body import BodyFailed
from callfs.runtime.http.short_requests import ShortResponse

INSTANCE_HEADER = "X-CallFS-Instance-ID"
VERIFY_HEADER = "X-CallFS-Verify"
"""Asks a node to verify the blob that it sends against this size and hex-encoded SHA-256, separated by a space."""
VERIFIED_HEADER = "X-CallFS-Verified"
"""Present in the response if the node verifies every chunk before sending it."""

_BINARY = {"Content-Type": "application/octet-stream"}
_SUCCESS_STATUSES = frozenset((200, 201, 204, 206))
_TRANSIENT_STATUSES = frozenset((502, 503, 504))
"""Statuses sent by a node that is starting, or by a proxy whose node is down. Neither identifies the node."""

_LOG_INTERVAL_SECONDS = 30.0
_PROBE_PATH = "/v1/internal/blobs/" + "0" * 26
"""A valid blob ID that is never generated. A node responds with 404 if it has its disk, and with 503 if not."""


class BlobExists(Exception):
    """The peer already has a blob with this ID and different content."""


@dataclass(frozen=True, kw_only=True)
class PeerContext:
    """
    The dependencies shared by the sessions of all peers.

    :param clock: the monotonic clock used for timeouts.
    :param random: returns a random number from 0 to 1.
    :param timeout_seconds: how long a peer may be unresponsive while this node waits for it.
    """

    client: PeerClient
    clock: IReactorTime
    random: Callable[[], float]
    metrics: PeerMetrics
    timeout_seconds: float


class PeerSession:
    """
    Sends requests to one node at one endpoint.

    :param instance_id: the ID of the node that must respond.
    :param endpoint: the base URL of the node's API, without a trailing slash.
    :param on_failure: called when the endpoint is unreachable or belongs to a different node.
    :param on_response: called when any response arrives from the endpoint.
    :ivar recipient: selects the credentials. The registry keeps it current.
    """

    _log = Logger()

    def __init__(
        self,
        context: PeerContext,
        instance_id: str,
        endpoint: str,
        breaker: CircuitBreaker,
        *,
        on_failure: Callable[[], None],
        on_response: Callable[[], None],
    ) -> None:
        self.instance_id = instance_id
        self.recipient = Recipient(instance_id)
        self.endpoint = endpoint
        self.context = context
        self._breaker = breaker
        self._on_failure = on_failure
        self._on_response = on_response
        self._last_logged: dict[str, float] = {}
        context.metrics.peer_breaker(instance_id, breaker.state)

    def is_circuit_open(self) -> bool:
        """Return whether :meth:`check_circuit` would raise."""
        return self._breaker.is_rejecting(self.context.clock.seconds())

    def heartbeat_seen(self) -> None:
        """Record that the node may have recovered, so that the next call is a trial."""
        self._breaker.heartbeat_seen(self.context.clock.seconds())

    def check_circuit(self) -> None:
        """
        Fail if the circuit breaker is open.

        :raises PeerUnavailable: the node has failed repeatedly, and the retry delay has not expired.
        """
        now = self.context.clock.seconds()
        if self._breaker.is_rejecting(now):
            self.context.metrics.peer_failure(self.instance_id, "spared")
            raise PeerUnavailable(
                f"node {self.instance_id} is not responding; it will be retried soon",
                max(1.0, self._breaker.wait_seconds(now)),
            )

    async def request(
        self,
        operation: str,
        method: str,
        path: str,
        headers: Mapping[str, str] | None = None,
        body: RequestBody | None = None,
    ) -> IResponse:
        """
        Send a request.

        :param operation: the metric label for the request.
        :param path: the percent-encoded URL path, with a leading slash.
        :param body: the request body. Requests with a body have no timeout, so the caller must finish the body or
            cancel.
        :return: a successful response from the intended node, with its body unread.
        :raises PeerUnavailable: the request timed out or failed, or the response is invalid.
        :raises BlobMissing: the status is 404 or 416.
        :raises BlobDamaged: the node found the requested data damaged.
        :raises BeingVerified: the node is still building the blob's checksums.
        :raises BlobExists: the status is 409.
        :raises callfs.errors.PayloadTooLarge: the status is 413.
        :raises callfs.errors.InsufficientStorage: the status is 507.
        """
        response = await self._send(operation, method, path, headers or {}, body)
        await self._check_identity(response)
        if response.code in _SUCCESS_STATUSES:
            return response
        raise self._error_for_status(response.code, path, await self._read_error(response))

    async def forward(
        self, method: str, path: str, headers: Mapping[str, str], body: RequestBody | None
    ) -> IResponse:
        """
        Send a request on behalf of a client, and return the node's response, whatever its status.

        :raises PeerUnavailable: as for :meth:`request`.
        """
        response = await self._send("pass_on", method, path, headers, body)
        await self._check_identity(response)
        return response

    async def put(self, operation: str, path: str, data: bytes) -> bytes:
        """
        Send a ``PUT`` whose body is in memory, and return the body of the successful response.

        :raises Exception: as for :meth:`request`.
        """
        return (await self._short_request(operation, "PUT", path, _BINARY, data)).body

    async def get(self, operation: str, path: str) -> bytes:
        """
        Send a ``GET`` for a short body, and return the body of the successful response.

        :raises Exception: as for :meth:`request`.
        """
        return (await self._short_request(operation, "GET", path, {}, b"")).body

    async def _short_request(
        self, operation: str, method: str, path: str, headers: Mapping[str, str], data: bytes
    ) -> ShortResponse:
        request, timeout_seconds = self.context.client.short_request, self.context.timeout_seconds
        headers = {**headers, INSTANCE_HEADER: self.instance_id}
        response = await self._call(
            operation, request, self.recipient, method, self.endpoint, path, headers, data, timeout_seconds
        )
        found = response.headers.get(INSTANCE_HEADER.lower())
        if response.status == 401 or found != self.instance_id:
            raise self._identity_error(response.status, found, parse_error(response.body).text)
        if response.status not in _SUCCESS_STATUSES:
            raise self._error_for_status(response.status, path, parse_error(response.body))
        return response

    async def probe(self) -> bool:
        """
        Return whether the node responds and has its disk. The caller must enforce a timeout.

        A probe ignores the circuit breaker. Success closes the breaker, and failure leaves it unchanged.
        """
        self.context.metrics.peer_request(self.instance_id, "probe")
        url = self.endpoint + _PROBE_PATH
        try:
            response = await self.context.client.request(
                self.recipient, "HEAD", url, {INSTANCE_HEADER: self.instance_id}
            )
        except RequestFailed:
            return False
        self.discard_body(response)
        is_healthy = response.code == 404 and header(response, INSTANCE_HEADER) == self.instance_id
        if is_healthy:
            self._record_response()
        return is_healthy

    async def _send(
        self, operation: str, method: str, path: str, headers: Mapping[str, str], body: RequestBody | None
    ) -> IResponse:
        request_headers = {**headers, INSTANCE_HEADER: self.instance_id}
        inactivity_seconds = None if body is not None else self.context.timeout_seconds
        request = self.context.client.request
        return await self._call(
            operation,
            request,
            self.recipient,
            method,
            self.endpoint + path,
            request_headers,
            body,
            inactivity_seconds,
        )

    async def _call[T](self, operation: str, request: Callable[..., Awaitable[T]], *args: object) -> T:
        """Make a request if the circuit breaker allows it, and record the outcome."""
        context = self.context
        if self._breaker.state is not BreakerState.CLOSED:
            self.check_circuit()
            self._breaker.allow_call(context.clock.seconds())
            self._export_breaker_state()
        context.metrics.peer_request(self.instance_id, operation)
        try:
            response = await request(*args)
        except RequestFailed as error:
            raise self.report_failure(error) from error
        except CancelledError:
            self._breaker.cancelled(context.clock.seconds())
            self._export_breaker_state()
            raise
        self._record_response()
        return response

    def discard_body(self, response: IResponse) -> None:
        """Discard a response's body."""
        discard_body(response, self.context.clock, self.context.timeout_seconds)

    def report_failure(self, error: RequestFailed) -> PeerUnavailable:
        """Count and log a transport failure, and return the error to raise to the caller."""
        context = self.context
        context.metrics.peer_failure(self.instance_id, error.reason)
        self._breaker.failed(context.clock.seconds(), context.random())
        self._export_breaker_state()
        self._on_failure()
        self._warn_rate_limited(
            LogLevel.warn,
            "peer_failed",
            "node {instance_id} can't be reached at {endpoint}: {reason}",
            reason=error.text,
        )
        message = f"node {self.instance_id} can't be reached"
        return PeerUnavailable(f"{message}: {error.text}" if error.reason == "tls" else message)

    def report_bad_response(self, text: str, level: Any = LogLevel.error) -> PeerUnavailable:
        """Count and log an invalid response, and return the error to raise to the caller."""
        self.context.metrics.peer_failure(self.instance_id, "answer")
        self._warn_rate_limited(
            level,
            "peer_answer_unusable",
            "invalid response from node {instance_id} at {endpoint}: {reason}",
            reason=text,
        )
        return PeerUnavailable(f"node {self.instance_id} can't serve this request right now")

    def _record_response(self) -> None:
        if self._breaker.state is not BreakerState.CLOSED:
            self._log.info(
                "node {instance_id} is responding again", event="peer_back", instance_id=self.instance_id
            )
        self._breaker.succeeded()
        self._on_response()
        self._last_logged.pop("peer_failed", None)
        self._export_breaker_state()

    def _export_breaker_state(self) -> None:
        self.context.metrics.peer_breaker(self.instance_id, self._breaker.state)

    async def _check_identity(self, response: IResponse) -> None:
        """
        Verify that the response comes from the intended node.

        :raises PeerUnavailable: the secret was rejected, or a different node responded.
        """
        found = header(response, INSTANCE_HEADER)
        if response.code == 401 or found not in (None, self.instance_id):
            self.discard_body(response)
            raise self._identity_error(response.code, found, "")
        if found is None:
            raise self._identity_error(response.code, found, (await self._read_error(response)).text)

    def _identity_error(self, status: int, found: str | None, text: str) -> PeerUnavailable:
        """Return the error for a response that rejects the secret or does not name the intended node."""
        if status == 401:
            return self._misconfigured(
                "credentials",
                "peer_refuses_secret",
                "node {instance_id} at {endpoint} rejects the internal secret: set auth.internal_proxy_secret to "
                "the same value on all nodes, and check that no other node has taken this address",
            )
        if found is not None:
            return self._misconfigured(
                "identity",
                "peer_is_another",
                "{endpoint} is node {found}, not {instance_id}: correct instance_discovery.peer_endpoints on "
                "this node, or server.external_url and instance_discovery.instance_id on that node",
                found=found[:64],
            )
        if status in _TRANSIENT_STATUSES:
            return self.report_bad_response(f"status {status} {text}".rstrip(), LogLevel.warn)
        return self.report_bad_response(f"status {status} without a node ID header {text}".rstrip())

    async def _read_error(self, response: IResponse) -> ErrorBody:
        try:
            body = await read_small(response, self.context.clock, self.context.timeout_seconds)
        except BodyFailed:
            return ErrorBody()
        return parse_error(body)

    def _misconfigured(self, reason: str, event: str, text: str, **fields: str) -> PeerUnavailable:
        self.context.metrics.peer_failure(self.instance_id, reason)
        self._on_failure()
        self._warn_rate_limited(LogLevel.critical, event, text, **fields)
        return PeerUnavailable(f"node {self.instance_id} can't be reached")

    def _error_for_status(self, status: int, path: str, error: ErrorBody) -> Exception:
        if status in (404, 416):  # the blob is missing or too short
            return BlobMissing(path.rpartition("/")[2])
        if error.code == ContentLost.code:
            return BlobDamaged(f"the copy on node {self.instance_id} is damaged")
        if error.being_verified:
            return BeingVerified(error.message[:300])
        if status == 409:
            return BlobExists(path.rpartition("/")[2])
        if status == 413:
            return PayloadTooLarge(f"The content exceeds the maximum file size on node {self.instance_id}.")
        if status == 507:
            self.context.metrics.peer_failure(self.instance_id, "storage")
            if error.history_protected:
                return HistoryProtected.of(f"the disk of node {self.instance_id}")
            return InsufficientStorage(f"the disk of node {self.instance_id} is full or not writable")
        return self.report_bad_response(f"status {status} {error.text}")

    def _warn_rate_limited(self, level: Any, event: str, text: str, **fields: str) -> None:
        """Log a message, unless the same event was logged for this node recently."""
        now = self.context.clock.seconds()
        last = self._last_logged.get(event)
        if last is None or now - last >= _LOG_INTERVAL_SECONDS:
            self._last_logged[event] = now
            self._log.emit(level, text, event=event, instance_id=self.instance_id, endpoint=self.endpoint, **fields)
