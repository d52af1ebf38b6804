"""
Coordination that keeps lines intact when several processes write to one output.

The kernel writes only short lines to a pipe atomically, and writes partially if there is not enough space. The
processes therefore serialize their writes with a kernel file lock, which is released automatically if its holder is
killed. No process waits for the lock. If it is taken, the process appends its lines to an in-memory queue file, and
the lock holder writes them too. The remainder of a partially written line is also shared, so that any process can
finish it.
"""

from __future__ import annotations

import mmap
import os
import sys
import time
from collections.abc import Callable, Sequence
from fcntl import LOCK_EX, LOCK_NB, LOCK_UN, flock

_CHUNK_BYTES = 64 * 1024
_MAX_QUEUED_BYTES = 1024 * 1024
_STUCK_SECONDS = 1.0
"""How long a process may hold the lock without writing. A suspended process must not silence the others."""

_TRY_LOCK = LOCK_EX | LOCK_NB

# The shared state is an array of 8-byte integers. The first integer holds the flags, one byte each.
_STATE_BYTES = mmap.PAGESIZE
_FLAGS = 0
_PENDING = 0
"""Flag: pending data must be written before anything else."""
_IN_PROGRESS = 1
"""Flag: a write that may be partial is in progress, or its process died during it."""
_LOCK = 2
"""Flag: which of the two files is the lock. It switches if a process is stuck while holding the lock."""
_RELEASE_COUNT = 1
"""The number of times that the lock has been released."""
_REMAINDER, _QUEUE = 2, 3
"""The offsets up to which the remainder file and the queue file have been written to the output."""
_FREED = 4
"""The offset up to which the memory of the queue file has been freed."""


def shared_files() -> Sequence[int]:
    """Create the files that the processes share for one output, and return their close-on-exec descriptors."""
    state, *others = (os.memfd_create("callfs-log", os.MFD_CLOEXEC) for _ in range(3))
    os.ftruncate(state, _STATE_BYTES)
    return state, *others


class SharedOutput:
    """
    An output that other processes also write to.

    :param files: the result of :func:`shared_files`, the same in every process.
    :param send: writes at least part of its argument, or raises ``OSError`` if it would block.
    :param atomic_bytes: the maximum size of a write that is guaranteed to be atomic.
    """

    def __init__(self, files: Sequence[int], send: Callable[[bytes], int], atomic_bytes: int) -> None:
        self._flags = memoryview(mmap.mmap(files[0], _STATE_BYTES))
        self._state = self._flags.cast("Q")
        # Reopen the files, because a lock is shared by all holders of the same open file description.
        flags = os.O_RDWR | os.O_APPEND | os.O_CLOEXEC
        self._remainder, self._queue = self._locks = [os.open(f"/proc/self/fd/{file}", flags) for file in files[1:]]
        self._lock = self._remainder
        self._idle_flags = 0
        self._send = send
        self._atomic_bytes = atomic_bytes
        self._blocked_since = (-1, 0.0)

    def write(self, lines: bytes) -> bool:
        """Write lines. Return false if they were dropped because the queue is full."""
        state, accepted = self._state, True
        # This runs for every request, so the common path makes few calls other than system calls.
        try:
            flock(self._lock, _TRY_LOCK)
        except OSError:
            accepted = self._enqueue(lines)
        else:
            if state[_FLAGS] != self._idle_flags:
                accepted = self._enqueue(lines)
            elif len(lines) > self._atomic_bytes:
                self._write(lines)
            else:
                try:
                    self._send(lines)
                except OSError:
                    accepted = self._enqueue(lines)
            state[_RELEASE_COUNT] += 1
            flock(self._lock, LOCK_UN)
        # A process that finds the lock taken leaves its lines to the holder, so check for them after releasing it.
        if state[_FLAGS] != self._idle_flags:
            self._write_pending()
        return accepted

    def _enqueue(self, lines: bytes) -> bool:
        if os.fstat(self._queue).st_size - self._state[_QUEUE] > _MAX_QUEUED_BYTES:
            return False
        os.write(self._queue, lines)
        self._flags[_PENDING] = 1
        return True

    # Locking

    def _acquire(self) -> bool:
        which = self._flags[_LOCK]
        return self._try_lock(which, which) or (self._is_stuck() and self._try_lock(1 - which, which))

    def _try_lock(self, which: int, expected: int) -> bool:
        """Lock file ``which`` and make it the current lock, unless the current lock is no longer ``expected``."""
        file = self._locks[which]
        try:
            flock(file, _TRY_LOCK)
        except OSError:
            return False
        if self._flags[_LOCK] != expected:
            flock(file, LOCK_UN)
            return False
        self._flags[_LOCK] = which
        self._lock = file
        self._idle_flags = int.from_bytes(bytes((0, 0, which)), sys.byteorder)
        return True

    def _is_stuck(self) -> bool:
        releases, now = self._state[_RELEASE_COUNT], time.monotonic()
        if self._blocked_since[0] != releases:
            self._blocked_since = releases, now
        return now - self._blocked_since[1] > _STUCK_SECONDS

    # While holding the lock

    def _write(self, lines: bytes) -> None:
        written = self._send_partial(lines)
        if written < len(lines):
            os.ftruncate(self._remainder, 0)
            os.write(self._remainder, lines[written:])
            self._state[_REMAINDER] = 0
            self._flags[_PENDING] = 1
        self._flags[_IN_PROGRESS] = 0

    def _send_partial(self, data: bytes) -> int:
        """Write as much as fits. The caller records the progress and then clears the in-progress flag."""
        self._flags[_IN_PROGRESS] = 1
        try:
            return self._send(data)
        except OSError:
            return 0

    def _write_pending(self) -> None:
        """Write all pending data, until the output is full or another process holds the lock."""
        writable = True
        while writable and (self._flags[_PENDING] or self._flags[_IN_PROGRESS]) and self._acquire():
            self._flags[_PENDING] = 0
            writable = (
                self._end_torn_line()
                and self._write_file(self._remainder, _REMAINDER)
                and self._write_file(self._queue, _QUEUE)
            )
            if writable:
                self._free()
            else:
                self._flags[_PENDING] = 1
            self._state[_RELEASE_COUNT] += 1
            flock(self._lock, LOCK_UN)

    def _end_torn_line(self) -> bool:
        """Terminate the line that a killed process was writing, since it is unknown how much of it was written."""
        if self._flags[_IN_PROGRESS]:
            self._flags[_IN_PROGRESS] = self._send_partial(b"\n") == 0
        return not self._flags[_IN_PROGRESS]

    def _write_file(self, file: int, offset_index: int) -> bool:
        while data := os.pread(file, _CHUNK_BYTES, self._state[offset_index]):
            written = self._send_partial(data)
            self._state[offset_index] += written
            self._flags[_IN_PROGRESS] = 0
            if not written:
                return False
        return True

    def _free(self) -> None:
        """Free the memory of written lines. The file cannot be truncated, because others may be appending to it."""
        start, end = self._state[_FREED], self._state[_QUEUE] // _MAX_QUEUED_BYTES * _MAX_QUEUED_BYTES
        if start < end:
            with mmap.mmap(self._queue, end - start, offset=start) as written:
                written.madvise(mmap.MADV_REMOVE)
            self._state[_FREED] = end
