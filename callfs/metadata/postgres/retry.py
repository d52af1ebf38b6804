"""Runs operations on the PostgreSQL server with a timeout, and retries them if the connection is lost."""

import math
from collections.abc import Callable, Iterator
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import CallFSError, MetadataUnavailable
from callfs.metadata.postgres.errors import (
    Cancelled,
    TimedOut,
    error_name,
    error_text,
    is_damaged,
    is_read_only_server,
    lacks_session,
    lost_connection,
    translate_error,
)
from callfs.metadata.postgres.pool import Attempt, ConnectionPool
from callfs.metadata.postgres.pooler_check import NO_SESSIONS, TOO_FEW_CONNECTIONS
from callfs.runtime.deferreds import with_timeout
from callfs.telemetry.metrics import Metrics
from callfs.telemetry.outage import OutageLog

_RETRY_DELAYS = (0.0, 0.01, 0.02, 0.05, 0.1)
_MAX_RETRY_DELAY = 0.2
_SLOW_LOG_INTERVAL_SECONDS = 60.0
"""The minimum interval between warnings about slow requests."""


def retry_delays() -> Iterator[float]:
    """
    Yield the delay in seconds before each retry. The first few are short, in case a connection was only stale.
    """
    yield from _RETRY_DELAYS
    while True:
        yield _MAX_RETRY_DELAY


