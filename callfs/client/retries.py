"""Retries of requests that are safe to repeat while the server or the network is unavailable."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from callfs.client import calls
from callfs.client.errors import ApiError, CallFSError, ConnectionFailed

T = TypeVar("T")

INITIAL_DELAY_SECONDS = 0.2
MAX_DELAY_SECONDS = 10.0
GATEWAY_STATUSES = (502, 503, 504)
"""The statuses that a proxy returns when its upstream server is unavailable."""


def may_retry(error: CallFSError, *, idempotent: bool) -> bool:
    """
    Return whether a failed request may be retried.

    :param idempotent: whether executing the request twice has the same effect as executing it once.
    """
    if may_have_executed(error):
        return idempotent
    if isinstance(error, ApiError):
        return error.retry_after_seconds is not None
    return isinstance(error, ConnectionFailed)


def may_have_executed(error: CallFSError) -> bool:
    """Return whether the server may have executed a request, and only its response was lost."""
    if isinstance(error, ConnectionFailed):
        return error.sent
    if isinstance(error, ApiError):
        # Retry-After indicates that the server did not execute the request.
        return error.retry_after_seconds is None and not error.code and error.status in GATEWAY_STATUSES
    return False


class Retries:
    """
    A retry loop with exponential backoff.

    :param timeout_seconds: how long to keep retrying after the first of a series of consecutive failures.
    """

    def __init__(
        self,
        timeout_seconds: float,
        seconds: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = calls.sleep,
    ) -> None:
        self._timeout_seconds = timeout_seconds
        self._seconds = seconds
        self._sleep = sleep

    def run(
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
        last_offset = offset()
        while True:
            try:
                return attempt()
            except CallFSError as error:
                if offset() != last_offset:
                    last_offset, delay, deadline = offset(), INITIAL_DELAY_SECONDS, None
                wait = max(delay, getattr(error, "retry_after_seconds", None) or 0.0)
                deadline = self._seconds() + self._timeout_seconds if deadline is None else deadline
                if not retryable(error) or self._seconds() + wait > deadline:
                    raise
            self._sleep(wait)
            delay = min(2 * delay, MAX_DELAY_SECONDS)
