"""The verdict, and checks that fail or hang."""

from datetime import datetime
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from callfs.cli.tls import self_signed_pair
from callfs.config.schema import Config, NotificationsConfig, ServerConfig
from callfs.config.secret import Secret
from callfs.daemon.health import NodeReports
from callfs.errors import MetadataUnavailable
from callfs.fs.policies import PolicyChange
from callfs.jobs.health import machine
from callfs.jobs.health import store as store_checks
from callfs.jobs.health.backups import check_backups
from callfs.jobs.health.inspector import INTERVAL_SECONDS, Inspector, SelfReport, StatusWatch, run_checks
from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.health.machine import check_certificates, check_directories
from callfs.jobs.health.redundancy import FILE_PROBLEMS, check_gaps, check_machines, explain_files
from callfs.jobs.health.store import check_clock, check_heartbeat, check_responding
from callfs.jobs.notifications.rules import ROUND_SECONDS
from callfs.jobs.stored_alarms import CORRUPTION, CORRUPTION_SECONDS, read_alarm, store_alarm
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import Instance, Principal
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.finding_codes import SUMMARIES, Code, Kind, about
from callfs.storage.findings import Finding, Gap, Verdict, verdict_of
from callfs.storage.placement.assessment import FINDINGS
from callfs.telemetry.metrics import Metrics
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support import unguarded
from tests.support.advice import follows_advice
from tests.support.engine import NODE
from tests.support.full_quota import full_quota
from tests.support.nodes import SECOND, THIRD

DISK = about(Kind.DISK, "a")
PASSED = Finding(Code.OK, about(Kind.CLOCKS))


@pytest.mark.parametrize("verdict", list(Verdict))
def test_one_finding_decides_the_verdict(verdict: Verdict) -> None:
    assert verdict_of([PASSED, Finding(Code.DISK_LOW, DISK, "text", verdict=verdict), PASSED]) is verdict
    assert verdict in SUMMARIES


def test_missing_knowledge_is_not_safe() -> None:
    assert verdict_of([]) is Verdict.UNKNOWN
    assert verdict_of([PASSED, *check_gaps([Gap("an upgrade")])]) is Verdict.UNKNOWN


def test_every_bad_condition_has_a_finding() -> None:
    assert set(FILE_PROBLEMS) == set(FINDINGS)


def test_heartbeats_and_clocks() -> None:
    node = Instance("a", None, "http://a", last_seen_at=0)
    assert check_heartbeat(node, 60_000_000) is None
    assert check_heartbeat(node, 61_000_000).verdict is Verdict.UNKNOWN
    assert [check_clock(node, skew).is_problem for skew in (-6, 5, 6)] == [True, False, True]


def test_checks_that_fail_or_hang_do_not_hide_the_others() -> None:
    async def passes() -> list[Finding]:
        return [PASSED]

    async def fails() -> list[Finding]:
        raise MetadataUnavailable("no leader")

    async def hangs() -> list[Finding]:
        return await Deferred()

    clock, found = Clock(), list[Finding]()
    checks = [(DISK, hangs()), (about(Kind.METADATA), fails()), (PASSED.subject, passes())]
    Deferred.fromCoroutine(run_checks(checks, 8, clock)).addCallback(found.extend)
    clock.advance(8)
    assert [(each.code, each.subject.kind, each.severity) for each in found] == [
        (Code.NOT_CHECKED, Kind.DISK, "unknown"),
        (Code.NOT_CHECKED, Kind.METADATA, "unknown"),
        (Code.OK, Kind.CLOCKS, "ok"),
    ]
    assert ("8 s" in found[0].text, "no leader" in found[1].text) == (True, True)


def test_a_full_quota(tmp_path) -> None:
    """A quota does not show in the free space, so the check makes a test write."""
    config = SimpleNamespace(data_paths=lambda: [tmp_path], server=SimpleNamespace(min_free_bytes=0))
    with full_quota(tmp_path):
        (finding,) = check_directories(config)
    assert "quota" in finding.line