class AttemptRunner:
    """
    A runner that adds timeouts and retries to the pool. All methods must be called on the reactor thread.

    :param clock: the clock used for timeouts.
    :param op_timeout_seconds: the timeout for a whole operation, including the wait for a connection.
    :param redacted: masks secrets in a string.
    """

    _log = Logger()

    def __init__(
        self,
        pool: ConnectionPool,
        *,
        clock: IReactorTime,
        op_timeout_seconds: float,
        observer: Metrics,
        redacted: Callable[[str], str],
    ) -> None:
        self._pool = pool
        self.clock = clock
        self._op_timeout_seconds = op_timeout_seconds
        self._observer = observer
        self._redacted = redacted
        self._reads_in_flight: set[Attempt] = set()
        self._orphaned_reads: dict[Attempt, IDelayedCall] = {}
        self._outage = OutageLog(
            self._log, "the metadata database", clock, "metadata_unavailable", "metadata_available"
        )
        self._last_response_at = self._slow_logged_at = -math.inf

    def deadline(self, at_least_seconds: float = 0.0) -> float:
        """Return the deadline, on the clock, for an operation that starts now."""
        return self.clock.seconds() + max(self._op_timeout_seconds, at_least_seconds)

    def seconds_left(self, deadline: float) -> float:
        """Return the seconds until ``deadline``, or 0 if it has passed."""
        return max(0.0, deadline - self.clock.seconds())

    async def read[T](self, query: Callable[..., T], *args: Any, limited: bool = True) -> T:
        """
        Run a query, retrying if the connection is lost.

        :param limited: whether the operation timeout applies.
        :raises callfs.errors.CallFSError: the query failed. The error is already translated for the caller.
        """
        deadline = self.deadline()
        connection_error: Exception | None = None
        for delay in retry_delays():
            attempt = Attempt()
            self._reads_in_flight.add(attempt)
            try:
                return await self.run_once(attempt, deadline if limited else None, query, *args)
            except CancelledError:
                self._detach_read(attempt, deadline if limited else None)
                raise
            except TimedOut:
                raise self.deadline_error(attempt, connection_error) from None
            except Cancelled:
                raise MetadataUnavailable("the metadata store is closed") from None
            except Exception as error:
                if attempt.abandoned:
                    raise MetadataUnavailable("the metadata store is closed") from None
                if not (lost_connection(error) and await self.wait_before_retry(delay, deadline)):
                    raise self.report_failure(error) from None
                connection_error = error
            finally:
                self._reads_in_flight.discard(attempt)
        raise AssertionError

    async def run_once[T](self, attempt: Attempt, deadline: float | None, work: Callable[..., T], *args: Any) -> T:
        """
        Run a single attempt.

        :raises TimedOut: the attempt did not finish by the deadline and was abandoned.
        :raises Exception: any exception that ``work`` raised.
        """
        attempt.deadline = deadline
        done = self._pool.run(attempt, work, *args)
        if deadline is not None:
            done = with_timeout(done, self.seconds_left(deadline), self.clock, TimedOut)
        try:
            result = await done
        except TimedOut:
            if attempt.abandon():
                self._pool.replace_idle()
            raise
        self._last_response_at = self.clock.seconds()
        self._outage.end()
        return result

    async def wait_before_retry(self, seconds: float, deadline: float) -> bool:
        """Wait before a retry and return true, or return false immediately if the deadline leaves no time."""
        if seconds >= self.seconds_left(deadline):
            return False
        await deferLater(self.clock, seconds)
        return True

    def _detach_read(self, attempt: Attempt, deadline: float | None) -> None:
        """
        Withdraw a read whose caller canceled it, or abort it at the deadline if it has started.

        Otherwise an unresponsive server would tie up the read's thread for a long time.
        """
        if attempt.withdraw():
            return

        def abort() -> None:
            del self._orphaned_reads[attempt]
            attempt.abandon()

        seconds = 0.0 if deadline is None else self.seconds_left(deadline)
        self._orphaned_reads[attempt] = self.clock.callLater(seconds, abort)

    def abort_reads(self) -> None:
        """Abort all reads that are in flight."""
        for timer in self._orphaned_reads.values():
            timer.cancel()
        for attempt in (*self._reads_in_flight, *self._orphaned_reads):
            attempt.abandon()
        self._orphaned_reads.clear()

    def timeout_error(self, cause: str = "it is overloaded, or has just stopped responding") -> CallFSError:
        """
        Report a timeout that changed nothing, and return the error for the caller.

        :param cause: the likely cause, which is logged if the server is still responding to other requests.
        """
        self._observer.error("metadata", "timeout")
        now = self.clock.seconds()
        if self._last_response_at <= now - self._op_timeout_seconds:
            self._outage.begin("the metadata database is not responding in time")
        elif self._slow_logged_at <= now - _SLOW_LOG_INTERVAL_SECONDS:
            self._slow_logged_at = now
            self._log.warn(
                "some requests to the metadata database are timing out: {cause}", event="metadata_slow", cause=cause
            )
        return MetadataUnavailable("the metadata store did not respond in time; nothing was changed")

    def deadline_error(self, attempt: Attempt, connection_error: Exception | None) -> CallFSError:
        """
        Return the error for an operation that reached its deadline without changing anything.

        :param connection_error: the error with which an earlier attempt lost its connection, if any. It is more
            useful to the operator than the timeout of the last attempt.
        """
        if connection_error is not None:
            return self.report_failure(connection_error)
        return self.timeout_error(TOO_FEW_CONNECTIONS) if attempt.connecting else self.timeout_error()

    def report_failure(self, error: Exception) -> CallFSError:
        """Return the caller's error for a failure that changed nothing, and report faults to the operator."""
        caller_error = translate_error(error)
        if isinstance(error, CallFSError):
            return caller_error
        self._observer.error("metadata", error_name(error))
        reason = self._redacted(error_text(error))
        if is_damaged(error):
            self._log.critical("the metadata database is DAMAGED: {error}", error=reason, code=error_name(error))
        elif is_read_only_server(error):
            self._log.error(
                "the metadata database is READ-ONLY, possibly a standby ({error}): metadata_store.dsn must point "
                "to the primary",
                error=reason,
                code=error_name(error),
            )
        elif lacks_session(error):
            self._log.error("{reason}", event="metadata_sessions_lost", reason=NO_SESSIONS, code=error_name(error))
        elif not lost_connection(error):
            self._log.error("the metadata database failed: {error}", error=reason, code=error_name(error))
        else:
            text = "the metadata database can't be reached: {error}"
            self._outage.begin(text, error=reason, code=error_name(error))
        return caller_error
