"""
Lets a write in any process of a node wait while the main process frees space for it.

A write that lacks disk space fails in one place, the reservation in :mod:`callfs.backends.localfs.disk`. The step
then sends a request to the main process, waits without a thread, and is repeated. So is a command that a full store
refuses. The wait is limited to half of ``server.file_op_timeout``, so that a sending node does not take it for an
outage.

A declared size costs a client nothing. If reserving it would displace history, the upload therefore reserves space
only as its data arrives.

A person's history could fill the metadata store until even a rollback fails. Other additions and moves therefore
stop earlier, and leave the store's *headroom* to recoveries and deletions.
"""

import enum
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from callfs.backends.interfaces import Reservation
from callfs.errors import HistoryProtected, InsufficientStorage, ServiceUnavailable
from callfs.metadata.commands import (
    ClaimLink,
    Command,
    Move,
    Purge,
    Remove,
    RevokeLink,
    SettleClaim,
    WriteRecords,
)
from callfs.metadata.decisions.history.unfinished import KeepUnfinished
from callfs.metadata.decisions.tree.write_locks import is_too_many_locks
from callfs.metadata.quotas import Shortfall
from callfs.runtime.deferreds import returns_deferred, shielded, with_timeout
from callfs.runtime.ipc import Procedure
from callfs.runtime.recovering import is_recovering
from callfs.runtime.unadmitted import AdmissionRequired, may_reclaim

MAX_WAIT_FRACTION = 0.5
"""
The part of ``server.file_op_timeout`` for which a write waits. The write may come from another node, which would
take a longer silence for an outage.
"""
_MIN_DELAY_SECONDS = 0.01
_MAX_DELAY_SECONDS = 0.25
_RETRY_AFTER_SECONDS = 5.0
_HEADROOM_SECONDS = 1.0
"""How long a process relies on the answer that the store has its headroom."""


class Resource(enum.Enum):
    """The kind of space that a write requests."""

    DISK = "disk"
    DECLARED = "declared"
    """Disk space for content that has not arrived. Nothing is purged; a grant means to reserve it in steps."""
    METADATA = "metadata"
    INLINE = "inline"
    """Free pages in the database, without which a small file cannot be stored inline on a full disk."""
    HEADROOM_CHECK = "headroom_check"
    """Granted if the store has its headroom. Nothing is purged."""
    HEADROOM = "headroom"
    """Asked for before a write. Only :attr:`Verdict.PROTECTED` stops that write."""
    RESERVE = "reserve"
    """A part of the space that takes the place of the headroom in a store that cannot be measured."""
    ALLOWANCE = "allowance"
    """Room in the history that a user's quota allows."""

    @property
    def is_disk(self) -> bool:
        """Whether it is space on the disk of the blobs."""
        return self in (Resource.DISK, Resource.DECLARED)


class SpaceRequest(msgspec.Struct, frozen=True, array_like=True):
    """
    A request to free space for ``size`` bytes.

    :param is_repeated: whether the write has failed again after an earlier request was granted.
    :param shortfall: what is missing of :attr:`Resource.ALLOWANCE`.
    """

    resource: Resource
    size: int
    is_repeated: bool
    shortfall: Shortfall | None = None


class Verdict(enum.Enum):
    """The result of a :class:`SpaceRequest`."""

    GRANTED = b"granted"
    UNNEEDED = b"unneeded"
    """A declared size fits without displacing anything."""
    REFUSED = b"refused"
    """Even purging all ordinary history would not free enough."""
    PROTECTED = b"protected"
    """Only the history that must stay could free enough."""
    LATER = b"later"
    """The space cannot be freed at the moment."""


def _still_full() -> ServiceUnavailable:
    return ServiceUnavailable(
        "the space for this write has not been freed from the history yet; try again later", _RETRY_AFTER_SECONDS
    )


