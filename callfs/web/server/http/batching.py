"""
Batched processing of the small requests that arrive in one reactor iteration.

All requests are started, then all are logged, then all responses are sent, and then all are counted. Running one
step for many requests is faster than running every step for each request in turn, because the code stays in the CPU
caches. It also wakes a local proxy only once for many responses.

A client that has its response can find the request in the log. It also finds it in the metrics, because this
process reads no further request before it has counted the batch.
"""

from collections.abc import Callable, Sequence

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.web.server.http.short_path import MAX_BATCH, Candidate, ShortPath

MAX_PENDING_RESPONSES = 16
"""The maximum number of queued responses, so that a long iteration does not delay its first response."""

Step = Callable[[], None]
Report = Callable[[bool], None]
"""A reporting step. Its argument says whether another report follows immediately."""

_log = Logger()


class RequestBatcher:
    """A scheduler that runs queued steps before the reactor next polls, in arrival order within each kind."""

    def __init__(self, reactor: IReactorTime, short_path: ShortPath | None = None) -> None:
        self._reactor = reactor
        self._short_path = short_path
        self._starts: list[Step] = []
        self._reads: list[Candidate] = []
        self._reports: list[Report] = []
        self._responses: list[Step] = []
        self._counts: list[Step] = []
        self._last_reader: int | None = None
        self._is_scheduled = False

    def start(self, step: Step) -> None:
        """Start a request after this iteration's reads."""
        self._starts.append(step)
        if not self._is_scheduled:
            self._schedule()

    def read(self, exchange: Candidate, connection: int | None = None) -> None:
        """
        Offer a request to the short path after this iteration's reads, and start it if that declines.

        :param connection: identifies a connection that has no further request. If that has also sent the previous
            read, it is probably the only busy one, and is served at once.
        """
        self._reads.append(exchange)
        is_alone, self._last_reader = connection is not None and connection == self._last_reader, connection
        if self._is_scheduled:
            return
        if is_alone:
            self._is_scheduled = True
            self._run_batch()
        else:
            self._schedule()

    def respond(self, step: Step) -> None:
        """Send a response at the end of the iteration, or earlier if the queue fills up."""
        if len(self._responses) >= MAX_PENDING_RESPONSES:
            self._send()
        self._responses.append(step)
        if not self._is_scheduled:
            self._schedule()

    def report(self, step: Report) -> None:
        """Log a request before the queued responses are sent, or immediately if there are none."""
        if self._responses:
            self._reports.append(step)
        else:
            step(False)

    def count(self, step: Step) -> None:
        """Update the metrics after the queued responses have been sent, or immediately if there are none."""
        if self._responses:
            self._counts.append(step)
        else:
            step()

    def _schedule(self) -> None:
        self._is_scheduled = True
        self._reactor.callLater(0, self._run_batch)

    def _run_batch(self) -> None:
        if self._starts:
            starts, self._starts = self._starts, []
            _run(starts)
        if self._reads and self._short_path is not None:
            reads, self._reads = self._reads, []
            for first in range(0, len(reads), MAX_BATCH):
                if declined := self._short_path.serve(reads[first : first + MAX_BATCH], self._counts.append):
                    _run([exchange.start for exchange in declined])
        self._send()
        counts, self._counts = self._counts, []
        _run(counts)
        self._is_scheduled = False
        if self._starts or self._reads:
            # These requests were pipelined behind others, so they join the next batch.
            self._schedule()

    def _send(self) -> None:
        self.flush_reports()
        responses, self._responses = self._responses, []
        _run(responses)

    def flush_reports(self) -> None:
        """Run the queued reports. Call this before sending a response."""
        if self._reports:
            reports, self._reports = self._reports, []
            last = reports.pop()
            if reports:
                _run(reports, True)
            _run((last,), False)


def _run(steps: Sequence[Callable[..., None]], *arguments: object) -> None:
    for step in steps:
        try:
            step(*arguments)
        except Exception:
            _log.failure("a batched request step failed")
