"""
Tells when the data of a TCP connection reached this machine, and how it ended.

A connection can wait for a worker to start, and a busy process reads late. The times of reading therefore do not
show in which order a client has sent requests on several connections.
"""

import socket
import struct
from collections.abc import Sequence
from typing import Any

from twisted.internet.main import CONNECTION_LOST

from callfs.runtime.clock import system_clock
from callfs.runtime.tcp import survives_reset, underlying_socket, underlying_transport

_SO_TIMESTAMP = 29
_MAX_READS = 256
_TIME = struct.Struct("ll")
_ANCILLARY_BYTES = socket.CMSG_SPACE(_TIME.size)


def record_arrivals(listener: socket.socket) -> None:
    """Make the kernel record when data arrives on the connections of a listening socket."""
    listener.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMP, 1)


class _Reader:
    """A replacement for the ``doRead`` of a TCP transport, which keeps the kernel's timestamp."""

    def __init__(self, transport: Any) -> None:
        self._transport = transport
        self.was_reset = False
        self.ancillary: Sequence[tuple[int, int, bytes]] = ()

    def __call__(self) -> object:
        transport = self._transport
        try:
            data, self.ancillary, _, _ = transport.socket.recvmsg(transport.bufferSize, _ANCILLARY_BYTES)
        except BlockingIOError:
            return None
        except OSError as error:
            if not (isinstance(error, ConnectionError) and survives_reset(transport)):
                return CONNECTION_LOST
            data, self.was_reset = b"", True
        return transport._dataReceived(data)


def follow_arrivals(transport: Any) -> None:
    """Prepare a plain or TLS connection for :func:`last_arrival`."""
    lowest = underlying_transport(transport)
    if underlying_socket(lowest) is not None and not isinstance(lowest.doRead, _Reader):
        lowest.doRead = _Reader(lowest)


def last_arrival(transport: Any) -> int:
    """Return the system time at which the data that was just read has arrived, or else the present time."""
    reader = getattr(underlying_transport(transport), "doRead", None)
    if not (isinstance(reader, _Reader) and reader.ancillary):
        return system_clock()
    seconds, microseconds = _TIME.unpack(reader.ancillary[0][2])
    return int(seconds * 1_000_000 + microseconds)


class BufferedArrivals:
    """
    The times at which the buffered input of a connection has arrived.

    :ivar received: the number of bytes that were read. The owner counts them.
    """

    def __init__(self) -> None:
        self.received = 0
        self._reads: list[tuple[int, int]] = []
        """The value of ``received`` after each read that has left input in the buffer, and its time."""

    def remember(self, transport: Any, buffered_bytes: int) -> None:
        """Record the time of the last read, after which this much input remains."""
        self._forget(buffered_bytes)
        at = self._reads.pop()[1] if len(self._reads) == _MAX_READS else last_arrival(transport)
        self._reads.append((self.received, at))

    def arrival_of(self, transport: Any, remaining_bytes: int) -> int:
        """Return when the first of the last ``remaining_bytes`` arrived."""
        self._forget(remaining_bytes)
        return self._reads[0][1] if self._reads else last_arrival(transport)

    def _forget(self, remaining_bytes: int) -> None:
        while self._reads and self._reads[0][0] <= self.received - remaining_bytes:
            del self._reads[0]


def was_reset(transport: Any) -> bool:
    """Return whether the input has ended with a reset; see :func:`callfs.runtime.tcp.set_survives_reset`."""
    reader = getattr(underlying_transport(transport), "doRead", None)
    return isinstance(reader, _Reader) and reader.was_reset