class SpaceRequests:
    """
    The client of :class:`callfs.jobs.purge.early_purge.EarlyPurge`.

    :param request: sends an encoded :class:`SpaceRequest`, and returns the value of a :class:`Verdict`.
    :param timeout_seconds: ``server.file_op_timeout``.
    """

    def __init__(self, request: Procedure, clock: IReactorTime, timeout_seconds: float) -> None:
        self._headroom_until_seconds = -math.inf
        self._request = request
        self._clock = clock
        self._timeout_seconds = MAX_WAIT_FRACTION * timeout_seconds

    async def attempts(
        self, resource: Resource, size: int = 0, shortfall: Shortfall | None = None
    ) -> AsyncIterator[Verdict]:
        """
        Yield each time that the space is free. Another write can take it first. End if it cannot be freed.

        :raises callfs.errors.ServiceUnavailable: the space was not freed in time.
        :raises callfs.errors.HistoryProtected: protected history occupies the space.
        """
        deadline, delay = self._clock.seconds() + self._timeout_seconds, _MIN_DELAY_SECONDS
        while (seconds := deadline - self._clock.seconds()) > 0:
            request = msgspec.msgpack.encode(SpaceRequest(resource, size, delay > _MIN_DELAY_SECONDS, shortfall))
            response = await with_timeout(shielded(self._request(request)), seconds, self._clock, _still_full)
            verdict = Verdict(response)
            if verdict is Verdict.REFUSED:
                return
            if verdict is Verdict.PROTECTED:
                raise HistoryProtected.of("the disk" if resource.is_disk else "the metadata store")
            if verdict is Verdict.LATER:
                break
            yield verdict
            await deferLater(self._clock, delay)
            delay = min(2 * delay, _MAX_DELAY_SECONDS)
        raise _still_full()

    async def free_inline_space(self) -> bool:
        """Free space for inline content, and return whether there is some now."""
        return await self._ask(Resource.INLINE, 0, if_late=False)

    async def ways_to_reserve(self, declared_bytes: int) -> Sequence[Reservation]:
        """Return the ways in which an upload may try to reserve its size without displacing history, in order."""
        verdict = Verdict.GRANTED
        with suppress(ServiceUnavailable):
            verdict = await anext(self.attempts(Resource.DECLARED, declared_bytes), Verdict.REFUSED)
        if verdict is Verdict.UNNEEDED:  # another upload can take the space first
            return Reservation.IN_FULL, Reservation.IN_STEPS
        return (Reservation.IN_STEPS if verdict is Verdict.GRANTED else Reservation.IN_FULL,)

    async def free_allowance(self, shortfall: Shortfall) -> bool:
        """Return whether a purge makes room in a user's history. Raises the errors of :meth:`attempts`."""
        async for _ in self.attempts(Resource.ALLOWANCE, shortfall=shortfall):
            return True
        return False

    async def _ask(self, resource: Resource, size: int, if_late: bool) -> bool:
        try:
            async for _ in self.attempts(resource, size):
                return True
        except ServiceUnavailable:
            return if_late
        return False

    def retrying[R](self, apply: Callable[[Command[R]], Deferred[R]]) -> Callable[[Command[R]], Deferred[R]]:
        """Return a function that applies commands, and repeats those that a full store has refused."""

        def failed(failure: Failure, command: Command[R], reclaims: bool) -> Deferred[R]:
            error = failure.value
            if not isinstance(error, InsufficientStorage) or is_too_many_locks(error) or _is_upkeep(command):
                return fail(failure)
            if isinstance(command, KeepUnfinished):  # it must not displace other history
                return fail(failure)
            if not reclaims:
                return fail(AdmissionRequired(error.message))
            return self._retry(error, len(getattr(command, "content", None) or b""), lambda: apply(command))

        def guarded(command: Command[R]) -> Deferred[R]:
            reclaims = may_reclaim()
            if _may_use_reserve(command):
                attempt = partial(apply, command)
                return attempt().addErrback(self._use_reserve, attempt).addErrback(failed, command, reclaims)
            if self._may_lack_headroom(command):
                checked = self._check_headroom(reclaims)
                return checked.addCallback(lambda _: apply(command).addErrback(failed, command, reclaims))
            return apply(command).addErrback(failed, command, reclaims)

        return guarded

    def _use_reserve[R](self, failure: Failure, apply: Callable[[], Awaitable[R]]) -> Deferred[R]:
        if not isinstance(failure.value, InsufficientStorage):
            return fail(failure)
        return self._retry(failure.value, 0, apply, Resource.RESERVE)

    def _may_lack_headroom(self, command: Command[Any]) -> bool:
        if self._clock.seconds() < self._headroom_until_seconds:
            return False
        return isinstance(command, Move) or (command.needs_space and hasattr(command, "principal"))

    @returns_deferred
    async def _check_headroom(self, reclaims: bool) -> None:
        if self._headroom_until_seconds > -math.inf:  # while one write asks, the others rely on the last answer
            self._headroom_until_seconds = self._clock.seconds() + _HEADROOM_SECONDS
        if not await self._ask(Resource.HEADROOM_CHECK, 0, if_late=True):
            self._headroom_until_seconds = -math.inf
            if not reclaims:
                raise AdmissionRequired("the metadata store is nearly full")
            await self._ask(Resource.HEADROOM, 0, if_late=True)
        self._headroom_until_seconds = self._clock.seconds() + _HEADROOM_SECONDS

    @returns_deferred
    async def _retry[R](
        self,
        error: InsufficientStorage,
        size: int,
        apply: Callable[[], Awaitable[R]],
        resource: Resource = Resource.METADATA,
    ) -> R:
        async for _ in self.attempts(resource, size):
            try:
                return await apply()
            except InsufficientStorage as repeated:
                error = repeated
        raise error


def _may_use_reserve(command: Command[Any]) -> bool:
    """Return whether a command deletes permanently, or is needed to sign in, to revoke a key or to recover."""
    if isinstance(command, WriteRecords):
        return command.lock == "accounts" and is_recovering()
    if getattr(command, "principal", None) is None:
        return False
    return (
        isinstance(command, Purge) or (isinstance(command, Remove) and command.permanent is True) or is_recovering()
    )


def _is_upkeep(command: Command[Any]) -> bool:
    """Return whether a command may be part of freeing space, and must therefore not wait for it."""
    if isinstance(command, ClaimLink | SettleClaim | RevokeLink):
        return False
    if isinstance(command, Purge):
        return command.principal is None
    return not (command.needs_space or hasattr(command, "principal"))
