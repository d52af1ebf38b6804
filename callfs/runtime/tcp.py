"""TCP helpers: send without waiting for the reactor, and track how much data the peer has acknowledged."""

import fcntl
import select
import socket
import struct
import sys
import termios
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeGuard

from twisted.internet.defer import CancelledError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.internet.tcp import Connection


def send_now(transport: object) -> None:
    """
    Flush a transport's write buffer now, instead of on the reactor's next poll.

    The reactor handles any unsent data and any errors as usual. Does nothing if the transport is not a plain
    socket.
    """
    if isinstance(transport, Connection) and transport.connected and not transport.disconnecting:
        transport.doWrite()


def buffered_bytes(transport: object) -> int:
    """Return the number of bytes that a socket's transport has not yet passed to the kernel."""
    if not isinstance(transport, Connection):
        return 0
    buffered: int = len(transport.dataBuffer) - transport.offset + transport._tempDataLen
    return buffered


def pause_if_buffered(transport: Any) -> None:
    """Pause a connection's producer as soon as the kernel has refused any data. Twisted waits for 64 KiB."""
    lowest = underlying_transport(transport)
    if (
        buffered_bytes(lowest)
        and lowest.producer is not None
        and lowest.streamingProducer
        and not lowest.producerPaused
    ):
        lowest.producerPaused = True
        lowest.producer.pauseProducing()


def discard_unsent(transport: object) -> None:
    """
    Free the write buffer of a closed socket's transport.

    Twisted's transports are part of reference cycles. The garbage collector counts objects, not bytes, so it would
    leave them for a long time.
    """
    if isinstance(transport, Connection) and not transport.connected:
        transport.dataBuffer, transport.offset = b"", 0
        transport._tempDataBuffer, transport._tempDataLen = [], 0


_MAX_DIRECT_BYTES = 4 * 1024 * 1024


class DirectWriter:
    """
    A writer that sends data to a transport's socket immediately, unless the transport has buffered earlier data.

    The transport would first wait for the socket to become writable. That costs two changes to the reactor's watch
    set and one iteration, or a fifth of the time of a small request. Data that the kernel does not accept goes
    through the transport, which also reports any error.
    """

    def __init__(self, transport: Any) -> None:
        self._transport = transport
        self._has_socket = isinstance(transport, Connection)
        self._budget = _MAX_DIRECT_BYTES

    def write(self, data: bytes | memoryview) -> None:
        """Send data, or buffer a copy of it in the transport."""
        transport = self._transport
        if self._has_socket and transport.connected and not transport.dataBuffer and not transport._tempDataLen:
            self._budget -= len(data)
            if self._budget < 0:
                # Buffering pauses the producer, so that a fast client cannot keep the reactor from serving others.
                self._budget = _MAX_DIRECT_BYTES
            else:
                try:
                    data = data[transport.socket.send(data) :]
                except ConnectionError:
                    if survives_reset(transport):
                        return
                except OSError:
                    pass
        if data:
            transport.write(bytes(data))


def underlying_transport(transport: Any) -> Any:
    """Return the innermost transport, which owns the socket, by unwrapping any TLS layer."""
    while (lower := getattr(transport, "transport", None)) is not None:
        transport = lower
    return transport


def set_survives_reset(transport: Any, survives: bool) -> None:
    """
    Choose whether a reset by the peer counts as a half-close, so that the data before it can still be read.

    A peer sends a reset if it closes with unread data, or receives any later. Direct writes are then discarded.
    """
    underlying_transport(transport).survives_reset = survives


def survives_reset(connection: Connection) -> bool:
    """Return the choice of :func:`set_survives_reset`."""
    return getattr(connection, "survives_reset", False)


def underlying_socket(transport: Any) -> socket.socket | None:
    """
    Return the TCP socket of a plain or TLS connection, or ``None`` if there is none.

    Use it only to inspect what the peer has acknowledged. Writing to it would corrupt a TLS stream.
    """
    lowest = underlying_transport(transport)
    return lowest.socket if _is_tcp(lowest) else None


def _is_tcp(transport: object) -> TypeGuard[Connection]:
    return isinstance(transport, Connection) and transport.socket.family in (socket.AF_INET, socket.AF_INET6)


def unacked_bytes(transport: Any) -> int | None:
    """
    Return the number of bytes that the peer has not acknowledged, including those buffered in this process.

    :return: ``None`` if the connection is closed or has no socket.
    """
    lowest = underlying_transport(transport)
    if not isinstance(lowest, Connection) or not lowest.connected:
        return None
    queued = _send_queue_bytes(lowest.socket)
    return None if queued is None else queued + buffered_bytes(lowest)


_INITIAL_POLL_SECONDS = 0.001
_MAX_POLL_SECONDS = 0.25


