"""The only place where tests wait: always for something, always with a limit."""

import time
from collections.abc import Callable, Coroutine
from typing import Any, cast

from tests.support.stopwatch import seconds_since

_POLL_SECONDS = 0.02
_MAX_POLL_SECONDS = 0.25
_COSTLY_POLL_SECONDS = 0.5


def eventually[T](
    probe: Callable[[], T], *, within_seconds: float = 10.0, what: str = "the condition", is_costly: bool = False
) -> T:
    """
    Ask again and again until the answer is true.

    :param probe: the question; its first true answer ends the waiting.
    :param within_seconds: how long at most, without the time in which the machine was busy with something else.
    :param what: how a failure names the thing waited for.
    :param is_costly: whether to ask only twice a second, as for a node's status. The answer must stay true.
    :return: the true answer.
    :raises AssertionError: it never came.
    """
    began = time.monotonic()
    while True:
        answer = probe()
        if answer:
            return answer
        if seconds_since(began) > within_seconds:
            raise AssertionError(f"{what} didn't come within {within_seconds} s; the last answer was {answer!r}")
        # Many probes are requests to a daemon. Back off, so that a long wait does not keep a core busy.
        pause = min(max(_POLL_SECONDS, (time.monotonic() - began) / 20), _MAX_POLL_SECONDS)
        time.sleep(_COSTLY_POLL_SECONDS if is_costly else pause)


def eventually_empty(probe: Callable[[], object], *, what: str) -> None:
    """Wait until the probe returns an empty collection. A failure shows the items that remain."""
    try:
        eventually(lambda: not probe())
    except AssertionError:
        raise AssertionError(f"{what} remain: {probe()!r}") from None


def stays(probe: Callable[[], bool], *, for_seconds: float = 0.5) -> bool:
    """
    See whether something remains true for a while.

    :param probe: the question.
    :param for_seconds: for how long it must hold.
    :return: whether it held the whole time.
    """
    deadline = time.monotonic() + for_seconds
    while time.monotonic() < deadline:
        if not probe():
            return False
        time.sleep(_POLL_SECONDS)
    return True


def pace(seconds: float) -> None:
    """Let time pass where time itself is what is tested: a slow peer between two of its bytes."""
    time.sleep(seconds)


def completed[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that must finish without waiting."""
    try:
        work.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    work.close()
    raise AssertionError("the coroutine had to wait")
