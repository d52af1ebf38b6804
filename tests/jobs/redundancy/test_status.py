"""The status, the list of files, stop reservations, the metrics and policy previews, on nodes in one process."""

import pytest
from twisted.internet.defer import Deferred, gatherResults

from callfs.errors import BadRequest, PeerUnavailable, PermissionDenied
from callfs.fs import policies
from callfs.fs.policies import PolicyChange, space_for_new_zone
from callfs.jobs.redundancy.description import describe
from callfs.jobs.redundancy.monitor import Monitor
from callfs.jobs.redundancy.safe_stop import check_stop
from callfs.jobs.redundancy.status import list_files, read_status, take_survey
from callfs.jobs.redundancy.walker import Walker
from callfs.metadata.commands import RegisterInstance
from callfs.metadata.storage.policy import StoragePolicy
from callfs.model import Principal
from callfs.storage.placement.assessment import FINDINGS, Condition
from callfs.telemetry.metrics import Metrics
from tests.support import unguarded
from tests.support.engine import ALICE, NODE
from tests.support.nodes import NODES, SECOND, THIRD, NodesCase

ADMIN = Principal("root", is_admin=True)
PATHS = [f"/files/{number}" for number in range(7)]


class StatusCase(NodesCase):
    is_new_store = True

    async def setUp(self):
        await super().setUp()
        self.context = self.context_of()
        for path in PATHS:
            await self.put_at(SECOND, path, b"x" * 100)

    async def walk(self):
        for name in NODES:
            await Walker(self.context_of(name), lambda: False).run()


class PartlyStartedTests(NodesCase):
    async def heartbeat(self, *names):
        await self.store.apply(RegisterInstance(at=0, instance_id=SECOND, root_id="root", api_endpoint=""))
        await super().heartbeat(NODE)

    async def test_a_node_that_has_not_started_since_the_upgrade(self):
        gap, walk = (await read_status(self.context_of())).survey.gaps()
        assert gap.text.startswith(f"{SECOND} has not started since the upgrade")
        assert (gap.is_in_progress, walk.is_in_progress) == (False, True)


class StatusTests(StatusCase):
    async def test_healthy_files_are_not_counted(self):
        self.patch(self.store, "count_records", None)
        assert describe(await read_status(self.context))["state"] == "ok"

    async def test_s3_is_down(self):
        self.s3.steps.fail("stat", PeerUnavailable("no response"))
        assert (await read_status(self.context)).cluster_findings()[0].code == "s3_unavailable"

    async def test_a_node_is_down(self):
        self.network.down.add(SECOND)
        status = await read_status(self.context)
        assert (describe(status)["state"], status.files()) == ("degraded", {Condition.AT_RISK: len(PATHS)})

    async def test_a_pending_walk(self):
        await self.set_policy("/files", survive=2)
        assert describe(await read_status(self.context))["state"] == "incomplete"
        await self.walk()
        assert (await read_status(self.context)).files() == {Condition.BELOW_TARGET: len(PATHS)}

    async def test_pages_list_each_file_once(self):
        self.network.down.add(SECOND)
        survey, after, listed = await take_survey(self.context), "", []
        while after is not None:
            files, after = await list_files(self.context, survey, FINDINGS, after, 2)
            listed += [file.path for file in files]
        assert sorted(listed) == PATHS

    async def test_metrics(self):
        metrics = Metrics()
        monitor = Monitor(self.context_of(SECOND, metrics=metrics), self.make_reconciler(SECOND), lambda: None)
        await self.set_policy("/files", survive=2)
        await monitor.update()
        assert metrics.registry.get_sample_value("callfs_redundancy_incomplete") == 1
        await self.walk()
        await monitor.update()
        assert metrics.registry.get_sample_value("callfs_redundancy_incomplete") == 0
        assert metrics.registry.get_sample_value("callfs_files_below_target") == len(PATHS)
        assert metrics.registry.get_sample_value("callfs_replication_backlog") > 0
        backlog = await monitor.backlog(self.context, await read_status(self.context))
        assert sum(each.waiting for each in backlog.values()) == len(PATHS)


class ReservationTests(StatusCase):
    def reserve(self, node, seconds=60):
        return Deferred.fromCoroutine(check_stop(self.context, None, node, seconds))

    async def test_only_one_of_concurrent_scripts_gets_it(self):
        results = await gatherResults([self.reserve(node) for node in (SECOND, SECOND, THIRD)])
        assert results.count([]) == 1

    async def test_a_restart_releases_it(self):
        assert await self.reserve(SECOND) == []
        assert await self.reserve(SECOND, 0) == []
        await Monitor(self.context_of(metrics=Metrics()), self.make_reconciler(), lambda: None).update()
        assert await self.reserve(THIRD, 0)
        restarted = Monitor(self.context_of(SECOND, metrics=Metrics()), self.make_reconciler(SECOND), lambda: None)
        await restarted.update()
        assert await self.reserve(SECOND) == []
        await restarted.update()
        assert await self.reserve(THIRD)

    async def test_it_expires(self):
        assert await self.reserve(SECOND, 10) == []
        self.context = self.context_of(now=lambda: self.now() + 11_000_000)
        assert await self.reserve(THIRD) == []

    async def test_a_refused_stop_reserves_nothing(self):
        self.network.down.add(THIRD)
        assert await self.reserve(SECOND)
        self.network.down.clear()
        assert await self.reserve(NODE) == []


class PolicyTests(StatusCase):
    async def estimate(self, **fields):
        after, totals = "", [0, 0, 0]
        while after is not None:
            _, page = await unguarded.policies(self.context).preview(
                ADMIN, "/", PolicyChange(StoragePolicy(**fields)), after
            )
            sizes = page.disk_bytes, page.new_disk_bytes, page.new_s3_bytes
            after, totals = page.after, [total + size for total, size in zip(totals, sizes, strict=True)]
        return [total // len(PATHS) for total in totals]

    async def test_estimates(self):
        self.patch(policies, "ESTIMATE_PAGE_SIZE", 3)
        assert await self.estimate(survive=2) == [200, 300, 0]
        assert await self.estimate(survive=0) == [200, 100, 0]
        assert await self.estimate(shards="4+2", shards_from=1) == [200, 150, 0]
        await self.set_policy("/files", survive=1)
        assert await self.estimate(survive=2) == [200, 200, 0]
        self.context = self.context_of(now=lambda: self.now() + 2_000_000)
        assert await self.estimate(s3_after=1) == [200, 0, 100]

    async def test_only_administrators_preview(self):
        with pytest.raises(PermissionDenied):
            await unguarded.policies(self.context).preview(ALICE, "/files", PolicyChange())

    async def test_tiering_needs_a_bucket(self):
        without = unguarded.policies(self.context_of(backends={"localfs": self.backend}))
        with pytest.raises(BadRequest, match="bucket"):
            await without.change(ADMIN, "/", PolicyChange(StoragePolicy(s3_after=1)))

    async def test_space_for_a_new_zone(self):
        assert await space_for_new_zone(self.context, "node-4", "node-4") == 0
        await self.set_policy(survive=3)
        assert await space_for_new_zone(self.context, "node-4", "node-4") == 100 * len(PATHS)
        assert await space_for_new_zone(self.context, "node-4", SECOND) == 0
