"""
Forwards the log lines of workers to the main process's output.

A pipe, socket or terminal accepts only part of a line when it is nearly full, so the lines of several writers would
interleave. Workers therefore send their lines as messages to the main process, which is the only writer.

If the output stays full, workers drop and count events instead of blocking. They write directly to a regular file
or the journal.
"""

import fcntl
import select
import socket
import termios
import time
from collections.abc import Callable
from threading import Thread

MAX_MESSAGE_BYTES = 128 * 1024
"""The maximum size of one write. The default send buffer of Linux holds a message of this size."""

_BUFFER_BYTES = 1024 * 1024
"""The requested capacity of the socket. The kernel caps it at ``net.core.wmem_max``."""

_RETRY_SECONDS = 0.005
_MAX_CLOSE_SECONDS = 10.0
"""The maximum time that a slow reader can delay a shutdown."""

StartThread = Callable[[str, Callable[[], None]], Thread]


class LogRelay:
    """
    A socket for workers to log to, and a thread that copies its messages to the output.

    While the output's backlog is full, the thread stops reading. The socket then fills up, and the workers drop and
    count their events instead of blocking.

    :ivar sink: the socket that workers use as their standard output.
    :param offer: writes or buffers lines, and returns false if the backlog is full.
    :param flush: tries to write the backlog, and returns whether it is empty.
    :param written: returns the number of bytes that the output has accepted so far.
    :param start_thread: starts a named daemon thread.
    """

    def __init__(
        self,
        offer: Callable[[bytes], bool],
        flush: Callable[[], bool],
        written: Callable[[], int],
        start_thread: StartThread,
    ) -> None:
        self._written = written
        self._offer = offer
        self._flush = flush
        self._source, self.sink = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.sink.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
        self._closing = False
        self._thread = start_thread("callfs-log-relay", self._forward)

    def close(self, timeout_seconds: float) -> bool:
        """
        Stop accepting lines, and block until the pending ones are written.

        :param timeout_seconds: how long to wait for an output that accepts nothing.
        :return: whether all lines were written.
        """
        self._closing = True
        self.sink.shutdown(socket.SHUT_WR)
        deadline = time.monotonic() + _MAX_CLOSE_SECONDS
        while True:
            written = self._written()
            self._thread.join(timeout_seconds)
            if not self._thread.is_alive():
                return True
            if self._written() == written or time.monotonic() >= deadline:
                return False

    def _forward(self) -> None:
        readable = select.poll()
        readable.register(self._source, select.POLLIN)
        while True:
            if not self._flush() and not readable.poll(_RETRY_SECONDS * 1000):
                continue
            lines = self._source.recv(MAX_MESSAGE_BYTES)
            # An empty message looks like the end of the stream, so check that no bytes are queued behind it.
            if not lines and self._closing and not any(fcntl.ioctl(self._source, termios.FIONREAD, bytes(4))):
                break
            while not self._offer(lines):
                time.sleep(_RETRY_SECONDS)
        while not self._flush():
            time.sleep(_RETRY_SECONDS)
