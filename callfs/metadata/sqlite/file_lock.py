"""The lock file that gives one process exclusive write access to a database."""

import errno
import fcntl
import os
from pathlib import Path

from callfs.metadata.interfaces import StoreUnusable


class FileLock:
    """
    A lock that reserves a database file for one daemon until :meth:`release` or process exit.

    It is a ``flock`` on a separate file next to the database. Unlike a POSIX record lock, it survives the closing
    of other descriptors for the file. It is also independent of SQLite's own locks.
    """

    def __init__(self, database: Path) -> None:
        self._path = database.with_name(database.name + "-lock")
        self._descriptor: int | None = None

    def acquire(self) -> None:
        """
        Acquire the lock without blocking.

        :raises StoreUnusable: another process holds the lock, or the lock file cannot be created.
        """
        try:
            descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            if error.errno == errno.EROFS:
                # A read-only file system needs no lock, because no process can write.
                return
            raise StoreUnusable(f"can't create the lock file {self._path}: {error.strerror}") from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            raise StoreUnusable(
                f"the lock {self._path} is held: another CallFS daemon is running on this database. "
                "Stop it, or give this one a metadata_store.sqlite_path of its own"
            ) from error
        self._descriptor = descriptor

    def release(self) -> None:
        """Release the lock. The file is kept, because another process could lock it just before its removal."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
