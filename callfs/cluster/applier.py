"""
Applies committed entries to the state machine, one batch at a time.

Before its caller gets a result, an entry must be durable on a quorum and then be applied. These two steps can
overlap, because the result depends only on the entry and the preceding state, and both are fixed if the entry
commits. The entry is therefore executed speculatively during replication, and rolled back if another entry replaces
it. Speculation is skipped under load, when many entries are applied per batch.

Speculation speeds up the sequential writes of a single client. The result is returned as soon as the entry commits,
and the transaction is committed afterward. Every read waits for that transaction. After a crash in between, the log
replays the command with the same result.

Entries that no local caller is waiting for are delayed by up to 50 ms and applied in a batch.
"""

from collections.abc import Callable, Sequence

import msgspec
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.cluster.command_envelope import MalformedRequest, decode_request
from callfs.cluster.interfaces import ISpeculativeStateMachine, IStateMachine, Outcome, StateUnusable, Step
from callfs.errors import InsufficientStorage
from callfs.raft.membership import decode_membership
from callfs.raft.messages import Entry, EntryKind
from callfs.runtime.deferreds import Signal, returns_deferred

MAX_SPECULATED = 8
"""
The maximum number of entries to execute speculatively. A larger batch is efficient and keeps the node busy anyway.
"""

StepDecoder = Callable[[Sequence[Entry]], "list[Step] | None"]
"""A function that decodes entries into steps, or returns ``None`` if any entry is unsupported."""


class Speculation:
    """
    A batch of speculatively executed entries and their outcomes.

    :param outcomes: a function to call once. Its Deferred fires with the outcomes, or with ``None`` if they are
        unavailable.
    """

    def __init__(self, steps: list[Step], outcomes: Callable[[], Deferred[Sequence[Outcome] | None]]) -> None:
        self.steps = steps
        self.outcomes = outcomes

    def matches(self, entries: Sequence[Entry]) -> bool:
        """
        Return whether the committed entries start with this batch. A term and an index identify an entry uniquely.
        """
        return len(entries) >= len(self.steps) and all(
            step.index == entry.index and step.term == entry.term
            for step, entry in zip(self.steps, entries, strict=False)
        )


