"""
Applies commands to the Redis store with optimistic concurrency control.

Redis has no interactive transactions, only scripts that run atomically. Deciding commands in Lua would duplicate
the Python logic that all other stores share, and any difference between the two could lose a file in one store but
not in another. Commands are therefore decided in Python:

1. One script reads the facts that the decision needs from a single consistent view. It returns each fact with a
   fingerprint of the parts that a decision may depend on, and also returns the server's time.
2. The shared, pure decision function either returns effects or rejects the command. A rejection was correct at the
   time of the view, so it is final.
3. A second script reads the same facts again. If any fingerprint differs, it writes nothing and reports a conflict,
   and the command starts over. Otherwise it applies all effects, which can no longer fail, and stores its reply
   under the command's ID. Redis runs a script in isolation and logs its writes as one transaction, so neither other
   clients nor a crash can expose a partial update.

The decision is a function of the facts only, so step 3 does exactly what a decision made at that moment would do. A
fingerprint covers only what a decision can depend on. For an ancestor directory that is its identity and
permissions but not its timestamps, so writers of different files in one directory do not conflict. To prevent
starvation, a command that has conflicted too often requests an *exclusive turn*: a short period during which no
other command's effects are applied. A purge of removed trees never requests one, because no client waits for it.
Only one command per process polls for a turn, because the holder's requests would queue behind all the polls.

**Outcome**. If a reply is lost, it is looked up by command ID. If there is no stored reply, the same step revokes
the ID, so a request that is still in flight changes nothing. Each request also carries a deadline on the server's
clock, so the server rejects a request that waited too long in its socket while it was paused. ``OutcomeUnknown`` is
raised only if the outcome cannot be looked up in time. Even then, the command has either been applied by that
deadline or never will be.

A later command deletes the IDs whose replies have arrived, unless they serve as receipts. All other IDs expire
after an hour. A process that was paused for that long (SIGSTOP, a suspended machine) is told that the outcome has
expired. The server's clock decides this, because the process's own clock may have been paused too.
"""

from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from twisted.logger import Logger

from callfs.errors import CallFSError, MetadataUnavailable, OutcomeUnknown
from callfs.ids import TokenBytes
from callfs.metadata.command_scheduler import CommandScheduler
from callfs.metadata.commands import Command, TakeApart
from callfs.metadata.decisions.effects import Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.receipts import Receipt, Receipts
from callfs.metadata.redis.effects import (
    ScriptArgs,
    encode_effects,
    encode_maintenance,
    maintenance_result,
    script_options,
)
from callfs.metadata.redis.facts import FactQuery, MissingFact, PrefetchedFacts, initial_queries
from callfs.metadata.redis.lua import APPLY, END_TURN, FACTS, OUTCOME
from callfs.metadata.redis.records import decode_reply
from callfs.redis.errors import RedisFault, Unanswered
from callfs.redis.pool import RedisPool
from callfs.runtime.deferreds import with_timeout

FaultReporter = Callable[[RedisFault], CallFSError]

_OPTIMISTIC_ATTEMPTS = 3
_TURN_MILLISECONDS = 1000
_TURN_RETRY_SECONDS = 0.005
_MAX_OUTCOME_AGE_MICROSECONDS = 1_800_000_000
"""The maximum age of a command whose missing reply is trusted: half the time that the server retains replies."""
_MAX_ACKS_PER_COMMAND = 500


class _View:
    """
    The results of a set of fact queries, all from one consistent view.

    :ivar server_time: the time of the view, in microseconds on the server's clock.
    :ivar seen_at: the time in seconds on this process's clock, no earlier than the view was taken.
    """

    def __init__(self, queries: tuple[FactQuery, ...], reply: list[bytes], seen_at: float) -> None:
        self.server_time = int(reply[0])
        self.seen_at = seen_at
        self.fingerprints: Mapping[FactQuery, bytes] = dict(zip(queries, reply[1::2], strict=True))
        self.facts_by_query: Mapping[FactQuery, bytes] = dict(zip(queries, reply[2::2], strict=True))

    def server_deadline(self, deadline: float) -> int:
        """Convert ``deadline`` to the server's clock. The result may be slightly early, but never late."""
        return self.server_time + int((deadline - self.seen_at) * 1_000_000)


