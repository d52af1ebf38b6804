"""
Holds back the responses to a client that streams uploads without reading them.

ffmpeg sends one chunked PUT after another, and exits when its kernel has taken the last one. That kernel discards
the megabytes that it has yet to send if the socket has an unread response, or receives one later. The responses
therefore wait until the client has paused or closed its side.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from callfs.runtime.tcp import buffered_bytes, underlying_transport
from callfs.web.server.http.batching import RequestBatcher

PAUSE_SECONDS = 1.0
"""How long a client must have sent nothing to get its responses. Shorter pauses come from lost packets."""

MAX_HELD_BYTES = 8 * 1024 * 1024
"""The limit for a site. A film of two hours needs about 2 MiB."""

_PIECE_BYTES = 16 * 1024


@dataclass
class Holders:
    """The connections of a site that hold responses."""

    clock: IReactorTime
    batcher: RequestBatcher
    members: set[HeldResponses] = field(default_factory=set)
    total_bytes: int = 0

    def keep_to_limit(self) -> None:
        """Make the largest holder send, so that it cannot take the share of the others."""
        if self.total_bytes > MAX_HELD_BYTES:
            largest = max(self.members, key=len)
            largest.send_some()
            if self.total_bytes > MAX_HELD_BYTES:
                largest.send_all()


class HeldResponses:
    """
    The complete responses that one connection has not sent yet.

    :param write: sends data to ``transport``.
    :param progress: returns the number of bytes received, or ``None`` while the server does not wait for more.
    """

    def __init__(
        self, holders: Holders, transport: Any, write: Callable[[bytes], None], progress: Callable[[], int | None]
    ) -> None:
        self._holders = holders
        self._transport = underlying_transport(transport)
        self._write = write
        self._progress = progress
        self._data = bytearray()
        self._timer: IDelayedCall | None = None

    def __len__(self) -> int:
        return len(self._data)

    def add(self, response: bytes) -> None:
        """Hold a response."""
        holders = self._holders
        self._data += response
        holders.total_bytes += len(response)
        holders.members.add(self)
        if self._timer is None:
            self._timer = holders.clock.callLater(0, self._check, None)  # the exchange has ended by then
        holders.keep_to_limit()

    def send_all(self) -> None:
        """Send the responses. This must precede any other output."""
        if self._data:
            self._send(len(self._data))
        self.discard()

    def send_some(self) -> None:
        """Send what the kernel takes. More would stop the connection's requests until the client reads it."""
        while self._data and not buffered_bytes(self._transport):
            self._send(_PIECE_BYTES)
        if not self._data:
            self.discard()

    def discard(self) -> None:
        """Drop the responses."""
        self._take(len(self._data))
        self._holders.members.discard(self)
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _check(self, before: int | None) -> None:
        self._timer, progress = None, self._progress()
        if progress is not None and progress == before:
            self.send_some()
        if self._data:
            self._timer = self._holders.clock.callLater(PAUSE_SECONDS, self._check, progress)

    def _send(self, count: int) -> None:
        self._holders.batcher.flush_reports()
        self._write(self._take(count))

    def _take(self, count: int) -> bytes:
        piece = bytes(self._data[:count])
        del self._data[:count]
        self._holders.total_bytes -= len(piece)
        return piece
