"""
Takes the small requests of one turn of the reactor through their steps together: all begin, then all are logged,
then all answers leave.

The same step for many requests in a row is quicker than all steps for one after the other, as its code stays in the
processor's caches. And a proxy on the same machine is woken once for many answers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

MOST_ANSWERS = 16
"""So many wait at most: the first of a long turn isn't held up by all of it."""

TRIAL_TURNS = 16
"""After so many turns with a single request, only one request in so many still waits to see whether others come."""

Step = Callable[[], None]
Report = Callable[[bool], None]
"""Is told whether another report follows at once."""

_log = Logger()


class Stages:
    """Runs steps before the reactor looks at its sockets again, those of one kind in the order of their coming."""

    def __init__(self, reactor: IReactorTime) -> None:
        self._reactor = reactor
        self._beginnings: list[Step] = []
        self._reports: list[Report] = []
        self._answers: list[Step] = []
        self._is_due = False
        self._lone_turns = 0

    def begin(self, step: Step) -> None:
        """Begin a request when all of this turn have been read; at once while requests come alone."""
        self._beginnings.append(step)
        if self._is_due:
            return
        if self._lone_turns > TRIAL_TURNS and self._lone_turns % TRIAL_TURNS:
            # The timer would be a good part of the time of a request that comes alone.
            self._is_due = True
            self._end_turn()
        else:
            self._schedule()

    def answer(self, step: Step) -> None:
        """Send an answer at the end of the turn, or as soon as there are many."""
        if len(self._answers) >= MOST_ANSWERS:
            self._send()
        self._answers.append(step)
        if not self._is_due:
            self._schedule()

    def report(self, step: Report) -> None:
        """Log and count a request before the answers that wait leave; at once where none do."""
        if self._answers:
            self._reports.append(step)
        else:
            step(False)

    def _schedule(self) -> None:
        self._is_due = True
        self._reactor.callLater(0, self._end_turn)

    def _end_turn(self) -> None:
        beginnings, self._beginnings = self._beginnings, []
        self._lone_turns = self._lone_turns + len(beginnings) if len(beginnings) < 2 else 0
        _run(beginnings)
        self._send()
        self._is_due = False
        if self._beginnings:
            # They came behind others on their connections, and wait for those who are read next.
            self._schedule()

    def _send(self) -> None:
        self.write_reports()
        answers, self._answers = self._answers, []
        _run(answers)

    def write_reports(self) -> None:
        """Log and count what waits for it: an answer is about to leave."""
        if self._reports:
            reports, self._reports = self._reports, []
            _run(reports[:-1], True)
            _run(reports[-1:], False)


def _run(steps: Sequence[Callable[..., None]], *arguments: object) -> None:
    for step in steps:
        try:
            step(*arguments)
        except Exception:
            _log.failure("a step of a request failed")
