"""Writes log lines to a file descriptor that may be full or gone, without ever waiting for its reader."""

from __future__ import annotations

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

from callfs.telemetry.journal import Journal, leads_to_journal
from callfs.telemetry.log import LogObserver, timestamp
from callfs.telemetry.shared_output import SharedOutput

_STDOUT = 1
_JOINED_BYTES = select.PIPE_BUF - 256
"""Lines share a write up to this: a pipe takes it whole, also with the notice of lost events before it."""


class LogStream:
    """
    Writes lines to a file descriptor, from any thread, and never blocks or raises.

    What a reader is too slow for, or a full disk has no room for, is dropped and counted. As soon as there is room
    again a line says how many events are missing. A line is written whole, its rest first when only a part of it
    found room.

    :param fd: stays open; the caller's.
    """

    def __init__(self, fd: int) -> None:
        self._send = _nonblocking_writer(fd)
        # A signal's handler runs on the main thread wherever that is, in the middle of a write too, and may log.
        # What it logs then must neither wait for the lock, which would be for ever, nor come into another line.
        self._lock = RLock()
        self._writing = False
        self._lines: deque[bytes] = deque()
        self._rest = b""
        self._lost = 0
        self._told = 0
        self._whole_bytes = _surely_whole(fd)
        self._shared: SharedOutput | None = None

    def lost_events(self) -> int:
        """How many events were dropped so far."""
        return self._lost

    def share(self, files: Sequence[int]) -> None:
        """
        Keep lines whole although other processes write there, too.

        :param files: of :func:`callfs.telemetry.shared_output.shared_files`, the same in all of them.
        """
        with self._lock:
            self._shared = SharedOutput(files, self._send, self._whole_bytes)
            if self._rest:
                self._shared.write(self._rest)

    def hold(self, text: str) -> None:
        """Take the lines of an event that another follows at once; they are written with that one."""
        self._lines.append(text.encode("utf-8", "backslashreplace"))

    def write(self, text: str) -> None:
        """Write the lines of one event, after those that are held."""
        self.hold(text)
        with self._lock:
            while self._lines and not self._writing:
                self._writing = True
                try:
                    self._write(self._next_lines())
                finally:
                    self._writing = False

    def _next_lines(self) -> list[bytes]:
        """As many events as one write takes."""
        lines, taken, size = self._lines, list[bytes](), 0
        while lines and ((size := size + len(lines[0])) <= _JOINED_BYTES or not taken):
            taken.append(lines.popleft())
        return taken

    def _write(self, events: Sequence[bytes]) -> None:
        untold = self._lost - self._told
        data = b"".join((_notice(untold), *events) if untold else events)
        if self._write_alone(data) if self._shared is None else self._shared.write(data):
            self._told += untold
        else:
            self._lost += len(events)

    def _write_alone(self, data: bytes) -> bool:
        """Write, or keep what has no room; false where something is kept already."""
        if self._rest and not self._send_rest():
            return False
        self._rest = data
        self._send_rest()
        return True

    def _send_rest(self) -> bool:
        """Whether all that was waiting is written."""
        while self._rest:
            try:
                written = self._send(self._rest)
            except OSError:
                return False
            self._rest = self._rest[written:]
        return True


def standard_output() -> LogObserver:
    """
    An observer that writes to standard output, or to the journal if that leads there.

    A process that was started without one writes nowhere: descriptor 1 then belongs to the next file that it opens,
    which may be a user's.
    """
    if sys.stdout is None:
        return observer_on(os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC))
    if leads_to_journal(_STDOUT, os.environ):
        stream = LogStream(_STDOUT)
        write_fields = Journal(stream.write).write
        observer = LogObserver(stream.write, lost_events=stream.lost_events, write_fields=write_fields)
        observer.share = stream.share
        return observer
    return observer_on(_STDOUT)


def observer_on(fd: int) -> LogObserver:
    """An observer that writes to a file descriptor."""
    stream = LogStream(fd)
    observer = LogObserver(stream.write, lost_events=stream.lost_events, hold=stream.hold)
    observer.descriptor = fd
    observer.share = stream.share
    return observer


def _notice(lost: int) -> bytes:
    """JSON whatever the log's format, so that in a log of JSON every line is an object; people can read it, too."""
    event = {
        "time": timestamp(time.time()),
        "level": "warn",
        "namespace": "callfs.telemetry.log",
        "message": "the output was full: events lost",
        "event": "log_events_lost",
        "lost": lost,
    }
    return json.dumps(event, separators=(",", ":")).encode() + b"\n"


def _nonblocking_writer(fd: int) -> Callable[[bytes], int]:
    """
    A way to write to a descriptor that fails with ``OSError`` where writing would have to wait.

    The descriptor's own flags stay: other processes share them, such as the shell that it was inherited from.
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
        # The pipe belongs to another user, as in a container with a user of its own.
        return partial(_write_if_room, fd)
    return partial(os.write, fd)


def _surely_whole(fd: int) -> int:
    """How many bytes the kernel writes whole or not at all."""
    try:
        return select.PIPE_BUF if stat.S_ISFIFO(os.fstat(fd).st_mode) else 0
    except OSError:
        return 0


def _write_if_room(fd: int, data: bytes) -> int:
    """Write as much as surely fits into what the kernel calls writable: one page."""
    poll = select.poll()
    poll.register(fd, select.POLLOUT)
    if not poll.poll(0):
        raise BlockingIOError
    return os.write(fd, data[: select.PIPE_BUF])
