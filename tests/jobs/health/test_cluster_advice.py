"""
Following the advice about files and nodes ends each finding.

The nodes run in one process. They keep history as ``callfs setup`` does, and there is an old version.
"""

from types import SimpleNamespace

from callfs.errors import MetadataUnavailable, PeerUnavailable
from callfs.fs.policies import PolicyChange
from callfs.jobs.health.inspector import Inspector, SelfReport
from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.purge.purge_pause import PurgePause
from callfs.jobs.redundancy.drain import drain_batch, forget_instance, mark_draining
from callfs.jobs.redundancy.lost_nodes import LostNodes
from callfs.jobs.redundancy.safe_stop import check_stop
from callfs.jobs.redundancy.walker import Walker
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.storage.topology import NodeReport
from callfs.storage.finding_codes import Kind
from callfs.telemetry.metrics import Metrics
from tests.support import unguarded
from tests.support.advice import SETUP_HISTORY, follows_advice
from tests.support.engine import ADMIN, NODE
from tests.support.nodes import NODES, SECOND, THIRD, NodesCase


class AdviceCase(NodesCase):
    is_new_store = True

    async def setUp(self):
        await super().setUp()
        self.reported = {name: {"machine": name, "backups": []} for name in NODES}
        self.voters = ()
        await unguarded.policies(self.context_of()).change(
            ADMIN, "/", PolicyChange(history=HistoryPolicy(**SETUP_HISTORY))
        )
        await self.write_twice("/docs/file")
        assert (await self.filesystem.history.list(ADMIN, "/docs/file")).items

    async def write_twice(self, path):
        for content in (b"old", b"new"):
            await self.put_at(SECOND, path, content)

    def raft_status(self):
        if not self.voters:
            return None
        up = set(self.voters) - self.network.down
        members = [SimpleNamespace(node_id=each, voter=True, api_endpoint="") for each in self.voters]
        leader = NODE if 2 * len(up) > len(members) else None
        raft = SimpleNamespace(
            node_id=NODE, leader=leader, rejected_members=(), membership=SimpleNamespace(members=members)
        )
        return SimpleNamespace(raft=raft, connected=up)

    async def assess(self):
        return await self.inspector().assess()

    def inspector(self):
        async def report(node):
            self.network.check(node)
            return SelfReport(node, "", **{"at": self.now()} | self.reported[node])

        reports = SimpleNamespace(own=lambda *_: report(NODE), of_peer=lambda node, *_: report(node.id))
        return Inspector(self.context_of(metrics=Metrics()), reports, self.raft_status, "sqlite", 3600)

    async def advises(self, *pieces):
        steps = "\n".join(each.next_step for each in (await self.assess()).findings)
        assert [each for each in pieces if each not in steps] == [], steps
        self.advised = pieces

    async def has_ended(self):
        for each in (await self.assess()).findings:
            assert not any(piece in each.next_step for piece in self.advised), each
            assert not each.needs_action or each.subject.kind is Kind.BACKUP, each

    def back_up(self, **fields):
        backup = {"at": self.now(), "store_id": "", "scope": "cluster", "destination": "/b", "is_external": True}
        self.reported[NODE]["backups"] = [LastBackup(**backup | fields)]


