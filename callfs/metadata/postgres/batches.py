"""
Applies concurrent deletions in a bucket together, so that they share a transaction and its round trips.

The commands of a batch have no conflicting locks. They could therefore run concurrently, and the guards that allow
that also cover a batch. A command that is rejected, or whose batch fails without a change, is applied by itself.

Other kinds of commands can overtake a queued deletion. Once it has left the queue, it cannot be canceled.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from callfs import paths
from callfs.errors import CallFSError, OutcomeUnknown
from callfs.metadata.buckets.directories import PruneDirectory
from callfs.metadata.buckets.versions import DeleteObject
from callfs.metadata.postgres.commit import decode_result
from callfs.metadata.postgres.transaction import Batch, Work
from callfs.runtime.deferreds import shielded, with_timeout

Batchable = DeleteObject | PruneDirectory

_MAX_COMMANDS = 32
_MAX_LOCKS = 160
"""The limit on the paths and ancestors of a batch, because the server's lock table has a fixed size."""
_MAX_WAIT_SECONDS = 0.5
"""How long a batch waits for the previous one, which may be waiting for a lock."""


class _Waiting(NamedTuple):
    command: Batchable
    deadline: float
    result: Deferred[Any]


class Batcher:
    """
    A queue per bucket. A command that finds it idle runs at once, and those that arrive meanwhile form a batch.

    :param execute: applies a command or a batch by a deadline.
    """

    def __init__(self, execute: Callable[[Work, float], Deferred[Any]], clock: IReactorTime) -> None:
        self._clock = clock
        self._execute = execute
        self._queues: dict[str, deque[_Waiting]] = {}

    def submit(self, command: Batchable, deadline: float) -> Deferred[Any]:
        """Apply a command. Canceling the result withdraws the command if it is still queued."""
        waiting = _Waiting(command, deadline, Deferred())
        bucket = command.path.split("/")[1]
        if bucket in self._queues:
            self._queues[bucket].append(waiting)
        else:
            self._queues[bucket] = deque([waiting])
            Deferred.fromCoroutine(self._drain(bucket))
        return waiting.result

    async def _drain(self, bucket: str) -> None:
        while members := _take_batch(self._queues[bucket]):
            applied = shielded(Deferred.fromCoroutine(self._apply(members)))
            with suppress(TimeoutError):
                await with_timeout(applied, _MAX_WAIT_SECONDS, self._clock, TimeoutError)
        del self._queues[bucket]

    async def _apply(self, members: Sequence[_Waiting]) -> None:
        if len(members) == 1:
            await self._apply_alone(members[0])
            return
        try:
            results = await self._apply_together(members)
        except Exception:
            failure = Failure()
            for member in members:
                member.result.errback(failure)
            return
        for member, result in zip(members, results, strict=True):
            if result is not None:
                member.result.callback(decode_result(member.command, result))
            elif not member.result.called:
                self._apply_alone(member)

    def _apply_alone(self, member: _Waiting) -> Deferred[None]:
        return self._execute(member.command, member.deadline).chainDeferred(member.result)

    async def _apply_together(self, members: Sequence[_Waiting]) -> Sequence[bytes | None]:
        batch = Batch(tuple(member.command for member in members))
        # If one key is locked for long, the other commands need time to run by themselves.
        deadline = (self._clock.seconds() + members[0].deadline) / 2
        try:
            results: Sequence[bytes | None] = await self._execute(batch, deadline)
        except OutcomeUnknown:
            raise
        except CallFSError:
            return [None] * len(members)
        return results


def _take_batch(queue: deque[_Waiting]) -> list[_Waiting]:
    """Remove the first commands from a queue, up to a limit or to one that depends on an earlier one."""
    members: list[_Waiting] = []
    exclusive: set[str] = set()
    shared: set[str] = set()
    while queue and len(members) < _MAX_COMMANDS and len(exclusive) + len(shared) < _MAX_LOCKS:
        if queue[0].result.called:
            queue.popleft()  # canceled
            continue
        path = queue[0].command.path
        ancestors = set(paths.ancestors(path))
        if path in exclusive or path in shared or ancestors & exclusive:
            break
        exclusive.add(path)
        shared |= ancestors
        members.append(queue.popleft())
    return members