def test_a_clock_that_is_behind_the_certificate(tmp_path, monkeypatch) -> None:
    (tmp_path / "cert").write_text(self_signed_pair(["localhost"], 365)[0])
    monkeypatch.setattr(machine, "datetime", SimpleNamespace(now=lambda zone: datetime(2001, 1, 1, tzinfo=zone)))
    (finding,) = check_certificates(Config(server=ServerConfig(cert_file=tmp_path / "cert")))
    assert finding.code is Code.CERTIFICATE_NOT_YET_VALID


def test_the_advice_for_a_full_node_is_not_to_start_it() -> None:
    nodes = [{"instance_id": "a", "state": "up", "free_bytes": 0}]
    (files,) = explain_files({"nodes": nodes, "files": dict.fromkeys(FILE_PROBLEMS, 0) | {"at_risk": 1}})
    silence = check_responding(Instance("a", None, "http://a", last_seen_at=0), 0, 61_000_000)
    assert files.next_step.startswith("free up space on a")
    assert (silence.is_problem, "full" in silence.next_step, "start" in silence.next_step) == (True, True, False)


@pytest.mark.parametrize(
    ("zones", "machines", "severities"),
    [("abcd", "1123", ["critical"]), ("aacd", "1123", []), ("abcd", "1111", ["info"]), ("abcd", "12", [])],
)
def test_nodes_on_one_machine(zones, machines, severities) -> None:
    found = check_machines(*(dict(zip("abcd", each, strict=False)) for each in (zones, machines)), lambda _: False)
    assert [each.severity for each in found] == severities


HOUR = 3600 * 10**6


def backup(hour, scope="node", is_external=True):
    return LastBackup(at=hour * HOUR, store_id="s", scope=scope, destination="/b", is_external=is_external)


@pytest.mark.parametrize(
    ("records", "is_required", "hour", "needs_action"),
    [
        ({"a": []}, True, None, True),
        ({"a": []}, False, None, False),
        ({"a": [backup(52)]}, True, 52, False),
        ({"a": [backup(51)]}, False, 51, True),
        ({"a": [backup(200)]}, True, None, True),
        ({"a": [backup(99, is_external=False)]}, True, 99, True),
        ({"a": [backup(99, is_external=False), backup(9)]}, True, 9, True),
        ({"a": [backup(99)], "b": []}, True, None, True),
        ({"a": [backup(99)], "b": [backup(9)]}, False, 9, True),
        ({"a": [backup(99, "cluster")], "b": [backup(9)]}, True, 99, False),
    ],
)
def test_backups(records, is_required, hour, needs_action) -> None:
    finding, at = check_backups(records, records, 100 * HOUR, 48 * 3600, is_required)
    assert (at, finding.needs_action) == (hour and hour * HOUR, needs_action)
    assert not check_backups(records, records, 100 * HOUR, 0, is_required)[0].is_problem


@pytest.mark.parametrize(
    ("known", "is_required", "alarm"),
    [
        (backup(99), True, True),
        (backup(9), False, True),
        (backup(99), False, False),
        (backup(99, "cluster"), True, False),
    ],
)
def test_backups_with_a_silent_node(known, is_required, alarm) -> None:
    assert check_backups({"a": [known]}, ["a", "b"], 100 * HOUR, 48 * 3600, is_required)[0].needs_action == alarm


def test_a_backup_without_s3_is_not_whole() -> None:
    finding, at = check_backups({"a": [replace(backup(99), omits_s3=True)]}, ["a"], 100 * HOUR, 48 * 3600, True)
    assert (at, "does not cover the whole store" in finding.text) == (None, True)


