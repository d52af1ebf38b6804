"""Reads the headers and small bodies of peer responses."""

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure
from twisted.web.iweb import IResponse

from callfs.runtime.deferreds import with_timeout
from callfs.runtime.http.response_body import BodyFailed, ResponseBody

_MAX_BODY_BYTES = 64 * 1024


class ErrorBody(msgspec.Struct, frozen=True):
    """The fields of a CallFS error response. They are empty if the body is not one."""

    code: str = ""
    message: str = ""
    history_protected: bool = False
    busy: bool = False
    being_verified: bool = False

    @property
    def text(self) -> str:
        """The code and the message, for a log."""
        return f"{self.code}: {self.message}"[:300] if self.code or self.message else ""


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


def parse_error(body: bytes) -> ErrorBody:
    """Parse the body of an error response, which may come from a proxy or another program."""
    try:
        return msgspec.json.decode(body, type=ErrorBody)
    except msgspec.MsgspecError:
        return ErrorBody()
