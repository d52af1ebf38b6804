"""The end of a node, whatever hangs."""

from types import SimpleNamespace
from typing import Any, cast
from unittest import mock

from twisted.application.service import Service
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.shutdown import Shutdown
from callfs.jobs.services import BackgroundJobs

PATIENCE_SECONDS = 30.0


class Job(Service):
    def __init__(self, stop):
        self._stop = stop

    def stopService(self):
        super().stopService()
        return self._stop()


def test_a_job_that_was_started_early_is_not_started_again():
    jobs, early, other = BackgroundJobs(), mock.Mock(running=True), mock.Mock(running=False)
    for job in (early, other):
        jobs.addService(job)
    jobs.startService()
    assert (early.startService.call_count, other.startService.call_count) == (0, 1)


class TestTakingDown(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.done: list[str] = []
        self.answers: dict[str, Deferred[None]] = {}

    def step(self, name: str) -> Any:
        """A step that is noted, and ends when the test says, or at once."""

        def take(*_: object) -> Deferred[None]:
            self.done.append(name)
            return self.answers.get(name) or succeed(None)

        return take

    def node(self) -> Any:
        """A node that is nothing but its steps."""
        place = lambda name: SimpleNamespace(name=name, close=self.step(name))  # noqa: E731
        settled = self.step("settled")

        async def uploads() -> None:
            await settled()

        jobs = BackgroundJobs()
        for name in ("presence", "scrubber", "webhooks", "reconciler", "janitor"):
            jobs.add(name, Job(self.step(name)), stops_first=name == "webhooks")
        jobs.startService()
        jobs.add("never started", job := Job(self.step("never started")))
        job.running = False
        return SimpleNamespace(
            processes=SimpleNamespace(serve_held=lambda _: succeed(None), stop=self.step("processes")),
            site=SimpleNamespace(stop=self.step("site")),
            metrics_site=SimpleNamespace(stop=self.step("metrics site")),
            thumbnail_generator=SimpleNamespace(stop=self.step("thumbnails")),
            transfers=SimpleNamespace(stop=self.step("transfers"), abort=self.step("transfers cut")),
            filesystem=SimpleNamespace(
                changes=SimpleNamespace(stop=self.step("feed")),
                leases=SimpleNamespace(stop=self.step("leases")),
                copies=SimpleNamespace(stop=self.step("copies")),
                wait_for_background_tasks=uploads,
                shared_uploads=SimpleNamespace(stop_appending=lambda: None),
                uploads=SimpleNamespace(stop=self.step("unfinished uploads")),
            ),
            jobs=jobs,
            departures=None,
            disk=SimpleNamespace(
                blobs=place("localfs"),
                root=SimpleNamespace(unlock=self.step("unlock")),
            ),
            bucket=SimpleNamespace(blobs=place("s3"), bucket=SimpleNamespace(abort=self.step("s3 cut"))),
            read_cache=SimpleNamespace(stored=SimpleNamespace(close=self.step("read cache"))),
            cache_tracker=SimpleNamespace(close=self.step("cache record")),
            peer_clients=SimpleNamespace(peers=SimpleNamespace(close=self.step("peers"))),
            locks=SimpleNamespace(service=SimpleNamespace(close=self.step("locks"))),
            store=SimpleNamespace(close=self.step("store")),
            certificates=SimpleNamespace(stop=lambda: None),
            membership=None,
            pools=SimpleNamespace(stop=self.step("pools")),
        )

    def begin(self) -> Deferred[None]:
        """Begin to take the node down."""
        taking_down = Shutdown(cast(Any, self.node()), self.clock, PATIENCE_SECONDS)
        return Deferred.fromCoroutine(taking_down.run())

    def test_nothing_hangs(self) -> None:
        """Everything ends in the order of who needs whom, nothing is cut, and no timer stays."""
        self.successResultOf(self.begin())
        listeners = ("processes", "site", "webhooks", "feed", "leases", "transfers", "metrics site")
        before = (*listeners, "thumbnails", "copies", "settled", "unfinished uploads", "read cache")
        care = ("presence", "scrubber", "reconciler", "janitor")
        assert tuple(self.done) == (
            *before,
            *care,
            "cache record",
            "localfs",
            "s3",
            "peers",
            "locks",
            "store",
            "unlock",
            "pools",
        )
        assert self.clock.getDelayedCalls() == []

    def test_everything_hangs(self) -> None:
        """When the time is over all is cut; a second later nothing is waited for, and the rest is closed."""
        hanging = ("settled", "presence", "scrubber", "reconciler", "janitor", "localfs", "s3", "peers", "locks")
        self.answers = {name: Deferred() for name in hanging}
        with capturedLogs() as events:
            ending = self.begin()
            self.clock.advance(PATIENCE_SECONDS - 0.1)
            assert "s3 cut" not in self.done
            self.clock.advance(0.1)
            assert self.done[-2:] == ["transfers cut", "s3 cut"]
            self.assertNoResult(ending)
            for _ in range(20):
                self.clock.advance(0.1)
            self.successResultOf(ending)
        assert self.done[-3:] == ["store", "unlock", "pools"]
        assert len([event for event in events if event.get("event") == "stop_cut"]) == len(hanging)

    def test_jobs_stop_together(self) -> None:
        """A job that waits for the store does not delay the others, but the store stays open for it."""
        self.answers = {"presence": Deferred()}
        ending = self.begin()
        assert self.done[-1] == "janitor"
        self.answers["presence"].callback(None)
        self.successResultOf(ending)

    def test_cutting_helps(self) -> None:
        """What only waited for S3 ends by itself when that is cut, and is waited for."""
        self.answers = {"settled": Deferred()}
        ending = self.begin()
        self.clock.advance(PATIENCE_SECONDS)
        assert "presence" not in self.done
        self.answers["settled"].callback(None)
        self.successResultOf(ending)
        assert self.clock.getDelayedCalls() == []

    def test_one_fails(self) -> None:
        """A part that fails to end leaves no other open."""
        self.answers = {"janitor": fail(RuntimeError("bug")), "peers": fail(RuntimeError("bug"))}
        self.successResultOf(self.begin())
        assert self.done[-3:] == ["store", "unlock", "pools"]
        assert len(self.flushLoggedErrors(RuntimeError)) == 2
