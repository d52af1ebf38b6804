"""Directory fsync that is shared by concurrent writers."""

import errno
import threading
from collections.abc import Callable

from callfs.runtime.durable_files import sync_directory


class _Round:
    """One fsync of a directory, shared by all threads that wait for it."""

    def __init__(self) -> None:
        self.done = threading.Event()
        self.error: OSError | None = None


class _DirectoryState:
    """The fsync state of one directory. At most one round is running, and at most one is pending."""

    def __init__(self) -> None:
        self.running = threading.Lock()
        self.pending: _Round | None = None


class DirectoryFsync:
    """
    Syncs directories to stable storage, serving many threads with one fsync.

    An fsync covers every change made before it started, so all calls that arrive during one fsync share the next.
    Per-directory state is never discarded; a backend has only about a thousand directories.

    :param sync_one: syncs one directory to stable storage.
    """

    def __init__(self, sync_one: Callable[[str], None] = sync_directory) -> None:
        self._sync_one = sync_one
        self._lock = threading.Lock()
        self._directories: dict[str, _DirectoryState] = {}

    def sync(self, path: str) -> None:
        """
        Block until all changes made to the directory before this call are on stable storage.

        :raises OSError: the fsync that this call shared failed.
        """
        with self._lock:
            directory = self._directories.get(path) or self._directories.setdefault(path, _DirectoryState())
            joined = directory.pending
            if joined is None:
                directory.pending = current = _Round()
        if joined is None:
            self._lead(path, directory, current)
        else:
            joined.done.wait()
            current = joined
        if current.error is not None:
            raise OSError(current.error.errno, current.error.strerror, path)

    def _lead(self, path: str, directory: _DirectoryState, current: _Round) -> None:
        """Wait for the previous round, close this round to new callers, then run its fsync."""
        with directory.running:
            with self._lock:
                directory.pending = None
            try:
                self._sync_one(path)
            except OSError as error:
                current.error = error
            except BaseException as error:
                # After any other error, such as ``MemoryError``, the other callers in this round must fail too,
                # because their changes are not durable.
                current.error = OSError(errno.EIO, repr(error))
                raise
            finally:
                current.done.set()
