"""
Errors reported to clients and operators, each with a stable code.

The codes are part of the API contract. A single table in ``callfs.web.errors`` maps them to HTTP statuses. Messages
must help the caller and must never reveal internals such as disk paths, SQL or secrets.
"""

from collections.abc import Sequence
from typing import Any, ClassVar


class CallFSError(Exception):
    """
    Base class of all errors that are reported to clients.

    :param message: one sentence that tells the caller what went wrong and, if useful, what to do next.
    :param details: additional JSON fields of the error body (for example ``existing_path``).
    """

    code: ClassVar[str] = "INTERNAL_ERROR"

    def __init__(self, message: str, **details: Any) -> None:
        super().__init__(message)
        self.message = message
        self.details = details


S3_CODE = "s3_code"
"""The detail that names an error's code in the S3 API, if its class does not determine it. REST omits it."""


class InternalError(CallFSError):
    """An internal failure of the daemon. The cause is logged under the request ID."""

    code = "INTERNAL_ERROR"


class BlobTaken(InternalError):
    """
    A blob with this ID exists, or another process on this node is storing it.

    Blob IDs are random, so a collision indicates an internal failure.
    """


class BadRequest(CallFSError):
    """The request is malformed or invalid."""

    code = "BAD_REQUEST"


class InvalidPath(BadRequest):
    """The path violates the rules in ``callfs.paths``."""

    code = "INVALID_PATH"


class ChecksumMismatch(BadRequest):
    """The digest of the body does not match the digest that the client declared."""

    code = "CHECKSUM_MISMATCH"


class NotAFile(BadRequest):
    """The operation requires a file, but the path is a directory."""

    code = "NOT_A_FILE"


class NotADirectory(BadRequest):
    """The operation requires a directory, but the path is a file."""

    code = "NOT_A_DIRECTORY"


class AuthenticationFailed(CallFSError):
    """The credentials are missing or unknown."""

    code = "AUTHENTICATION_FAILED"
    challenge: ClassVar[str] = "Bearer"
    """The ``WWW-Authenticate`` challenge of the response (RFC 9110, section 11.6.1)."""


class TokenExpired(AuthenticationFailed):
    """The token is authentic, but has expired."""

    code = "TOKEN_EXPIRED"


class NotSignedIn(AuthenticationFailed):
    """An authentication failure whose challenge makes the client prompt for a user name and password."""

    challenge = 'Basic realm="CallFS", charset="UTF-8"'


class CodeRequired(AuthenticationFailed):
    """The password or invitation is correct, but the user also has a second factor."""

    def __init__(self) -> None:
        super().__init__(
            "this account also needs a code from its authenticator app; programs must use an API key instead",
            needs_code=True,
        )


class PermissionDenied(CallFSError):
    """The principal is authenticated but is not allowed to perform the operation."""

    code = "PERMISSION_DENIED"


class NotFound(CallFSError):
    """No route matches the URL."""

    code = "NOT_FOUND"


class FileNotFound(CallFSError):
    """The path does not exist."""

    code = "FILE_NOT_FOUND"


class LinkNotFound(CallFSError):
    """The link is unknown, forged or purged, or its file no longer exists."""

    code = "LINK_NOT_FOUND"


class ShardNotFound(CallFSError):
    """The shard does not exist."""

    code = "SHARD_NOT_FOUND"


class MethodNotAllowed(CallFSError):
    """
    The route does not support the request method.

    :param allowed: the supported methods, for the ``Allow`` header.
    """

    code = "METHOD_NOT_ALLOWED"

    def __init__(self, message: str, allowed: tuple[str, ...]) -> None:
        super().__init__(message)
        self.allowed = allowed


class RequestTimeout(CallFSError):
    """The client took longer than ``server.read_timeout`` to send its request."""

    code = "REQUEST_TIMEOUT"


class PayloadTooLarge(CallFSError):
    """The body exceeds the size limit."""

    code = "PAYLOAD_TOO_LARGE"


class UriTooLong(CallFSError):
    """The request target exceeds the length limit."""

    code = "URI_TOO_LONG"


class HeadersTooLarge(CallFSError):
    """The headers exceed the size or count limit."""

    code = "HEADERS_TOO_LARGE"


class Conflict(CallFSError):
    """The operation conflicts with the state of the tree or with a concurrent change."""

    code = "CONFLICT"


class ContentMoved(Conflict):
    """
    The file's existing content has a different placement than the new content, which must be copied there.

    A metadata store raises this error and the file system layer handles it, so clients never see it. It has its own
    code so that its type survives serialization between nodes.
    """

    code = "CONTENT_MOVED"


class FileAlreadyExists(Conflict):
    """The path already exists."""

    code = "FILE_ALREADY_EXISTS"


class DirectoryNotEmpty(Conflict):
    """The directory has children."""

    code = "DIRECTORY_NOT_EMPTY"


class ParentNotADirectory(Conflict):
    """An ancestor of the path is a file."""

    code = "PARENT_NOT_A_DIRECTORY"


class LinkExpired(CallFSError):
    """The link has expired."""

    code = "LINK_EXPIRED"


class LinkUsed(CallFSError):
    """The link has been used."""

    code = "LINK_USED"


class CursorExpired(CallFSError):
    """The change feed no longer has the changes that follow the cursor."""

    code = "CURSOR_EXPIRED"


class PreconditionFailed(CallFSError):
    """``If-Match`` or another precondition is not satisfied."""

    code = "PRECONDITION_FAILED"


