"""Classifies PostgreSQL errors (https://www.postgresql.org/docs/current/errcodes-appendix.html)."""

import psycopg

from callfs.errors import CallFSError, InsufficientStorage, InternalError, MetadataUnavailable

_CONFLICT_CONSTRAINTS = frozenset(
    {
        "callfs_inodes_id",  # the hidden directories have fixed IDs, and are created on first use
        "callfs_inodes_name",
        "callfs_links_hash",
        "callfs_records_key",
        "instances_id",
    }
)
"""Unique constraints that concurrent commands can violate. The losing command is decided again."""

_UNIQUE_VIOLATION = "23505"
_FOREIGN_KEY_VIOLATION = "23503"
_SERIALIZATION_FAILURE = "40001"
_DEADLOCK = "40P01"
_DISK_FULL = "53100"
_LOCK_NOT_AVAILABLE = "55P03"
_READ_ONLY = "25006"
_CANCELLED = "57014"
_NO_SESSION = frozenset({"42P05", "26000"})
"""A prepared statement exists that this connection did not create, or one that it created is missing."""
_DAMAGED = frozenset({"XX001", "XX002"})
_SESSION_TERMINATED = frozenset({"57P01", "57P02", "57P03", "57P05", "25P03", "25P04"})
_ENVIRONMENT = ("08", "53", "54", "55", "57", "58", "28", "3D", "42501", "25")
"""SQLSTATE prefixes for errors caused by the server's state or configuration rather than by our statements."""


class NotPrimary(psycopg.OperationalError):
    """The server is a standby, so its data may be stale."""


class ConcurrentUpdate(Exception):
    """Another command changed the state that the decision was based on, so the decision must be repeated."""


class UnconfirmedCommit(Exception):
    """A transaction committed on the primary, but its synchronous standby may not have it."""


class TimedOut(Exception):
    """The server did not respond before the deadline."""


class Cancelled(Exception):
    """The attempt was abandoned before its commit."""


def lost_connection(error: BaseException) -> bool:
    """Return whether the connection broke or could not be established, in which case a retry may succeed."""
    if not isinstance(error, psycopg.Error):
        return False
    # Check the code first: psycopg raises InternalError if the server closes a connection during a transaction.
    if error.sqlstate is not None:
        return error.sqlstate in _SESSION_TERMINATED or error.sqlstate.startswith("08")
    return isinstance(error, psycopg.OperationalError | psycopg.InterfaceError)


def is_write_conflict(error: BaseException) -> bool:
    """Return whether the error is a write conflict, after which the command should be decided again."""
    if isinstance(error, ConcurrentUpdate):
        return True
    if not isinstance(error, psycopg.Error):
        return False
    if error.sqlstate == _UNIQUE_VIOLATION:
        return error.diag.constraint_name in _CONFLICT_CONSTRAINTS
    return error.sqlstate in (_FOREIGN_KEY_VIOLATION, _SERIALIZATION_FAILURE, _DEADLOCK)


def lacks_session(error: BaseException) -> bool:
    """Return whether a pooler in front of the server gave this connection's session to another client."""
    return isinstance(error, psycopg.Error) and error.sqlstate in _NO_SESSION


def is_damaged(error: BaseException) -> bool:
    """Return whether the server found its files corrupt."""
    return isinstance(error, psycopg.Error) and error.sqlstate in _DAMAGED


def is_read_only_server(error: BaseException) -> bool:
    """Return whether the connection works but leads to a read-only server, so that reconnecting may help."""
    return isinstance(error, NotPrimary) or (isinstance(error, psycopg.Error) and error.sqlstate == _READ_ONLY)


def error_name(error: BaseException) -> str:
    """Return the error's label for metrics: its SQLSTATE if it has one, otherwise its class name."""
    code = error.sqlstate if isinstance(error, psycopg.Error) else None
    return code or type(error).__name__


def error_text(error: BaseException) -> str:
    """Return the error's primary message for the log. The detail is omitted because it may contain file names."""
    primary = error.diag.message_primary if isinstance(error, psycopg.Error) else None
    return primary or str(error)


def translate_error(error: BaseException) -> CallFSError:
    """
    Translate an error for the caller, given that nothing was changed. The result contains no SQL or address.

    :return: ``InsufficientStorage`` for a full disk, ``MetadataUnavailable`` for a possibly transient error,
        otherwise ``InternalError``.
    """
    if isinstance(error, CallFSError):
        return error
    if isinstance(error, UnconfirmedCommit):
        return MetadataUnavailable("the metadata store is waiting for its synchronous standby")
    if isinstance(error, NotPrimary):
        return MetadataUnavailable("the metadata store is currently a standby; nothing was changed")
    if is_write_conflict(error):
        return MetadataUnavailable("too many conflicts with concurrent changes; nothing was changed")
    if lost_connection(error):
        return MetadataUnavailable("the metadata store is currently unreachable; nothing was changed")
    code = error.sqlstate if isinstance(error, psycopg.Error) else None
    if code is None:
        return InternalError("the metadata store operation failed; nothing was changed")
    return _by_code(code)


def _by_code(code: str) -> CallFSError:
    if code == _DISK_FULL:
        return InsufficientStorage("the disk of the metadata store is full; nothing was changed")
    if code == _READ_ONLY:
        return MetadataUnavailable("the metadata store is currently read-only; nothing was changed")
    if code in (_CANCELLED, _LOCK_NOT_AVAILABLE):
        return MetadataUnavailable("the metadata store operation timed out; nothing was changed")
    if code in _DAMAGED:
        return MetadataUnavailable("the metadata store is damaged; contact the operator", retry_after_seconds=60)
    if code in _NO_SESSION or code.startswith(_ENVIRONMENT):
        return MetadataUnavailable(
            "the metadata store is temporarily unable to perform this operation; nothing was changed"
        )
    return InternalError("the metadata store operation failed; nothing was changed")
