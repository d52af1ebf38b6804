"""When messages and heartbeats are sent, and by which node. The clock, the status and the receivers are fakes."""

import errno
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from callfs.config.schema import BackendConfig, Config, NotificationsConfig
from callfs.config.secret import Secret
from callfs.jobs.health.redundancy import FILE_PROBLEMS, check_gaps, explain_files
from callfs.jobs.health.store import unreachable
from callfs.jobs.notifications import delivery, receipts, without_daemon
from callfs.jobs.notifications.notifier import Notifier, startup_problem
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.alarms import Alarms
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Assessment, Finding, Gap, Verdict, limitation, warning
from callfs.telemetry.metrics import Metrics
from tests.support.advice import follows_advice
from tests.support.disk_calls import DiskCalls

MAIL, CHAT, MONITOR = Secret("mail://x"), Secret("chat://x"), Secret("http://monitor")
FULL = warning(Code.DISK_LOW, about(Kind.OTHER, "disk"), "3 MiB free", "free up space")
LATE = warning(Code.BACKUP_OVERDUE, about(Kind.BACKUP), "it is late", "run it")
OUTAGE = Finding(Code.NOT_CHECKED, about(Kind.COMPONENTS), "not checked", "start it", Verdict.UNKNOWN)
NEEDED, STILL, PARTLY, RESOLVED = "action is needed", "action is still needed", "partly resolved", "resolved"


