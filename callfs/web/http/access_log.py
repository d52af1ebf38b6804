"""Writes the access event of a request that has ended, and counts it."""

from __future__ import annotations

from time import time

import msgspec
from twisted.logger import LogEvent, LogLevel

from callfs.telemetry.log import ACCESS_EVENT, MORE_FOLLOW
from callfs.telemetry.tracing import Origin
from callfs.web.http.context import Context

NO_ROUTE = "(none)"
NO_INTERNAL_ROUTE = "/v1/internal/(none)"
_INTERNAL = "/v1/internal"
_KNOWN_METHODS = frozenset(
    {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
    | {"PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK"}
)
_OTHER_METHOD = "OTHER"


class RequestSummary(msgspec.Struct, frozen=True, kw_only=True):
    """
    A request that has ended.

    It holds no URL and no credentials: a URL may have a link's token or a key in it.

    :param route: the route's pattern.
    :param status: of the response; 499 when the client went away before there was one.
    :param bytes_in: of the request's body.
    :param bytes_out: of the response's body.
    :param aborted: the response didn't reach the client whole.
    :param origin: the user's request on another node, for which a peer asked.
    :param trace_id: of the client's trace; empty without one.
    :param path: of the file or directory that the request was to change; ``None`` for one that only reads.
    :param link_of: the user whose link let the request in, which has no key.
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
    link_of: str = ""


def report(context: Context, ended: RequestSummary, more_follow: bool = False) -> None:
    """Write the access event and count the request; ``more_follow``: another is reported right after it."""
    method = ended.method if ended.method in _KNOWN_METHODS else _OTHER_METHOD
    log = context.log
    # What Logger.info makes, which would take longer for it than all the rest of this event. A text without fields:
    # formatting one would do so, too.
    event: LogEvent = {
        "log_logger": log,
        "log_level": LogLevel.info,
        "log_namespace": log.namespace,
        "log_source": log.source,
        "log_format": "request",
        "log_time": time(),
        "event": ACCESS_EVENT,
        "method": method,
        "route": ended.route,
        "status": ended.status,
        "bytes_in": ended.bytes_in,
        "bytes_out": ended.bytes_out,
        "duration_seconds": round(ended.duration_seconds * 1e6) / 1e6,
        "request_id": ended.request_id,
        "user": ended.user,
        "client_address": ended.client_address,
        "aborted": ended.aborted,
    }
    if ended.path is not None:
        event["path"] = ended.path
    if ended.link_of:
        event["link_of"] = ended.link_of
    if ended.origin is not None:
        event["origin_request_id"] = ended.origin.request_id
        event["origin_user"] = ended.origin.user
    if ended.trace_id:
        event["trace_id"] = ended.trace_id
    if more_follow:
        event[MORE_FOLLOW] = True
    log.observer(event)
    metrics = context.metrics
    metrics.request_ended(ended.bytes_in, ended.bytes_out)
    if ended.route.startswith(_INTERNAL):
        metrics.internal_request(method, ended.route, ended.status)
    else:
        metrics.http_request(method, ended.route, ended.status, ended.duration_seconds)


def report_if_slow(context: Context, method: str, route: str, seconds: float, request_id: str, user: str) -> None:
    """
    Warn when the answer to a request took long: of the server's own work, no transfer is in it.

    :param seconds: from the complete request to the beginning of its answer.
    """
    limit_seconds = context.settings.slow_request_seconds
    # What a command asks for, such as moving all files of a node, may take as long as it likes.
    if not limit_seconds or seconds < limit_seconds or route.startswith(_INTERNAL):
        return
    context.log.warn(
        "{method} {route} waited {seconds} s for its answer",
        event="slow_request",
        method=method,
        route=route,
        seconds=round(seconds, 3),
        request_id=request_id,
        user=user,
    )


def report_refusal(context: Context, request_id: str, status: int, bytes_out: int, client_address: str) -> None:
    """Report a request that couldn't be understood."""
    context.metrics.request_started()
    report(
        context,
        RequestSummary(
            method="",
            route=NO_ROUTE,
            status=status,
            bytes_in=0,
            bytes_out=bytes_out,
            duration_seconds=0.0,
            request_id=request_id,
            user="",
            client_address=client_address,
            aborted=False,
        ),
    )
