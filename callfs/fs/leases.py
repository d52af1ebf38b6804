"""
The locks of the REST API: waiting for one, taking, renewing and releasing it.

See :mod:`callfs.metadata.decisions.tree.leases` for their rules.
"""

import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from callfs.errors import CallFSError, FileAlreadyExists, ResourceLocked, ServiceUnavailable
from callfs.fs.context import FileContext
from callfs.fs.session import Session
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.commands import LockPath, ReleaseLease, RenewLease, WriteLock
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.lock_records import LOCKS_BY_PATH
from callfs.metadata.decisions.tree.write_locks import covers, is_among
from callfs.model import Preconditions, Principal
from callfs.paths import is_within
from callfs.runtime import requesters
from callfs.storage.context import microseconds
from callfs.telemetry import waits

POLL_SECONDS = 0.1
"""How often a process reads a lock that has waiters. Any node can release it, and no feed entry says so."""


class LeaseRequest(msgspec.Struct, frozen=True, kw_only=True):
    """
    A request for a lease.

    :param token: the token that the client has chosen, if any.
    :param seconds: the time after which the lease expires unless it is renewed.
    :param creates: whether to create an empty file if the path does not exist.
    :param within: the tokens of leases that the client holds. They must still be held, and are not in the way.
    """

    path: str
    token: str | None
    seconds: int
    wait_seconds: float
    creates: bool
    within: tuple[str, ...]


class Leases:
    """The leases, and the requests of this process that wait for one."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._waiters: dict[str, list[Deferred[None]]] = {}
        """The waiters in order of arrival, by the record of the lock in their way. One loop reads each record."""
        self._is_stopped = False

    async def acquire(self, principal: Callable[[], Awaitable[Principal]], request: LeaseRequest) -> WriteLock:
        """
        Take a lease as soon as the path is free. Raises the errors of :class:`callfs.metadata.commands.LockPath`.

        :param principal: returns the client with their current permissions, or raises if their key was revoked.
        """
        context = self._context
        deadline = context.clock.seconds() + request.wait_seconds
        while True:
            client = await principal()
            try:
                return await self._attempt(client, request)
            except ResourceLocked:
                if context.clock.seconds() >= deadline:
                    raise
            with waits.waiting_for(waits.Cause.LOCK):
                await self._wait(await self._obstacle(client.user, request), deadline)
            if self._is_stopped:
                raise ServiceUnavailable("the server is stopping; ask for the lock again")

    async def renew(self, principal: Principal, path: str, token: str, seconds: int) -> WriteLock:
        """Extend a lease. Raises the errors of :class:`callfs.metadata.commands.RenewLease`."""
        at = self._context.now()
        command = RenewLease(at=at, principal=principal, path=path, token=token, ends_at=at + microseconds(seconds))
        return await self._context.metadata.apply(command)

    async def release(self, principal: Principal, path: str, token: str) -> None:
        """End a lease. Raises the errors of :class:`callfs.metadata.commands.ReleaseLease`."""
        context = self._context
        await context.metadata.apply(ReleaseLease(at=context.now(), principal=principal, path=path, token=token))

    def stop(self) -> None:
        """End all waits, now and in the future."""
        self._is_stopped = True

    async def _attempt(self, principal: Principal, request: LeaseRequest) -> WriteLock:
        context = self._context
        if request.creates and await context.metadata.get(request.path) is None:
            spec = WriteSpec(create_only=True, preconditions=Preconditions(leases=request.within))
            with suppress(FileAlreadyExists):
                await Session(context, principal, None).write(request.path, spec, Source(b"", 0))
        # The command can commit after a cancellation, and its lease must then be given back.
        return await context.background.run(self._take(principal, request, requesters.current()))

    async def _take(
        self, principal: Principal, request: LeaseRequest, requester: requesters.Requester | None
    ) -> WriteLock:
        context, at = self._context, self._context.now()
        command = LockPath(
            at=at,
            principal=principal,
            path=request.path,
            token=request.token or uuid.UUID(bytes=context.token_bytes(16), version=4).urn,
            ends_at=at + microseconds(request.seconds),
            exclusive=True,
            deep=True,
            owner="",
            within=request.within,
        )
        lease = (await context.metadata.apply(command)).lock
        if requester is not None and requester.has_left:
            requesters.detach()
            with suppress(CallFSError):  # it then expires
                await self.release(principal, lease.path, lease.token)
            raise requesters.ClientLeft
        return lease

    async def _obstacle(self, user: str, request: LeaseRequest) -> str | None:
        """Return the name of the record of a lock that is in a request's way, if there still is one."""
        context = self._context
        for prefix in lock_records.prefixes_around(request.path, below=True):
            async for stored in LOCKS_BY_PATH.read_all(context.metadata, prefix):
                lock = stored.value
                overlaps = covers(lock, request.path) or is_within(lock.path, request.path)
                if overlaps and lock.ends_at > context.now() and not is_among(lock, user, request.within):
                    return stored.name
        return None

    async def _wait(self, name: str | None, deadline: float) -> None:
        """Wait until the lock with this record has ended, but not beyond the deadline."""
        clock = self._context.clock
        if name is None:
            await deferLater(clock, POLL_SECONDS)
            return
        woken: Deferred[None] = Deferred()
        is_watched = name in self._waiters
        waiters = self._waiters.setdefault(name, [])
        waiters.append(woken)
        timer = clock.callLater(max(0.0, deadline - clock.seconds()), woken.callback, None)
        if not is_watched:
            Deferred.fromCoroutine(self._watch(name))
        try:
            await woken
        finally:
            waiters.remove(woken)
            if timer.active():
                timer.cancel()

    async def _watch(self, name: str) -> None:
        """Read a lock's record while it has waiters, and wake them when it has ended."""
        context, waiters = self._context, self._waiters[name]
        requesters.detach()  # the first waiter may leave before the others
        waits.detach()
        try:
            with suppress(CallFSError):  # each waiter finds out for itself whether the store is unavailable
                while waiters and not self._is_stopped:
                    await deferLater(context.clock, POLL_SECONDS)
                    stored = await LOCKS_BY_PATH.read(context.metadata, name)
                    if stored is None or stored.value.ends_at <= context.now():
                        break
        finally:
            del self._waiters[name]
            for woken in list(waiters):
                if not woken.called:
                    woken.callback(None)