class TestWatch(CodedCase):
    def inspector_of(self, fields):
        """Return an inspector whose nodes report ``fields[node]``, or else nothing."""

        async def report(node):
            return SelfReport(node, "", self.now(), **fields.get(node, {}))

        reports = SimpleNamespace(own=lambda *_: report(NODE), of_peer=lambda node, *_: report(node.id))
        return Inspector(self.context_of(metrics=Metrics()), reports, lambda: None, "postgres", 3600)

    async def test_a_silent_peer_does_not_clear_the_backup_alarm(self):
        inspector = self.inspector_of(fields := {SECOND: {"backups": [backup(0, "cluster")]}})
        for _ in range(2):
            found = (await inspector.assess()).findings
            assert "backup" in [each.alarm for each in found]
            fields.clear()

    async def test_a_shared_machine_is_advisory_until_a_file_depends_on_it(self):
        inspector = self.inspector_of({NODE: {"machine": "1"}, SECOND: {"machine": "1"}, THIRD: {"machine": "2"}})
        for expected in (True, False):
            found = (await inspector.assess()).findings
            assert [each.is_advisory for each in found if each.alarm == "shared_machine"] == [expected]
            await self.put_at(NODE, "/f", CONTENT, coding=CODED)

    async def test_failed_scans_and_problems_are_reused_for_minutes(self):
        clock, results = (
            Clock(),
            [OSError("failed"), [Finding(Code.FOREIGN_FILES, DISK, verdict=Verdict.NEEDS_ATTENTION)], []],
        )

        async def scan():
            if isinstance(result := results.pop(0), OSError):
                raise result
            return result

        reports = NodeReports(Config(), self.context_of(clock=clock), None, None, None, SynchronousRunner(), None)
        self.patch(reports, "_checks", lambda _: [(DISK, scan, 6 * 3600)])
        for expected in (["unknown"], ["unknown"], ["warning"], ["warning"], [], [], []):
            assert [each.severity for each in (await reports.own(True, True)).findings] == expected
            clock.advance(150)

    def test_each_round_of_the_notifier_gets_fresh_checks(self):
        config = Config(notifications=NotificationsConfig(urls=(Secret("json://127.0.0.1"),)))
        reports = NodeReports(config, self.context_of(), None, None, None, SynchronousRunner(), None)
        assert max(age for _, _, age in reports._checks(True)) < ROUND_SECONDS

    async def test_the_alarm_of_any_job_reaches_the_metrics_without_a_request(self):
        context = self.context_of(metrics=Metrics())

        class Reports:
            async def own(self, *_):
                return SelfReport(NODE, "", context.now(), context.alarms.findings())

            async def of_peer(self, node, *_):
                return SelfReport(node.id, "", context.now())

        sample, labels = context.metrics.registry.get_sample_value, {"name": "brake", "severity": "critical"}
        watch = StatusWatch(context, Inspector(context, Reports(), lambda: None, "sqlite", 0))
        watch.startService()
        self.addCleanup(watch.stopService)
        context.alarms.set("brake", Finding(Code.REPAIR_SUSPENDED, DISK, "stopped", verdict=Verdict.UNAVAILABLE))
        assert sample("callfs_alarm", labels) == 1
        await self.advance(INTERVAL_SECONDS)
        assert (
            sample("callfs_status_verdict", {"verdict": "unavailable"}) == sample("callfs_status_needs_action") == 1
        )
        context.alarms.set("brake", None)
        assert sample("callfs_alarm", labels) == 0

    async def test_the_corruption_alarm_ends(self):
        await store_alarm(self.context_of(), CORRUPTION, Finding(Code.CORRUPTION, about(Kind.CORRUPTION)))
        for age, count in ((CORRUPTION_SECONDS - 9, 1), (CORRUPTION_SECONDS + 9, 0)):
            context = self.context_of(now=lambda age=age: self.now() + age * 10**6)
            assert len(await read_alarm(context, CORRUPTION, CORRUPTION_SECONDS)) == count

    @follows_advice("callfs.jobs.health.store", "restore the policy")
    async def test_the_end_of_firm_retention_in_a_large_root(self):
        self.patch(store_checks, "PAGE_SIZE", 2)
        for path in ("/a", "/b", "/z/file"):
            await self.put_at(NODE, path, b"content")
        policies, watch = unguarded.policies(self.context_of()), store_checks.RetentionWatch(self.context_of())
        for firm, expected in ((True, [0, 0]), (False, [0, 1, 1, 1]), (True, [0])):
            change = PolicyChange(history=HistoryPolicy(keep=3600, firm=firm))
            await policies.change(Principal("root", is_admin=True), "/z", change)
            assert [sum(each.needs_action for each in await watch.check()) for _ in expected] == expected
