"""
Diagnoses transient SQLite write failures. Everything in this module blocks.

A full disk, an exhausted quota and a read-only file system are temporary conditions that lose no data. SQLite
identifies only the first. It reports the others as I/O errors, like a broken disk.
"""

import sqlite3
from pathlib import Path

from callfs.runtime.disk_space import DiskState, describe_free_space, disk_state

_FAILED_WRITES = frozenset([sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_SHMSIZE, sqlite3.SQLITE_IOERR_SHMOPEN])
_UNWRITABLE = frozenset([sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN])


def diagnose_directory(directory: Path) -> str | None:
    """
    Probe whether a directory is writable.

    :return: a message for the operator that states the cause and the free space, or ``None`` if the directory is
        writable or the failure is permanent.
    """
    state = disk_state(directory)
    if state is DiskState.FULL:
        return disk_full_message(directory)
    return f"the file system of {directory} is read-only" if state is DiskState.READ_ONLY else None


def disk_full_message(directory: Path) -> str:
    """Return a message stating that a directory's disk is full, including the free space."""
    return f"the disk of {directory} is full ({describe_free_space(directory)})"


def diagnose_sqlite_error(error: sqlite3.Error, directory: Path) -> str | None:
    """
    Determine whether SQLite failed because its directory is temporarily unwritable.

    :return: a message as from :func:`diagnose_directory`, or ``None`` for any other kind of error.
    """
    code: int = getattr(error, "sqlite_errorcode", -1)
    if code < 0:
        return None
    if code & 0xFF == sqlite3.SQLITE_FULL:
        return diagnose_directory(directory) or disk_full_message(directory)
    return diagnose_directory(directory) if is_failed_write(error) or code & 0xFF in _UNWRITABLE else None


def is_failed_write(error: sqlite3.Error) -> bool:
    """Return whether a write failed without committing anything. Unlike a failed fsync, it is safe to retry."""
    return getattr(error, "sqlite_errorcode", -1) in _FAILED_WRITES


def checkpoint_if_possible(connection: sqlite3.Connection, directory: Path, mode: str = "PASSIVE") -> int:
    """
    Checkpoint SQLite's write-ahead log. If there is no space for that, the data stays durable in the log.

    :param mode: the SQLite checkpoint mode.
    :return: the number of frames in the log.
    :raises sqlite3.Error: the disk failed.
    """
    for is_last in (False, True):
        try:
            return int(connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()[0][1])
        except sqlite3.Error as error:
            if diagnose_sqlite_error(error, directory) is not None:
                break
            # The cause may have cleared since the failure, so retry once.
            if is_last or not is_failed_write(error):
                raise
    return 0
