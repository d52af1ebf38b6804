"""Error responses for connections that cannot be served, regardless of the request."""

from collections.abc import Callable

from twisted.python.failure import Failure

from callfs.errors import BadRequest, CallFSError, ServiceUnavailable
from callfs.web.server.http.context import Context
from callfs.web.server.http.exchange import REQUEST_ID_BYTES
from callfs.web.server.http.idle_timer import IdleTimer
from callfs.web.server.http.response_body import head_of, try_send_immediately
from callfs.web.server.http.writer import ResponseWriter


def too_many_connections() -> CallFSError:
    """Return the error for a connection that exceeds the site's connection limit."""
    return ServiceUnavailable("the server has too many connections; try again soon", 5, busy=True)


def wrong_scheme() -> CallFSError:
    """Return the error for a plain HTTP request sent to a TLS port."""
    return BadRequest("plain HTTP request sent to an HTTPS port: begin the URL with https://")


_REQUEST_WAIT_SECONDS = 1.0


class RefusedConnection(ResponseWriter):
    """
    A connection that sends one error response and then closes.

    The response is sent as soon as the start of the request arrives, or after a short timeout.

    :param on_closed: called when the connection is lost.
    :param secure: whether the connection uses TLS.
    """

    def __init__(
        self,
        context: Context,
        on_closed: Callable[[RefusedConnection], object],
        error: CallFSError,
        *,
        secure: bool = False,
    ) -> None:
        super().__init__(context)
        self.secure = secure
        self._error = error
        self._has_responded = False
        self._on_closed = on_closed
        self._linger_timer = IdleTimer(context.clock, self.close_when_sent)
        self._request_timer = IdleTimer(context.clock, self._respond)

    def connectionMade(self) -> None:
        super().connectionMade()
        self._request_timer.start(_REQUEST_WAIT_SECONDS)

    def _respond(self, first_data: bytes = b"") -> None:
        self._request_timer.close()
        method, _, rest = first_data.partition(b" ")
        path = rest.partition(b" ")[0].decode("latin-1")
        request_id = self._context.token_bytes(REQUEST_ID_BYTES).hex()
        response = self._context.front_ends.refusal(self._error, request_id, method.decode("latin-1"), path)
        self._has_responded = True
        try_send_immediately(self, head_of(response, request_id, "GET"))
        self.half_close()
        self._linger_timer.start(self._context.settings.linger_seconds)

    def must_close(self) -> bool:
        """Return true, because this connection sends only one response."""
        return True

    is_idle = False

    def close_gracefully(self) -> None:
        """Do nothing, because the connection is about to close anyway."""

    def dataReceived(self, data: bytes) -> None:
        """Respond to the first data and discard the rest, so that closing does not reset the connection."""
        if not self._has_responded:
            self._respond(data)

    def connectionLost(self, reason: Failure | None = None) -> None:
        super().connectionLost(reason)
        self._linger_timer.close()
        self._request_timer.close()
        self._on_closed(self)
