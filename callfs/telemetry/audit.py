"""
The access event of a finished request, and the audit log that is derived from it.

The audit log is a separate file with one JSON line for each request that tries to change something. A server of
any protocol feeds both logs by calling :func:`log_request`.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import time
from typing import Any

import msgspec
from twisted.logger import ILogObserver, LogEvent, Logger, LogLevel, globalLogPublisher
from zope.interface import implementer

from callfs.telemetry.log import ACCESS_EVENT, IS_AUDITED, MORE_FOLLOW, PATH_FIELDS, json_line, printable, timestamp
from callfs.telemetry.redaction import mask_credentials
from callfs.telemetry.tracing import Origin
from callfs.telemetry.waits import Waits

_FIELDS = (
    "user",
    "method",
    "route",
    *PATH_FIELDS,
    "status",
    "version_id",
    "objects",
    "close_code",
    "client_address",
    "request_id",
    "link_of",
    "key_id",
    "sub",
    "subject",
    "origin_user",
    "origin_request_id",
)
_READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS", "PROPFIND", "READ", "LIST", "OTHER"})
_UNAUDITED_ROUTES = ("/v1/internal", "(none)")
_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
_MODE = 0o640
_MAX_REASON_CHARACTERS = 2048
_MAX_ID_CHARACTERS = 128
_UUID_CHARACTERS = 36


class AuditDetails(msgspec.Struct, omit_defaults=True):
    """
    The fields that a request adds to the access log and the audit log.

    A route sets each field as soon as it knows the value, so that a refused request is logged in full too.

    :param path: the file or directory that the request changes or shares. It is preset from the URL if possible.
    :param read_path: the entry of a request that is not audited, if the URL does not show it.
    :param source: the origin of a copy to ``path``.
    :param destination: the target of a move or copy of ``path``.
    :param link_of: the user whose link authorized the request.
    :param key_id: the stored key or session that authenticated the request, or that signed its token.
    :param sub: the application's user in that token. It is empty if the token names none.
    :param subject: the account that the request changes: ``user:NAME``, ``group:NAME`` or ``key:ID``.
    :param version_id: the version of an S3 object that the request changes or deletes.
    :param objects: the number of objects in an S3 batch delete, or of operations in a batch of an import.
    :param close_code: the WebSocket close code that the server sent, which is the result of an upload.
    :param s3_error: the error code of a refused S3 request.
    :param error_code: the code of the error that ended the request, in any protocol.
    :param reason: the message of that error.
    """

    path: str | None = None
    read_path: str | None = None
    source: str | None = None
    destination: str | None = None
    link_of: str | None = None
    key_id: str | None = None
    sub: str | None = None
    subject: str | None = None
    version_id: str | None = None
    objects: int | None = None
    close_code: int | None = None
    s3_error: str | None = None
    error_code: str | None = None
    reason: str | None = None

    def note_error(self, code: str, message: str) -> None:
        """Record the error that ended the request, unless its cause is recorded already."""
        if self.error_code is None:
            self.error_code = code
            self.reason = printable(mask_credentials(message[:_MAX_REASON_CHARACTERS]))


_NO_DETAILS = AuditDetails()


class RequestSummary(msgspec.Struct, frozen=True, kw_only=True):
    """
    A summary of a finished request.

    It holds neither credentials nor the URL, which can contain a link token or an API key.

    :param method: the method or operation, and ``OTHER`` for an unknown one. It must not come from the client.
    :param route: the route's pattern.
    :param status: the response status, or 499 if the client disconnected before there was a response.
    :param bytes_in: the number of request body bytes received.
    :param bytes_out: the number of response body bytes sent.
    :param aborted: whether the response failed to reach the client in full.
    :param origin: for a request from a peer, the user request on that node that caused it.
    :param trace_id: the client's trace ID, or empty if there is none.
    :param path: the entry that the request names. ``audit.path`` overrides it, and only that is audited.
    :param client_request_id: the client's own ID for the request.
    """

    method: str
    route: str
    status: int
    bytes_in: int
    bytes_out: int
    duration_seconds: float
    request_id: str
    user: str
    client_address: str
    aborted: bool
    origin: Origin | None = None
    trace_id: str = ""
    path: str | None = None
    client_request_id: str | None = None
    waits: Waits | None = None
    audit: AuditDetails = msgspec.field(default_factory=AuditDetails)


def log_request(log: Logger, summary: RequestSummary, level: LogLevel, more_follow: bool = False) -> None:
    """Emit the access event. ``more_follow`` means that another one follows immediately."""
    # Build the event by hand, because Logger.info would cost more than all the rest of this function. The format
    # string has no fields for the same reason.
    event: LogEvent = {
        "log_logger": log,
        "log_level": level,
        "log_namespace": log.namespace,
        "log_source": log.source,
        "log_format": "request",
        "log_time": time(),
        "event": ACCESS_EVENT,
        "method": summary.method,
        "route": summary.route,
        "status": summary.status,
        "bytes_in": summary.bytes_in,
        "bytes_out": summary.bytes_out,
        "duration_seconds": round(summary.duration_seconds * 1e6) / 1e6,
        "request_id": summary.request_id,
        "user": summary.user,
        "client_address": summary.client_address,
        "aborted": summary.aborted,
    }
    if summary.path is not None:
        event["path"] = summary.path
    if (audit := summary.audit) != _NO_DETAILS:
        event |= msgspec.to_builtins(audit)
        read_path = event.pop("read_path", None)
        if audit.path is not None:
            event[IS_AUDITED] = True
        elif read_path is not None:
            event["path"] = read_path
        if audit.reason is not None:
            event |= {name: mask_credentials(event[name]) for name in PATH_FIELDS if name in event}
    if summary.client_request_id:
        event["client_request_id"] = _masked_id(summary.client_request_id)
    if summary.waits is not None:
        event |= summary.waits.fields()
    if summary.origin is not None:
        event["origin_request_id"] = summary.origin.request_id
        event["origin_user"] = summary.origin.user
    if summary.trace_id:
        event["trace_id"] = summary.trace_id
    if more_follow:
        event[MORE_FOLLOW] = True
    log.observer(event)


def log_slow_request(log: Logger, summary: RequestSummary) -> None:
    """Warn about a request that is still running, and whose response has begun only after ``duration_seconds``."""
    details: dict[str, Any] = {} if summary.waits is None else summary.waits.fields()
    if path := summary.audit.path or summary.audit.read_path or summary.path:
        details["path"] = mask_credentials(path)
    if summary.client_request_id:
        details["client_request_id"] = _masked_id(summary.client_request_id)
    log.warn(
        "slow request: {method} {route} took {seconds} s to respond",
        event="slow_request",
        method=summary.method,
        route=summary.route,
        seconds=round(summary.duration_seconds, 3),
        request_id=summary.request_id,
        user=summary.user,
        **details,
    )


def _masked_id(text: str) -> str:
    # A UUID is shorter than any credential, and proxies add one to every request.
    return text if len(text) <= _UUID_CHARACTERS else mask_credentials(text)[:_MAX_ID_CHARACTERS]


@implementer(ILogObserver)
class AuditLog:
    """
    A log observer that writes the audit-relevant events to a file.

    :param path: the file to append to.
    :param masked: masks the secrets in a path.
    :raises OSError: the file cannot be opened.
    """

    _log = Logger()

    def __init__(self, path: Path, masked: Callable[[str], str]) -> None:
        self._path = path
        self._masked = masked
        self._failed = False
        self._is_mid_line = False
        self._descriptor = os.open(path, _FLAGS, _MODE)
        globalLogPublisher.addObserver(self)

    def reopen(self) -> None:
        """Reopen the file after log rotation. If that fails, keep writing to the old file."""
        try:
            descriptor = os.open(self._path, _FLAGS, _MODE)
        except OSError as error:
            self._report_failure(error)
            return
        previous, self._descriptor = self._descriptor, descriptor
        os.close(previous)

    def close(self) -> None:
        """Stop observing events and close the file."""
        globalLogPublisher.removeObserver(self)
        with suppress(OSError):
            os.close(self._descriptor)

    def __call__(self, event: LogEvent) -> None:
        """Write the event if it is the access event of an attempted change."""
        if event.get("event") != ACCESS_EVENT or not _is_change(event):
            return
        fields = {name: event[name] for name in _FIELDS if event.get(name) not in (None, "")}
        fields.setdefault("path", "")
        fields |= {name: self._masked(fields[name]) for name in PATH_FIELDS if name in fields}
        try:
            self._append(json_line({"time": timestamp(event.get("log_time")), **fields}).encode())
            self._failed = False
        except OSError as error:
            if not self._failed:
                self._failed = True
                self._report_failure(error)

    def _append(self, line: bytes) -> None:
        """Write a whole line. If a full disk truncated the previous one, end that first to keep this one valid."""
        rest = b"\n" + line if self._is_mid_line else line
        while rest:
            rest = rest[os.write(self._descriptor, rest) :]
            self._is_mid_line = bool(rest)

    def _report_failure(self, error: OSError) -> None:
        self._log.error(
            "the audit log {file} can't be written: {reason}. Requests are being served without auditing; fix "
            "the problem, then reload the configuration (SIGHUP)",
            event="audit_failed",
            file=str(self._path),
            reason=error.strerror,
        )


def _is_change(event: LogEvent) -> bool:
    """Return whether a request names a path to change, or tried a change and failed before its path was known."""
    if "s3_error" in event:
        return event["method"] not in _READ_METHODS
    return IS_AUDITED in event or (
        event["method"] not in _READ_METHODS and not event["route"].startswith(_UNAUDITED_ROUTES)
    )
