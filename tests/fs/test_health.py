"""The verdict, and checks that fail or hang."""

from __future__ import annotations

from datetime import datetime
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from callfs.cli.tls import self_signed_pair
from callfs.config.schema import Config, ServerConfig
from callfs.errors import MetadataUnavailable
from callfs.fs.health import machine, retention
from callfs.fs.health.backups import check_backups
from callfs.fs.health.findings import SUMMARIES, Finding, Verdict, verdict_of
from callfs.fs.health.inspector import Inspector, SelfReport, run_checks
from callfs.fs.health.last_backup import LastBackup
from callfs.fs.health.machine import check_certificates, check_directories
from callfs.fs.health.redundancy import FILE_PROBLEMS, check_gaps, check_machines, explain_files
from callfs.fs.health.store import check_clock, check_heartbeat, check_responding
from callfs.fs.health.stored_alarms import CORRUPTION, CORRUPTION_SECONDS, read_alarm, store_alarm
from callfs.fs.health.watch import INTERVAL_SECONDS, StatusWatch
from callfs.fs.redundancy.assessment import FINDINGS
from callfs.fs.redundancy.policies import Policies, PolicyChange
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import Instance, Principal
from callfs.telemetry.metrics import Metrics
from tests.fs.test_coded_content import CodedCase
from tests.support.engine import NODE
from tests.support.full_quota import full_quota


@pytest.mark.parametrize("verdict", list(Verdict))
def test_one_finding_decides_the_verdict(verdict: Verdict) -> None:
    assert verdict_of([Finding("a"), Finding("b", "text", verdict=verdict), Finding("c")]) is verdict
    assert verdict in SUMMARIES


def test_missing_knowledge_is_not_safe() -> None:
    assert verdict_of([]) is Verdict.UNKNOWN
    assert verdict_of([Finding("a"), *check_gaps({"incomplete": ["an upgrade"]})]) is Verdict.UNKNOWN


def test_every_bad_condition_has_a_finding() -> None:
    assert set(FILE_PROBLEMS) == set(FINDINGS)


def test_heartbeats_and_clocks() -> None:
    node = Instance("a", None, "http://a", last_seen_at=0)
    assert check_heartbeat(node, 60_000_000) is None
    assert check_heartbeat(node, 61_000_000).verdict is Verdict.UNKNOWN
    assert [check_clock(node, skew).is_problem for skew in (-6, 5, 6)] == [True, False, True]


def test_checks_that_fail_or_hang_do_not_hide_the_others() -> None:
    async def passes() -> list[Finding]:
        return [Finding("good")]

    async def fails() -> list[Finding]:
        raise MetadataUnavailable("no leader")

    async def hangs() -> list[Finding]:
        return await Deferred()

    clock, found = Clock(), list[Finding]()
    checks = [("disk", hangs()), ("store", fails()), ("good", passes())]
    Deferred.fromCoroutine(run_checks(checks, 8, clock)).addCallback(found.extend)
    clock.advance(8)
    assert [(each.subject, each.text, each.severity) for each in found] == [
        ("disk", "not checked: no result within 8 s", "unknown"),
        ("store", "not checked: no leader", "unknown"),
        ("good", "", "ok"),
    ]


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
    assert "the clock is probably behind" in finding.text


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
    found = check_machines(*(dict(zip("abcd", each, strict=False)) for each in (zones, machines)))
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


class TestWatch(CodedCase):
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
        context.alarms.set("brake", Finding("job", "stopped", verdict=Verdict.UNAVAILABLE))
        assert sample("callfs_alarm", labels) == 1
        await self.advance(INTERVAL_SECONDS)
        assert (
            sample("callfs_status_verdict", {"verdict": "unavailable"}) == sample("callfs_status_needs_action") == 1
        )
        context.alarms.set("brake", None)
        assert sample("callfs_alarm", labels) == 0

    async def test_the_corruption_alarm_ends(self):
        await store_alarm(self.context_of(), CORRUPTION, Finding("corruption"))
        for age, count in ((CORRUPTION_SECONDS - 9, 1), (CORRUPTION_SECONDS + 9, 0)):
            context = self.context_of(now=lambda age=age: self.now() + age * 10**6)
            assert len(await read_alarm(context, CORRUPTION, CORRUPTION_SECONDS)) == count

    async def test_the_end_of_firm_retention_in_a_large_root(self):
        self.patch(retention, "PAGE_SIZE", 2)
        for path in ("/a", "/b", "/z/file"):
            await self.put_at(NODE, path, b"content")
        policies, watch = Policies(self.context_of()), retention.RetentionWatch(self.context_of())
        for firm, expected in ((True, [0, 0]), (False, [0, 1, 1, 1]), (True, [0])):
            change = PolicyChange(history=HistoryPolicy(keep=3600, firm=firm))
            await policies.change(Principal("root", is_admin=True), "/z", change)
            assert [sum(each.needs_action for each in await watch.check()) for _ in expected] == expected