async def wait_until_acked(transport: Any, clock: IReactorTime) -> bool:
    """Wait until the peer has acknowledged all written data. Return false if the connection ends first."""
    await deferLater(clock, 0)  # the TLS layer holds small writes until the end of this reactor iteration
    # A peer can receive everything and disconnect between two polls, which may also cancel the wait.
    with _watch_delivery(transport) as is_delivered:
        try:
            return await _poll_until_acked(transport, clock, is_delivered)
        except CancelledError:
            if is_delivered():
                return True
            raise


@contextmanager
def _watch_delivery(transport: Any) -> Iterator[Callable[[], bool]]:
    """Provide a check that the peer has acknowledged the data written so far, even after the transport closes."""
    duplicate = None
    if unacked_bytes(transport) is not None and (original := underlying_socket(transport)) is not None:
        with suppress(OSError):  # no descriptor is free
            duplicate = original.dup()
    if duplicate is None:
        yield lambda: False
        return
    with duplicate:
        while True:
            acked, queued = bytes_acked(duplicate), unacked_bytes(transport)
            if bytes_acked(duplicate) == acked:  # no acknowledgment arrived between the two readings
                break
        written = (acked or 0) + (queued or 0)
        yield lambda: (bytes_acked(duplicate) or 0) >= written


async def _poll_until_acked(transport: Any, clock: IReactorTime, is_delivered: Callable[[], bool]) -> bool:
    pause_seconds = _INITIAL_POLL_SECONDS
    while True:
        await deferLater(clock, pause_seconds)
        queued = unacked_bytes(transport)
        if is_delivered():  # other streams can keep the queue from ever becoming empty
            return True
        if not queued:
            return queued == 0
        pause_seconds = min(2 * pause_seconds, _MAX_POLL_SECONDS)


_KEEPALIVE_SECONDS = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 3}


def keep_alive(transport: Any) -> None:
    """
    Enable TCP keepalive. The kernel probes a connection after 30 idle seconds and closes it if there is no reply.

    NATs and load balancers drop an idle connection after 4 to 15 minutes without notifying either end.

    :param transport: a plain or TLS transport over TCP. Other transports are left unchanged.
    """
    plain = underlying_transport(transport)
    if _is_tcp(plain):
        plain.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE_SECONDS.items():
            plain.socket.setsockopt(socket.IPPROTO_TCP, option, value)


_SO_BUF_LOCK = 72
_SOCK_RCVBUF_LOCK = 2


def freeze_receive_buffer(transport: object, is_frozen: bool) -> None:
    """
    Keep the kernel from enlarging a connection's receive buffer, or allow it again. This needs Linux 5.14.

    The buffer grows to 6 MiB while data is read quickly, and fills up when the reader pauses.
    """
    if _is_tcp(transport):
        with suppress(OSError):
            transport.socket.setsockopt(socket.SOL_SOCKET, _SO_BUF_LOCK, _SOCK_RCVBUF_LOCK if is_frozen else 0)


def has_peer_closed(connection: socket.socket) -> bool:
    """Return whether the peer's close, half-close or reset has arrived, even if data before it is still unread."""
    if connection.fileno() < 0:
        return True
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))


def round_trip_seconds(connection: socket.socket | None) -> float:
    """Return the kernel's estimate of a TCP connection's round-trip time, or 0 if there is none."""
    if connection is None:
        return 0.0
    try:
        information = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_BYTES)
    except OSError:
        return 0.0
    return int.from_bytes(information[_RTT_OFFSET : _RTT_OFFSET + 4], sys.byteorder) / 1_000_000


_TCP_INFO_BYTES = 136
_RTT_OFFSET = 68
_BYTES_ACKED_OFFSET = 120
_IOCTL_INT = struct.Struct("i")


def bytes_acked(connection: socket.socket) -> int | None:
    """
    Return a counter that changes whenever the peer accepts data, to distinguish a slow peer from a stalled one.

    A socket buffer of several MiB can stay too full for another write for minutes while a slow peer steadily drains
    it. Neither writability nor the size of this process's buffers therefore shows whether data is moving.

    :return: the bytes acknowledged so far (``tcpi_bytes_acked``, Linux 4.1). For a non-TCP socket, the bytes still
        queued in the kernel. ``None`` if the socket is closed.
    """
    try:
        information = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_BYTES)
        if len(information) >= _BYTES_ACKED_OFFSET + 8:
            return int.from_bytes(information[_BYTES_ACKED_OFFSET : _BYTES_ACKED_OFFSET + 8], "little")
    except OSError:
        pass
    return _send_queue_bytes(connection)


def _send_queue_bytes(connection: socket.socket) -> int | None:
    try:
        result = fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, _IOCTL_INT.pack(0))
    except OSError, ValueError:
        return None
    queued: int = _IOCTL_INT.unpack(result)[0]
    return queued