class World:
    """
    Nodes that all see ``findings``. Deliveries to a URL in ``broken``, or from a node in it, fail.

    ``blind`` has the findings of each node that cannot read the store.
    """

    def __init__(self, directory):
        self.directory, self.clock = directory, Clock()
        self.clock.advance(1e9)
        self.settings = NotificationsConfig(urls=(MAIL,), heartbeat_url=MONITOR)
        self.findings, self.nodes, self.broken = [], {}, set()
        self.inbox = {MAIL: [], CHAT: [], MONITOR: []}
        self.sender, self.delay_seconds = None, 0
        self.blind, self.store = {}, None

    def deliver(self, messages, heartbeat_url=None):
        errors = []
        for url, message in [*messages, *[(heartbeat_url, "beat")] * bool(heartbeat_url)]:
            errors.append("refused" if message and {url, self.sender} & self.broken else "")
            if message and not errors[-1]:
                self.inbox[url].append(message)
        return errors

    def config(self, name="a"):
        (self.directory / name).mkdir(exist_ok=True)
        return Config(notifications=self.settings, backend=BackendConfig(localfs_root_path=self.directory / name))

    def start(self, name="a", is_ready=True, disk=None):
        async def assess(in_background):
            inspector.peers = {each: "" for each in "abc" if each != name}
            inspector.sees_cluster = name not in self.blind
            alarms = [replace(each, node=name) for each in context.alarms.findings()]
            return Assessment(name, 0, [*self.blind.get(name, self.findings), *node.findings(), *alarms])

        async def ask(peer, _url):
            return self.nodes[peer].state() if peer in self.nodes else None

        def run(function, *arguments):
            self.sender, result = name, Deferred()
            self.clock.callLater(self.delay_seconds, result.callback, function(*arguments))
            return result

        self.stop(name)
        inspector = SimpleNamespace(
            instance_id=name, peers=None, sees_cluster=False, assess=assess, adopt=lambda *_, **__: None
        )
        context = SimpleNamespace(
            clock=self.clock,
            now=lambda: self.clock.seconds() * 1e6,
            metrics=Metrics(),
            alarms=Alarms(),
            metadata=self.store,
            is_diskless=self.store is not None,
        )
        node = Notifier(
            self.config(name), context, inspector, ask, SimpleNamespace(run=run), disk or SynchronousRunner()
        )
        node.startService()
        if is_ready:
            node.waiting_for = None
        self.nodes[name], self.alarms = node, context.alarms
        return node

    def stop(self, name="a"):
        if name in self.nodes:
            self.nodes.pop(name).stopService()

    def after(self, seconds, *findings):
        """Let time pass with these findings, and return the states in the titles of the new mails."""
        self.findings, before = findings, len(self.inbox[MAIL])
        self.clock.pump([10] * (seconds // 10))
        return [each.title.rpartition(": ")[2] for each in self.inbox[MAIL][before:]]

    def call(self, coroutine):
        results = []
        Deferred.fromCoroutine(coroutine).addBoth(results.append)
        self.clock.advance(0)
        return results[0]

    @property
    def body(self):
        return self.inbox[MAIL][-1].body


@pytest.fixture
def world(tmp_path, monkeypatch):
    world = World(tmp_path)
    for name in ("LOGS_DIRECTORY", "RUNTIME_DIRECTORY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(delivery, "deliver", world.deliver)
    monkeypatch.setattr(delivery, "parse_urls", lambda urls: [""] * len(urls))
    monkeypatch.setattr(without_daemon, "deliver", world.deliver)
    return world


def test_a_message_a_daily_reminder_and_the_end(world):
    world.start()
    assert world.after(300, limitation(Code.SINGLE_DISK, about(Kind.REDUNDANCY), "one disk", "back up")) == []
    assert world.after(60, FULL) == [NEEDED]
    assert world.body == "disk: 3 MiB free\nNext step: free up space"
    assert world.after(86370, replace(FULL, text="2 MiB free")) == []
    assert world.after(60, FULL) == [STILL]
    assert "Next step: free up space" in world.body
    assert world.after(60) == [RESOLVED]
    assert world.body == "Resolved: disk.\n\nNext step: none. No action is needed."
    assert world.after(600) == []


def test_another_code_is_news_and_other_words_are_not(world):
    world.start()
    assert world.after(60, LATE) == [NEEDED]
    assert world.after(300, replace(LATE, text="other words", next_step="other advice")) == []
    assert world.after(60, replace(LATE, code=Code.BACKUP_FAILED)) == [NEEDED]


def files(condition, state="up", free_bytes=None):
    node = {"instance_id": "b", "state": state, "free_bytes": free_bytes}
    return explain_files({"nodes": [node], "files": dict.fromkeys(FILE_PROBLEMS, 0) | {condition: 1}})


IN_PROGRESS = [*check_gaps([Gap("any words", is_in_progress=True)]), *files("at_risk"), *files("below_target")]


@pytest.mark.parametrize("work", IN_PROGRESS)
def test_the_work_after_a_planned_change_is_reported_only_if_it_lasts(world, work):
    world.start()
    assert work.needs_action  # callfs status still fails
    assert world.after(3000, work) == []
    assert len(world.inbox[MONITOR]) >= 10
    assert world.after(300) + world.after(3500, work) == []
    assert world.after(200, work) == [NEEDED]
    world.start()
    assert world.after(600, work) + world.after(60) == [RESOLVED]


@pytest.mark.parametrize(
    "problem",
    [
        *files("at_risk", state="down"),
        *files("at_risk", free_bytes=0),
        *files("damaged"),
        *check_gaps([Gap("b has not started")]),
    ],
)
def test_such_work_delays_no_other_problem(world, problem):
    world.start()
    assert world.after(300, *IN_PROGRESS) == []
    assert world.after(60, *IN_PROGRESS, problem) == [NEEDED]


class OneRecord:
    """A metadata store with room for one record."""

    rows = ()

    async def records(self, start, end, limit):
        return self.rows

    async def apply(self, command):
        self.rows = [(command.writes[-1].key, command.writes[-1].new)]


def test_replacing_all_diskless_nodes_repeats_nothing_and_loses_nothing(world):
    world.store = OneRecord()
    world.start("a")
    assert world.after(60, FULL) == [NEEDED]
    world.stop("a")
    world.start("b")
    assert world.after(300, FULL) == []
    world.stop("b")
    world.start("c")
    assert world.after(300) == [RESOLVED]


def test_a_new_problem_beside_an_old_one(world):
    world.start()
    assert world.after(60, FULL) + world.after(60, FULL, LATE) == [NEEDED, NEEDED]
    assert world.body.startswith("backup: it is late")
    assert world.after(300, FULL, warning(Code.BACKUP_FAILED, about(Kind.BACKUP), "it failed", "prune")) == [NEEDED]
    assert "Resolved" not in world.body
    assert world.after(300, FULL) == [PARTLY]


def test_a_blip_is_ignored_and_flapping_is_damped(world):
    world.start()
    assert world.after(30, OUTAGE) + world.after(120) == []
    sent = [each for _ in range(20) for each in world.after(120, FULL) + world.after(120)]
    assert sent == [NEEDED, RESOLVED, NEEDED]
    assert world.after(3600) == [RESOLVED]
    assert world.after(60, FULL) + world.after(60) == [NEEDED, RESOLVED]


def test_a_problem_that_cannot_be_checked_is_not_resolved(world):
    world.start()
    assert world.after(60, FULL) + world.after(600, OUTAGE) == [NEEDED, NEEDED]
    assert "Resolved" not in world.body


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_restarts_repeat_nothing_and_lose_nothing(world, monkeypatch, is_disk_full):
    def no_space(*_, **__):
        raise OSError(errno.ENOSPC, "full")

    world.start()
    world.after(30)
    if is_disk_full:
        monkeypatch.setattr(receipts, "replace_durably", no_space)
    assert world.after(60, FULL) == [NEEDED]
    for _ in range(3):
        world.start()
        assert world.after(90) + world.after(300, FULL) == []
    world.start()
    assert world.after(600) == [RESOLVED]


def test_receipts_are_durable_also_when_overwritten_in_place(tmp_path):
    file = tmp_path / "receipts"
    with DiskCalls(tmp_path) as calls:
        assert receipts.write_saved([file], receipts.Saved())
    assert calls.of("fsync", "rename") == [("fsync", "receipts.new"), ("rename", "receipts"), ("fsync", ".")]
    (tmp_path / "receipts.new").mkdir()
    with DiskCalls(tmp_path) as calls:
        assert receipts.write_saved([file], receipts.Saved())
    assert calls.of("fsync", "rename") == [("fsync", "receipts")]


def test_a_hung_disk(world):
    world.start(disk=SimpleNamespace(run=lambda *_: Deferred()))
    assert world.after(90, OUTAGE) == [NEEDED]
    assert world.after(600, OUTAGE) == []


def test_a_crash_loop(world):
    problem, config = startup_problem("a", "it cannot start"), world.config()
    for seconds, count in ((0, 1), (5, 1), (86000, 1), (86400, 2)):
        without_daemon.report_once(config, problem, world.clock.seconds() + seconds)
        assert len(world.inbox[MAIL]) == count
    world.start()
    assert world.after(600) == [RESOLVED]
    config = world.config("b")
    config.backend.localfs_root_path.rmdir()
    assert without_daemon.report_once(config, problem, 0) is None
    assert len(world.inbox[MAIL]) == 3


def test_a_failed_delivery_is_retried_and_reported_to_the_others(world):
    world.settings, world.broken = NotificationsConfig(urls=(MAIL, CHAT), heartbeat_url=MONITOR), {MAIL}
    node = world.start()
    world.after(3600, FULL)
    _, second = world.inbox[CHAT]
    assert second.body.startswith("notifications.urls[0] (mail): messages cannot be sent: refused")
    world.after(300)
    assert ([each.alarm for each in node.findings()], world.inbox[MONITOR]) == (["notification"], [])
    world.broken.clear()
    assert world.after(1000) == [RESOLVED]
    assert "could not be delivered. It was about: disk." in world.body
    assert node.findings() == []


@follows_advice("callfs.jobs.notifications.notifier", "check the receiver and its URL")
@follows_advice("callfs.jobs.notifications.monitor", "check the monitor and its URL")
def test_a_successful_test_ends_the_findings_about_urls(world):
    node, world.broken = world.start(), {MAIL, MONITOR}
    world.after(3600)
    assert [each.error for each in world.call(node.send_test())] == ["refused", "refused"]
    assert [each.alarm for each in node.findings() + world.alarms.findings()] == ["notification", "heartbeat_url"]
    world.broken.clear()
    world.call(node.send_test())
    assert node.findings() + world.alarms.findings() == []


def test_the_heartbeat_stops_while_action_is_needed(world):
    world.start()
    for findings, total in (((), 3), ((FULL,), 3), ((), 6)):
        world.after(900, *findings)
        assert len(world.inbox[MONITOR]) == total


def test_idle_until_a_reload_configures_it(world):
    world.settings = NotificationsConfig()
    node = world.start()
    assert (world.clock.getDelayedCalls(), list((world.directory / "a").iterdir())) == ([], [])
    node.configure(NotificationsConfig(urls=(MAIL,)))
    assert world.after(60, FULL) == [NEEDED]
    node.configure(NotificationsConfig(urls=(CHAT, MAIL, CHAT)))
    assert (world.after(60, FULL), len(world.inbox[CHAT])) == ([], 1)
    node.configure(NotificationsConfig())
    assert world.after(600, LATE) == []


def test_a_cluster_sends_one_whichever_nodes_run(world):
    for name in "abc":
        world.start(name)
    world.delay_seconds = 10
    assert world.after(300, FULL) == [NEEDED]
    world.stop("a")
    assert world.after(300, FULL) + world.after(300, FULL, LATE) == [NEEDED]
    world.start("a")
    assert world.after(300, FULL, LATE) + world.after(300) == [RESOLVED]


def test_a_cluster_that_starts_without_its_store_sends_one(world):
    for is_ready, expected in ((True, []), (False, [NEEDED])):
        for name in "abc":
            world.start(name, is_ready)
        assert world.after(120) == expected
    assert world.after(600) == []


def test_another_node_sends_if_the_first_cannot(world):
    world.settings, settings = NotificationsConfig(), world.settings
    world.start("a")
    world.settings, world.broken = settings, {"b"}
    world.start("b"), world.start("c")
    assert world.after(120, FULL) == [NEEDED]
    assert world.after(600, FULL) == []


def test_an_urgent_report_is_not_repeated_by_the_usual_sender(world):
    world.start("a")
    node, world.findings = world.start("b"), [LATE]
    assert world.call(node.report_now()).subjects == ["backup"]
    assert (len(world.inbox[MAIL]), world.after(600, LATE)) == (1, [])


def test_a_node_without_the_store_does_not_silence_the_others(world):
    world.blind = {"a": [OUTAGE]}
    world.start("a"), world.start("b")
    assert world.after(120, FULL) == [NEEDED]
    assert "3 MiB free" in world.body


def test_without_the_store_each_node_reports_its_own_machine(world):
    world.blind = {name: [replace(OUTAGE, node=name)] for name in "ab"}
    world.start("a"), world.start("b")
    assert world.after(120) == [NEEDED]
    world.blind["b"].append(replace(FULL, node="b"))
    assert world.after(3600) == [NEEDED]
    assert "disk on b" in world.body


def test_a_node_that_is_off_holds_back_only_its_own_topics(world):
    off = unreachable(SimpleNamespace(id="b", root_id="disk", api_endpoint="http://b"), "last seen 99 s ago")
    world.start()
    assert world.after(60, FULL, replace(FULL, node="b")) + world.after(60, FULL, off) == [NEEDED, NEEDED]
    assert world.after(3600, off) == [PARTLY]
    assert world.body.endswith("Resolved: disk.")
    assert world.after(60, FULL, off) == [NEEDED]


def test_a_problem_returns_while_its_topic_remains(world):
    node, failed = world.start(), warning(Code.BACKUP_FAILED, about(Kind.BACKUP), "it failed", "prune")
    for seconds, count, is_repeat in ((60, 2, False), (600, 2, True), (1900, 3, False)):
        world.after(seconds, LATE)
        world.findings = [failed]
        (outcome,) = world.call(node.report_now()).attempts
        assert (len(world.inbox[MAIL]), outcome.already_reported) == (count, is_repeat)


@pytest.mark.parametrize("variable", ["LOGS_DIRECTORY", "RUNTIME_DIRECTORY"])
def test_a_failed_start_without_the_data_disk(world, tmp_path, monkeypatch, variable):
    monkeypatch.setenv(variable, str(tmp_path))
    config, problem = world.config(), startup_problem("a", "it cannot start")
    world.start()
    assert world.after(60, FULL) + world.after(60) == [NEEDED, RESOLVED]
    for count in (3, 5):
        world.stop()
        (tmp_path / "a").rename(tmp_path / "unplugged")
        for _ in range(2):
            without_daemon.report_once(config, problem, world.clock.seconds())
            assert len(world.inbox[MAIL]) == count
        (tmp_path / "unplugged").rename(tmp_path / "a")
        world.start()
        assert world.after(300) == [RESOLVED]


def test_a_restart_does_not_resolve_a_failing_heartbeat(world):
    world.broken = {MONITOR}
    world.start()
    assert world.after(600) == [NEEDED]
    world.start()
    assert world.after(600) == []
    world.broken.clear()
    assert world.after(120) == [RESOLVED]


def test_the_alarm_of_a_restarted_peer_awaits_its_check(world):
    world.start("a")
    assert world.after(60, replace(FULL, node="b")) == [NEEDED]
    world.start("b")
    world.alarms.expect("slow", FULL.subject)
    assert world.after(3600) == []
    world.alarms.set("slow", None)
    assert world.after(90) == [RESOLVED]


@pytest.mark.parametrize("cure", ["reload", "test", "message"])
def test_a_rejected_url_can_recover(world, monkeypatch, cure):
    with monkeypatch.context() as patch:
        patch.setattr(delivery, "parse_urls", lambda _: ["no template"])
        node = world.start()
        world.after(60)
    assert node.findings()
    if cure == "reload":
        node.configure(world.settings)
    elif cure == "test":
        world.call(node.send_test())
    else:
        world.after(60, FULL)
    world.after(60)
    assert node.findings() == []


def test_a_failed_sending_process_says_nothing_about_a_url(world, monkeypatch):
    def fail(_urls):
        raise delivery.SenderFailed("any words")

    monkeypatch.setattr(delivery, "parse_urls", fail)
    node = world.start()
    world.after(60)
    assert node.findings() == []
    monkeypatch.setattr(delivery, "parse_urls", lambda _: ["the sending process does not know this scheme"])
    world.after(60)
    assert node.findings()


def test_a_much_later_failed_start_is_not_flapping(world):
    for _ in range(2):
        without_daemon.report_once(world.config(), startup_problem("a", "no"), world.clock.seconds())
        world.start()
        assert world.after(300) == [RESOLVED]
        world.stop()
        world.clock.advance(1e7)


def test_a_failed_start_names_the_missed_messages(world):
    for world.broken, problem in (({MAIL}, LATE), (set(), startup_problem("a", "no"))):
        without_daemon.report_once(world.config(), problem, world.clock.seconds())
    assert "It was about: backup." in world.body
