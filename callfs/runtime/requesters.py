"""
The client that the running code works for: who it is, and whether it is still there.

A front end creates a :class:`Requester` for each request. Work that the request starts inherits it, because a
coroutine runs in a copy of its caller's context. Every queue waits through :func:`queued`, so that the wait ends
when its client leaves.

A client that closes its connection cannot be told from one that only half-closes it and still reads the response.
A close therefore drops a request only if that has waited for over :data:`PATIENCE_SECONDS`.
"""

import math
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Literal, NamedTuple, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater

from callfs.errors import ServerBusy
from callfs.model import Principal
from callfs.runtime.clock import TOLERANCE
from callfs.runtime.deferreds import is_settled
from callfs.telemetry.waits import Cause, counted

PATIENCE_SECONDS = 1.0
CHECK_SECONDS = 0.25
"""The time between checks of a connection. While the server does not read, no event reports a close."""

_MIN_CLOSE_DELAY_SECONDS = 0.02
_MAX_CLOSE_DELAY_SECONDS = 1.0


class Client(NamedTuple):
    """
    A party that takes turns with the others.

    :param kind: a ``user`` has credentials, a ``delegate`` has a token or a presigned URL, and a ``visitor`` has
        neither.
    :param name: what tells a delegate from its user's others, or a visitor from other visitors.
    """

    kind: Literal["user", "delegate", "visitor"]
    user: str
    name: str = ""


def client_of(principal: Principal, address: str = "", is_presigned: bool = False) -> Client:
    """
    Return the client of a request, whatever its protocol and direction.

    :param address: the sender's network address, or its prefix.
    """
    if not principal.user or principal.via == "link":
        return Client("visitor", "", address)
    if principal.token is not None:
        return Client("delegate", principal.user, principal.token.sub)
    if is_presigned:
        return Client("delegate", principal.user, address)
    return Client("user", principal.user)


class ClientLeft(ServerBusy):
    """The request was dropped, because its client closed the connection while it was waiting."""

    def __init__(self) -> None:
        super().__init__(
            "the server is busy, and the connection was closed while the request was waiting; nothing was changed. "
            "Send it again, and keep the connection open in both directions until the response arrives"
        )


class Caller(Protocol):
    """The interface that a requester needs from its front end."""

    def client(self) -> Client:
        """Return the client, as far as it has been authenticated; see :func:`client_of`."""

    def has_left(self) -> bool:
        """Return whether the client has closed or half-closed its connection, also behind unread data."""

    def moved_bytes(self) -> int:
        """Return a counter that changes whenever the client sends or accepts data."""

    def round_trip_seconds(self) -> float:
        """Return the connection's round-trip time, or 0 if it is unknown."""


