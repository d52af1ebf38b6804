"""
Applies commands to the PostgreSQL store, retrying after write conflicts and resolving in-doubt commits.

Until its COMMIT is sent, a command can be abandoned and is then guaranteed not to be applied. After that, only the
server knows the outcome. If the response is lost, the outcome is looked up by command ID.
"""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from callfs.errors import CallFSError, OutcomeUnknown
from callfs.ids import TokenBytes
from callfs.metadata.command_scheduler import CommandScheduler, Ticket
from callfs.metadata.commands import Command, FinishImport
from callfs.metadata.postgres.batches import Batchable, Batcher
from callfs.metadata.postgres.commit import (
    COMMAND_ID_BYTES,
    CommandAttempt,
    OutcomeExpired,
    apply_command,
    decode_result,
    resolve_outcome,
)
from callfs.metadata.postgres.errors import Cancelled, TimedOut, is_write_conflict, lost_connection, translate_error
from callfs.metadata.postgres.pool import Attempt
from callfs.metadata.postgres.retry import AttemptRunner, retry_delays
from callfs.metadata.postgres.transaction import Batch, Work
from callfs.metadata.receipts import Receipt, Receipts, bypasses_feed
from callfs.runtime.deferreds import with_timeout
from callfs.runtime.failpoints import Failpoint
from callfs.telemetry.metrics import Metrics

_MAX_CONFLICTS = 100
_CONFLICT_BACKOFF_SECONDS = 0.001
_FINISH_IMPORT_TIMEOUT_SECONDS = 3600.0
"""The timeout for finishing an import, which scans all imported records while nothing else uses the store."""


class _PendingCommand:
    """A command that has been submitted and has not finished."""

    def __init__(self, command: Work, ticket: Ticket, deadline: float) -> None:
        self.command = command
        self.ticket = ticket
        self.deadline = deadline
        self.attempt: Attempt | None = None
        self.cancelled = False


