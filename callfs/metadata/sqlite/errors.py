"""Classifies SQLite errors (https://www.sqlite.org/rescode.html) and converts them to client-facing errors."""

import sqlite3

from callfs.errors import CallFSError, InsufficientStorage, MetadataUnavailable

_CONTENDED = frozenset([sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED])
_DAMAGED = frozenset([sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB])
_AMBIGUOUS = frozenset([sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY])
_ENVIRONMENTAL = frozenset(
    [
        *_CONTENDED,
        *_DAMAGED,
        sqlite3.SQLITE_CANTOPEN,
        sqlite3.SQLITE_FULL,
        sqlite3.SQLITE_INTERRUPT,
        sqlite3.SQLITE_IOERR,
        sqlite3.SQLITE_NOMEM,
        sqlite3.SQLITE_PERM,
        sqlite3.SQLITE_PROTOCOL,
        sqlite3.SQLITE_READONLY,
    ]
)


def primary_code(error: sqlite3.Error) -> int:
    """Return SQLite's primary result code, or -1 for an error raised by Python's ``sqlite3`` module itself."""
    code: int = getattr(error, "sqlite_errorcode", -1)
    return code & 0xFF if code >= 0 else -1


def is_contended(error: sqlite3.Error) -> bool:
    """Return whether another connection held a lock, in which case waiting may help."""
    return primary_code(error) in _CONTENDED


def is_damaged(error: sqlite3.Error) -> bool:
    """Return whether the database file is corrupt."""
    return primary_code(error) in _DAMAGED


def is_full(error: sqlite3.Error) -> bool:
    """Return whether the disk is full."""
    return primary_code(error) == sqlite3.SQLITE_FULL


def is_ambiguous(error: sqlite3.Error) -> bool:
    """
    Return whether the cause is ambiguous: an exceeded quota or read-only file system looks like a failing disk.
    """
    return primary_code(error) in _AMBIGUOUS


def is_environmental(error: sqlite3.Error) -> bool:
    """Return whether the disk, a lock or memory caused the error, rather than an invalid statement."""
    return primary_code(error) in _ENVIRONMENTAL


def failed_before_commit_frame(error: sqlite3.Error) -> bool:
    """
    Return whether a COMMIT failed while writing to the write-ahead log, so that it cannot have taken effect.

    The commit frame is written last. It can be in the log only after a later failure, usually of the fsync.
    """
    code: int = getattr(error, "sqlite_errorcode", -1)
    return is_full(error) or code == sqlite3.SQLITE_IOERR_WRITE


def damage_error() -> MetadataUnavailable:
    """Return the error for a request to a corrupt database."""
    error = MetadataUnavailable("the metadata store is damaged; contact the operator", retry_after_seconds=60)
    error.is_damaged = True
    return error


def to_client_error(error: sqlite3.Error) -> CallFSError:
    """
    Return the client-facing error for a failure that is known to have changed nothing.

    :return: ``InsufficientStorage`` for a full disk, otherwise ``MetadataUnavailable``. The message contains no SQL
        and no paths.
    """
    if is_full(error):
        return InsufficientStorage("the disk of the metadata store is full; nothing was changed")
    if is_contended(error):
        return MetadataUnavailable("the metadata store is locked by another process; nothing was changed")
    if is_damaged(error):
        return damage_error()
    return MetadataUnavailable("the metadata store currently can't access its disk; nothing was changed")