class CommandExecutor:
    """
    The executor of metadata commands.

    :param key: the prefix of all keys.
    :param token_bytes: generates command IDs.
    :param report_fault: reports a fault that changed nothing to the operator, and returns the error for the caller.
    :param receipts: must receive every acknowledged command.
    """

    _log = Logger()

    def __init__(
        self,
        pool: RedisPool,
        key: str,
        store_id: str,
        token_bytes: TokenBytes,
        report_fault: FaultReporter,
        receipts: Receipts,
    ) -> None:
        self._receipts = receipts
        self._pool = pool
        self._keys = (key,)
        self._store_id = store_id
        self._token_bytes = token_bytes
        self._report_fault = report_fault
        self._turns = CommandScheduler(max_concurrency=1)
        self._acknowledged: deque[str] = deque(maxlen=10 * _MAX_ACKS_PER_COMMAND)

    async def apply(self, command: Command[Any], deadline: float) -> Any:
        """
        Apply a command.

        :param deadline: the deadline on the pool's clock.
        :return: the command's result, once the change is stored.
        :raises callfs.errors.CallFSError: the command was rejected, or the store failed.
        """
        for _ in range(_OPTIMISTIC_ATTEMPTS):
            if (outcome := await self._attempt(command, "", deadline)) is not None:
                return outcome[0]
        if isinstance(command, TakeApart):
            return await self._retry(command, "", deadline)
        ticket, clock = self._turns.enter(()), self._pool.clock
        try:
            if not ticket.granted.called:
                await with_timeout(ticket.granted, max(deadline - clock.seconds(), 0.0), clock, _timed_out)
                # Often only another command's turn was in the way. A needless turn would block yet more commands.
                if (outcome := await self._attempt(command, "", deadline)) is not None:
                    return outcome[0]
            return await self._retry(command, self._token_bytes(16).hex(), deadline)
        finally:
            self._turns.leave(ticket)

    def decide(self, command: Command[Any], facts: Facts) -> Decision:
        """Return the decision for a command."""
        return DECISIONS[type(command)](command, facts)

    async def _retry(self, command: Command[Any], token: str, deadline: float) -> Any:
        """Attempt a command until it is applied. The token stays the same, so a failed attempt keeps its turn."""
        while (outcome := await self._attempt(command, token, deadline)) is None:
            await self._pool.pause(_TURN_RETRY_SECONDS)
        return outcome[0]

    async def _attempt(self, command: Command[Any], token: str, deadline: float) -> tuple[Any] | None:
        """Decide and apply the command once. Return the result in a 1-tuple, or ``None`` after a conflict."""
        if self._pool.clock.seconds() >= deadline:
            raise _timed_out()
        maintenance = encode_maintenance(command)
        if maintenance is not None:
            view = await self._view((), token, deadline)
            effects = (*script_options(command, ()), maintenance)
            results = (
                None if view is None else await self._apply_effects(command, view, (), effects, token, deadline)
            )
            return None if results is None else (maintenance_result(command, results),)
        decided = await self._decide(command, token, deadline)
        if decided is None:
            return None
        decision, used, view = decided
        if not decision.effects:
            await self._end_turn(token, deadline)
            return (decision.result,)
        effects = (*script_options(command, decision.effects), *encode_effects(decision.effects))
        results = await self._apply_effects(command, view, used, effects, token, deadline)
        return None if results is None else (decision.result,)

    async def _decide(
        self, command: Command[Any], token: str, deadline: float
    ) -> tuple[Decision, tuple[FactQuery, ...], _View] | None:
        """Fetch facts until the decision has all that it needs. Each round fetches all of them in one view."""
        queries = initial_queries(command)
        while True:
            view = await self._view(queries, token, deadline)
            if view is None:
                return None
            facts = PrefetchedFacts(view.facts_by_query)
            try:
                decision = self.decide(command, facts)
                facts.guard(decision.effects)
            except MissingFact as missing:
                queries = (*queries, missing.query)
                continue
            except CallFSError:
                await self._end_turn(token, deadline)
                raise
            return decision, tuple(facts.used), view

    async def _view(self, queries: tuple[FactQuery, ...], token: str, deadline: float) -> _View | None:
        args = (arg for query in queries for arg in query)
        try:
            reply = await self._pool.run_idempotent(
                FACTS, self._keys, self._store_id, token, _TURN_MILLISECONDS, *args, deadline=deadline
            )
        except RedisFault as fault:
            raise self._report_fault(fault) from fault
        parts = decode_reply(reply)
        return None if parts == [b"wait"] else _View(queries, parts, self._pool.clock.seconds())

    async def _end_turn(self, token: str, deadline: float) -> None:
        """End an exclusive turn that changes nothing, so that other commands need not wait for it to expire."""
        if token:
            with suppress(RedisFault):
                await self._pool.run_idempotent(END_TURN, self._keys, self._store_id, token, deadline=deadline)

    async def _apply_effects(
        self,
        command: Command[Any],
        view: _View,
        used: tuple[FactQuery, ...],
        effects: tuple[ScriptArgs, ...],
        token: str,
        deadline: float,
    ) -> list[bytes] | None:
        """
        Apply the effects if all facts that the decision used are unchanged.

        :return: the effects' replies, or ``None`` if nothing was written and the command must be decided again.
        """
        command_id, server_deadline = self._token_bytes(16).hex(), view.server_deadline(deadline)
        guards = [arg for query in used for arg in (*query, view.fingerprints[query])]
        effect_args = [arg for args in effects for arg in args]
        acks = [self._acknowledged.popleft() for _ in range(min(_MAX_ACKS_PER_COMMAND, len(self._acknowledged)))]
        request = (self._store_id, command_id, server_deadline, token)
        counted = (len(used), *guards, len(effects), *effect_args, len(acks), *acks)
        connections: list[object] = []
        try:
            reply = await self._pool.run(
                APPLY, self._keys, *request, *counted, deadline=deadline, on_send=connections.append
            )
        except Unanswered:
            connections.append(command_id)  # its order among the connection's other commands is lost
            reply = await self._look_up_outcome(
                command_id, view.server_time + _MAX_OUTCOME_AGE_MICROSECONDS, deadline
            )
        except RedisFault as fault:
            raise self._report_fault(fault) from fault
        status, *results = decode_reply(reply)
        if status == b"done":
            receipt = Receipt(command_id.encode(), view.server_time / 1_000_000)
            if unneeded := self._receipts.add(command, connections[-1], receipt):
                self._acknowledged.append(unneeded.command_id.decode())
            return results
        self._acknowledged.extend(acks)
        return None

    async def _look_up_outcome(self, command_id: str, reliable_until: int, deadline: float) -> bytes:
        """
        Look up the outcome of a command whose reply was lost. If it has not been applied, it never will be.

        :param reliable_until: the time on the server's clock after which a missing reply may have expired.
        """
        try:
            reply: bytes = await self._pool.run_idempotent(
                OUTCOME, self._keys, self._store_id, command_id, reliable_until, deadline=deadline
            )
        except RedisFault as fault:
            raise self._outcome_unknown("did not report") from fault
        if decode_reply(reply) == [b"forgotten"]:
            raise self._outcome_unknown("no longer has a record of")
        return reply

    def _outcome_unknown(self, why: str) -> OutcomeUnknown:
        self._log.error("the outcome of a metadata command is unknown", event="metadata_outcome_unknown")
        return OutcomeUnknown(f"the Redis server {why} whether this change was applied; check before retrying")


def _timed_out() -> MetadataUnavailable:
    return MetadataUnavailable("the metadata store timed out before applying this change; nothing was changed")
