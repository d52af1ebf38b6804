"""Erasing a path: the orders for the nodes, the pending work, and the cost."""

import tracemalloc
from dataclasses import replace
from unittest.mock import AsyncMock, Mock, patch

from twisted.internet.defer import fail, succeed
from twisted.internet.task import deferLater

from callfs.errors import FileNotFound, PeerUnavailable, QuotaExceeded
from callfs.fs import history_items
from callfs.fs.erase import survey
from callfs.fs.policies import PolicyChange
from callfs.fs.types import MoveRequest
from callfs.fs.uploads import unfinished
from callfs.fs.uploads.plan import PARTIAL, Part, UploadPlan
from callfs.jobs.backup_lease import renew_lease
from callfs.jobs.erase.operation import RESPONSE_SECONDS, Eraser, Obstacle
from callfs.jobs.erase.orders import INTERVAL_SECONDS, EraseOrders, issue_orders
from callfs.jobs.erase.read_caches import EXPIRY_SECONDS, TEMPORARY_EXPIRY_SECONDS, CacheTracker, nodes_with_caches
from callfs.jobs.redundancy.drain import forget_instance
from callfs.metadata.commands import ForgetInstance, RegisterInstance, Remove, WriteRecords
from callfs.metadata.erase_orders import ERASE_ORDERS
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.records import EXPORTED_RANGES, SetRecord
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.support.engine import ADMIN, ALICE, EngineCase, outcome, started


