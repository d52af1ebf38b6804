"""
Holds back the responses to a client that streams uploads without reading them.

ffmpeg sends one chunked PUT after another, and exits when its kernel has taken the last one. That kernel discards
the megabytes that it has yet to send if the socket has an unread response, or receives one later. The responses
therefore wait until the client has paused or closed its side.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IDelayedCall

from callfs.runtime.tcp import buffered_bytes, underlying_transport
from callfs.web.server.http.context import Context

PAUSE_SECONDS = 1.0
"""How long a client must have sent nothing to get its responses. Shorter pauses come from lost packets."""

MAX_HELD_BYTES = 8 * 1024 * 1024
"""The limit for all connections of a process. A film of two hours with its playlists needs about 2 MiB."""

_PIECE_BYTES = 16 * 1024


class HeldResponses:
    """
    The complete responses that one connection has not sent yet.

    :param write: sends data to ``transport``.
    :param progress: returns the number of bytes received, or ``None`` while the server does not wait for more.
    """

    def __init__(
        self, context: Context, transport: Any, write: Callable[[bytes], None], progress: Callable[[], int | None]
    ) -> None:
        self._context = context
        self._transport = underlying_transport(transport)
        self._write = write
        self._progress = progress
        self._data = bytearray()
        self._timer: IDelayedCall | None = None

    def __bool__(self) -> bool:
        return bool(self._data)

    def add(self, response: bytes) -> None:
        """Hold a response."""
        self._data += response
        self._context.held_response_bytes += len(response)
        if self._context.held_response_bytes > MAX_HELD_BYTES:
            self.send_all()
        elif self._timer is None:
            self._watch()

    def send_all(self) -> None:
        """Send the responses. This must precede any other output."""
        if self._data:
            self._send(len(self._data))
        self.discard()

    def discard(self) -> None:
        """Drop the responses."""
        self._take(len(self._data))
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _watch(self) -> None:
        self._timer = self._context.clock.callLater(PAUSE_SECONDS, self._check, self._progress())

    def _check(self, before: int | None) -> None:
        self._timer = None
        if before is not None and before == self._progress():
            # A full send buffer would stop the connection's requests, and ffmpeg would never empty it.
            while self._data and not buffered_bytes(self._transport):
                self._send(_PIECE_BYTES)
        if self._data:
            self._watch()

    def _send(self, count: int) -> None:
        self._context.batcher.flush_reports()
        self._write(self._take(count))

    def _take(self, count: int) -> bytes:
        piece = bytes(self._data[:count])
        del self._data[:count]
        self._context.held_response_bytes -= len(piece)
        return piece
