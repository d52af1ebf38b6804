"""
Tells the main process whether the client of a forwarded request is still there.

The request waits in the main process's queues, but only the worker can see its connection. The worker therefore
reports a close. The main process reports a long wait, so that the worker also looks for a close after the body.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from twisted.internet.task import LoopingCall

from callfs.runtime.requesters import CHECK_SECONDS, Client, Requester

LEFT = "left"
WAITED = "waited"


@contextmanager
def reporting_close(requester: Requester | None, report: Callable[[], None]) -> Iterator[None]:
    """In a worker, call ``report`` once if the client closes or half-closes its connection."""
    if requester is None:
        yield
        return

    def check() -> None:
        if requester.caller is None or requester.caller.has_left():
            checks.stop()
            report()

    checks = LoopingCall(check)
    checks.clock = requester.clock
    checks.start(CHECK_SECONDS, now=False)
    try:
        yield
    finally:
        if checks.running:
            checks.stop()


class RemoteCaller:
    """
    The main process's view of a worker's client. It implements :class:`callfs.runtime.requesters.Caller`.

    :param moved_bytes: returns the number of bytes that were received.
    :param has_waited_long: see :attr:`callfs.runtime.requesters.Requester.has_waited_long`.
    :param report_wait: called at the first :meth:`has_left` after a long wait.
    :ivar is_gone: set when the worker reports a close.
    """

    def __init__(
        self,
        client: Client,
        moved_bytes: Callable[[], int],
        has_waited_long: Callable[[], bool],
        report_wait: Callable[[], None],
    ) -> None:
        self.is_gone = False
        self.moved_bytes = moved_bytes
        self._client = client
        self._has_waited_long = has_waited_long
        self._report_wait: Callable[[], None] | None = report_wait

    def client(self) -> Client:
        """Return the client that the worker has identified."""
        return self._client

    def has_left(self) -> bool:
        """Return whether the worker has reported a close."""
        if self._report_wait is not None and self._has_waited_long():
            report_wait, self._report_wait = self._report_wait, None
            report_wait()
        return self.is_gone

    def round_trip_seconds(self) -> float:
        """Return 0, because the worker waits for a close that follows the body."""
        return 0.0