class LockLost(CallFSError):
    """A lock that the request names has ended. Unlike after a failed precondition, no second attempt can help."""

    code = "LOCK_LOST"


class UnsupportedMediaType(CallFSError):
    """
    The format of the body is not supported, so storing it would not give the content that the client intended.
    """

    code = "UNSUPPORTED_MEDIA_TYPE"


class RangeNotSatisfiable(CallFSError):
    """
    None of the requested ranges overlaps the file.

    :param size: the file's size in bytes, for ``Content-Range: bytes */size``.
    """

    code = "RANGE_NOT_SATISFIABLE"

    def __init__(self, message: str, size: int) -> None:
        super().__init__(message)
        self.size = size


class RetryableError(CallFSError):
    """
    Base class of errors for which the same request may succeed later.

    :param retry_after_seconds: the delay for the ``Retry-After`` header, where it is rounded up to whole seconds.
    """

    is_lasting = False
    """Whether the cause stays until an operator acts. Clients are then not asked to retry."""

    def __init__(self, message: str, retry_after_seconds: float = 1.0, **details: Any) -> None:
        super().__init__(message, **details)
        self.retry_after_seconds = retry_after_seconds


class ResourceLocked(RetryableError):
    """A client's lock blocks the operation, or a lock was not acquired within ``server.file_op_timeout``."""

    code = "RESOURCE_LOCKED"


class RateLimited(RetryableError):
    """The client has sent too many requests."""

    code = "RATE_LIMITED"


class MetadataUnavailable(RetryableError):
    """The metadata store is unavailable. Nothing was changed."""

    code = "METADATA_UNAVAILABLE"
    is_damaged = False
    """Whether the database is corrupt. This is not a subclass, because metrics publish the name of the class."""


class UpgradeWaiting(MetadataUnavailable):
    """
    The store cannot be upgraded until other nodes are upgraded or stopped. Opening it may be retried.

    :param message: what the node waits for, including the names of those nodes.
    :param nodes: the IDs of those nodes.
    """

    STATUS_PREFIX = "waiting for other nodes: "
    """Precedes the message in the status of the systemd unit, where ``callfs setup`` looks for it."""

    def __init__(self, message: str, nodes: Sequence[str]) -> None:
        super().__init__(message)
        self.nodes = tuple(nodes)


class PeerUnavailable(RetryableError):
    """The node that holds the content is unavailable, or the content is temporarily unreadable."""

    code = "PEER_UNAVAILABLE"


class InsufficientShards(PeerUnavailable):
    """Too few of the file's shards can currently be read or written."""

    code = "INSUFFICIENT_SHARDS"


class ContentLost(CallFSError):
    """The file's content is permanently lost. Retrying does not help."""

    code = "CONTENT_LOST"


class ServiceUnavailable(RetryableError):
    """The daemon is starting, stopping, or has too many connections."""

    code = "SERVICE_UNAVAILABLE"


class ServerBusy(ServiceUnavailable):
    """The node is overloaded, and has not carried out the request. Its detail ``busy`` tells clients so."""

    def __init__(self, message: str, retry_after_seconds: float = 5.0) -> None:
        super().__init__(message, retry_after_seconds, busy=True, s3_code="SlowDown")


class KeyUnavailable(ServiceUnavailable):
    """This node lacks an encryption key. That says nothing about the content, so it is never damage."""


class OutcomeUnknown(CallFSError):
    """The change may or may not have been applied. Check the current state before retrying."""

    code = "OUTCOME_UNKNOWN"


class InsufficientStorage(CallFSError):
    """The disk is full, or its free space would fall below ``server.min_free_bytes``."""

    code = "INSUFFICIENT_STORAGE"


EMPTYING_DESTROYS = "which destroys the deleted files and old versions there for good"
"""The clause that follows any advice to empty the trash."""
FREEING_HISTORY = (
    f"restore what is needed and then run 'callfs trash empty PATH', {EMPTYING_DESTROYS}. After "
    "'callfs policy set PATH --purgeable' on their own directory, writes purge them as needed, unless "
    "limits.protect_history_for is set"
)
"""The ways to get the space of the history that does not give way."""


class HistoryProtected(InsufficientStorage):
    """Only a purge of protected history would make room. Clients see its base class, with a detail."""

    @classmethod
    def of(cls, full: str) -> HistoryProtected:
        """Return the error for a full disk or store."""
        return cls(
            f"{full} is full, and deleted and overwritten files are protected until they expire; ask an "
            f"administrator to add space, or {FREEING_HISTORY}",
            history_protected=True,
        )


class QuotaExceeded(CallFSError):
    """
    The change would exceed the quota of a directory or user.

    :ivar excess: the quota's directory, which is empty for a user's, the unit, and the amount that is missing. It
        is known only in the process that made the check, and is never sent to a client.
    """

    code = "QUOTA_EXCEEDED"
    excess: tuple[str, str, int] | None = None


class StartupError(Exception):
    """
    A fatal error that prevents a node or a command from running. Retrying does not help.

    The message tells the operator what is wrong and what to do. It is never sent to a client.
    """


class KeysUnusable(StartupError):
    """The key file is unreadable or damaged, or an encryption key is missing or wrong. The exit status is 2."""


class S3Unusable(StartupError):
    """The S3 bucket cannot be used."""


class CannotTakePart(StartupError):
    """This node cannot participate in its cluster."""
