"""Forwards client requests to another node and returns its responses."""

from collections.abc import AsyncIterator, Mapping

from twisted.internet.defer import CancelledError, Deferred
from twisted.web.iweb import IResponse
from zope.interface import implementer

from callfs.backends.interfaces import ForwardedResponse, IRequestForwarder
from callfs.backends.peer.registry import Peers
from callfs.backends.peer.responses import read_small
from callfs.errors import PeerUnavailable
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.response_body import BodyFailed


@implementer(IRequestForwarder)
class PeerRequestForwarder:
    """
    Sends requests to other nodes on behalf of a client, authenticated with the internal secret.

    :param seconds: the timeout for reading the short response body.
    """

    def __init__(self, peers: Peers, seconds: float) -> None:
        self._peers = peers
        self._seconds = seconds

    @returns_deferred
    async def forward(
        self,
        instance_id: str,
        method: str,
        path: str,
        headers: Mapping[str, str],
        chunks: AsyncIterator[bytes] | None = None,
        length: int | None = None,
    ) -> ForwardedResponse:
        """See :meth:`IRequestForwarder.forward`."""
        peer = await self._peers.session(instance_id)
        body = None if chunks is None else RequestBody(length)
        request = Deferred.fromCoroutine(peer.forward(method, path, headers, body))
        failures: list[Exception] = []
        sending = None
        if body is not None and chunks is not None:
            sending = Deferred.fromCoroutine(_send_body(body, chunks, request, failures))
        try:
            response = await request
        except CancelledError:
            if failures:
                raise failures[0] from None
            raise
        finally:
            if sending is not None:
                sending.cancel()
        try:
            content = await read_small(response, peer.context.clock, self._seconds)
        except BodyFailed as error:
            raise PeerUnavailable(f"the response from node {instance_id} was incomplete") from error
        response_headers = {
            name.decode("latin-1").lower(): values[-1].decode("latin-1")
            for name, values in response.headers.getAllRawHeaders()
        }
        return ForwardedResponse(response.code, response_headers, content)


async def _send_body(
    body: RequestBody, chunks: AsyncIterator[bytes], request: Deferred[IResponse], failures: list[Exception]
) -> None:
    """Stream the body as it arrives. If the input fails, abort the request. The peer keeps what it has received."""
    try:
        await body.started
        async for chunk in chunks:
            if (writable := body.write(chunk)) is not None:
                await writable
        body.end()
    except CancelledError:
        body.stop()
    except Exception as error:
        failures.append(error)
        body.stop()
        request.cancel()