class CommandExecutor:
    """
    The executor of metadata commands. All methods must be called on the reactor thread.

    :param scheduler: decides when each command may run.
    :param receipts: must receive every acknowledged command.
    :param lock_key: distinguishes this store's advisory locks from those of other stores.
    :param token_bytes: generates attempt IDs.
    :param failpoint: called on a pool thread at the named steps of a commit.
    """

    _log = Logger()

    def __init__(
        self,
        attempts: AttemptRunner,
        scheduler: CommandScheduler,
        *,
        receipts: Receipts,
        lock_key: str,
        token_bytes: TokenBytes,
        observer: Metrics,
        failpoint: Failpoint,
    ) -> None:
        self._attempts = attempts
        self._scheduler = scheduler
        self._receipts = receipts
        self._lock_key = lock_key
        self._token_bytes = token_bytes
        self._observer = observer
        self._failpoint = failpoint
        self._in_flight: set[Deferred[Any]] = set()
        self._batcher = Batcher(self._start, attempts.clock)
        self._last_commit_was_in_doubt = False

    def submit(self, command: Command[Any]) -> Deferred[Any]:
        """
        Apply a command.

        :return: a Deferred that fires with the result once it is durable. Canceling it cancels the command only if
            the command has no connection yet. Otherwise the command runs to completion.
        """
        deadline = self._attempts.deadline(
            _FINISH_IMPORT_TIMEOUT_SECONDS if isinstance(command, FinishImport) else 0.0
        )
        if isinstance(command, Batchable):
            return self._batcher.submit(command, deadline)
        return self._start(command, deadline)

    def _start(self, command: Work, deadline: float) -> Deferred[Any]:
        pending = _PendingCommand(command, self._scheduler.enter(command.locks()), deadline)
        result_deferred: Deferred[Any] = Deferred(lambda _: self._cancel(pending))
        work = Deferred.fromCoroutine(self._execute(pending))
        self._in_flight.add(work)

        def on_finished(result: Any) -> None:
            self._in_flight.discard(work)
            if not result_deferred.called:
                result_deferred.callback(result)

        work.addBoth(on_finished)
        return result_deferred

    async def wait_until_idle(self) -> None:
        """Wait until all submitted commands have finished."""
        while self._in_flight:
            done: Deferred[None] = Deferred()
            next(iter(self._in_flight)).addBoth(done.callback)
            await done

    @staticmethod
    def _cancel(pending: _PendingCommand) -> None:
        pending.cancelled = True
        if not pending.ticket.granted.called:
            pending.ticket.granted.cancel()
        elif pending.attempt is not None:
            pending.attempt.withdraw()

    async def _execute(self, pending: _PendingCommand) -> Any:
        try:
            seconds = self._attempts.seconds_left(pending.deadline)
            await with_timeout(pending.ticket.granted, seconds, self._attempts.clock, self._attempts.timeout_error)
            return await self._apply_with_retries(pending)
        finally:
            self._scheduler.leave(pending.ticket)

    async def _apply_with_retries(self, pending: _PendingCommand) -> Any:
        """Retry the command until it has a result or the deadline leaves no time for another attempt."""
        delays, conflicts = retry_delays(), 0
        connection_error: Exception | None = None
        while not pending.cancelled:
            command_id = self._token_bytes(COMMAND_ID_BYTES)
            attempt = pending.attempt = Attempt()
            try:
                applied = await self._attempts.run_once(
                    attempt,
                    pending.deadline,
                    apply_command,
                    attempt,
                    self._new_attempt(pending, command_id),
                )
            except CallFSError:
                raise
            except Cancelled:
                break
            except Exception as error:
                attempt_error = error
            else:
                self._last_commit_was_in_doubt = False
                self._keep_receipt(pending.command, attempt.ran_on, Receipt(command_id, attempt.server_began))
                return applied
            if attempt.committing:
                self._last_commit_was_in_doubt = True
                # The COMMIT may have reached the server, so the outcome is unknown whatever the error says.
                result = await self._look_up_outcome(pending.command, command_id, attempt.server_began)
                if result is not None:
                    self._keep_receipt(pending.command, command_id, Receipt(command_id, attempt.server_began))
                    return decode_result(pending.command, result)
            if isinstance(attempt_error, TimedOut):
                raise self._attempts.deadline_error(attempt, connection_error)
            if is_write_conflict(attempt_error) and isinstance(pending.command, Batch):
                raise translate_error(attempt_error)  # its commands may conflict with each other
            if is_write_conflict(attempt_error) and conflicts < _MAX_CONFLICTS:
                conflicts += 1
                delay = _CONFLICT_BACKOFF_SECONDS * conflicts
            elif lost_connection(attempt_error):
                delay, connection_error = next(delays), attempt_error
            else:
                raise self._attempts.report_failure(attempt_error)
            if not await self._attempts.wait_before_retry(delay, pending.deadline):
                raise self._attempts.report_failure(attempt_error)
        raise CancelledError

    def _keep_receipt(self, work: Work, connection: object, receipt: Receipt) -> None:
        commands = work.commands if isinstance(work, Batch) else (work,)
        self._receipts.add(max(commands, key=bypasses_feed), connection, receipt)

    def _new_attempt(self, pending: _PendingCommand, command_id: bytes) -> CommandAttempt:
        return CommandAttempt(
            command=pending.command,
            command_id=command_id,
            lock_key=self._lock_key,
            seconds_left=self._attempts.seconds_left(pending.deadline),
            failpoint=self._failpoint,
            after_doubt=self._last_commit_was_in_doubt,
        )

    async def _look_up_outcome(self, command: Work, command_id: bytes, server_began: float) -> bytes | None:
        """
        Look up the outcome of an attempt, retrying for up to one operation timeout.

        :param server_began: the start time of the attempt on the server's clock.
        :return: the encoded result, or ``None`` if the attempt was definitely not applied.
        :raises OutcomeUnknown: the outcome could not be determined.
        """
        deadline = self._attempts.deadline()
        for delay in retry_delays():
            attempt = Attempt()
            try:
                return await self._attempts.run_once(attempt, deadline, resolve_outcome, command_id, server_began)
            except Exception as error:
                reason = error
            if isinstance(reason, OutcomeExpired) or not await self._attempts.wait_before_retry(delay, deadline):
                break
        name = type(command).__name__
        self._observer.error("metadata", OutcomeUnknown.code)
        self._log.error(
            "could not determine whether the metadata command {name} was applied: {reason}",
            name=name,
            reason=type(reason).__name__,
        )
        raise OutcomeUnknown(
            "the metadata store failed while committing this change; check whether it was applied before retrying"
        )