class Requester:
    """
    The waits of one request.

    :ivar began_seconds: when a process began to handle the request.
    :ivar arrived_at: the system time at which it reached this machine, if that is known.
    :ivar has_waited: whether the request has waited in any queue.
    :ivar is_answered: whether its response has begun. Work that continues after that is never dropped.
    :ivar is_proxied: whether a proxy forwards it. A proxy that streams a body can miss a close that follows it.
    """

    has_waited = False
    is_proxied = False
    is_answered = False
    _waited_seconds = 0.0
    _counted_until = -math.inf
    _waits: tuple[tuple[float, Deferred[Any]], ...] = ()
    """The running waits with their start times, oldest first."""
    _check: IDelayedCall | None = None
    _is_dropped = False
    arrived_at: int | None = None
    _began_at: int | None = None

    def __init__(self, clock: IReactorTime, caller: Caller) -> None:
        self.clock = clock
        self.began_seconds = clock.seconds()
        self.caller: Caller | None = caller
        """The front end's side of the request, until :meth:`end`."""

    def enter(self) -> None:
        """Make this the requester for the rest of this coroutine, and for everything that it starts."""
        _current.set(self)

    def began_at(self, now: Callable[[], int]) -> int:
        """Return when the request began. The timestamp is the same for all its changes."""
        if self._began_at is None:
            handled_at = now() - round((self.clock.seconds() - self.began_seconds) * 1_000_000)
            arrived_at = self.arrived_at or handled_at
            # The node may not trust the system clock.
            self._began_at = arrived_at if abs(handled_at - arrived_at) < TOLERANCE else handled_at
        return self._began_at

    def end(self) -> None:
        """Record that the request has ended. Unless it was answered, its client has left."""
        self.caller = None

    @property
    def has_waited_long(self) -> bool:
        """Whether a close of the connection drops the request."""
        running_seconds = self._uncounted_seconds(self._waits[0][0]) if self._waits else 0.0
        return self._waited_seconds + running_seconds > PATIENCE_SECONDS

    @property
    def has_left(self) -> bool:
        """Whether the client has closed or half-closed its connection before the response."""
        return not self.is_answered and (self.caller is None or self.caller.has_left())

    @property
    def is_abandoned(self) -> bool:
        """Whether the request has waited for long, and its client has left."""
        return self.has_waited_long and self.has_left

    def note_long_wait(self) -> None:
        """Record that the request has waited for long in another process."""
        self.has_waited, self._waited_seconds = True, math.inf

    def check_present(self) -> None:
        """Raise :class:`ClientLeft` if the request is abandoned. Call this just before making a change."""
        if self.has_waited and self.is_abandoned:
            raise ClientLeft

    async def check_present_after_body(self) -> None:
        """Like :meth:`check_present`, but first give a close that follows the body the time to arrive."""
        if self.has_waited_long and self.caller is not None and not self.caller.has_left():
            delay_seconds = _MIN_CLOSE_DELAY_SECONDS + 2 * self.caller.round_trip_seconds()
            await deferLater(self.clock, min(delay_seconds, _MAX_CLOSE_DELAY_SECONDS))
        self.check_present()

    async def wait[T](self, waiting: Deferred[T], cause: Cause = Cause.TURN) -> T:
        """See :func:`queued`."""
        self.has_waited = True
        if not self._waits:
            self._check = self.clock.callLater(CHECK_SECONDS, self._drop_if_abandoned)
        wait = self.clock.seconds(), waiting
        self._waits += (wait,)
        try:
            return await counted(cause, waiting)
        except CancelledError:
            if self._is_dropped:
                raise ClientLeft from None
            raise
        finally:
            if seconds := self._uncounted_seconds(wait[0]):
                self._waited_seconds += seconds
                self._counted_until = self.clock.seconds()
            self._waits = tuple(each for each in self._waits if each is not wait)
            if not self._waits and self._check is not None:
                self._check.cancel()
                self._check = None

    def _uncounted_seconds(self, since: float) -> float:
        """Return the part of a wait that no other has covered. A brief one is a round trip to a lock server."""
        now = self.clock.seconds()
        return now - max(since, self._counted_until) if now - since >= CHECK_SECONDS else 0.0

    def _drop_if_abandoned(self) -> None:
        self._check = self.clock.callLater(CHECK_SECONDS, self._drop_if_abandoned)
        if self.is_abandoned:
            self._is_dropped = True
            for wait in self._waits:
                if wait in self._waits:  # dropping one wait may have ended another
                    wait[1].cancel()


_current: ContextVar[Requester | None] = ContextVar("callfs_requester", default=None)


def current() -> Requester | None:
    """Return the requester, or ``None`` if its request has ended or the node works on its own initiative."""
    requester = _current.get()
    return None if requester is None or requester.caller is None else requester


def origin() -> Requester | None:
    """Return the requester that has started this work, even if its request has ended."""
    return _current.get()


def detach() -> None:
    """Forget the requester in this coroutine. A background job calls this, because a request may start it."""
    _current.set(None)


async def outliving[T](work: Awaitable[T]) -> T:
    """
    Await work that continues after its response has begun or its connection is lost, and that the client waits for.

    Its waits still end with the client, and can be refused. Run this as a task of its own, from the request.
    """
    requester = current()
    if requester is None or requester.caller is None:
        return await work
    own = Requester(requester.clock, requester.caller)
    own.has_waited, own._waited_seconds = requester.has_waited, requester._waited_seconds
    own.began_seconds, own.arrived_at = requester.began_seconds, requester.arrived_at
    own._began_at = requester._began_at
    own.enter()
    is_cancelled = False
    try:
        return await work
    except CancelledError:
        is_cancelled = True  # the client has left, but a commit may still be running
        raise
    finally:
        own.is_answered = not is_cancelled
        own.end()


def current_client(principal: Principal) -> Client:
    """Return the client of the current request or, without one, of the principal on whose behalf the node works."""
    requester = _current.get()
    return client_of(principal) if requester is None or requester.caller is None else requester.caller.client()


async def queued[T](waiting: Deferred[T], requester: Requester | None) -> T:
    """
    Wait in a queue, and cancel the wait if the request is abandoned. This also works in shielded code.

    The client can still leave just before the wait ends; see :meth:`Requester.check_present`.

    :param requester: usually the :func:`current` one.
    :raises ClientLeft: the request was dropped.
    """
    if requester is None or is_settled(waiting):
        return await counted(Cause.TURN, waiting)
    return await requester.wait(waiting)
