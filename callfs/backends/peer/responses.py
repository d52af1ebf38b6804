"""Reads the headers and small bodies of peer responses."""

from __future__ import annotations

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure
from twisted.web.iweb import IResponse

from callfs.runtime.deferreds import with_timeout
from callfs.runtime.http.response_body import BodyFailed, ResponseBody

_MAX_BODY_BYTES = 64 * 1024


class _ErrorBody(msgspec.Struct):
    code: str = ""
    message: str = ""


def read_small(
    response: IResponse, clock: IReactorTime, seconds: float, expected_bytes: int = 0
) -> Deferred[bytes]:
    """
    Read a short response body.

    :param seconds: the timeout for the whole body.
    :param expected_bytes: see :meth:`ResponseBody.read_all`.
    :raises BodyFailed: the body was too long, timed out, or was truncated.
    """
    body = ResponseBody(response, clock, seconds, buffer_bytes=_MAX_BODY_BYTES)
    reading = Deferred.fromCoroutine(body.read_all(_MAX_BODY_BYTES, expected_bytes))
    return with_timeout(reading, seconds, clock, lambda: BodyFailed("the response body timed out"))


def discard_body(response: IResponse, clock: IReactorTime, seconds: float) -> None:
    """
    Discard a response's body. A short body is read to the end, so that the connection can be reused.

    :param seconds: the timeout after which the connection is closed.
    """
    read_small(response, clock, seconds).addErrback(_ignore_body_failure)


def _ignore_body_failure(failure: Failure) -> None:
    failure.trap(BodyFailed)


def header(response: IResponse, name: str) -> str | None:
    """Return the last value of a header."""
    # Look the name up as bytes. With a ``str`` name, Twisted decodes the value and fails if it is not UTF-8.
    values: list[bytes] | None = response.headers.getRawHeaders(name.encode("ascii"))
    return values[-1].decode("latin-1") if values else None


def error_text(body: bytes) -> str:
    """Return the code and message of a CallFS error response, or an empty string if the body is not one."""
    try:
        error = msgspec.json.decode(body, type=_ErrorBody)
    except msgspec.MsgspecError:
        return ""
    return f"{error.code}: {error.message}"[:300]
