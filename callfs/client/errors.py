"""
The exceptions that the client raises. Each API error code has its own class.

An error response raises an :class:`ApiError`. Its ``code`` is the API's stable error code and determines the
class::

    CallFSError
        ConnectionFailed: ConnectionTimedOut
        NotCallFS, ContentDamaged, ContentChanged
        ApiError
            BadRequest: InvalidPath, ChecksumMismatch, NotAFile, NotADirectory
            NotFound: FileNotFound, LinkNotFound, ShardNotFound
            Conflict: FileAlreadyExists, DirectoryNotEmpty, ParentNotADirectory
            Unavailable: ResourceLocked, RateLimited, PeerUnavailable, MetadataUnavailable, InsufficientShards,
                ServiceUnavailable
            all others are direct subclasses of ApiError

An error that a local file system could also report derives from the matching :class:`OSError` too. A handler for
local errors around a request must therefore check :func:`is_local_error`.
"""

__lazy_modules__ = ["email.utils"]

import json
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from errno import (
    EACCES,
    ECONNABORTED,
    EDQUOT,
    EEXIST,
    EFBIG,
    EIO,
    EISDIR,
    ENOENT,
    ENOSPC,
    ENOTDIR,
    ENOTEMPTY,
    ETIMEDOUT,
)
from http import HTTPStatus
from typing import Any, TypeGuard


class CallFSError(Exception):
    """
    The base class of the exceptions that a request can raise.

    :ivar is_busy: whether the server is overloaded. It has then not carried out the last attempt.
    :ivar is_lasting: whether it has been busy for so long that further requests would probably fail too.
    """

    is_busy = False
    is_lasting = False

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        error: object = self
        if isinstance(error, OSError):
            error.strerror = str(self)

    def __str__(self) -> str:
        return Exception.__str__(self)  # without the "[Errno N]" of OSError

    def __reduce__(self) -> tuple[Any, ...]:
        # The default calls the constructor with self.args, which omits its keyword arguments.
        return _restore, (type(self), self.args), self.__dict__


def _restore(kind: type[CallFSError], args: tuple[object, ...]) -> CallFSError:
    error = kind.__new__(kind)
    CallFSError.__init__(error, *args)
    return error


def is_local_error(error: BaseException) -> TypeGuard[OSError]:
    """Return whether an error is an :class:`OSError` of this machine, rather than of a server or a request."""
    return isinstance(error, OSError) and not isinstance(error, CallFSError)


class ConnectionFailed(CallFSError, ConnectionError):
    """
    The server is unreachable, or the connection was lost before the response was complete.

    :ivar sent: whether the server may have received the request. If so, a change may or may not have taken effect.
    """

    errno = ECONNABORTED

    def __init__(self, message: str, *, sent: bool) -> None:
        super().__init__(message)
        self.sent = sent


class ConnectionTimedOut(ConnectionFailed, TimeoutError):
    """The connection stalled for longer than the client's timeout."""

    errno = ETIMEDOUT


class InvalidLogin(ValueError):
    """There is no such saved server, or its login is unusable. No request was sent."""


class NotCallFS(CallFSError):
    """The server at this URL is not a CallFS server, or a proxy has responded in its place."""


class ContentDamaged(CallFSError):
    """The received bytes do not match the file's checksum."""


class ContentChanged(CallFSError):
    """The file's content was replaced or deleted during a download, and the old content is no longer available."""


