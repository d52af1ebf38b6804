"""The timeouts of a WebSocket connection."""

from dataclasses import dataclass

from callfs.web.server.http.idle_timer import MIN_READ_RATE


@dataclass(frozen=True, kw_only=True)
class ConnectionLimits:
    """
    The timeouts of a WebSocket connection.

    :param read_timeout_seconds: how long to wait for a client that sends nothing while data is expected.
    :param write_timeout_seconds: how long to wait for a client that reads nothing.
    :param min_read_rate: in bytes per second; see :class:`callfs.web.server.http.idle_timer.SlowReaderTimer`.
    :param linger_seconds: how long to wait for the client's reply to a Close frame that reported an error.
    """

    read_timeout_seconds: float = 30.0
    write_timeout_seconds: float = 30.0
    min_read_rate: int = MIN_READ_RATE
    linger_seconds: float = 2.0