class SpeculativeExecutor:
    """
    An executor that runs entries speculatively during replication, so that their results are ready at commit.

    :param state: the state machine, or ``None`` if it does not support speculation.
    :param decode: the function that decodes entries into steps.
    """

    def __init__(self, state: ISpeculativeStateMachine | None, decode: StepDecoder) -> None:
        self._state = state
        self._decode = decode
        self._expected: list[Entry] = []
        self._speculation: Speculation | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a speculation is waiting for its entries to commit."""
        return self._speculation is not None

    def expect(self, entries: Sequence[Entry]) -> bool:
        """
        Record entries that are being appended to the log.

        :return: whether the caller should call :meth:`begin` when it is next idle.
        """
        if self._state is None:
            return False
        expected = self._expected
        if not expected or entries[0].index != expected[-1].index + 1:
            expected = []
        self._expected = [*expected, *entries] if len(expected) + len(entries) <= MAX_SPECULATED else []
        return bool(self._expected)

    def begin(self, after: int) -> None:
        """
        Execute the expected entries if they directly follow the applied index.

        :param after: the applied index.
        """
        expected, state = self._expected, self._state
        if state is None or self._speculation is not None or not expected:
            return
        self._expected = []
        steps = self._decode(expected) if expected[0].index == after + 1 else None
        if steps is not None:
            self._speculation = Speculation(steps, state.execute_speculatively(steps))

    def take(self, entries: Sequence[Entry]) -> Speculation | None:
        """Clear the speculation, and return it if the committed entries start with its batch."""
        speculated, self._speculation = self._speculation, None
        return speculated if speculated is not None and speculated.matches(entries) else None


BLOCKED_RETRY_SECONDS = 1.0
DELAY_SECONDS = 0.05
MAX_DELAYED = 16
"""
The maximum number of delayed entries. They must be quick to apply within the round trip of a ReadIndex request.
"""


class UnsupportedEntry(Exception):
    """
    An entry is not supported by this version, so the node must stop. The message is intended for the operator.
    """


def decode_steps(entries: Sequence[Entry]) -> list[Step]:
    """
    Decode entries into state machine steps.

    :raises UnsupportedEntry: an entry is malformed.
    """
    steps: list[Step] = []
    command = EntryKind.COMMAND
    try:
        for entry in entries:
            if entry.kind is command:
                steps.append(Step(entry.index, entry.term, decode_request(entry.data)))
            elif entry.kind is EntryKind.MEMBERSHIP:
                steps.append(Step(entry.index, entry.term, membership=decode_membership(entry.data)))
            else:
                steps.append(Step(entry.index, entry.term))
    except (MalformedRequest, msgspec.DecodeError, msgspec.ValidationError) as error:
        raise UnsupportedEntry(
            f"entry {entry.index} of the raft log isn't understood by this version of CallFS"
        ) from error
    return steps


class Applier:
    """
    A queue of committed entries that applies them in order.

    Entries that no local caller is waiting for may be delayed briefly. They are then batched with later entries,
    and do not compete with callers on other nodes.

    :param state: the open state machine. All other calls to it must go through :meth:`run_exclusive`.
    :param clock: the clock used for delayed entries, and for retries when the disk is full.
    :param on_outcomes: called once per batch with its outcomes. If speculation has determined the outcomes, this
        happens before the batch is applied.
    :param on_applied: called with each batch after it is applied, in order.
    :param on_failed: called once with a message for the operator. Nothing is applied afterward.
    :param on_blocked: called with the reason when the state machine becomes unwritable, and with ``None`` when it
        recovers.
    """

    _log = Logger()

    def __init__(
        self,
        state: IStateMachine,
        clock: IReactorTime,
        *,
        on_outcomes: Callable[[Sequence[Step], Sequence[Outcome]], None],
        on_applied: Callable[[Sequence[Step]], None],
        on_failed: Callable[[str], None],
        on_blocked: Callable[[str | None], None],
    ) -> None:
        self._state = state
        self._clock = clock
        self._on_outcomes = on_outcomes
        self._on_applied = on_applied
        self._on_failed = on_failed
        self._on_blocked = on_blocked
        self._speculative_state: ISpeculativeStateMachine | None = (
            state if ISpeculativeStateMachine.providedBy(state) else None
        )
        self._speculative_executor = SpeculativeExecutor(self._speculative_state, self._try_decode)
        self._queue: list[Entry] = []
        self._last = 0
        self._busy = False
        self._stopped = False
        self._delayed: IDelayedCall | None = None
        self._speculating: IDelayedCall | None = None
        self._exclusive = DeferredLock()
        self._idle = Signal()

    def add(self, entries: Sequence[Entry], *, later: bool = False, awaited: bool = True) -> None:
        """
        Queue entries to be applied after all earlier ones.

        :param later: whether to wait for the next reactor iteration.
        :param awaited: whether a local caller is waiting for a command or a read.
        """
        self._queue += entries
        self._last = entries[-1].index
        if self._busy or self._stopped:
            return
        if not awaited and self._can_be_delayed(entries):
            if self._delayed is None:
                self._delayed = self._clock.callLater(DELAY_SECONDS, self.apply_now)
        elif later and not self._speculative_executor.is_busy:
            self._busy = True
            self._cancel_delay()
            self._clock.callLater(0, self._begin)
        else:
            self._start()

    def apply_now(self) -> None:
        """Apply any delayed entries immediately."""
        if self._delayed is not None:
            self._start()

    def expect(self, entries: Sequence[Entry]) -> None:
        """Speculatively execute entries that a caller is waiting for, while they are being replicated."""
        if (
            not self._stopped
            and self._speculative_executor.expect(entries)
            and not self._busy
            and self._speculating is None
        ):
            # Let messages and log writes go first, because they take longer.
            self._speculating = self._clock.callLater(0, self._speculate)

    def drained(self) -> Deferred[None]:
        """Return a Deferred that fires once all queued entries are applied, or the applier has stopped."""
        waiting = self._idle.wait()
        self.apply_now()
        self._notify_idle()
        return waiting

    def run_exclusive[T](self, function: Callable[[], Deferred[T]]) -> Deferred[T]:
        """Call the state machine while no entries are being applied."""
        return self._exclusive.run(function)

    def stop(self) -> Deferred[None]:
        """Stop applying entries. Return a Deferred that fires when the current batch has finished."""
        self._stopped = True
        self._queue.clear()
        self._cancel_delay()
        if self._speculating is not None:
            self._speculating.cancel()
            self._speculating = None
        return self.drained()

    def _can_be_delayed(self, entries: Sequence[Entry]) -> bool:
        """Return whether the entries matter only to their callers, and the queue of delayed entries is short."""
        state = self._speculative_state
        if state is None or len(self._queue) > MAX_DELAYED:
            return False
        steps = self._try_decode(entries)
        return steps is not None and bool(state.can_be_delayed(steps))

    def _try_decode(self, entries: Sequence[Entry]) -> list[Step] | None:
        try:
            return decode_steps(entries)
        except UnsupportedEntry:
            return None

    def _start(self) -> None:
        self._busy = True
        self._cancel_delay()
        self._begin()

    def _cancel_delay(self) -> None:
        delayed_call, self._delayed = self._delayed, None
        if delayed_call is not None and delayed_call.active():
            delayed_call.cancel()

    def _speculate(self) -> None:
        self._speculating = None
        if not (self._busy or self._stopped or self._queue or self._exclusive.locked):
            self._speculative_executor.begin(self._last)

    def _begin(self) -> None:
        self._apply_queued().addErrback(self._handle_failure)

    @returns_deferred
    async def _apply_queued(self) -> None:
        while self._queue and not self._stopped:
            speculated = self._speculative_executor.take(self._queue)
            if speculated is not None:
                del self._queue[: len(speculated.steps)]
                if not await self._apply_batch(speculated.steps, await speculated.outcomes()):
                    break
                continue
            entries, self._queue = self._queue, []
            try:
                steps = decode_steps(entries)
            except UnsupportedEntry as error:
                self._stopped = True
                self._on_failed(str(error))
                break
            if not await self._apply_batch(steps, None):
                break
        self._busy = False
        self._notify_idle()
        self._speculate()

    async def _apply_batch(self, steps: list[Step], speculated: Sequence[Outcome] | None) -> bool:
        """Apply a batch. Return ``False`` if the applier was stopped."""
        if self._is_stopped():
            return False
        if speculated is not None:
            self._on_outcomes(steps, speculated)
        outcomes = await self._apply_with_retry(steps)
        if outcomes is None:
            return False
        self._on_applied(steps)
        if speculated is None:
            self._on_outcomes(steps, outcomes)
        elif list(speculated) != list(outcomes):
            # A caller received a wrong result, and anything derived from this state may be wrong too.
            raise StateUnusable(f"the result of entry {steps[0].index} differs from its speculative result")
        return True

    async def _apply_with_retry(self, steps: Sequence[Step]) -> Sequence[Outcome] | None:
        is_blocked = False
        while True:
            try:
                outcomes = await self.run_exclusive(lambda: self._state.apply(steps))
            except InsufficientStorage as error:
                if not is_blocked:
                    is_blocked = True
                    self._on_blocked(error.message)
                await deferLater(self._clock, BLOCKED_RETRY_SECONDS)
                if self._is_stopped():
                    return None
            else:
                if is_blocked:
                    self._on_blocked(None)
                return outcomes

    def _is_stopped(self) -> bool:
        return self._stopped

    def _handle_failure(self, failure: Failure) -> None:
        self._stopped = True
        self._busy = False
        if not failure.check(StateUnusable):
            self._log.failure("the state machine failed", failure, event="raft_state_failed")
        self._on_failed(f"cannot update the raft state machine: {failure.value}")
        self._notify_idle()

    def _notify_idle(self) -> None:
        if not self._busy:
            self._idle.fire()
