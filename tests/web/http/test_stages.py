"""The requests of one turn, step by step."""

from __future__ import annotations

from functools import partial

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from callfs.web.http.stages import MOST_ANSWERS, Stages


class TestStages(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.stages = Stages(self.clock)
        self.seen: list[str] = []

    def serve(self, name: object) -> None:
        self.seen.append(f"begin {name}")
        self.stages.answer(partial(self.seen.append, f"answer {name}"))
        self.stages.report(partial(self.seen.append, f"report {name}"))

    def test_step_by_step(self) -> None:
        """All begin, then all are reported, then all are answered."""
        for name in "ab":
            self.stages.begin(partial(self.serve, name))
        self.clock.advance(0)
        assert self.seen == ["begin a", "begin b", "report a", "report b", "answer a", "answer b"]
        assert self.clock.getDelayedCalls() == []

    def test_a_long_turn(self) -> None:
        """The first answers don't wait for its end."""
        for number in range(MOST_ANSWERS + 1):
            self.serve(number)
        assert sum(each.startswith("answer") for each in self.seen) == MOST_ANSWERS
        self.clock.advance(0)
        assert self.seen[-1] == f"answer {MOST_ANSWERS}"

    def test_one_behind_another(self) -> None:
        """A request that could only begin after another has a turn of its own."""
        self.stages.begin(lambda: self.stages.begin(partial(self.serve, "b")))
        self.stages.begin(partial(self.serve, "a"))
        self.clock.advance(0)
        assert self.seen == ["begin a", "report a", "answer a", "begin b", "report b", "answer b"]

    def test_a_report_alone(self) -> None:
        """It waits for nothing."""
        self.stages.report(partial(self.seen.append, "report"))
        assert self.seen == ["report"]

    def test_a_fault(self) -> None:
        """It is logged, and the other requests are answered."""
        self.stages.begin(lambda: 1 // 0)
        self.stages.begin(partial(self.serve, "a"))
        self.clock.advance(0)
        assert self.seen[-1] == "answer a"
        assert len(self.flushLoggedErrors(ZeroDivisionError)) == 1
