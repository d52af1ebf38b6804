"""Repeats what is safe to repeat, while the server or the way to it is out of order."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from callfs.client.errors import ApiError, CallFSError, ConnectionFailed

T = TypeVar("T")

FIRST_DELAY_SECONDS = 0.2
LONGEST_DELAY_SECONDS = 10.0
FRONT_STATUSES = (502, 503, 504)
"""What a proxy answers when the server behind it is away."""


def may_repeat(error: CallFSError, *, harmless: bool) -> bool:
    """
    Whether a request that failed may be sent again.

    :param harmless: whether doing it twice is the same as doing it once.
    """
    if isinstance(error, ConnectionFailed):
        return harmless or not error.sent
    if isinstance(error, ApiError):
        # With Retry-After the server says that it did nothing.
        return error.retry_after_seconds is not None or (
            harmless and not error.code and error.status in FRONT_STATUSES
        )
    return False


class Retries:
    """
    Tries again with growing delays.

    :param patience_seconds: for how long after the first failure in a row.
    """

    def __init__(
        self,
        patience_seconds: float,
        seconds: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._patience_seconds = patience_seconds
        self._seconds = seconds
        self._sleep = sleep

    def run(
        self,
        attempt: Callable[[], T],
        repeatable: Callable[[CallFSError], bool],
        offset: Callable[[], int] = lambda: 0,
    ) -> T:
        """
        Call ``attempt`` until it succeeds.

        :param repeatable: whether it may be called again after this error.
        :param offset: how far a transfer has come; patience begins anew whenever that has changed.
        :raises CallFSError: the last one, when it may not, or patience is at its end.
        """
        delay = FIRST_DELAY_SECONDS
        end: float | None = None
        reached = offset()
        while True:
            try:
                return attempt()
            except CallFSError as error:
                if offset() != reached:
                    reached, delay, end = offset(), FIRST_DELAY_SECONDS, None
                wait = max(delay, getattr(error, "retry_after_seconds", None) or 0.0)
                end = self._seconds() + self._patience_seconds if end is None else end
                if not repeatable(error) or self._seconds() + wait > end:
                    raise
            self._sleep(wait)
            delay = min(2 * delay, LONGEST_DELAY_SECONDS)
