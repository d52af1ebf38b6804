"""Learns from Linux which local entries have changed, so that a scan need not read the others."""

import ctypes
import errno
import os
import select
import struct
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from callfs.cli.files.trees import join

_MODIFY, _ATTRIB, _CLOSE_WRITE, _MOVE, _CREATE, _DELETE = 0x2, 0x4, 0x8, 0xC0, 0x100, 0x200
_DELETE_SELF, _MOVE_SELF, _UNMOUNT, _OVERFLOW, _IGNORED = 0x400, 0x800, 0x2000, 0x4000, 0x8000
_ONLY_DIRECTORY, _DONT_FOLLOW, _EXCLUDE_UNLINKED, _IS_DIRECTORY = 1 << 24, 1 << 25, 1 << 26, 1 << 30
_WATCHED = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVE | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF
_HEADER = struct.Struct("iIII")
_MAX_PATHS = 20_000
"""The number of changed paths beyond which a full scan is as cheap."""
_READ_INTERVAL = 0.02
"""The pause between reads, in which the kernel merges the events of a file that is being written."""
_QUIET_SECONDS = 0.2
_MAX_BURST_SECONDS = 2.0


class Inotify:
    """
    The events of the directories that a scan has passed to :meth:`watch`.

    :param is_ignored: returns whether the change of a path, which may be a directory, can wait for the next scan.
    :param wake: called on another thread after each other change.
    :ivar failure: why there are no events. Every scan must then be a full one.
    """

    def __init__(self, root: str, is_ignored: Callable[[str, bool], bool], wake: Callable[[], object]) -> None:
        self._root = root
        self._is_ignored = is_ignored
        self._wake = wake
        self._lock = threading.Lock()
        self._directories: dict[int, str] = {}
        """The path of each watch. After a move, the scan of the new path corrects it."""
        self._changed: set[str] | None = set()
        self._burst: tuple[float, float] | None = None
        """The times of the first and the last event since :meth:`take`."""
        self.failure: str | None = None
        self._library = ctypes.CDLL(None, use_errno=True)
        self._descriptor = self._library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            self.failure = f"inotify is unavailable ({os.strerror(ctypes.get_errno())})"
            return
        self._closed, self._closer = os.pipe()
        self._thread = threading.Thread(target=self._run, name="callfs-inotify", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Release all watches."""
        if self._descriptor >= 0:
            os.close(self._closer)
            self._thread.join()
            os.close(self._closed)
            os.close(self._descriptor)
            self._descriptor, self._burst = -1, None

    def watch(self, directory: str) -> None:
        """Report the changes of a directory's entries. Call this before reading it."""
        if self.failure:
            return
        mask = _WATCHED | _ONLY_DIRECTORY | _EXCLUDE_UNLINKED | (_DONT_FOLLOW if directory else 0)
        path = os.fsencode(os.path.join(self._root, directory) if directory else self._root)
        with self._lock:
            if (number := self._library.inotify_add_watch(self._descriptor, path, mask)) >= 0:
                self._directories[number] = directory
                return
        if ctypes.get_errno() in (errno.ENOSPC, errno.ENOMEM):  # the scan meets any other error too
            self.failure = "the inotify watches have run out (sysctl fs.inotify.max_user_watches)"
            self.close()  # other programs need watches too

    def retain(self, directories: Collection[str]) -> None:
        """Release the watches of all other directories, which have left the tree."""
        with self._lock:
            for number, path in () if self.failure else list(self._directories.items()):
                if path not in directories:
                    del self._directories[number]
                    self._library.inotify_rm_watch(self._descriptor, number)

    def take(self) -> set[str] | None:
        """Return the paths that have changed since the last call, or ``None`` if any path may have."""
        if self.failure:
            return None
        with self._lock:
            self._read()
            changed, self._changed, self._burst = self._changed, set(), None
        return changed

    def due_at(self) -> float | None:
        """Return the monotonic time at which to scan the changes so far, if any. A save takes several steps."""
        burst = self._burst
        return None if burst is None else min(burst[0] + _MAX_BURST_SECONDS, burst[1] + _QUIET_SECONDS)

    def _run(self) -> None:
        poller = select.poll()
        for descriptor in (self._descriptor, self._closed):
            poller.register(descriptor, select.POLLIN)
        while self._closed not in dict(poller.poll()):
            with self._lock:
                self._read()
            if self._burst is not None:
                self._wake()
            time.sleep(_READ_INTERVAL)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            while True:
                data, offset = os.read(self._descriptor, 256 * 1024), 0
                while offset < len(data):
                    number, mask, _, length = _HEADER.unpack_from(data, offset)
                    offset += _HEADER.size + length
                    self._note(number, mask, os.fsdecode(data[offset - length : offset].rstrip(b"\0")))
                if len(data) < 128 * 1024:  # a busy writer must not keep this loop running
                    return

    def _note(self, number: int, mask: int, name: str) -> None:
        directory = self._directories.pop(number, None) if mask & _IGNORED else self._directories.get(number)
        if mask & (_OVERFLOW | _UNMOUNT) or (directory == "" and not name):
            self._changed = None
        elif directory is None or not name:  # the directory's parent has an event too
            return
        else:
            path = join(directory, name)
            if self._changed is not None:
                self._changed.add(path)
                if len(self._changed) > _MAX_PATHS:
                    self._changed = None
            if self._is_ignored(path, bool(mask & _IS_DIRECTORY)):
                return
        now = time.monotonic()
        self._burst = (self._burst[0] if self._burst else now, now)
