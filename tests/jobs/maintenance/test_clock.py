"""The judgement of the system clock. The durability model covers clusters that have a majority."""

from dataclasses import replace

from callfs.errors import PermissionDenied, ServiceUnavailable
from callfs.jobs.clock import ClockWatch
from callfs.jobs.purge.held_retention import RetentionGuard
from callfs.metadata.buckets.versioning import Mode, Period
from callfs.metadata.commands import RegisterInstance, Remove, SetDirectory
from callfs.metadata.history.items import retained_of
from callfs.metadata.history.policy import HistoryPolicy
from callfs.runtime.clock import NodeClock
from callfs.storage.alarms import Alarms
from tests.support.advice import follows_advice
from tests.support.engine import ADMIN, SECOND, START_AT, EngineCase

DAY = 86_400


class TestClock(EngineCase):
    """``error`` is the error of the system clock, and ``peers`` that of each running peer, in seconds."""

    seconds = error = 0
    peers = ()

    def time(self, error=0):
        return START_AT + (self.seconds + error) * SECOND

    async def start(self):
        self.node_clock = NodeClock(lambda: self.time(self.error), lambda: self.seconds * SECOND)
        self.alarms = Alarms()
        self.watch = ClockWatch(replace(self.filesystem.context, alarms=self.alarms), self.node_clock)
        await self.watch.note_last_run()
        return await self.after(0)

    async def after(self, seconds=5):
        """Let time pass. Return the errors of the earliest and latest time, and whether there is an alarm."""
        self.seconds += seconds
        for number, error in enumerate(self.peers):
            peer = {"instance_id": f"peer-{number}", "root_id": None, "api_endpoint": ""}
            await self.store.apply(RegisterInstance(at=self.time(error), **peer))
        await self.watch.check()
        times = self.node_clock.earliest(), self.node_clock.now()
        return *((each - self.time()) // SECOND for each in times), bool(self.alarms.active)

    @follows_advice("callfs.jobs.clock", "check the clocks of all nodes")
    async def test_a_brief_step_of_a_single_node_shortens_nothing(self):
        await self.start()
        for self.error in (4 * DAY, -4 * DAY):
            assert self.node_clock.now() == self.node_clock.earliest() == self.time()
            assert await self.after() == (min(0, self.error), max(0, self.error), True)
            assert self.node_clock.likeliest() == self.time(self.error)
            self.error = 0
            assert await self.after(25) == (0, 0, False)

    async def test_a_single_node_accepts_a_step_after_a_day_but_not_at_a_restart(self):
        await self.start()
        self.error = 4 * DAY
        await self.after()
        assert await self.after(DAY - 10) == await self.start() == (0, 4 * DAY, True)
        assert await self.after(10) == await self.start() == (4 * DAY, 4 * DAY, False)
        self.error = 0
        assert [await self.after(), await self.after(600)] == [(0, 4 * DAY, True), (0, 0, False)]

    async def beat(self):
        own = {"instance_id": self.filesystem.context.settings.instance_id, "root_id": None, "api_endpoint": ""}
        await self.store.apply(RegisterInstance(at=self.time(self.error), **own))

    @follows_advice("callfs.jobs.clock", "check the clock, unless")
    async def test_a_single_node_believes_a_week_of_downtime_after_an_hour(self):
        await self.start()
        self.seconds += 7 * DAY
        assert await self.start() == await self.after(3590) == (-7 * DAY, 0, False)
        assert await self.after(10) == (0, 0, False)
        self.error = 8 * DAY
        assert await self.start() == await self.after(DAY - 10) == (0, 8 * DAY, True)
        self.error = 0
        assert await self.after() == (0, 0, False)

    async def test_a_quick_restart_causes_no_doubt(self):
        await self.start()
        await self.after(3000)
        await self.beat()
        assert await self.start() == (0, 0, False)

    async def test_starts_with_a_fast_clock_expire_nothing(self):
        await self.start()
        for self.error in (4 * DAY, 4 * DAY + 7200, 1800, 3000):
            assert await self.start() == await self.after(0) == (0, self.error, False)
            await self.beat()
        self.error = 0
        assert await self.after() == await self.start() == (0, 0, False)

    async def test_a_restored_store_doubts_the_time_since_its_backup(self):
        await self.beat()
        self.seconds += 30 * DAY
        assert await self.start() == await self.start() == (-30 * DAY, 0, False)
        assert await self.after(3600) == (0, 0, False)

    async def test_a_large_step_after_a_start_is_not_taken_for_downtime(self):
        await self.start()
        self.seconds += 600
        await self.start()
        self.error = 120
        assert await self.after() == (-600, 120, False)
        self.error = 4 * DAY
        assert await self.after() == await self.after(7200) == (-600, 4 * DAY, True)

    async def test_expiry_resumes_on_a_node_that_only_runs_briefly(self):
        await self.start()
        self.seconds += 30 * DAY
        assert await self.start() == (-30 * DAY, 0, True)
        for _ in range(3):
            self.seconds += 3 * DAY
            assert await self.start() == (-3 * DAY, 0, False)
        for _ in range(20):
            self.seconds += DAY // 4
            earliest, _, _ = await self.start()
        assert earliest >= -2 * DAY

    async def test_credentials_follow_a_correction_but_not_behind_the_last_run(self):
        await self.start()
        self.error = 7200
        await self.start()
        assert await self.after(3600) == (7200, 7200, False)
        for self.error in (0, -400 * DAY):
            assert await self.after() == (self.error, 7200, True)
            assert self.node_clock.for_credentials() == self.time()

    @follows_advice("callfs.jobs.clock", "correct it with chrony")
    async def test_one_peer_and_the_uptime_outvote_a_step(self):
        self.peers = (0,)
        await self.start()
        self.error = 4 * DAY
        assert await self.after() == await self.after(2 * DAY) == (0, 0, True)
        self.error, self.peers = 0, (4 * DAY,)
        assert await self.after() == (0, 0, False)

    async def test_two_nodes_that_disagree_stay_in_doubt(self):
        self.peers, self.error = (0,), 4 * DAY
        await self.start()
        assert await self.after() == await self.after(2 * DAY) == await self.after() == (0, 4 * DAY, True)

    async def test_a_fast_peer_does_not_take_over_a_restarted_node(self):
        await self.start()
        self.peers = (400 * DAY,)
        assert await self.start() == await self.after() == (0, 0, False)

    async def test_drift_from_the_only_peer_expires_nothing(self):
        self.peers = (0,)
        await self.start()
        for self.error in (50, 100, 150):
            await self.after()
        assert await self.after() == (0, 150, True)

    async def test_a_node_that_starts_behind_its_last_run_continues_from_there(self):
        await self.start()
        self.error = -400 * DAY
        assert await self.start() == await self.start() == (-400 * DAY, 0, True)

    async def test_a_pending_end_of_firm_retention_waits_for_a_certain_time(self):
        await self.put("/firm/f")
        for policy in (HistoryPolicy(DAY, firm=True), HistoryPolicy(0, firm=False)):
            await self.store.apply(SetDirectory(at=self.time(), principal=ADMIN, path="/firm", history=policy))
        await self.start()
        self.error = 4 * DAY
        await self.after()
        apply = RetentionGuard(self.node_clock).checking(self.store)
        removal = Remove(at=self.node_clock.now(), principal=ADMIN, path="/firm/f", garbage_not_before_at=0)
        await self.refused(ServiceUnavailable, apply(removal))
        await self.after(DAY)
        await apply(removal)

    async def test_a_version_that_is_deleted_in_doubt_keeps_its_lock_and_its_time_in_the_trash(self):
        await self.put("/firm/free")
        await self.put("/firm/locked")
        policy = HistoryPolicy(3 * DAY, firm=True)
        await self.store.apply(SetDirectory(at=self.time(), principal=ADMIN, path="/firm", history=policy))
        versions = self.make_filesystem(now=lambda: self.time(4 * DAY), lower_bound=self.time).buckets.versions
        await versions.configure(ADMIN, "/firm", is_suspended=False, has_lock=True)
        await versions.change(ADMIN, "/firm/locked", None, period=Period(Mode.COMPLIANCE, self.time(DAY)))
        await self.refused(PermissionDenied, versions.delete(ADMIN, "/firm/locked", "null"))
        file = await self.store.get("/firm/free")
        await versions.delete(ADMIN, "/firm/free", "null")
        assert retained_of(await self.store.get_by_id(file.id)).expires_at >= self.time(7 * DAY)

    async def test_a_correction_of_most_clocks_is_accepted(self):
        self.peers, self.error = (DAY, DAY), DAY
        await self.start()
        self.peers, self.error = (0, DAY), 0
        assert await self.after() == (0, 0, False)

    async def test_the_last_heartbeats_of_stopped_nodes_do_not_vote(self):
        self.peers = (0, 0)
        await self.start()
        self.peers = ()
        self.seconds += 3600
        assert await self.start() == (-3600, 0, True)
        assert await self.after(3600) == (0, 0, False)
