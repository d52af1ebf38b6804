"""Diagnoses SQLite errors from the state of the database's disk, and releases reserved space when it is full."""

import sqlite3
from pathlib import Path

from callfs.errors import CallFSError, InsufficientStorage
from callfs.metadata.sqlite.errors import is_ambiguous, is_full, to_client_error
from callfs.runtime.disk_space import DiskState, SpaceReserve, describe_free_space, disk_state, free_bytes
from callfs.runtime.mounts import is_sandboxed

READ_ONLY_MESSAGE = "the disk of the metadata store is read-only; nothing was changed"
MIN_FREE_BYTES = 1 << 20
"""The free space at which new files are accepted again, even if the reserve is not fully restored."""
_RESERVE_STEP_BYTES = 64 << 10
"""
A removal can grow the database by a page, because it appends to the change feed. Another program may take the
rest of each step, so the steps are small.
"""


def free_page_bytes(connection: sqlite3.Connection) -> int:
    """
    Return the reusable space that deletions have left in the database.

    This space does not show up as free on the disk, because the file never shrinks.
    """
    pages = connection.execute("PRAGMA freelist_count").fetchall()[0][0]
    return int(pages * connection.execute("PRAGMA page_size").fetchall()[0][0])


def has_free_pages(connection: sqlite3.Connection) -> bool:
    """Return whether the database has enough reusable space to accept new files."""
    return free_page_bytes(connection) > MIN_FREE_BYTES


class DatabaseDisk:
    """
    The database's disk. Distinguishes a full disk from a failing one and manages a space reserve.

    All methods block.

    :param database: the database file. The reserve is a file next to it, with the suffix ``-reserve``. It is
        released on a full disk, and recreated later.
    """

    def __init__(self, database: Path) -> None:
        self.directory = database.absolute().parent
        self.reserve = SpaceReserve(database.with_name(database.name + "-reserve"), step_bytes=_RESERVE_STEP_BYTES)

    def is_full(self, error: sqlite3.Error) -> bool:
        """Return whether an operation failed for lack of space. SQLite reports an exceeded quota as "I/O error"."""
        return is_full(error) or (is_ambiguous(error) and disk_state(self.directory) is DiskState.FULL)

    def is_read_only(self, error: sqlite3.Error) -> bool:
        """Return whether an operation failed because the file system has become read-only."""
        return is_ambiguous(error) and disk_state(self.directory) is DiskState.READ_ONLY

    def has_free_space(self) -> bool:
        """Refill the reserve, and return whether new files can be accepted again."""
        if self.reserve.refill(leave_bytes=MIN_FREE_BYTES):
            return True
        return disk_state(self.directory) is DiskState.WRITABLE and free_bytes(self.directory) > MIN_FREE_BYTES

    def close(self, connection: sqlite3.Connection) -> None:
        """Close the last connection, and reserve the space freed by its write-ahead log for the next start."""
        try:
            before = free_bytes(self.directory)
        except OSError:
            connection.close()
        else:
            connection.close()
            self.reserve.refill(leave_bytes=before)

    def to_client_error(self, error: sqlite3.Error) -> CallFSError:
        """
        Return the client-facing error for a failure that is known to have changed nothing. It contains no paths.
        """
        if self.is_full(error):
            return self.disk_full_error()
        if self.is_read_only(error):
            return InsufficientStorage(READ_ONLY_MESSAGE)
        return to_client_error(error)

    def disk_full_error(self) -> InsufficientStorage:
        """Return the client-facing error for a full disk."""
        return InsufficientStorage(
            f"the disk of the metadata store is full ({describe_free_space(self.directory)}); nothing was changed. "
            "Files can still be deleted"
        )

    def describe_problem(self, error: sqlite3.Error) -> str | None:
        """Describe the disk problem for the operator, or return ``None`` if the disk did not cause the error."""
        if self.is_full(error):
            return (
                f"the disk of {self.directory} is full ({describe_free_space(self.directory)}): delete files, or "
                "enlarge it"
            )
        if self.is_read_only(error):
            if is_sandboxed(self.directory):
                return (
                    f"{self.directory} is read-only in this process's sandbox; add it to the unit's ReadWritePaths"
                )
            return f"the file system of {self.directory} is mounted read-only"
        return None
