"""Makes names durable: fsync of folders, shared by simultaneous writers."""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable

from callfs.runtime.durable_files import sync_folder


class _Round:
    """One fsync of a folder, for all threads that wait for it."""

    def __init__(self) -> None:
        self.ended = threading.Event()
        self.error: OSError | None = None


class _Folder:
    """A folder's rounds: at most one runs, at most one gathers."""

    def __init__(self) -> None:
        self.running = threading.Lock()
        self.gathering: _Round | None = None


class DirectoryFsync:
    """
    Brings folders to stable storage, for many threads with one fsync.

    An fsync serves every change that was made before it began. So while one is running, all calls gather for
    the next. What is remembered of a folder stays; a backend has about a thousand.

    :param sync_one: brings one folder to stable storage.
    """

    def __init__(self, sync_one: Callable[[str], None] = sync_folder) -> None:
        self._sync_one = sync_one
        self._lock = threading.Lock()
        self._folders: dict[str, _Folder] = {}

    def sync(self, path: str) -> None:
        """
        Return when all that was changed in the folder before this call is on stable storage.

        :raises OSError: the round that this call was part of failed.
        """
        with self._lock:
            folder = self._folders.get(path) or self._folders.setdefault(path, _Folder())
            joined = folder.gathering
            if joined is None:
                folder.gathering = current = _Round()
        if joined is None:
            self._lead(path, folder, current)
        else:
            joined.ended.wait()
            current = joined
        if current.error is not None:
            raise OSError(current.error.errno, current.error.strerror, path)

    def _lead(self, path: str, folder: _Folder, current: _Round) -> None:
        """Wait for the round before, close the gathering, then fsync for all in it."""
        with folder.running:
            with self._lock:
                folder.gathering = None
            try:
                self._sync_one(path)
            except OSError as error:
                current.error = error
            except BaseException as error:
                # Whatever it was, such as a lack of memory: those that share this round have no durable names.
                current.error = OSError(errno.EIO, repr(error))
                raise
            finally:
                current.ended.set()
