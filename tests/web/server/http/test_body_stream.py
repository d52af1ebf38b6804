"""Bodies between connection and route, without either."""

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock

from callfs.errors import AuthenticationFailed, BadRequest, CallFSError, MetadataUnavailable
from callfs.model import Principal
from callfs.web.messages import Sender
from callfs.web.server.http.request_body import SENDER_CHECK_SECONDS, BodyStream


class Quiet:
    """A connection of which nothing is asked that matters here."""

    def __init__(self) -> None:
        self.acked_bytes = 0

    def consumed(self, count: int) -> None:
        """See :class:`callfs.web.server.http.request_body.BodySource`."""
        self.acked_bytes += count

    def body_requested(self) -> None:
        """See :class:`callfs.web.server.http.request_body.BodySource`."""

    def pause_body(self) -> None:
        """See :class:`callfs.web.server.http.request_body.BodySource`."""

    def resume_body(self) -> None:
        """See :class:`callfs.web.server.http.request_body.BodySource`."""

    def set_waiting_for_body(self, waiting: bool) -> None:
        """See :class:`callfs.web.server.http.request_body.BodySource`."""


def read(body: BodyStream) -> bytes:
    """All of the body, which is there or has failed."""
    found: list[bytes] = []
    errors: list[BaseException] = []
    Deferred.fromCoroutine(body.read(100)).addCallbacks(found.append, lambda failure: errors.append(failure.value))
    if errors:
        raise errors[0]
    return found[0]


def test_a_client_that_goes_after_its_body() -> None:
    """A body that came whole is the route's, though the client is gone."""
    body = BodyStream(3, Quiet())
    body.received(b"abc", True)
    assert body.fail(BadRequest("gone")) is False
    assert read(body) == b"abc"


def test_a_client_that_goes_before() -> None:
    """Of a body that isn't complete nothing is left but the reason."""
    gone: CallFSError = BadRequest("gone")
    body = BodyStream(3, Quiet())
    body.received(b"ab", False)
    assert body.fail(gone) is False
    with pytest.raises(BadRequest, match="gone"):
        read(body)


def test_what_was_taken_is_told() -> None:
    """The connection hears of every byte once: when the route takes it, or when it is thrown away."""
    source = Quiet()
    body = BodyStream(10, source)
    body.received(b"abc", False)
    assert source.acked_bytes == 0
    body.received(b"defg", False)
    Deferred.fromCoroutine(body.__anext__())
    assert source.acked_bytes == 7
    body.received(b"hij", True)
    body.discard()
    assert source.acked_bytes == 10


def test_a_long_body_outlasts_an_outage_but_not_its_key() -> None:
    clock, errors = Clock(), []
    checks = [MetadataUnavailable("down"), AuthenticationFailed("revoked")]
    body = BodyStream(None, Quiet(), clock.seconds)
    body.sender = Sender(Principal("alice"), lambda: fail(checks.pop(0)))
    Deferred.fromCoroutine(body.read(100)).addErrback(lambda failure: errors.append(failure.type))
    for expected in ([], [], [], [AuthenticationFailed]):
        clock.advance(SENDER_CHECK_SECONDS / 2)
        body.received(b"x", False)
        assert errors == expected


def test_a_body_that_is_closed_unread_is_not_an_empty_one() -> None:
    errors = []
    body = BodyStream(None, Quiet())
    body.received(b"content", True)
    body.close()
    Deferred.fromCoroutine(body.read(100)).addErrback(lambda failure: errors.append(failure.type))
    assert errors == [BadRequest]
