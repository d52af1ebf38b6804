"""Responses to operations that may take longer than clients wait for a first byte."""

from collections.abc import AsyncIterator, Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError
from callfs.metadata.buckets.versioning import is_versioned
from callfs.runtime.deferreds import Signal
from callfs.runtime.requesters import outliving
from callfs.web.errors import internal_error
from callfs.web.messages import Response
from callfs.web.s3 import xml
from callfs.web.s3.errors import to_s3_error
from callfs.web.s3.refusals import note_refusal
from callfs.web.s3.request import S3Request

INTERVAL_SECONDS = 10.0
_VERSIONED_SECONDS = 50.0
"""The wait for the status if the headers will have a version ID. Most clients wait for 60 seconds."""

_log = Logger()


async def respond_when_done(
    request: S3Request, work: Coroutine[Deferred[Any], Any, Response], *, outlives_client: bool = False
) -> Response:
    """
    Run work that returns an XML response.

    If it is slow, the status is 200, and whitespace is sent until the document or an ``Error`` element follows. The
    response's own headers are then lost.

    :param outlives_client: whether the work continues if the client disconnects.
    """
    outcomes: list[Response | CallFSError] = []
    changed = Signal()

    def finish(result: Response | Failure) -> None:
        if not isinstance(result, Failure):
            outcomes.append(result)
        elif isinstance(result.value, CancelledError):
            outcomes.append(internal_error())  # nobody receives it
        elif isinstance(result.value, CallFSError):
            outcomes.append(result.value)
        else:
            _log.failure("request {request_id} failed", result, request_id=request.request_id)
            outcomes.append(internal_error())
        changed.fire()

    def abandon() -> None:
        if not outlives_client:
            running.cancel()

    async def wait(seconds: float = INTERVAL_SECONDS) -> bool:
        if not outcomes:
            timer = request.services.clock.callLater(seconds, changed.fire)
            try:
                await changed.wait()
            finally:
                if timer.active():
                    timer.cancel()
        return bool(outcomes)

    async def body() -> AsyncIterator[bytes]:
        try:
            yield xml.DECLARATION.encode()
            while not await wait():
                yield b" "
        finally:
            abandon()
        (response,) = outcomes
        if isinstance(response, CallFSError):
            error = to_s3_error(response)
            note_refusal(request.audit, error, request.bucket_path)
            response = xml.error_response(error, request.request_id)
        assert isinstance(response.body, bytes)
        yield response.body.removeprefix(xml.DECLARATION.encode())

    buckets = request.fs.buckets
    running = (buckets.in_background if outlives_client else Deferred.fromCoroutine)(outliving(work)).addBoth(
        finish
    )
    try:
        if not await wait() and is_versioned(await buckets.find(request.principal, request.bucket_path)):
            await wait(_VERSIONED_SECONDS - INTERVAL_SECONDS)
    except BaseException:
        abandon()
        raise
    if not outcomes:
        return Response(headers={"Content-Type": xml.CONTENT_TYPE}, body=body())
    if isinstance(outcomes[0], CallFSError):
        raise outcomes[0]
    return outcomes[0]
