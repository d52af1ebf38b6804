"""
Zero-copy transfer from one TCP connection to another with splice(2), on Linux.

Data that a node reads from a peer on behalf of a client passes by reference through a kernel pipe. Copying it into
Python and out again costs several times as much.
"""

import fcntl
import os
import select

from callfs.web.server.http.sendfile import SLICE_BYTES, DuplicatedFds, Sender, StopReason, offer, poll_briefly

AVAILABLE = hasattr(os, "splice")


async def send_socket(sender: Sender, target: int, source: int, length: int, timeout_seconds: float) -> int:
    """
    Forward the next ``length`` bytes from ``source`` to ``target``.

    :param target: a non-blocking socket with no other writers.
    :param source: a non-blocking socket with no other readers. Both sockets are duplicated immediately, so the
        caller may close them at any time.
    :param timeout_seconds: how long to wait for data from ``source``.
    :return: the number of bytes sent. It is less than ``length`` if ``source`` ended, failed or timed out, and 0 if
        file descriptors have run out. Any bytes that were read but not sent are lost.
    :raises OSError: the ``target`` connection is closed.
    """
    try:
        flow = _SocketFlow(target, source)
    except OSError:
        return 0
    return await sender.send(flow, length, timeout_seconds)


class _SocketFlow:
    """
    A transfer between two sockets through a pipe.

    :raises OSError: the process has run out of file descriptors.
    """

    def __init__(self, target: int, source: int) -> None:
        self.fds = DuplicatedFds((target, source))
        self.target, self.source = self.fds.descriptors
        try:
            self._pipe_read, self._pipe_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            self.fds.release()
            raise
        self.fds.add((self._pipe_read, self._pipe_write))
        self._buffered = self.offered = 0
        _enlarge_pipe(self._pipe_write)

    def move(self, length: int) -> tuple[int, StopReason]:
        """Forward data while both sockets are ready."""
        sent = 0
        while sent < length:
            if not self._buffered and (stop := self._fill(length - sent)) is not None:
                return sent, stop
            try:
                count = offer(self, self._buffered, self._drain)
            except BlockingIOError:
                if not poll_briefly(self.target, select.POLLOUT):
                    return sent, StopReason.TARGET_FULL
                continue
            self._buffered -= count
            sent += count
        return sent, StopReason.LIMIT_REACHED

    def _drain(self, length: int) -> int:
        return os.splice(self._pipe_read, self.target, length, flags=os.SPLICE_F_NONBLOCK)

    def _fill(self, length: int) -> StopReason | None:
        """Fill the empty pipe with at most ``length`` bytes. Excess data could not be returned to the source."""
        while True:
            try:
                self._buffered = os.splice(
                    self.source, self._pipe_write, min(length, SLICE_BYTES), flags=os.SPLICE_F_NONBLOCK
                )
            except BlockingIOError:
                if not poll_briefly(self.source, select.POLLIN):
                    return StopReason.SOURCE_EMPTY
            except OSError:
                return StopReason.SOURCE_ENDED
            else:
                return None if self._buffered else StopReason.SOURCE_ENDED


def _enlarge_pipe(pipe: int) -> None:
    """Try to enlarge a pipe to reduce the number of system calls. The default size also works."""
    try:
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, SLICE_BYTES)
    except OSError:
        return
