"""Access log events and metrics for finished requests."""

from __future__ import annotations

from time import time

import msgspec
from twisted.logger import LogEvent, LogLevel

from callfs.telemetry.audit import AuditDetails
from callfs.telemetry.log import ACCESS_EVENT, MORE_FOLLOW
from callfs.telemetry.tracing import Origin
from callfs.web.server.http.context import Context

NO_ROUTE = "(none)"
NO_INTERNAL_ROUTE = "/v1/internal/(none)"
_INTERNAL = "/v1/internal"
_OTHER_METHOD = "OTHER"
_NO_DETAILS = AuditDetails()


class RequestSummary(msgspec.Struct, frozen=True, kw_only=True):
    """
    A summary of a finished request.

    It holds neither credentials nor the URL, which can contain a link token or an API key.

    :param route: the route's pattern.
    :param status: the response status, or 499 if the client disconnected before there was a response.
    :param bytes_in: the number of request body bytes received.
    :param bytes_out: the number of response body bytes sent.
    :param aborted: whether the response failed to reach the client in full.
    :param origin: for a request from a peer, the user request on that node that caused it.
    :param trace_id: the client's trace ID, or empty if there is none.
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
    audit: AuditDetails = msgspec.field(default_factory=AuditDetails)


def report(context: Context, summary: RequestSummary, more_follow: bool = False) -> None:
    """Log the access event and update the metrics. ``more_follow`` means another report follows immediately."""
    method = summary.method if summary.method in context.vocabulary.methods else _OTHER_METHOD
    log, is_internal = context.log, summary.route.startswith(_INTERNAL)
    is_probe = is_internal and method == "HEAD" and summary.status == 404  # every peer sends several per minute
    # Build the event by hand, because Logger.info would cost more than all the rest of this function. The format
    # string has no fields for the same reason.
    event: LogEvent = {
        "log_logger": log,
        "log_level": LogLevel.debug if is_probe else LogLevel.info,
        "log_namespace": log.namespace,
        "log_source": log.source,
        "log_format": "request",
        "log_time": time(),
        "event": ACCESS_EVENT,
        "method": method,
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
    if summary.audit != _NO_DETAILS:
        event |= msgspec.to_builtins(summary.audit)
    if summary.origin is not None:
        event["origin_request_id"] = summary.origin.request_id
        event["origin_user"] = summary.origin.user
    if summary.trace_id:
        event["trace_id"] = summary.trace_id
    if more_follow:
        event[MORE_FOLLOW] = True
    log.observer(event)
    metrics = context.metrics
    metrics.request_ended(summary.bytes_in, summary.bytes_out)
    if is_internal:
        metrics.internal_request(method, summary.route, summary.status)
    else:
        metrics.http_request(method, summary.route, summary.status, summary.duration_seconds)


def report_if_slow(context: Context, method: str, route: str, seconds: float, request_id: str, user: str) -> None:
    """
    Log a warning if the server was slow to respond. Transfer time is not included.

    :param seconds: the time from the complete request to the start of the response.
    """
    limit_seconds = context.settings.slow_request_seconds
    # Internal routes are exempt: admin commands, such as moving all files off a node, can take arbitrarily long.
    if not limit_seconds or seconds < limit_seconds or route.startswith(_INTERNAL):
        return
    context.log.warn(
        "slow request: {method} {route} took {seconds} s to respond",
        event="slow_request",
        method=method,
        route=route,
        seconds=round(seconds, 3),
        request_id=request_id,
        user=user,
    )


def report_rejection(context: Context, request_id: str, status: int, bytes_out: int, client_address: str) -> None:
    """Log and count a request that could not be parsed."""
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