class ApiError(CallFSError):
    """
    The server rejected a request.

    :ivar code: the API error code. It is empty if the response did not come from CallFS, for example from a proxy.
    :ivar status: the HTTP status.
    :ivar request_id: the ID of the request in the server's log.
    :ivar retry_after_seconds: how long to wait before retrying, or ``None`` if the server did not specify it.
    :ivar retry_date_seconds: the time until the date that a proxy has specified instead, or 0.
    :ivar details: additional fields of the response, such as ``existing_path``.
    """

    code = ""
    retry_date_seconds = 0.0

    def __init__(
        self,
        message: str,
        *,
        code: str = "",
        status: int = 0,
        request_id: str = "",
        retry_after_seconds: float | None = None,
        details: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code or self.code
        self.status = status
        self.request_id = request_id
        self.retry_after_seconds = retry_after_seconds
        self.details = dict(details or {})
        self.is_busy = self.details.get("busy") is True


class BadRequest(ApiError):
    """The request is malformed or invalid."""

    code = "BAD_REQUEST"


class InvalidPath(BadRequest):
    """The path is malformed, too long, or contains a forbidden character."""

    code = "INVALID_PATH"


class ChecksumMismatch(BadRequest):
    """The content was corrupted or modified in transit and was not stored."""

    code = "CHECKSUM_MISMATCH"


class NotAFile(BadRequest, IsADirectoryError):
    """The operation requires a file, but the path is a directory."""

    code = "NOT_A_FILE"
    errno = EISDIR


class NotADirectory(BadRequest, NotADirectoryError):
    """The operation requires a directory, but the path is a file."""

    code = "NOT_A_DIRECTORY"
    errno = ENOTDIR


class AuthenticationFailed(ApiError, PermissionError):
    """The server does not recognize the API key."""

    code = "AUTHENTICATION_FAILED"
    errno = EACCES


class TokenExpired(AuthenticationFailed):
    """The token has expired."""

    code = "TOKEN_EXPIRED"


class PermissionDenied(ApiError, PermissionError):
    """The API key's user does not have permission for this operation."""

    code = "PERMISSION_DENIED"
    errno = EACCES


class NotFound(ApiError):
    """The route or resource does not exist."""

    code = "NOT_FOUND"


class FileNotFound(NotFound, FileNotFoundError):
    """The path does not exist."""

    code = "FILE_NOT_FOUND"
    errno = ENOENT


class LinkNotFound(NotFound):
    """The link is unknown, or its file no longer exists."""

    code = "LINK_NOT_FOUND"


class ShardNotFound(NotFound):
    """The file has no such shard."""

    code = "SHARD_NOT_FOUND"


class MethodNotAllowed(ApiError):
    """The route does not support this method."""

    code = "METHOD_NOT_ALLOWED"


class RequestTimeout(ApiError, TimeoutError):
    """The server timed out waiting for the rest of the request."""

    code = "REQUEST_TIMEOUT"
    errno = ETIMEDOUT


class Conflict(ApiError):
    """The request conflicts with the current state or with a concurrent change."""

    code = "CONFLICT"


class FileAlreadyExists(Conflict, FileExistsError):
    """The path already exists."""

    code = "FILE_ALREADY_EXISTS"
    errno = EEXIST


class DirectoryNotEmpty(Conflict, OSError):
    """The directory is not empty."""

    code = "DIRECTORY_NOT_EMPTY"
    errno = ENOTEMPTY


class ParentNotADirectory(Conflict, NotADirectoryError):
    """An ancestor of the path is a file instead of a directory."""

    code = "PARENT_NOT_A_DIRECTORY"
    errno = ENOTDIR


class LinkExpired(ApiError):
    """The link has expired."""

    code = "LINK_EXPIRED"


class LinkUsed(ApiError):
    """The link has already been used."""

    code = "LINK_USED"


class CursorExpired(ApiError):
    """The change feed no longer has the changes after the cursor. Take a new cursor, then list the directory."""

    code = "CURSOR_EXPIRED"


class PreconditionFailed(ApiError):
    """The file does not match the caller's precondition, or it exists although it was required not to."""

    code = "PRECONDITION_FAILED"


class LockLost(ApiError):
    """A lock has expired or was released, so another client may have taken over. The change was not made."""

    code = "LOCK_LOST"


class PayloadTooLarge(ApiError, OSError):
    """The content exceeds the server's size limit."""

    code = "PAYLOAD_TOO_LARGE"
    errno = EFBIG


class UriTooLong(ApiError):
    """The path exceeds the server's URI length limit."""

    code = "URI_TOO_LONG"


class UnsupportedMediaType(ApiError):
    """The content was sent as form data instead of as the raw request body."""

    code = "UNSUPPORTED_MEDIA_TYPE"


class RangeNotSatisfiable(ApiError):
    """The requested range is outside the file."""

    code = "RANGE_NOT_SATISFIABLE"


class HeadersTooLarge(ApiError):
    """The request headers exceed the server's size limit."""

    code = "HEADERS_TOO_LARGE"


class InternalError(ApiError):
    """The server encountered an internal error. Its log records the cause under ``request_id``."""

    code = "INTERNAL_ERROR"


class OutcomeUnknown(ApiError):
    """The change may or may not have taken effect. Check the current state before retrying."""

    code = "OUTCOME_UNKNOWN"


class InsufficientStorage(ApiError, OSError):
    """The server is out of space. Nothing was stored."""

    code = "INSUFFICIENT_STORAGE"
    errno = ENOSPC


class QuotaExceeded(InsufficientStorage):
    """The change would exceed the quota of a directory or user. Nothing was changed."""

    code = "QUOTA_EXCEEDED"
    errno = EDQUOT


class ContentLost(ApiError, OSError):
    """The file's content has been lost."""

    code = "CONTENT_LOST"
    errno = EIO


class Unavailable(ApiError):
    """The request was not executed and may succeed if retried later."""


class ResourceLocked(Unavailable):
    """Another client holds a lock on the resource, or is modifying it."""

    code = "RESOURCE_LOCKED"


class RateLimited(Unavailable):
    """Too many requests came from this address."""

    code = "RATE_LIMITED"


class PeerUnavailable(Unavailable):
    """The file's content is temporarily unavailable."""

    code = "PEER_UNAVAILABLE"


class MetadataUnavailable(Unavailable):
    """The server's metadata store is not responding."""

    code = "METADATA_UNAVAILABLE"


class InsufficientShards(Unavailable):
    """Too few of the file's shards are currently readable."""

    code = "INSUFFICIENT_SHARDS"


class ServiceUnavailable(Unavailable):
    """The server is starting, stopping or busy."""

    code = "SERVICE_UNAVAILABLE"


def _subclasses(kind: type[ApiError]) -> Iterator[type[ApiError]]:
    yield kind
    for each in kind.__subclasses__():
        yield from _subclasses(each)


_BY_CODE = {kind.code: kind for kind in _subclasses(ApiError) if kind.code}


def parse_error_response(status: int, reason: str, headers: Mapping[str, str], body: bytes) -> ApiError:
    """
    Convert an error response to the matching exception.

    :param headers: the response headers, with case-insensitive lookup.
    """
    try:
        details = json.loads(body)
        code, message = str(details.pop("code")), str(details.pop("message"))
    except ValueError, KeyError, TypeError, AttributeError:
        code, message, details = "", f"the server responded with {status} {reason}", {}
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            message += "; a proxy probably limits requests, and must allow 100 MB"
        if "Location" in headers:
            message += f"; it may have moved to {headers['Location']}"
    if details.get("busy") is True and "busy" not in message:
        message = f"the server is busy: {message}"
    retry_after = headers.get("Retry-After") or ""
    kind = _BY_CODE.get(code) or (Unavailable if status == HTTPStatus.SERVICE_UNAVAILABLE else ApiError)
    error = kind(
        message,
        code=code,
        status=status,
        request_id=headers.get("X-Request-ID") or "",
        retry_after_seconds=float(retry_after) if retry_after.isdecimal() else None,
        details=details,
    )
    if retry_after and error.retry_after_seconds is None:
        error.retry_date_seconds = _seconds_until(retry_after, headers.get("Date"))
    return error


def _seconds_until(date: str, now: str | None) -> float:
    """Return the time until an HTTP date, by the sender's clock if it is known. An invalid date has passed."""

    def parse(text: str) -> datetime:
        parsed = parsedate_to_datetime(text)
        return parsed.replace(tzinfo=parsed.tzinfo or UTC)

    try:
        return max((parse(date) - (parse(now) if now else datetime.now(UTC))).total_seconds(), 0.0)
    except ValueError, OverflowError:
        return 0.0
