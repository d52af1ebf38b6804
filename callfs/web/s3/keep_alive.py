"""Responses to operations that may take longer than clients wait for a first byte."""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError
from callfs.runtime.deferreds import Signal
from callfs.web.errors import internal_error
from callfs.web.messages import Response
from callfs.web.s3 import xml
from callfs.web.s3.errors import to_s3_error
from callfs.web.s3.request import S3Request

INTERVAL_SECONDS = 10.0

_log = Logger()


async def respond_when_done(request: S3Request, work: Coroutine[Deferred[Any], Any, Response]) -> Response:
    """
    Run work that returns an XML response. The work continues if the client disconnects.

    If it is slow, the status is 200, and whitespace is sent until the document or an ``Error`` element follows.
    """
    outcomes: list[Response | CallFSError] = []
    changed = Signal()

    def finish(result: Response | Failure) -> None:
        if not isinstance(result, Failure):
            outcomes.append(result)
        elif isinstance(result.value, CallFSError):
            outcomes.append(result.value)
        else:
            _log.failure("request {request_id} failed", result, request_id=request.request_id)
            outcomes.append(internal_error())
        changed.fire()

    async def wait() -> bool:
        if not outcomes:
            timer = request.services.clock.callLater(INTERVAL_SECONDS, changed.fire)
            try:
                await changed.wait()
            finally:
                if timer.active():
                    timer.cancel()
        return bool(outcomes)

    async def body() -> AsyncIterator[bytes]:
        yield xml.DECLARATION.encode()
        while not await wait():
            yield b" "
        (response,) = outcomes
        if isinstance(response, CallFSError):
            response = xml.error_response(to_s3_error(response), request.request_id)
        assert isinstance(response.body, bytes)
        yield response.body.removeprefix(xml.DECLARATION.encode())

    request.fs.buckets.in_background(work).addBoth(finish)
    if not await wait():
        return Response(headers={"Content-Type": xml.CONTENT_TYPE}, body=body())
    if isinstance(outcomes[0], CallFSError):
        raise outcomes[0]
    return outcomes[0]
