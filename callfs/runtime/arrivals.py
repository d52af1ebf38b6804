"""
Tells how long ago the data of a TCP connection reached this machine, and how it ended.

A connection can wait for a worker to start, and a busy process reads late. The times of reading therefore do not
show in which order a client has sent requests on several connections.
"""

import socket
import struct
import time
from collections.abc import Sequence
from typing import Any

from twisted.internet.main import CONNECTION_LOST

from callfs.runtime.tcp import survives_reset, underlying_socket, underlying_transport

_SO_TIMESTAMP = 29
_TIME = struct.Struct("ll")
_ANCILLARY_BYTES = socket.CMSG_SPACE(_TIME.size)
_MAX_AGE_SECONDS = 60.0
"""The kernel uses the system clock, so a greater age probably means that this clock has been set."""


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
    """Prepare a plain or TLS connection for :func:`seconds_since_arrival`."""
    lowest = underlying_transport(transport)
    if underlying_socket(lowest) is not None and not isinstance(lowest.doRead, _Reader):
        lowest.doRead = _Reader(lowest)


def seconds_since_arrival(transport: Any) -> float:
    """Return the age of the data that was last read from a connection, or 0 if it is unknown."""
    reader = getattr(underlying_transport(transport), "doRead", None)
    if not (isinstance(reader, _Reader) and reader.ancillary):
        return 0.0
    seconds, microseconds = _TIME.unpack(reader.ancillary[0][2])
    age: float = time.time() - seconds - microseconds / 1_000_000
    return age if 0 < age < _MAX_AGE_SECONDS else 0.0


def was_reset(transport: Any) -> bool:
    """Return whether the input has ended with a reset; see :func:`callfs.runtime.tcp.set_survives_reset`."""
    reader = getattr(underlying_transport(transport), "doRead", None)
    return isinstance(reader, _Reader) and reader.was_reset
