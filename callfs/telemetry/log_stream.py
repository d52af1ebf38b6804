"""Non-blocking output of log lines to a file descriptor that may be full or closed."""

import json
import os
import select
import socket
import stat
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from threading import RLock

from callfs.telemetry.journal import Journal, is_journal_stream
from callfs.telemetry.log import LogObserver, timestamp
from callfs.telemetry.log_relay import MAX_MESSAGE_BYTES, LogRelay, StartThread

_STDOUT = 1
_STDERR = 2
_MAX_BATCH_BYTES = select.PIPE_BUF - 256
"""Maximum size of a batch of lines. A pipe accepts it atomically, even with a lost-events notice prepended."""
_RELAY_BACKLOG_BYTES = 1024 * 1024
"""The backlog that workers may fill. The main process may use twice that, so its events are not crowded out."""


class LogStream:
    """
    A thread-safe writer of lines to a file descriptor that never blocks or raises.

    If the reader is too slow or the disk is full, events are dropped and counted. Once writing succeeds again, a
    notice reports how many were lost. Lines are never split: the remainder of a partial write is sent before
    anything else.

    :param fd: the descriptor. The caller owns it, and it is not closed.
    """

    def __init__(self, fd: int) -> None:
        self._send = _nonblocking_writer(fd)
        # A signal handler can interrupt the main thread anywhere, even in the middle of a write, and may log. Its
        # event must neither deadlock on the lock nor be inserted into another line.
        self._lock = RLock()
        self._writing = False
        self._lines: deque[bytes] = deque()
        self._backlog = bytearray()
        self._max_backlog_bytes = 0
        self._written_bytes = 0
        self._lost = 0
        self._reported = 0

    def lost_events(self) -> int:
        """Return the number of events dropped so far."""
        return self._lost

    def start_relay(self, start_thread: StartThread) -> LogRelay:
        """Start forwarding the lines of workers to this output."""
        self._max_backlog_bytes = 2 * _RELAY_BACKLOG_BYTES
        return LogRelay(self._offer, self._flush, lambda: self._written_bytes, start_thread)

    def _offer(self, data: bytes) -> bool:
        with self._lock:
            return self._write_or_buffer(data, _RELAY_BACKLOG_BYTES)

    def _flush(self) -> bool:
        with self._lock:
            return self._flush_backlog()

    def hold(self, text: str) -> None:
        """Buffer the lines of an event, to be written together with the event that follows immediately."""
        self._lines.append(text.encode("utf-8", "backslashreplace"))

    def write(self, text: str) -> None:
        """Write any buffered lines, then the lines of this event."""
        self.hold(text)
        with self._lock:
            while self._lines and not self._writing:
                self._writing = True
                try:
                    self._write(self._next_batch())
                finally:
                    self._writing = False

    def _next_batch(self) -> list[bytes]:
        """Remove and return as many buffered events as fit into one write."""
        lines, batch, size = self._lines, list[bytes](), 0
        while lines and ((size := size + len(lines[0])) <= _MAX_BATCH_BYTES or not batch):
            batch.append(lines.popleft())
        return batch

    def _write(self, events: Sequence[bytes]) -> None:
        unreported = self._lost - self._reported
        data = b"".join((_lost_events_notice(unreported), *events) if unreported else events)
        if self._write_or_buffer(data, self._max_backlog_bytes):
            self._reported += unreported
        else:
            self._lost += len(events)

    def _write_or_buffer(self, data: bytes, max_backlog_bytes: int) -> bool:
        """Write ``data``, and buffer the part that does not fit. Return false if the backlog is too large."""
        if self._backlog and not self._flush_backlog() and len(self._backlog) > max_backlog_bytes:
            return False
        self._backlog += data
        self._flush_backlog()
        return True

    def _flush_backlog(self) -> bool:
        """Try to write the backlog, and return whether all of it was written."""
        while self._backlog:
            try:
                written = self._send(bytes(self._backlog[:MAX_MESSAGE_BYTES]))
            except OSError:
                return False
            del self._backlog[:written]
            self._written_bytes += written
        return True


def standard_output() -> LogObserver:
    """
    Return an observer that writes to standard output, or to the journal if standard output is connected to it.

    If the process was started without standard output, events are discarded. Descriptor 1 then belongs to the next
    file that the process opens, which may be a user's file.
    """
    if sys.stdout is None:
        return observer_on(os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC))
    if is_journal_stream(_STDOUT, os.environ):
        stream = LogStream(_STDOUT)
        write_fields = Journal(stream.write).write
        return LogObserver(stream.write, lost_events=stream.lost_events, write_fields=write_fields)
    return observer_on(_STDOUT)


def observer_on(fd: int) -> LogObserver:
    """Return an observer that writes to a file descriptor."""
    stream = LogStream(fd)
    observer = LogObserver(stream.write, lost_events=stream.lost_events, hold=stream.hold)
    observer.descriptor = fd
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        observer.start_relay = stream.start_relay
    return observer


def report_unwritten_lines() -> None:
    """Report on standard error, without blocking, that the process is exiting with log lines still pending."""
    if sys.stderr is not None:
        LogStream(_STDERR).write(_lost_events_notice(None).decode())


def _lost_events_notice(lost: int | None) -> bytes:
    """
    Return the lost-events notice. It is JSON in either log format, so every line of a JSON log is an object.

    :param lost: the number of events, or ``None`` if it is unknown.
    """
    event = {
        "time": timestamp(time.time()),
        "level": "warn",
        "namespace": "callfs.telemetry.log",
        "message": "log events were dropped because the output was full",
        "event": "log_events_lost",
        "lost": lost,
    }
    return json.dumps(event, separators=(",", ":")).encode() + b"\n"


def _nonblocking_writer(fd: int) -> Callable[[bytes], int]:
    """
    Return a function that writes to a descriptor and raises ``OSError`` instead of blocking.

    The descriptor's flags are not changed, because they are shared with other processes, such as the shell from
    which it was inherited.
    """
    try:
        mode = os.fstat(fd).st_mode
        if stat.S_ISSOCK(mode):
            connection = socket.socket(fileno=os.dup(fd))
            return lambda data: connection.send(data, socket.MSG_DONTWAIT)
        if stat.S_ISFIFO(mode) or stat.S_ISCHR(mode):
            flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
            return partial(os.write, os.open(f"/proc/self/fd/{fd}", flags))
    except OSError:
        # The pipe belongs to another user, as in a container that runs as a different user.
        return partial(_write_if_writable, fd)
    return partial(os.write, fd)


def _write_if_writable(fd: int, data: bytes) -> int:
    """Write at most one page, the amount that is guaranteed to fit if the kernel reports ``fd`` as writable."""
    poll = select.poll()
    poll.register(fd, select.POLLOUT)
    if not poll.poll(0):
        raise BlockingIOError
    return os.write(fd, data[: select.PIPE_BUF])
