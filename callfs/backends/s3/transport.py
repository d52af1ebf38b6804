"""Sends a single attempt of an S3 request."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.web.client import BrowserLikePolicyForHTTPS
from twisted.web.iweb import UNKNOWN_LENGTH, IResponse

from callfs.backends.s3.errors import S3Closed, S3Unreachable, S3Untrusted
from callfs.backends.s3.request import Chunks, Content
from callfs.runtime.http.client import HttpClient
from callfs.runtime.http.errors import ClientClosed, RequestFailed
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.response_body import ResponseBody
from callfs.runtime.tls_trust import SystemTrust

BUFFER_BYTES = 512 * 1024
"""The buffer limit of a response. Its connection is paused while the buffer is full."""

_SLICE_BYTES = 256 * 1024
_MAX_IDLE_CONNECTIONS = 32


@dataclass(frozen=True)
class StreamingResponse:
    """
    A response whose headers have arrived and whose body is still unread.

    :param headers: the headers, keyed by lowercase name.
    """

    status: int
    headers: Mapping[str, str]
    body: ResponseBody


class S3Transport:
    """
    Sends requests unmodified. TLS certificates are verified against the system's trust store.

    :param clock: the clock used for inactivity timeouts.
    :param timeout_seconds: the connection timeout.
    """

    def __init__(self, reactor: Any, clock: IReactorTime, timeout_seconds: float) -> None:
        self._clock = clock
        # The caller handles retries.
        self._client = HttpClient(
            reactor,
            clock,
            policy=BrowserLikePolicyForHTTPS(SystemTrust()),
            connect_seconds=timeout_seconds,
            idle_connections=_MAX_IDLE_CONNECTIONS,
            retry_stale=False,
        )
        self.abort = self._client.abort
        self.close = self._client.close

    async def send(
        self, method: str, url: str, headers: Mapping[str, str], content: Content, inactivity_seconds: float
    ) -> StreamingResponse:
        """
        Send a request once and return when the headers arrive. The caller must read or abort the body.

        :param inactivity_seconds: the time without progress after which the request or its response body fails.
        :raises S3Unreachable: the request failed.
        :raises S3Closed: the connections were aborted during the request.
        :raises S3Untrusted: the server's certificate could not be verified.
        """
        body = None
        if content.size or method in ("PUT", "POST"):
            body = RequestBody(content.size)
            Deferred.fromCoroutine(body.write_all(_slices(content.chunks)))
        try:
            response = await self._client.request(method, url, headers, body, inactivity_seconds)
        except BaseException as error:
            if body is not None:
                # A body that never got a connection would otherwise keep the content in memory.
                body.stop()
            if isinstance(error, ClientClosed):
                raise S3Closed from error
            if isinstance(error, RequestFailed):
                raise (S3Untrusted if error.reason == "tls" else S3Unreachable)(error.text) from error
            raise
        received = ResponseBody(response, self._clock, inactivity_seconds, buffer_bytes=BUFFER_BYTES)
        return StreamingResponse(response.code, _headers(response), received)


def _headers(response: IResponse) -> dict[str, str]:
    headers = {
        name.decode("latin-1").lower(): ",".join(value.decode("latin-1") for value in values)
        for name, values in response.headers.getAllRawHeaders()
    }
    if response.length is not UNKNOWN_LENGTH:
        # Twisted removes this header from the response.
        headers.setdefault("content-length", str(response.length))
    return headers


def _slices(chunks: Chunks) -> Iterator[bytes]:
    for chunk in chunks:
        if isinstance(chunk, bytes) and len(chunk) <= _SLICE_BYTES:
            yield chunk
            continue
        for start in range(0, len(chunk), _SLICE_BYTES):
            yield bytes(memoryview(chunk)[start : start + _SLICE_BYTES])