class TestErase(EngineCase):
    async def make_backend(self):
        (root := self.folder / "root").mkdir()
        self.local = make_local(self, root, self.now)
        return self.local

    async def setUp(self):
        await super().setUp()
        self.filesystem = self.make_filesystem(upload_store=self.local.partial_uploads, metrics=Metrics())
        self.context, self.uploads = self.filesystem.context, self.filesystem.uploads
        self.clock.watch(self.local.partial_uploads)
        self.clean_cache = Mock(side_effect=lambda _: succeed(None))
        self.keep_up = Mock(side_effect=lambda _: succeed(None))
        self.orders = EraseOrders(self.context, self.uploads, self.clean_cache, self.keep_up)
        forwarder = Mock(forward=lambda *_: fail(PeerUnavailable("it is down")))
        self.eraser = Eraser(self.context, self.orders, forwarder, lambda _: succeed(float("inf")))
        for service in (self.orders, self.eraser):
            service.startService()
            self.addCleanup(service.stopService)

    async def finished(self, work):
        results = []
        started(outcome(work)).addCallback(results.append)
        while not results:
            await self.advance(0.1)
        return results[0]

    async def erase(self, path="/eve"):
        return await self.finished(self.eraser.erase(ADMIN, path))

    async def begin_upload(self, path):
        return (
            await self.uploads.create(ALICE, UploadPlan(user="alice", length=9, path=path, content_id="c" * 32))
        ).id

    async def test_an_order_spares_later_uploads_whatever_the_clock_says(self):
        """The order is carried out late, and then again, as after a restore of the database."""
        await self.orders.job.run()
        await self.begin_upload("/eve/earlier")
        self.clock.rightNow -= 3600
        await issue_orders(self.context, "/eve", None, with_thumbnails=False)
        [order] = await ERASE_ORDERS.read_page(self.store)
        self.clock.rightNow -= 3600
        later = await self.begin_upload("/eve/later")
        for _ in range(2):
            await self.orders.job.run()
            assert (self.uploads.ids, await ERASE_ORDERS.read_page(self.store)) == ([later], [])
            await self.store.apply(
                WriteRecords(at=0, lock="test", writes=(SetRecord(order.key, None, order.data),))
            )
        assert not any(start <= order.key < end for start, end in EXPORTED_RANGES)

    async def test_an_upload_is_unusable_before_its_order_is_carried_out(self):
        class Body:
            declared_length = 9

            async def __aiter__(self):
                yield b"nine byte"

        def send(upload_id):
            return outcome(self.uploads.receive(ALICE, upload_id, 0, Body()))

        await self.orders.job.stop()
        erased, other = await self.begin_upload("/eve/file"), await self.begin_upload("/eve2/file")
        plan = UploadPlan(user="alice", length=9, path="", content_id="", concat=PARTIAL, part_of="/eve/chunked")
        await send(part := (await self.uploads.create(ALICE, plan)).id)
        await issue_orders(self.context, "/eve", None, with_thumbnails=False)
        assert isinstance(await outcome(self.uploads.progress(ALICE, erased)), FileNotFound)
        assert isinstance(await outcome(anext(self.uploads.read_part(ALICE, Part(part, 9)))), FileNotFound)
        assert isinstance(await send(erased), FileNotFound)
        await send(other)
        assert (await self.store.get("/eve"), await self.content("/eve2/file")) == (None, b"nine byte")

    async def test_the_orders_of_an_absent_node_do_not_pile_up(self):
        await self.store.apply(
            RegisterInstance(at=self.now(), instance_id="absent", root_id=None, api_endpoint="x")
        )
        for _ in range(2):
            assert [each.node for each in (await self.erase()).pending] == ["absent"]
        assert [b"/eve" in order.data for order in await ERASE_ORDERS.read_page(self.store)] == [False, False]
        await self.store.apply(ForgetInstance(at=self.now(), instance_id="absent"))
        await self.advance(INTERVAL_SECONDS)
        assert await ERASE_ORDERS.read_page(self.store) == []

    async def start_with_cache(self, name, is_temporary=False, is_empty=False):
        """Run the startup of a diskless node that then vanishes from the registrations, as after a crash."""
        keeper = Mock(remove_deleted_at_startup=AsyncMock(), close=AsyncMock(return_value=is_empty))
        keeper.directory.disk.is_temporary = is_temporary
        await (tracker := CacheTracker(self.context_for(name), keeper, can_depart=True)).open(lambda: False)
        return tracker, keeper.remove_deleted_at_startup.called

    def context_for(self, name):
        return replace(self.context, settings=replace(self.context.settings, instance_id=name))

    async def pending_nodes(self):
        return [each.node for each in (await self.erase()).pending]

    async def test_the_cache_of_a_crashed_node_is_pending_until_the_node_counts_as_removed(self):
        await self.start_with_cache("machine")
        await self.start_with_cache("pod", is_temporary=True)
        assert await self.pending_nodes() == ["machine", "pod"]
        for seconds, nodes in ((TEMPORARY_EXPIRY_SECONDS, ["machine"]), (EXPIRY_SECONDS, [])):
            await self.advance(seconds)
            assert await self.pending_nodes() == nodes
        await self.advance(INTERVAL_SECONDS)
        assert await ERASE_ORDERS.read_page(self.store) == []

    async def test_a_clock_that_jumps_ahead_forgets_no_cache(self):
        await self.start_with_cache("machine")
        before = self.now()
        await self.advance(EXPIRY_SECONDS + 1)
        assert await nodes_with_caches(replace(self.context, lower_bound=lambda: before)) == {"machine"}
        assert await nodes_with_caches(self.context) == set()

    async def test_a_node_that_leaves_no_cached_content_is_not_pending(self):
        for name, is_empty in (("empty", True), ("full", False)):
            tracker, _ = await self.start_with_cache(name, is_empty=is_empty)
            await tracker.close()
        await self.start_with_cache("turned off")
        await CacheTracker(self.context_for("turned off"), None, can_depart=True).open(lambda: False)
        assert await self.pending_nodes() == ["full"]

    async def test_a_node_that_stops_late_leaves_the_record_of_its_successor(self):
        tracker, _ = await self.start_with_cache("pod", is_empty=True)
        await self.advance(1)
        await self.start_with_cache("pod")
        await tracker.close()
        assert await self.pending_nodes() == ["pod"]

    async def test_a_node_checks_its_cache_at_startup_only_if_it_may_have_missed_an_erasure(self):
        async def checks_cache():
            return (await self.start_with_cache("node"))[1]

        assert [await checks_cache(), await checks_cache()] == [True, False]
        await forget_instance(self.context, "node")
        assert await self.pending_nodes() == []
        assert [await checks_cache(), await checks_cache()] == [True, False]
        await self.erase()
        assert await checks_cache()

    async def test_one_pass_over_the_thumbnails_serves_all_waiting_orders(self):
        await self.erase()
        assert self.clean_cache.call_count == 1
        for name in "abc":
            await issue_orders(self.context, f"/{name}", None, with_thumbnails=True)
        await self.orders.job.run()
        assert (self.clean_cache.call_count, await ERASE_ORDERS.read_page(self.store)) == (2, [])

    async def test_a_node_without_orders_keeps_up_with_its_thumbnails(self):
        await self.orders.job.run()
        assert (self.keep_up.called, self.clean_cache.called) == (True, False)

    async def test_the_uploads_of_other_customers_are_not_visited(self):
        await self.put("/app/file")
        await self.filesystem.policies.change(ADMIN, "/app", PolicyChange(child_quota={"bytes": 20}))
        others = [await self.begin_upload(f"/app/eve{number}/film") for number in range(5)]
        visited = set()

        def plan_of(upload):
            visited.add(vars(upload)["plan"].path)
            return vars(upload)["plan"]

        plan = property(plan_of, lambda upload, value: vars(upload).update(plan=value))
        with patch.object(unfinished._Upload, "plan", plan, create=True):
            for name in "ab":
                await self.begin_upload(f"/app/eve/{name}")
            await self.refused(QuotaExceeded, self.begin_upload("/app/eve/c"))
            await self.erase("/app/eve")
        assert (visited, self.uploads.ids) == ({"/app/eve/a", "/app/eve/b"}, others)

    async def test_uploads_are_found_at_any_depth(self):
        for depth in (1, 7, 8, 9, 12):
            directory = "/d" * depth
            kept = [*self.uploads.ids, await self.begin_upload(f"{directory}2/{depth}")]
            await self.begin_upload(f"{directory}/file")
            await self.erase(directory)
            assert self.uploads.ids == kept

    async def test_a_node_with_a_large_cache_is_awaited(self):
        self.clean_cache.side_effect = lambda *_: deferLater(self.clock, 8)
        assert (await self.erase()).pending == []

    async def test_a_shutdown_interrupts_the_pass_over_a_large_cache(self):
        async def clean_cache(check_running):
            while True:
                check_running()
                await deferLater(self.clock, 1)

        self.clean_cache.side_effect = clean_cache
        await issue_orders(self.context, "/eve", None, with_thumbnails=True)
        await self.advance(INTERVAL_SECONDS)
        await self.finished(self.orders.job.stop())
        assert len(await ERASE_ORDERS.read_page(self.store)) == 1

    async def test_blobs_that_wait_are_pending_also_for_a_repeat(self):
        await self.put("/eve/file")
        await renew_lease(self.store, "backup", self.now())
        for _ in range(2):
            assert [each.obstacle for each in (await self.erase()).pending] == [Obstacle.BACKUP, Obstacle.DELAY]

    async def test_the_garbage_of_other_customers_is_not_counted(self):
        await self.put("/eve/file")
        self.store.count_garbage = self.store.statistics = lambda: self.fail("the whole queue was read")
        assert (await self.erase()).files == 1

    async def test_blobs_are_held_after_the_database_has_lost_commits(self):
        await self.put("/eve/file")
        context = replace(self.context, is_rewound=lambda: succeed(True))
        self.eraser = Eraser(context, self.orders, Mock(), Mock())
        self.eraser.startService()
        assert Obstacle.HELD in [each.obstacle for each in (await self.erase()).pending]

    async def test_a_writer_that_does_not_stop_is_reported(self):
        await self.put("/eve/file")
        apply = self.store.apply

        async def apply_and_write_again(command):
            result = await apply(command)
            if isinstance(command, Remove):
                started(self.put("/eve/file"))
                await self.idle()
            return result

        self.store.apply = lambda command: started(apply_and_write_again(command))
        assert Obstacle.FILES in [each.obstacle for each in (await self.erase()).pending]

    async def test_a_long_operation_is_reported_and_joined(self):
        await self.put("/eve/file")
        self.store.steps.hold("Remove")
        arrival, first = self.store.steps.arrival("Remove"), started(self.eraser.erase(ADMIN, "/eve"))
        while not arrival.called:
            await self.advance(0.1)
        await self.advance(RESPONSE_SECONDS)
        assert [each.obstacle for each in (await first).pending] == [Obstacle.RUNNING]
        second = started(self.eraser.erase(ADMIN, "/eve"))
        await self.idle()
        self.store.steps.release("Remove")
        assert ((await self.finished(second)).files, self.store.steps.passed["Remove"]) == (1, 1)

    async def test_a_file_that_arrives_meanwhile_goes_too(self):
        await self.put("/eve/file")
        self.store.steps.hold("applied Remove")
        arrival, erasing = self.store.steps.arrival("applied Remove"), started(self.eraser.erase(ADMIN, "/eve"))
        while not arrival.called:
            await self.advance(0.1)
        await self.put("/eve/late")
        self.store.steps.release("applied Remove")
        assert ((await self.finished(erasing)).files, await self.store.get("/eve")) == (2, None)

    async def test_a_file_that_is_moved_out_while_the_nodes_are_awaited_keeps_its_versions(self):
        await self.put("/app/eve/file")
        policy = PolicyChange(history=HistoryPolicy(keep=3600, overwrites=True))
        await self.filesystem.policies.change(ADMIN, "/app", policy)
        await self.put("/app/eve/file")
        await self.orders.job.run()
        erasing = started(self.eraser.erase(ADMIN, "/app/eve"))
        await self.idle()
        assert await ERASE_ORDERS.read_page(self.store)
        await self.filesystem.session(ADMIN).move(MoveRequest(source="/app/eve/file", destination="/app/file"))
        assert (await self.finished(erasing)).items == 0

    async def test_the_cost_does_not_depend_on_other_customers(self):
        await self.put("/app/file")
        await self.filesystem.policies.change(
            ADMIN, "/app", PolicyChange(history=HistoryPolicy(keep=3600, overwrites=True))
        )
        rows, records = [], self.store.inner.records
        self.store.records = lambda *args, **more: records(*args, **more).addCallback(
            lambda page: rows.extend(page) or page
        )

        async def cost(others):
            for name in ("eve", *others):
                for _ in range(2):
                    await self.put(f"/app/{name}/file")
            rows.clear()
            assert (await self.erase("/app/eve")).items == 1
            return sum(not key.startswith("job/") for key, _ in rows)

        assert await cost([]) == await cost([f"eve{number}" for number in range(20)])

    async def test_the_memory_for_a_version_is_little_more_than_its_name(self):
        self.patch(history_items, "_PAGE_SIZE", 10)
        self.patch(history_items, "_MAX_FACTS", 20)
        await self.put("/app/file")
        policy = PolicyChange(history=HistoryPolicy(keep=3600, overwrites=True))
        await self.filesystem.policies.change(ADMIN, "/app", policy)

        async def peak_bytes(files):
            for number in range(2 * files):
                await self.put(f"/app/{files}/{number // 2}")
            tracemalloc.start()
            try:
                assert len((await survey.survey(self.context, ADMIN, f"/app/{files}")).items) == files
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

        self.patch(survey, "_PAGE_SIZE", 10)
        await peak_bytes(5)  # fills the caches of the process
        few, many = await peak_bytes(40), await peak_bytes(140)
        assert (many - few) / 100 < 1000
