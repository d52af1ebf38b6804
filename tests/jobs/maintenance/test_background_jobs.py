"""All background jobs together: each gets its turn, however many nodes and backends there are."""

from twisted.internet import reactor, task
from twisted.internet.defer import Deferred

from callfs.storage.settings import JanitorSettings
from tests.support import unguarded
from tests.support.engine import HOUR_SECONDS, settled
from tests.support.nodes import NODES, NodesCase


class TestAllJobs(NodesCase):
    """Three nodes that share S3, whose answers take time, as over any network."""

    async def setUp(self) -> None:
        await super().setUp()
        list_set_aside = self.s3.inner.list_set_aside

        def listed_later(after: str = "", limit: int = 1000) -> Deferred[object]:
            return task.deferLater(reactor, 0.001, list_set_aside, after, limit)

        self.s3.inner.list_set_aside = self.clock.tracked(listed_later)
        for name in NODES:
            parts = {"metadata": self.store, "now": self.now, "clock": self.clock, "metrics": self.counts[name]}
            heartbeat = unguarded.heartbeat(
                instance_id=name, root_id=None, api_endpoint="", on_displaced=self.fail, **parts
            )
            janitor = unguarded.janitor(
                backends={"localfs": self.disks[name], "s3": self.s3},
                settings=JanitorSettings(instance_id=name),
                locks=self.locks,
                **parts,
            )
            for service in (heartbeat, janitor, self.make_reconciler(name)):
                self.addCleanup(service.stopService)
                service.startService()

    async def test_each_runs_at_its_interval(self) -> None:
        """In thirteen hours every job finishes on every node and every backend as often as its interval says."""
        intervals = {"heartbeat": 15, "replication": 10, "links": 300, "statistics": 300, "copies": 60}
        for backend in ("localfs", "s3"):
            intervals |= {f"garbage_{backend}": 10, f"staging_{backend}": HOUR_SECONDS}
            intervals |= {f"put_back_{backend}": 6 * HOUR_SECONDS, f"sweep_{backend}": 6 * HOUR_SECONDS}
        for hour in range(1, 14):
            await self.advance(HOUR_SECONDS)
            # What is due several times within the hour finishes at least once in it.
            wanted = {name: int(hour * HOUR_SECONDS / max(each, HOUR_SECONDS)) for name, each in intervals.items()}

            def is_done(wanted: dict[str, int] = wanted) -> bool:
                return all(self.counts[node].finished[name] >= wanted[name] for node in NODES for name in wanted)

            await settled(is_done)
        assert {name for node in NODES for name, late in self.counts[node].overdue.items() if late} == set()
