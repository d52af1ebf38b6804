"""Forwards client requests to another node and returns its responses."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping

from twisted.internet.defer import CancelledError, Deferred
from twisted.web.iweb import IResponse
from zope.interface import implementer

from callfs.backends.interfaces import IRequestPasser, PassedAnswer
from callfs.backends.peer.registry import Peers
from callfs.backends.peer.responses import read_small
from callfs.errors import PeerUnavailable
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.response_body import BodyFailed


@implementer(IRequestPasser)
class RequestPasser:
    """
    Sends requests to other nodes on behalf of a client, authenticated with the internal secret.

    :param seconds: the timeout for reading the short response body.
    """

    def __init__(self, peers: Peers, seconds: float) -> None:
        self._peers = peers
        self._seconds = seconds

    @returns_deferred
    async def pass_on(
        self,
        instance_id: str,
        method: str,
        path: str,
        headers: Mapping[str, str],
        pieces: AsyncIterator[bytes] | None = None,
        length: int | None = None,
    ) -> PassedAnswer:
        """See :meth:`IRequestForwarder.forward`."""
        calls = await self._peers.calls(instance_id)
        body = None if pieces is None else RequestBody(length)
        asking = Deferred.fromCoroutine(calls.pass_on(method, path, headers, body))
        failures: list[Exception] = []
        sending = None
        if body is not None and pieces is not None:
            sending = Deferred.fromCoroutine(_sent(body, pieces, asking, failures))
        try:
            response = await asking
        except CancelledError:
            if failures:
                raise failures[0] from None
            raise
        finally:
            if sending is not None:
                sending.cancel()
        try:
            content = await read_small(response, calls.context.clock, self._seconds)
        except BodyFailed as error:
            raise PeerUnavailable(f"the response from node {instance_id} was incomplete") from error
        found = {
            name.decode("latin-1").lower(): values[-1].decode("latin-1")
            for name, values in response.headers.getAllRawHeaders()
        }
        return PassedAnswer(response.code, found, content)


async def _sent(
    body: RequestBody, pieces: AsyncIterator[bytes], asking: Deferred[IResponse], failures: list[Exception]
) -> None:
    """Stream the body as it arrives. If the input fails, abort the request. The peer keeps what it has received."""
    try:
        await body.begun
        async for piece in pieces:
            if (room := body.write(piece)) is not None:
                await room
        body.end()
    except CancelledError:
        body.stop()
    except Exception as error:
        failures.append(error)
        body.stop()
        asking.cancel()
