"""The access events and metrics of a session. Events have the HTTP status that the same outcome has elsewhere."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace
from twisted.internet.defer import CancelledError
from twisted.logger import Logger, LogLevel

from callfs.errors import CallFSError
from callfs.sftp.server import Server
from callfs.sftp.sign_in import Login
from callfs.telemetry import waits
from callfs.telemetry.audit import AuditDetails, RequestSummary, log_request, log_slow_request
from callfs.web.errors import STATUS, internal_error

ROUTE = "sftp"
_DISCONNECTED = 499
_READS = ("READ", "LIST")

_log = Logger(namespace="callfs.access")


class AccessLog:
    """
    The log of one session.

    :ivar session_id: the request ID of all its events.
    :ivar packet_id: the client's number for the request that is being handled.
    """

    def __init__(self, server: Server, login: Login, client_address: str) -> None:
        self.session_id = server.token_bytes(8).hex()
        self.packet_id = 0
        self._server = server
        self._login = login
        self._client_address = client_address

    @contextmanager
    def operation(self, method: str, path: str, destination: str | None = None) -> Iterator[None]:
        """Log the outcome of the block."""
        started = self._server.clock.seconds()
        try:
            yield
        except Exception as error:
            self.report(method, error, path, destination, started=started)
            raise
        self.report(method, None, path, destination, started=started)

    def report(
        self,
        method: str,
        error: Exception | None,
        path: str,
        destination: str | None = None,
        *,
        bytes_in: int = 0,
        bytes_out: int = 0,
        started: float | None = None,
    ) -> None:
        """Log an operation that has ended."""
        audit = AuditDetails(path=None if method in _READS else path, destination=destination)
        status = 200
        if isinstance(error, CancelledError):
            status = _DISCONNECTED
        elif error is not None:
            cause = error if isinstance(error, CallFSError) else internal_error()
            status = STATUS[cause.code]
            audit.note_error(cause.code, cause.message)
        seconds = 0.0 if started is None else self._server.clock.seconds() - started
        summary = self._summary(method, path, seconds, audit)
        outcome = {"status": status, "aborted": status == _DISCONNECTED}
        log_request(_log, replace(summary, bytes_in=bytes_in, bytes_out=bytes_out, **outcome), LogLevel.info)
        self._server.metrics.sftp_operation(method, status)

    def report_if_slow(self, method: str, path: str | None, started: float) -> None:
        """Warn if the reply to a request is late."""
        seconds = self._server.clock.seconds() - started
        if 0 < self._server.slow_request_seconds() <= seconds:
            log_slow_request(_log, self._summary(method, path, seconds, AuditDetails()))

    def _summary(self, method: str, path: str | None, seconds: float, audit: AuditDetails) -> RequestSummary:
        principal = self._login.principal
        return RequestSummary(
            method=method,
            route=ROUTE,
            status=200,
            bytes_in=0,
            bytes_out=0,
            duration_seconds=seconds,
            request_id=self.session_id,
            user=principal.user,
            client_address=self._client_address,
            aborted=False,
            path=path,
            client_request_id=str(self.packet_id),
            waits=waits.current(),
            audit=replace(audit, key_id=principal.key_id),
        )
