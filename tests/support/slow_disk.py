"""
A hard disk with one arm, which can also spin down. This needs root.

The disk is a FUSE file behind a loop device. The file system and the page cache above it are real, so it slows
any program. A read costs a seek unless the drive has read it ahead, and data moves at 150 MB/s. For example::

    with slow_disk(tmp_path) as disk:
        node = Daemon(tmp_path / "node", disk.settings(), wrapper=disk.forking_wrapper).start()
        disk.slow_down()
"""

import ctypes
import errno
import mmap
import os
import struct
import subprocess
import sys
import time
from collections import deque
from contextlib import contextmanager

from tests.support.forking import die_with_parent
from tests.support.loop_disks import LoopDisks, loop_disks

_IMAGE_BYTES = 8 << 30
_BYTES_PER_SECOND = 150e6
_READ_AHEAD_BYTES = 512 << 10
_MAX_REQUEST_BYTES = 1 << 20


class State(ctypes.Structure):
    """
    The settings and counters of the drive, which both processes map.

    While ``is_asleep`` is set, every access waits, and sets ``is_awaited``. If ``spin_up_seconds`` is set too, the
    drive wakes by itself that long after the first access.
    """

    _fields_ = (
        *((name, ctypes.c_double) for name in ("seek_seconds", "flush_seconds", "spin_up_seconds")),
        *((name, ctypes.c_int64) for name in ("is_asleep", "is_awaited", "reads", "writes", "flushes")),
    )


def _map_state(path):
    with open(path, "r+b") as file:
        return State.from_buffer(mmap.mmap(file.fileno(), ctypes.sizeof(State)))


