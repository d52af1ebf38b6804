"""Access log events and metrics for finished requests."""

from twisted.logger import LogLevel

from callfs.telemetry.audit import AuditDetails, RequestSummary, log_request, log_slow_request
from callfs.web.server.http.context import Context

NO_ROUTE = "(none)"
NO_INTERNAL_ROUTE = "/v1/internal/(none)"
_INTERNAL = "/v1/internal"
OTHER_METHOD = "OTHER"


def log_access(context: Context, summary: RequestSummary, more_follow: bool = False) -> None:
    """Log the access event. ``more_follow`` means another one follows immediately."""
    # Every peer sends several probes per minute.
    is_probe = summary.status == 404 and summary.method == "HEAD" and summary.route.startswith(_INTERNAL)
    log_request(context.log, summary, LogLevel.debug if is_probe else LogLevel.info, more_follow)


def count_request(context: Context, summary: RequestSummary) -> None:
    """Add a finished request to the metrics."""
    metrics = context.metrics
    metrics.request_ended(summary.bytes_in, summary.bytes_out)
    if summary.route.startswith(_INTERNAL):
        metrics.internal_request(summary.method, summary.route, summary.status)
    else:
        metrics.http_request(summary.method, summary.route, summary.status, summary.duration_seconds)


def report_slow(context: Context, summary: RequestSummary) -> None:
    """Warn that the server was slow to respond."""
    # Internal routes are exempt: admin commands, such as moving all files off a node, can take arbitrarily long.
    if not summary.route.startswith(_INTERNAL):
        log_slow_request(context.log, summary)


def report_rejection(
    context: Context, request_id: str, status: int, bytes_out: int, client_address: str, reason: str
) -> None:
    """Log and count a request that could not be parsed."""
    context.metrics.request_started()
    summary = RequestSummary(
        method=OTHER_METHOD,
        route=NO_ROUTE,
        status=status,
        bytes_in=0,
        bytes_out=bytes_out,
        duration_seconds=0.0,
        request_id=request_id,
        user="",
        client_address=client_address,
        aborted=False,
        audit=AuditDetails(reason=reason),
    )
    log_access(context, summary)
    count_request(context, summary)