class TestAdvice(AdviceCase):
    @follows_advice(
        "callfs.jobs.health.redundancy", "start any nodes", "start or reconnect", "--condition unreadable"
    )
    @follows_advice("callfs.jobs.redundancy.status", "start the voters")
    async def test_starting_nodes(self):
        self.voters = NODES
        self.network.down = {SECOND}
        await self.advises("start any nodes", "start the voters")
        await self.set_policy("/docs", survive=0)
        await self.write_twice("/docs/single")
        self.network.down = {SECOND, THIRD}
        await self.advises("start or reconnect", "--condition unreadable")
        self.network.down = set()
        await self.reconcile()
        await self.has_ended()

    @follows_advice("callfs.jobs.health.redundancy", "shows no node as checking")
    async def test_a_node_that_is_checking_its_disk(self):
        await self.set_policy("/docs", survive=0)
        await self.write_twice("/docs/single")
        await self.heartbeat(SECOND, report=NodeReport(is_checked=False))
        await self.advises("shows no node as checking")
        assert not [each for each in (await self.assess()).findings if "that are down" in each.line]
        await self.heartbeat(SECOND, report=NodeReport())
        await self.reconcile()
        await self.has_ended()

    async def test_a_reserved_stop_needs_no_action(self):
        async def codes():
            return {each.code for each in (await inspector.assess()).findings if each.needs_action}

        self.voters = NODES
        self.back_up()
        inspector = self.inspector()
        assert await check_stop(self.context_of(), self.raft_status(), SECOND, 60) == []
        self.network.down = {SECOND}
        assert await codes() == set()
        assert (await inspector.assess()).as_json()["verdict"] != "safe"
        for self.network.down in ({THIRD}, {SECOND, THIRD}):
            assert "node_unreachable" in await codes()
        self.network.down = {SECOND}
        await self.advance(61)
        assert {"node_unreachable", "raft_below_target"} <= await codes()

    @follows_advice("callfs.jobs.health.coverage", "--cluster on one node")
    async def test_a_cluster_with_the_backup_of_one_node(self):
        self.voters = NODES
        self.back_up(scope="node")
        (problem,) = (each for each in (await self.assess()).findings if each.needs_action)
        assert (problem.code, SECOND in problem.text) == ("backup_incomplete", True)
        await self.advises("--cluster on one node")
        self.back_up()
        assert not (await self.assess()).needs_action

    async def drain(self, node):
        await mark_draining(self.context_of(), node, True)
        await drain_batch(self.filesystem.context, node, None)

    @follows_advice("callfs.jobs.health.store", "If it is permanently gone")
    async def test_a_node_that_is_gone(self):
        self.network.down = {SECOND}
        await self.advance(600)
        await self.heartbeat(NODE, THIRD)
        await self.drain(SECOND)
        await self.advises(f"callfs node drain {SECOND} --forget")
        await forget_instance(self.filesystem.context, SECOND)
        await self.reconcile()
        await self.has_ended()

    @follows_advice("callfs.jobs.redundancy.lost_nodes", "check this node's network")
    async def test_most_nodes_are_lost(self):
        watch = LostNodes(context := self.context_of(), 0)
        for self.network.down, alarms in (({SECOND, THIRD}, ["most_nodes_lost"]), (set(), [])):
            await watch.check()
            assert list(context.alarms.active) == alarms

    @follows_advice("callfs.jobs.health.redundancy", "check again when", "which needs free space in another zone")
    async def test_a_policy_that_asks_for_more_copies(self):
        await self.set_policy("/docs", survive=3)
        await self.advises("check again when")
        for name in NODES:
            await Walker(self.context_of(name), lambda: False).run()
        await self.advises("which needs free space")
        await self.reconcile()
        await self.has_ended()

    @follows_advice("callfs.jobs.health.redundancy", "--condition single_copy")
    async def test_single_copies(self):
        await self.set_policy("/docs", survive=0)
        await self.write_twice("/docs/single")
        await self.reconcile()
        await self.advises("set survive to 1")
        await self.set_policy("/docs", survive=1)
        await self.reconcile()
        await self.advises("callfs trash empty")
        await self.filesystem.history.purge(ADMIN, "/docs/single")
        await self.has_ended()

    @follows_advice("callfs.jobs.health.redundancy", "free up space")
    async def test_full_disks(self):
        await self.set_policy(survive=2)
        await self.heartbeat(report=NodeReport(free_bytes=0))
        await self.advises("free up space")
        await self.heartbeat(report=NodeReport(free_bytes=1 << 40))
        await self.reconcile()
        await self.has_ended()

    @follows_advice(
        "callfs.jobs.health.redundancy", "different values of", "spread the voters", "keep three or more"
    )
    async def test_too_few_zones(self):
        self.voters = NODES
        for together, pieces in (
            (NODES, ["different values of"]),
            (NODES[:2], ["spread the voters", "keep three"]),
        ):
            self.zones = dict.fromkeys(together, "rack")
            await self.reconcile()
            await self.advises(*pieces)
            self.zones = {}
            await self.reconcile()
            await self.has_ended()

    @follows_advice("callfs.jobs.health.redundancy", "give them the same")
    async def test_a_shared_machine(self):
        self.reported[THIRD]["machine"] = SECOND
        await self.advises("give them the same")
        self.zones = {THIRD: SECOND}
        await self.reconcile()
        await self.has_ended()

    @follows_advice("callfs.jobs.health.redundancy", "run callfs backup regularly, with")
    @follows_advice("callfs.jobs.health.backups", "with a destination on another disk", "if another tool protects")
    async def test_only_a_recent_whole_backup_on_another_disk_counts(self):
        await self.advises("run callfs backup regularly", "if another tool protects")
        day = 86400 * 10**6
        flaws = [{"is_external": False}, {"omits_s3": True}, {"scope": "node"}]
        for fields in (*flaws, {"at": self.now() - day}, {"at": self.now() + day}):
            self.back_up(**fields)
            await self.advises("run callfs backup")
            assert not (await self.assess()).as_json()["backed_up"]
        self.back_up()
        await self.has_ended()
        status = (await self.assess()).as_json()
        assert (status["verdict"], status["backed_up"], status["needs_action"]) == ("no_redundancy", True, False)
        self.network.down = {SECOND}
        assert "Backed up" not in (await self.assess()).as_json()["summary"]

    @follows_advice("callfs.jobs.health.backup_node", "run callfs setup --backup-dir")
    async def test_the_node_with_the_timer_is_replaced(self):
        self.back_up(is_scheduled=True)
        await self.assess()
        for report in self.reported.values():
            report["backups"] = []
        await self.advises("run callfs setup --backup-dir")
        self.back_up(is_scheduled=True)
        await self.has_ended()

    @follows_advice("callfs.jobs.health.store", "synchronize both", "check that the metadata store is available")
    async def test_peers_that_respond(self):
        await self.advance(600)
        await self.heartbeat(NODE, SECOND)
        self.reported[SECOND] = {"at": 0}
        await self.advises("synchronize both", "check that the metadata store")
        self.reported[SECOND] = {"machine": SECOND}
        await self.heartbeat()
        await self.has_ended()

    @follows_advice("callfs.jobs.redundancy.status", "check the S3 service")
    @follows_advice("callfs.jobs.health.inspector", "fix the cause and check again")
    async def test_outages(self):
        def fail():
            raise MetadataUnavailable("no response")

        self.s3.steps.fail("stat", PeerUnavailable("no response"))
        await self.advises("check the S3 service")
        outage = self.patch(self.store, "instances", fail)
        await self.advises("fix the cause")
        outage.restore()
        await self.has_ended()

    @follows_advice("callfs.jobs.purge.purge_pause", "a backup is running", "hard links hold", "freed nothing")
    async def test_a_paused_purge(self):
        """With enough space, no further purge renews the pause."""
        pause = PurgePause(context := self.context_of(metrics=Metrics()), "disk")
        await pause.check(is_backup_running=True)
        for begin, seconds in ((list, 0), (pause.begin, 60), (pause.report_futile, 1800)):
            begin()
            assert "add space" in context.alarms.active["disk_purge_paused"].next_step
            await self.advance(seconds + 1)
            await pause.check()
            assert not context.alarms.active

    @follows_advice("callfs.jobs.health.redundancy", "and check the kernel log")
    async def test_a_damaged_copy(self):
        blob = await self.blob_of("/docs/file")
        await self.damage(self.disks[SECOND], blob.id, b"rot")
        assert await self.read_at(SECOND, "/docs/file") == b"new"
        await self.idle()
        await self.advises("check the kernel log")
        await self.reconcile()
        await self.has_ended()


class TestUpgradedStore(AdviceCase):
    is_new_store = False

    @follows_advice("callfs.jobs.health.redundancy", "set survive in the policy of /")
    async def test_no_policy(self):
        await self.reconcile()
        await self.advises("set survive in the policy of /")
        await self.set_policy(survive=1)
        await self.reconcile()
        await self.has_ended()


class TestReplicas(AdviceCase):
    options = {"replica_backend": "s3"}

    @follows_advice("callfs.jobs.health.redundancy", "to follow the replication")
    async def test_a_missing_replica(self):
        for step in ("stage", "store"):
            self.s3.steps.fail(step, PeerUnavailable("no response"))
        await self.write_twice("/docs/other")
        await self.advises("to follow the replication")
        await self.reconcile()
        await self.has_ended()
