"""Mapping of errors to WebSocket close codes (RFC 6455, section 7.4.1)."""

from collections.abc import Mapping

from callfs.errors import CallFSError

NORMAL_CLOSURE = 1000
GOING_AWAY = 1001
UNSUPPORTED_DATA = 1003
POLICY_VIOLATION = 1008
MESSAGE_TOO_BIG = 1009
INTERNAL_ERROR = 1011

MAX_REASON_BYTES = 123
"""A control frame's payload is at most 125 bytes, of which the close code takes two (RFC 6455, section 5.5)."""

_CODES: Mapping[str, int] = frozendict(
    {
        "NOT_A_FILE": UNSUPPORTED_DATA,
        "AUTHENTICATION_FAILED": POLICY_VIOLATION,
        "PERMISSION_DENIED": POLICY_VIOLATION,
        "FILE_NOT_FOUND": POLICY_VIOLATION,
        "RANGE_NOT_SATISFIABLE": POLICY_VIOLATION,
        "CONFLICT": POLICY_VIOLATION,
        "CONTENT_MOVED": POLICY_VIOLATION,
        "PARENT_NOT_A_DIRECTORY": POLICY_VIOLATION,
        "PRECONDITION_FAILED": POLICY_VIOLATION,
        "CHECKSUM_MISMATCH": POLICY_VIOLATION,
        "QUOTA_EXCEEDED": POLICY_VIOLATION,
        "PAYLOAD_TOO_LARGE": MESSAGE_TOO_BIG,
        "SERVICE_UNAVAILABLE": GOING_AWAY,
    }
)


def close_code(error: CallFSError) -> int:
    """Return the close code for an error, or :data:`INTERNAL_ERROR` if the client cannot fix the problem."""
    return _CODES.get(error.code, INTERNAL_ERROR)


def close_reason(error: CallFSError) -> str:
    """Return the close reason for an error: the same error code as in HTTP, and as much of the message as fits."""
    return truncate_reason(f"{error.code}: {error.message}")


def truncate_reason(text: str) -> str:
    """Truncate ``text`` at a character boundary to fit in a close frame."""
    return text.encode("utf-8")[:MAX_REASON_BYTES].decode("utf-8", "ignore")
