"""Background jobs: each runs at its interval, says when it last finished, and is missed when it doesn't."""

import time

from twisted.internet import task
from twisted.logger import capturedLogs
from twisted.trial.unittest import TestCase

from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicJob
from callfs.telemetry.metrics import Metrics
from tests.support.engine import HOUR_SECONDS, Steps

MINUTE_SECONDS = 60.0


class TestOneJob(TestCase):
    def setUp(self) -> None:
        self.clock = task.Clock()
        self.metrics = Metrics()
        self.steps = Steps()
        self.errors: list[Exception] = []
        self.job = PeriodicJob(
            "links",
            lambda: self.steps.pass_by("run"),
            interval_seconds=5 * MINUTE_SECONDS,
            clock=self.clock,
            metrics=self.metrics,
            on_failure=self.errors.append,
        )
        self.addCleanup(self.job.stop)

    def metric(self, name: str) -> float | None:
        """What the metrics say of the job."""
        return self.metrics.registry.get_sample_value(name, {"name": "links"})

    def events(self, seconds: float) -> list[str]:
        """What is logged while time passes in steps of a minute."""
        with capturedLogs() as logged:
            self.clock.pump([MINUTE_SECONDS] * int(seconds / MINUTE_SECONDS))
        return [event["event"] for event in logged]

    def test_last_finished(self) -> None:
        """The metric has the time of the last run that finished, not of one that failed."""
        name = "callfs_job_last_finished_timestamp_seconds"
        self.job.start()
        assert self.metric(name) is None
        before = time.time()
        self.clock.advance(300)
        finished = self.metric(name)
        assert finished is not None
        assert before <= finished <= time.time()
        self.steps.fail("run", OSError("broken"))
        self.clock.advance(300)
        assert self.metric(name) == finished
        assert [str(error) for error in self.errors] == ["broken"]

    def test_overdue_because_it_fails(self) -> None:
        """A job that goes on failing is logged as overdue with its error, counted, and logged when it recovers."""
        self.job.start(immediately=True)
        self.steps.fail("run", *[OSError("broken")] * 13)
        with capturedLogs() as logged:
            assert self.events(HOUR_SECONDS) == ["job_overdue"]
        (event,) = logged
        assert (event["job"], event["seconds"]) == ("links", 3600)
        assert "broken" in event["reason"]
        assert self.metric("callfs_job_overdue") == 1
        assert self.events(10 * MINUTE_SECONDS) == ["job_recovered"]
        assert self.metric("callfs_job_overdue") == 0

    def test_overdue_because_it_hangs(self) -> None:
        """A run that never ends is logged as overdue, again and again."""
        self.steps.hold("run")
        self.job.start(immediately=True)
        assert self.events(2 * HOUR_SECONDS) == ["job_overdue", "job_overdue"]
        self.steps.release("run")

    def test_not_overdue(self) -> None:
        """A long run that makes progress, and work that another node does, aren't overdue."""
        self.steps.hold("run")
        self.job.start(immediately=True)
        for _ in range(4):
            assert self.events(HOUR_SECONDS / 2) == []
            assert not self.job.should_stop()
        self.steps.fail("run", *[HandledByAnotherNode()] * 100)
        self.steps.release("run")
        assert self.events(3 * HOUR_SECONDS) == []
        assert self.errors == []

    def test_stop_waits_for_a_kicked_run(self) -> None:
        """Stopping waits for the run that a kick began, and no other begins."""
        self.job.start()
        self.steps.hold("run")
        self.job.trigger()
        self.job.trigger()
        self.clock.advance(1)
        stopping = self.job.stop()
        assert not stopping.called
        self.steps.release("run")
        self.successResultOf(stopping)
        self.clock.advance(HOUR_SECONDS)
        assert self.steps.passed["run"] == 1
        assert self.clock.getDelayedCalls() == []
