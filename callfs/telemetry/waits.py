"""
The time that a request spends waiting, by cause.

A front end creates a :class:`Waits` for each request. Work that the request starts inherits it, because a coroutine
runs in a copy of its caller's context. Waits can overlap, as when an upload to the bucket waits for a turn. Such a
moment counts only for the cause that comes first in :class:`Cause`, so the times never add up to more than the
request took.
"""

import enum
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar

from twisted.internet.defer import Deferred


class Cause(enum.IntEnum):
    """What a request waits for. The log has a field for each but the client."""

    CLIENT = 0
    TURN = 1
    LOCK = 2
    METADATA = 3
    STORAGE = 4


_FIELDS = {cause: f"{cause.name.lower()}_seconds" for cause in Cause if cause is not Cause.CLIENT}
_NOTHING = nullcontext()


class Waits:
    """
    The waits of one request.

    :param seconds: a monotonic clock.
    :param on_response: see :meth:`note_response`.
    """

    __slots__ = ("_on_response", "_running", "_seconds", "_since", "_totals")

    def __init__(self, seconds: Callable[[], float], on_response: Callable[[], None] | None = None) -> None:
        self._seconds = seconds
        self._on_response = on_response
        self._running: list[Cause] = []
        self._since = 0.0
        self._totals: dict[Cause, float] = {}

    def enter(self) -> None:
        """Count the waits of the rest of this coroutine, and of everything that it starts."""
        _current.set(self)

    def begin(self, cause: Cause) -> None:
        """Record the start of a wait."""
        self._count()
        self._running.append(cause)

    def end(self, cause: Cause) -> None:
        """Record the end of a wait."""
        self._count()
        self._running.remove(cause)

    def note_blocked(self, cause: Cause, seconds: float) -> None:
        """Record a call that has just returned its result synchronously."""
        self._totals[cause] = self._totals.get(cause, 0.0) + seconds
        self._since += seconds

    def _count(self) -> None:
        now = self._seconds()
        if self._running:
            cause = min(self._running)
            self._totals[cause] = self._totals.get(cause, 0.0) + now - self._since
        self._since = now

    def of(self, cause: Cause) -> AbstractContextManager[None]:
        """Return a context manager that counts its block as a wait."""
        return _Block(self, cause)

    def totals(self) -> Mapping[Cause, float]:
        """Return the seconds so far, for the causes that have any."""
        if self._running:
            self._count()
        return self._totals

    def add(self, totals: Mapping[Cause, float]) -> None:
        """Add the waits for the server from another process. This one counts those for the client itself."""
        for cause in totals.keys() & _FIELDS.keys():
            self._totals[cause] = self._totals.get(cause, 0.0) + totals[cause]

    def fields(self) -> dict[str, float]:
        """Return the fields of a log event."""
        return {_FIELDS[cause]: round(total, 6) for cause, total in self.totals().items() if cause in _FIELDS}

    def note_response(self) -> None:
        """Call ``on_response`` once, because the first byte of the result is sent, or never will be."""
        on_response, self._on_response = self._on_response, None
        if on_response is not None:
            on_response()


class _Block(AbstractContextManager[None]):
    __slots__ = ("_cause", "_waits")

    def __init__(self, waits: Waits, cause: Cause) -> None:
        self._waits, self._cause = waits, cause

    def __enter__(self) -> None:
        self._waits.begin(self._cause)

    def __exit__(self, *_exception: object) -> None:
        self._waits.end(self._cause)


_current: ContextVar[Waits | None] = ContextVar("callfs_waits", default=None)


def current() -> Waits | None:
    """Return the waits of the current request, or ``None`` if the node works on its own initiative."""
    return _current.get()


def detach() -> None:
    """Stop counting the waits of this coroutine."""
    _current.set(None)


def waiting_for(cause: Cause) -> AbstractContextManager[None]:
    """Return a context manager that counts its block as a wait of the current request."""
    waits = _current.get()
    return _NOTHING if waits is None else _Block(waits, cause)


def counted[T](cause: Cause, deferred: Deferred[T]) -> Deferred[T]:
    """Count the time until a Deferred fires as a wait of the current request. This is free if it has fired."""
    if (not deferred.called or deferred.paused) and (waits := _current.get()) is not None:
        waits.begin(cause)
        deferred.addBoth(_ended, waits, cause)
    return deferred


def note_response() -> None:
    """Call :meth:`Waits.note_response` for the current request."""
    if (waits := _current.get()) is not None:
        waits.note_response()


def _ended[T](result: T, waits: Waits, cause: Cause) -> T:
    waits.end(cause)
    return result
