"""Mapping of errors to HTTP status codes and JSON responses."""

import math
from collections.abc import Mapping
from contextlib import suppress

import msgspec

from callfs.errors import (
    S3_CODE,
    AuthenticationFailed,
    CallFSError,
    InternalError,
    MethodNotAllowed,
    RangeNotSatisfiable,
    RetryableError,
)
from callfs.telemetry.audit import AuditDetails
from callfs.web.messages import Response

STATUS: Mapping[str, int] = frozendict(
    {
        "BAD_REQUEST": 400,
        "INVALID_PATH": 400,
        "CHECKSUM_MISMATCH": 400,
        "NOT_A_FILE": 400,
        "NOT_A_DIRECTORY": 400,
        "AUTHENTICATION_FAILED": 401,
        "TOKEN_EXPIRED": 401,
        "PERMISSION_DENIED": 403,
        "NOT_FOUND": 404,
        "FILE_NOT_FOUND": 404,
        "LINK_NOT_FOUND": 404,
        "SHARD_NOT_FOUND": 404,
        "METHOD_NOT_ALLOWED": 405,
        "REQUEST_TIMEOUT": 408,
        "CONFLICT": 409,
        "CONTENT_MOVED": 409,
        "FILE_ALREADY_EXISTS": 409,
        "DIRECTORY_NOT_EMPTY": 409,
        "PARENT_NOT_A_DIRECTORY": 409,
        "LINK_EXPIRED": 410,
        "LINK_USED": 410,
        "CURSOR_EXPIRED": 410,
        "PRECONDITION_FAILED": 412,
        "LOCK_LOST": 412,
        "PAYLOAD_TOO_LARGE": 413,
        "URI_TOO_LONG": 414,
        "UNSUPPORTED_MEDIA_TYPE": 415,
        "RANGE_NOT_SATISFIABLE": 416,
        "RESOURCE_LOCKED": 423,
        "RATE_LIMITED": 429,
        "HEADERS_TOO_LARGE": 431,
        "INTERNAL_ERROR": 500,
        "PEER_UNAVAILABLE": 503,
        "METADATA_UNAVAILABLE": 503,
        "INSUFFICIENT_SHARDS": 503,
        "CONTENT_LOST": 503,
        "SERVICE_UNAVAILABLE": 503,
        "OUTCOME_UNKNOWN": 504,
        "INSUFFICIENT_STORAGE": 507,
        "QUOTA_EXCEEDED": 507,
    }
)

JSON = "application/json"


class _ErrorBody(msgspec.Struct):
    code: str
    message: str


def status_of(error: CallFSError) -> int:
    """Return the HTTP status of an error. A test checks that every error code has one."""
    return STATUS[error.code]


def error_response(error: CallFSError) -> Response:
    """
    Build the JSON response for an error, with its code, message, details and error-specific headers.

    The headers are defined in RFC 9110, sections 10.2.1 (``Allow``), 10.2.3 (``Retry-After``), 11.6.1
    (``WWW-Authenticate``) and 14.4 (``Content-Range``).
    """
    headers = {"Content-Type": JSON}
    status = status_of(error)
    if isinstance(error, AuthenticationFailed):
        headers["WWW-Authenticate"] = error.challenge
    if isinstance(error, MethodNotAllowed):
        headers["Allow"] = ", ".join(error.allowed)
    if isinstance(error, RangeNotSatisfiable):
        headers["Content-Range"] = f"bytes */{error.size}"
    if isinstance(error, RetryableError) and not error.is_lasting:
        headers["Retry-After"] = str(max(1, math.ceil(error.retry_after_seconds)))
    body = {"code": error.code, "message": error.message, **error.details}
    body.pop(S3_CODE, None)
    return Response(status=status, headers=headers, body=msgspec.json.encode(body))


def note_error_response(audit: AuditDetails, response: Response) -> None:
    """Record the error of a response that a route, the main process or another node has already built."""
    if isinstance(response.body, bytes):
        with suppress(msgspec.DecodeError):  # some refusals have only a status
            error = msgspec.json.decode(response.body, type=_ErrorBody)
            audit.note_error(error.code, error.message)


def internal_error() -> InternalError:
    """Return the error reported to a client for a failure whose cause appears only in the log."""
    return InternalError("internal server error; search the server log for this response's X-Request-ID")
