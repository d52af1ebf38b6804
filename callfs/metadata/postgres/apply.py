"""
Applies commands to the PostgreSQL store, retrying after write conflicts and resolving in-doubt commits.

Until its COMMIT is sent, a command can be abandoned and is then guaranteed not to be applied. After that, only the
server knows the outcome. If the response is lost, the outcome is looked up by command ID.
"""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from callfs.errors import CallFSError, OutcomeUnknown
from callfs.ids import TokenBytes
from callfs.metadata.command_order import CommandScheduler, Ticket, lock_set
from callfs.metadata.commands import Command
from callfs.metadata.decisions.imports import FinishImport
from callfs.metadata.postgres.commit import (
    COMMAND_ID_BYTES,
    CommandAttempt,
    OutcomeExpired,
    apply_command,
    decoded,
    resolve_outcome,
)
from callfs.metadata.postgres.errors import Cancelled, lost_connection, overtaken
from callfs.metadata.postgres.pool import Attempt
from callfs.metadata.postgres.retry import Attempts, TimedOut, pauses
from callfs.runtime.deferreds import with_timeout
from callfs.runtime.failpoints import Failpoint
from callfs.telemetry.metrics import Metrics

_MOST_OVERTAKINGS = 100
_OVERTAKEN_PAUSE_SECONDS = 0.001
_FINISHING_SECONDS = 3600.0
"""The timeout for finishing an import, which scans all imported records while nothing else uses the store."""


class _PendingCommand:
    """A command that has been submitted and has not finished."""

    def __init__(self, command: Command[Any], turn: Ticket, deadline: float) -> None:
        self.command = command
        self.turn = turn
        self.deadline = deadline
        self.attempt: Attempt | None = None
        self.cancelled = False


class CommandExecutor:
    """
    The executor of metadata commands. All methods must be called on the reactor thread.

    :param scheduler: decides when each command may run.
    :param lock_key: the key of this store's advisory locks.
    :param token_bytes: generates attempt IDs.
    :param failpoint: called on a pool thread at the named steps of a commit.
    """

    _log = Logger()

    def __init__(
        self,
        attempts: Attempts,
        scheduler: CommandScheduler,
        *,
        names_key: int,
        token_bytes: TokenBytes,
        observer: Metrics,
        failpoint: Failpoint,
    ) -> None:
        self._attempts = attempts
        self._scheduler = scheduler
        self._names_key = names_key
        self._token_bytes = token_bytes
        self._observer = observer
        self._failpoint = failpoint
        self._under_way: set[Deferred[Any]] = set()

    def submit(self, command: Command[Any]) -> Deferred[Any]:
        """
        Apply a command.

        :return: a Deferred that fires with the result once it is durable. Canceling it cancels the command only if
            the command has no connection yet. Otherwise the command runs to completion.
        """
        deadline = self._attempts.deadline(_FINISHING_SECONDS if isinstance(command, FinishImport) else 0.0)
        pending = _PendingCommand(command, self._scheduler.enter(lock_set(command)), deadline)
        answer: Deferred[Any] = Deferred(lambda _: self._cancel(pending))
        work = Deferred.fromCoroutine(self._carry_out(pending))
        self._under_way.add(work)

        def ended(result: Any) -> None:
            self._under_way.discard(work)
            if not answer.called:
                answer.callback(result)

        work.addBoth(ended)
        return answer

    async def finished(self) -> None:
        """Wait until all submitted commands have finished."""
        while self._under_way:
            one: Deferred[None] = Deferred()
            next(iter(self._under_way)).addBoth(one.callback)
            await one

    @staticmethod
    def _cancel(pending: _PendingCommand) -> None:
        pending.cancelled = True
        if not pending.turn.come.called:
            pending.turn.come.cancel()
        elif pending.attempt is not None:
            pending.attempt.withdraw()

    async def _carry_out(self, pending: _PendingCommand) -> Any:
        try:
            seconds = self._attempts.seconds_left(pending.deadline)
            await with_timeout(pending.turn.come, seconds, self._attempts.clock, self._attempts.too_slow)
            return await self._try_often(pending)
        finally:
            self._scheduler.leave(pending.turn)

    async def _try_often(self, pending: _PendingCommand) -> Any:
        """Retry the command until it has a result or the deadline leaves no time for another attempt."""
        waits, overtakings = pauses(), 0
        met: Exception | None = None
        while not pending.cancelled:
            command_id = self._token_bytes(COMMAND_ID_BYTES)
            attempt = pending.attempt = Attempt()
            try:
                return await self._attempts.once(
                    attempt,
                    pending.deadline,
                    apply_command,
                    attempt,
                    self._new_try(pending, command_id, overtakings > 0),
                )
            except CallFSError:
                raise
            except Cancelled:
                break
            except Exception as error:
                attempt_failed = error
            if attempt.committing:
                # The COMMIT may have reached the server, so the outcome is unknown whatever the error says.
                result = await self._settled(pending.command, command_id, attempt.server_began)
                if result is not None:
                    return decoded(pending.command, result)
            if isinstance(attempt_failed, TimedOut):
                raise self._attempts.out_of_time(attempt, met)
            if overtaken(attempt_failed) and overtakings < _MOST_OVERTAKINGS:
                overtakings += 1
                pause = _OVERTAKEN_PAUSE_SECONDS * overtakings
            elif lost_connection(attempt_failed):
                pause, met = next(waits), attempt_failed
            else:
                raise self._attempts.refusal(attempt_failed)
            if not await self._attempts.paused(pause, pending.deadline):
                raise self._attempts.refusal(attempt_failed)
        raise CancelledError

    def _new_try(self, pending: _PendingCommand, command_id: bytes, overtaken: bool) -> CommandAttempt:
        return CommandAttempt(
            command=pending.command,
            command_id=command_id,
            names_key=self._names_key,
            seconds_left=self._attempts.seconds_left(pending.deadline),
            failpoint=self._failpoint,
            overtaken=overtaken,
        )

    async def _settled(self, command: Command[Any], command_id: bytes, server_began: float) -> bytes | None:
        """
        Look up the outcome of an attempt, retrying for up to one operation timeout.

        :param server_began: the start time of the attempt on the server's clock.
        :return: the encoded result, or ``None`` if the attempt was definitely not applied.
        :raises OutcomeUnknown: the outcome could not be determined.
        """
        deadline = self._attempts.deadline()
        for pause in pauses():
            attempt = Attempt()
            try:
                return await self._attempts.once(attempt, deadline, resolve_outcome, command_id, server_began)
            except Exception as error:
                reason = error
            if isinstance(reason, OutcomeExpired) or not await self._attempts.paused(pause, deadline):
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
