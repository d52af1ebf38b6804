"""Repeats a request to a daemon until its answer is final."""

import time
from collections.abc import Callable

from callfs.client.daemon import DaemonFailure

POLL_SECONDS = 0.5


def poll[T](fetch: Callable[[], T], is_done: Callable[[T], object], seconds: float) -> T:
    """Call ``fetch`` until ``is_done`` accepts its result or the time is up. Only the last failure is raised."""
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        try:
            result = fetch()
            if is_done(result) or time.monotonic() >= deadline:
                return result
        except DaemonFailure as failure:
            if (
                failure.code in ("NOT_FOUND", "BAD_REQUEST", "AUTHENTICATION_FAILED")
                or time.monotonic() >= deadline
            ):
                raise
        now = time.monotonic()
        time.sleep(max(0, min(max(POLL_SECONDS, now - began), deadline - now)))
