"""The access events and metrics of a session. Events have the HTTP status that the same outcome has elsewhere."""

from collections.abc import Iterator
from contextlib import contextmanager

from twisted.internet.defer import CancelledError
from twisted.logger import Logger, LogLevel

from callfs.errors import CallFSError
from callfs.sftp.server import Server
from callfs.sftp.sign_in import Login
from callfs.telemetry.audit import AuditDetails, RequestSummary, log_request
from callfs.web.errors import STATUS

ROUTE = "sftp"
_DISCONNECTED = 499

_log = Logger(namespace="callfs.access")


class AccessLog:
    """
    The log of one session.

    :ivar session_id: the request ID of all its events.
    """

    def __init__(self, server: Server, login: Login, client_address: str) -> None:
        self.session_id = server.token_bytes(8).hex()
        self._server = server
        self._login = login
        self._client_address = client_address

    @contextmanager
    def operation(self, method: str, path: str | None = None, destination: str | None = None) -> Iterator[None]:
        """Log the outcome of the block. Only an operation that tries to change something has a path."""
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
        path: str | None = None,
        destination: str | None = None,
        *,
        bytes_in: int = 0,
        bytes_out: int = 0,
        started: float | None = None,
    ) -> None:
        """Log an operation that has ended."""
        principal, is_aborted = self._login.principal, isinstance(error, CancelledError)
        if isinstance(error, CallFSError):
            status, reason = STATUS[error.code], error.message if path else None
        else:
            status, reason = 200 if error is None else _DISCONNECTED if is_aborted else 500, None
        summary = RequestSummary(
            method=method,
            route=ROUTE,
            status=status,
            bytes_in=bytes_in,
            bytes_out=bytes_out,
            duration_seconds=0.0 if started is None else self._server.clock.seconds() - started,
            request_id=self.session_id,
            user=principal.user,
            client_address=self._client_address,
            aborted=is_aborted,
            audit=AuditDetails(path=path, destination=destination, key_id=principal.key_id, reason=reason),
        )
        log_request(_log, summary, LogLevel.info)
        self._server.metrics.sftp_operation(method, status)