class SlowDisk(LoopDisks):
    """An ext4 file system on the drive, which runs at full speed until :meth:`slow_down` is called."""

    state: State
    server_pid: int

    def attach(self, name):
        losetup = f"losetup --find --show --direct-io=on {self.folder / 'drive'}"
        self.devices[name] = self.run(f"nsenter --target {self.server_pid} --mount {losetup}")
        return self.devices[name]

    def slow_down(self, seek_ms=10, flush_ms=25):
        self.state.seek_seconds, self.state.flush_seconds = seek_ms / 1000, flush_ms / 1000

    def set_rotating(self, is_rotating):
        """Set what the kernel reports about the device."""
        self.run(f"echo {int(is_rotating)} >/sys/block/{os.path.basename(self.devices['drive'])}/queue/rotational")

    def drop_cache(self):
        """Write the files' cached pages, and remove them from memory. Pages that a process has mapped stay."""
        self.run(f"sync -f {self.point}")
        for directory, _, names in os.walk(self.inside):
            for name in names:
                with open(os.path.join(directory, name), "rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def spin_down(self, spin_up_seconds=0):
        """Make the next access wait for ``spin_up_seconds``, or else until :meth:`wake` is called."""
        self.state.spin_up_seconds, self.state.is_awaited = spin_up_seconds, 0
        self.state.is_asleep = 1

    def wake(self):
        self.state.is_asleep = 0

    def release(self):
        self.wake()
        super().release()


@contextmanager
def slow_disk(folder):
    """Yield a mounted :class:`SlowDisk` whose files are in ``folder``."""
    image, drive, state = folder / "drive.img", folder / "drive", folder / "drive.state"
    for path, size in ((image, _IMAGE_BYTES), (drive, 0), (state, ctypes.sizeof(State))):
        path.touch()
        os.truncate(path, size)
    with loop_disks(folder, SlowDisk) as disk:
        disk.state = _map_state(state)
        # The server needs its own namespace. If it were the last process in that of the file system, its exit would
        # unmount that, and wait forever for writes that only it can answer. That would block every later sync.
        command = ["unshare", "--mount", sys.executable, "-m", __name__, image, drive, state]
        with subprocess.Popen(command, stdout=subprocess.PIPE, preexec_fn=die_with_parent) as server:
            disk.server_pid = server.pid
            try:
                assert server.stdout.readline() == b"ready\n", "this test needs /dev/fuse: run it as root"
                # Without these options, the kernel would initialize the file system in the background.
                disk.create("mkfs.ext4 -E nodiscard,lazy_journal_init=1", "drive", options="noinit_itable")
                yield disk
            finally:
                disk.release()
                server.kill()


class _Drive:
    """The image, with the delays of the mechanics."""

    def __init__(self, image, state):
        self._image = image
        self._state = state
        self._read_ends = deque(maxlen=8)
        self._write_end = 0
        self._owed_seconds = 0.0

    def read(self, offset, size):
        is_ahead = any(0 <= offset - end <= _READ_AHEAD_BYTES for end in self._read_ends)
        self._spend(size / _BYTES_PER_SECOND + (0 if is_ahead else self._state.seek_seconds))
        self._read_ends.append(offset + size)
        self._state.reads += 1
        return os.pread(self._image, size, offset)

    def write(self, offset, data):
        # The drive's cache reorders scattered writes, so each costs only part of a seek.
        is_next = 0 <= offset - self._write_end <= 128 << 10
        self._spend(len(data) / _BYTES_PER_SECOND + (0 if is_next else self._state.seek_seconds / 10))
        self._write_end = offset + len(data)
        self._state.writes += 1
        return os.pwrite(self._image, data, offset)

    def flush(self):
        self._spend(self._state.flush_seconds)
        self._state.flushes += 1

    def _spend(self, seconds):
        state, started = self._state, time.monotonic()
        while state.is_asleep:
            state.is_awaited = 1
            time.sleep(0.005)
            if state.spin_up_seconds and time.monotonic() - started >= state.spin_up_seconds:
                state.is_asleep = 0
        if state.seek_seconds:
            self._owed_seconds += seconds
        if self._owed_seconds > 0.001:  # shorter sleeps are inexact
            started = time.monotonic()
            time.sleep(self._owed_seconds)
            self._owed_seconds -= time.monotonic() - started


# The opcodes and structures of linux/fuse.h, protocol 7.31.
_GETATTR, _OPEN, _READ, _WRITE, _STATFS, _RELEASE, _FSYNC, _FLUSH, _INIT = 3, 14, 15, 16, 17, 18, 20, 25, 26
_WITHOUT_REPLY = (2, 36, 42)
_BIG_WRITES, _MAX_PAGES, _DIRECT_IO = 1 << 5, 1 << 22, 1
_FIXED_REPLIES = {
    _INIT: struct.pack("4I4xIIH34x", 7, 31, 0, _BIG_WRITES | _MAX_PAGES, _MAX_REQUEST_BYTES, 0, 256),
    _GETATTR: struct.pack("Q8xQQ44xII20x", 3600, 1, _IMAGE_BYTES, 0o100600, 1),
    _OPEN: struct.pack("QI4x", 0, _DIRECT_IO),
    _STATFS: struct.pack("40xI36x", 4096),
    _RELEASE: b"",
    _FLUSH: b"",
}


def _answer(drive, opcode, body):
    """Return the reply to a request, or ``None`` if it is not supported."""
    if opcode == _READ:
        return drive.read(*struct.unpack_from("8xQI", body))
    if opcode == _WRITE:
        offset, size = struct.unpack_from("8xQI", body)
        return struct.pack("I4x", drive.write(offset, body[40 : 40 + size]))
    if opcode == _FSYNC:
        drive.flush()
        return b""
    return _FIXED_REPLIES.get(opcode)


def _serve(image, mount_point, state):
    drive, fuse = _Drive(os.open(image, os.O_RDWR), _map_state(state)), os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fuse},rootmode=100600,user_id=0,group_id=0,allow_other".encode()
    if ctypes.CDLL(None, use_errno=True).mount(b"slow_disk", mount_point.encode(), b"fuse", 0, options):
        raise OSError(ctypes.get_errno(), f"cannot mount {mount_point}")
    os.write(1, b"ready\n")
    request = memoryview(bytearray(_MAX_REQUEST_BYTES + 8192))
    while True:
        try:
            os.readv(fuse, [request])
        except OSError as error:
            if error.errno == errno.ENODEV:  # unmounted
                return
            raise
        opcode, number = struct.unpack_from("4xIQ", request)
        if opcode not in _WITHOUT_REPLY:
            reply = _answer(drive, opcode, request[40:])
            status, reply = (-errno.ENOSYS, b"") if reply is None else (0, reply)
            os.writev(fuse, [struct.pack("IiQ", 16 + len(reply), status, number), reply])


if __name__ == "__main__":
    _serve(*sys.argv[1:])
