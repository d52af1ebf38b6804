"""Sends requests to other nodes, with the internal secret, the format and the ID of the originating request."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from twisted.web.iweb import IPolicyForHTTPS, IResponse

from callfs.config.node_token import node_token
from callfs.config.secret import Secret
from callfs.formats import FORMAT, FORMAT_HEADER
from callfs.runtime import written_file
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.client import HttpClient
from callfs.runtime.http.errors import ClientClosed
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.short_requests import ShortResponse
from callfs.telemetry import tracing

MAX_IDLE_CONNECTIONS = 16
"""Maximum number of idle connections per peer."""


class Recipient(NamedTuple):
    """The node that a request is for. It gets a token instead of the secret, unless it is known to have a disk."""

    instance_id: str
    has_disk: bool = False


class PeerClient:
    """
    An HTTP client that authenticates with the internal secret. All requests share one connection pool.

    :param secrets: the values of ``auth.internal_proxy_secret``. Only the first is sent.
    :param policy: the certificate verification policy. See :mod:`callfs.backends.peer.tls`.
    :param connect_seconds: the connection timeout.
    :param buffer_bytes: returns the size that a transfer's buffers should not exceed at the moment.
    :param is_closed: whether all requests fail from the start.
    """

    def __init__(
        self,
        reactor: Any,
        *,
        secrets: Sequence[Secret],
        policy: IPolicyForHTTPS,
        connect_seconds: float,
        buffer_bytes: Callable[[], int],
        is_closed: bool = False,
    ) -> None:
        self.buffer_bytes = buffer_bytes
        self._secrets = tuple(secrets)
        self._closed = is_closed
        self._client = HttpClient(
            reactor,
            reactor,
            policy=policy,
            connect_seconds=connect_seconds,
            idle_connections=MAX_IDLE_CONNECTIONS,
            retry_stale=True,
            buffer_bytes=buffer_bytes,
        )
        self.replace_policy = self._client.replace_policy
        self.socket_paused_by = self._client.socket_paused_by

    def replace_secrets(self, secrets: Sequence[Secret]) -> None:
        """Replace the secrets for future requests."""
        self._secrets = tuple(secrets)

    async def request(
        self,
        to: Recipient,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: RequestBody | None = None,
        inactivity_seconds: float | None = None,
    ) -> IResponse:
        """See :meth:`callfs.runtime.http.client.HttpClient.request`."""
        return await self._client.request(method, url, self._headers(to, method, headers), body, inactivity_seconds)

    async def short_request(
        self,
        to: Recipient,
        method: str,
        base_url: str,
        path: str,
        headers: Mapping[str, str],
        body: bytes,
        timeout_seconds: float,
    ) -> ShortResponse:
        """See :meth:`callfs.runtime.http.short_requests.ShortRequests.request`."""
        headers = self._headers(to, method, headers)
        return await self._client.short.request(method, base_url, path, headers, body, timeout_seconds)

    def _headers(self, to: Recipient, method: str, headers: Mapping[str, str]) -> dict[str, str]:
        """Return all headers of a request. Raise ``ClientClosed`` if no request may be sent anymore."""
        if self._closed:
            raise ClientClosed
        bearer = self._secrets[0].reveal() if to.has_disk else node_token(self._secrets[0], to.instance_id)
        path_headers = written_file.headers() if method == "PUT" else {}
        sender = {"Authorization": f"Bearer {bearer}", FORMAT_HEADER: str(FORMAT)}
        return {**headers, **tracing.headers(), **path_headers, **sender}

    @returns_deferred
    async def close(self) -> None:
        """Close all connections. In-flight and future requests fail."""
        self._closed = True
        await self._client.close()
