"""
Lets another thread cancel a blocking call of the client. Only :class:`~callfs.client.AsyncClient` does so.

Every wait is inside :func:`interruptible`. Once a call is canceled, its current waits end and it can begin no
other, so it sends nothing more. Outside a :class:`Call`, the functions of this module have no effect.
"""

__lazy_modules__ = ["concurrent.futures"]

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any


class Canceled(BaseException):
    """The call was canceled. Like :class:`KeyboardInterrupt`, this passes through retries and fallbacks."""


class Call:
    """
    One call, which may use several threads.

    :ivar is_page_ended: whether a listing has reached the last item that it has received.
    :ivar unfinished: the ends of the :func:`moving_file` blocks that were running when the call was canceled.
    """

    def __init__(self) -> None:
        self.is_page_ended = False
        self.unfinished: list[Future[None]] = []
        self._is_canceled = False
        self._interrupts: list[Callable[[], object]] = []
        # It keeps an interrupt from reaching a socket that has since been closed or given to another call.
        self._lock = threading.Lock()

    def cancel(self) -> None:
        """End the call's waits, without blocking."""
        with self._lock:
            self._is_canceled = True
            for interrupt in self._interrupts:
                interrupt()

    @contextmanager
    def waiting(self, interrupt: Callable[[], object]) -> Iterator[None]:
        """See :func:`interruptible`."""
        with self._lock:
            self._raise_if_canceled()
            self._interrupts.append(interrupt)
        try:
            yield
        finally:
            with self._lock:
                self._interrupts.remove(interrupt)
                self._raise_if_canceled()  # an interrupted read looks like the end of the data

    def _raise_if_canceled(self) -> None:
        if self._is_canceled:
            raise Canceled


current: ContextVar[Call | None] = ContextVar("callfs.client.call", default=None)


def interruptible(interrupt: Callable[[], object]) -> AbstractContextManager[None]:
    """
    Return a context that raises :class:`Canceled` if the current call is canceled before it ends.

    :param interrupt: makes the block end soon. Another thread calls it.
    """
    call = current.get()
    return nullcontext() if call is None else call.waiting(interrupt)


@contextmanager
def moving_file() -> Iterator[None]:
    """
    Mark a block that moves the position of the caller's file. A cancellation waits for it, and prevents the next.

    The caller may rewind the file and write it again. A late move would make that write skip the file's start.
    """
    if (call := current.get()) is None:
        yield
        return
    end: Future[None] = Future()
    try:
        with call.waiting(lambda: call.unfinished.append(end)):
            yield
    finally:
        end.set_result(None)


@contextmanager
def shielded() -> Iterator[None]:
    """Let a block that cleans up send requests even if the call is canceled."""
    token = current.set(None)
    try:
        yield
    finally:
        current.reset(token)


def sleep(seconds: float) -> None:
    """Wait for a time, unless the current call is canceled."""
    canceled = threading.Event()
    with interruptible(canceled.set):
        canceled.wait(seconds)


def page_items(items: Sequence[Any]) -> Iterator[Any]:
    """Yield the items of one page of a listing, and tell the current call which one is the last."""
    yield from items[:-1]
    if items:
        if (call := current.get()) is not None:
            call.is_page_ended = True
        yield items[-1]
