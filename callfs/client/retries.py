"""Retries of requests that are safe to repeat while the server or the network is unavailable."""

__lazy_modules__ = ["random"]

import random
import time
from collections.abc import Callable
from contextvars import ContextVar
from http import HTTPStatus

from callfs.client import calls
from callfs.client.errors import ApiError, CallFSError, ConnectionFailed

INITIAL_DELAY_SECONDS = 0.2
MAX_DELAY_SECONDS = 10.0
GATEWAY_STATUSES = (502, 503, 504)
"""The statuses that a proxy returns when its upstream server is unavailable."""
MAX_RETRY_AFTER_SECONDS = 300.0
"""The limit on a requested delay, so that one absurd value cannot stop a caller whose timeout is endless."""
MAX_JITTER = 0.5
"""The share by which a delay can grow, so that the clients of a busy server do not return all at once."""
LASTING_TIMEOUTS = 2
"""The number of timeouts after which an overload is lasting. One item alone can use up the first."""

on_busy: ContextVar[Callable[[], object] | None] = ContextVar("callfs.client.on_busy", default=None)
"""A function that is called before each wait for a busy server."""
waits_out_outages: ContextVar[bool] = ContextVar("callfs.client.waits_out_outages", default=True)
"""Whether to retry after an error that :func:`looks_like_outage`."""
on_retry: ContextVar[Callable[[CallFSError], object] | None] = ContextVar("callfs.client.on_retry", default=None)
"""A function that is called with the error before each wait for another attempt. It can raise to prevent that."""


def may_retry(error: CallFSError, *, idempotent: bool) -> bool:
    """
    Return whether a failed request may be retried.

    :param idempotent: whether executing the request twice has the same effect as executing it once.
    """
    if may_have_executed(error):
        return idempotent
    if isinstance(error, ApiError):
        return error.is_busy or error.retry_after_seconds is not None or error.status == HTTPStatus.REQUEST_TIMEOUT
    return isinstance(error, ConnectionFailed)


def may_have_executed(error: CallFSError) -> bool:
    """Return whether the server may have executed a request, and only its response was lost."""
    if isinstance(error, ConnectionFailed):
        return error.sent
    if isinstance(error, ApiError):
        # Retry-After indicates that the server did not execute the request.
        return error.retry_after_seconds is None and not error.code and error.status in GATEWAY_STATUSES
    return False


def is_cut(error: CallFSError) -> bool:
    """Return whether a connection has failed for another reason than a busy server."""
    return isinstance(error, ConnectionFailed) and not error.is_busy


def looks_like_outage(error: CallFSError) -> bool:
    """Return whether the server has not answered. A proxy that refuses one request can give the same impression."""
    return is_cut(error) or (isinstance(error, ApiError) and not error.code and error.status in GATEWAY_STATUSES)


def _jitter() -> float:
    return random.random()  # noqa: S311 # nosec B311  # it only spreads out the retries


class Retries:
    """
    A retry loop with exponential backoff.

    :param timeout_seconds: how long to keep retrying after the first of a series of consecutive failures.
    :param jitter: returns a random number between 0 and 1.
    """

    def __init__(
        self,
        timeout_seconds: float,
        seconds: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = calls.sleep,
        jitter: Callable[[], float] = _jitter,
    ) -> None:
        self._timeout_seconds = timeout_seconds
        self._seconds = seconds
        self._sleep = sleep
        self._jitter = jitter
        self._overload: tuple[float, float] | None = None
        """The times of the first and the last refusal since the server has admitted a request. Threads share it."""

    def run[T](
        self,
        attempt: Callable[[], T],
        retryable: Callable[[CallFSError], bool],
        offset: Callable[[], int] = lambda: 0,
    ) -> T:
        """
        Call ``attempt`` until it succeeds.

        :param retryable: returns whether to retry after the given error.
        :param offset: returns the progress of a transfer. The timeout restarts whenever the value changes.
        :raises CallFSError: the last error, if it is not retryable or the timeout has expired.
        """
        delay = INITIAL_DELAY_SECONDS
        deadline: float | None = None
        last_offset, was_busy = offset(), False
        while True:
            try:
                result = attempt()
            except CallFSError as error:
                if offset() != last_offset:
                    last_offset, delay, deadline = offset(), INITIAL_DELAY_SECONDS, None
                now, wait, was_busy = self._seconds(), max(delay, _requested_delay(error)), error.is_busy
                deadline = now + self._timeout_seconds if deadline is None else deadline
                if error.is_busy:
                    error.is_lasting |= self._note_refusal(now) or wait > self._timeout_seconds
                if not retryable(error) or now + wait > deadline:
                    raise
                if looks_like_outage(error) and not waits_out_outages.get():
                    raise
                if (report := on_retry.get()) is not None:
                    report(error)
                if error.is_busy:
                    wait = min(wait * (1 + MAX_JITTER * self._jitter()), deadline - now)
                    if (notify := on_busy.get()) is not None:
                        notify()
            else:
                if was_busy:
                    self.note_admission()
                return result
            self._sleep(wait)
            delay = min(2 * delay, MAX_DELAY_SECONDS)

    def note_admission(self) -> None:
        """Record that the server has accepted a request of the kind that it refuses while it is busy."""
        self._overload = None

    def _note_refusal(self, now: float) -> bool:
        """Record that the server is busy, and return whether that is lasting."""
        limit = LASTING_TIMEOUTS * self._timeout_seconds
        first, last = self._overload or (now, now)
        if now - last > limit:  # nothing is known about the time in between
            first = now
        self._overload = first, now
        return now - first >= limit


def _requested_delay(error: CallFSError) -> float:
    if not isinstance(error, ApiError):
        return 0.0
    return min(error.retry_after_seconds or error.retry_date_seconds, MAX_RETRY_AFTER_SECONDS)
