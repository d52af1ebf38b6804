"""The alert rules, evaluated by promtool."""

import shutil
import subprocess

import pytest
import yaml

from tests.telemetry.test_dashboards import ETC

pytestmark = pytest.mark.tools
RULES = ETC / "prometheus" / "callfs.rules.yaml"
OFF, ON, RISING, HIGH = "0x400", "1x400", "0+60x400", "9000000x400"
LATENCY = "callfs_metadata_db_query_duration_seconds_bucket"

CASES = {
    "Down": {"up": (ON, OFF)},
    "NotReady": {"callfs_ready": (ON, OFF)},
    "Alarm": {'callfs_alarm name="any",severity="critical"': ("0x396 1x3", ON)},
    "Overloaded": {'callfs_alarm name="overload_transfers",severity="warning"': ("0x396 1x3", ON)},
    "NeedsAction": {"callfs_status_needs_action": ("0x350 1x49", ON)},
    "ServerErrors": {'callfs_http_requests_total status_code="503"': (ON, RISING)},
    "Slow": {
        f'{LATENCY} le="0.5"': (RISING, OFF),
        f'{LATENCY} le="5"': (RISING, RISING),
        f'{LATENCY} le="+Inf"': (RISING, RISING),
    },
    "DiskNotWritable": {"callfs_disk_writable": (ON, OFF)},
    "DiskFillsUp": {"callfs_disk_free_bytes": ("9000-1x400", "900-1x400")},
    "HistoryPurgePaused": {"callfs_history_purge_paused": (OFF, ON)},
    "SweepAlarm": {"callfs_sweep_alarm": (OFF, ON)},
    "JobOverdue": {"callfs_job_overdue": (OFF, ON)},
    "SecondCopiesWait": {
        "callfs_replication_failing": (ON, ON),
        "callfs_replication_oldest_age_seconds": (ON, HIGH),
    },
    "ShardsDamaged": {"callfs_shards_damaged_total": (ON, RISING)},
    "FilesLost": {"callfs_lost_files": (OFF, ON)},
    "FilesUnreadable": {"callfs_files_unreadable": (OFF, ON)},
    "FilesAtRisk": {"callfs_files_at_risk": (OFF, ON)},
    "FilesBelowTarget": {"callfs_files_below_target": (OFF, ON)},
    "FilesUnprotected": {"callfs_files_unprotected": (OFF, ON)},
    "RedundancyUnknown": {"callfs_redundancy_incomplete": (OFF, ON)},
    "PeerAway": {"callfs_peer_breaker_state": (OFF, ON)},
    "NoRaftLeader": {"callfs_raft_has_leader": (ON, OFF)},
    "CertificateEnds": {"callfs_server_certificate_expiry_timestamp_seconds": (HIGH, ON)},
    "CertificateNotRenewed": {
        "callfs_acme_failing": (OFF, ON),
        "callfs_acme_certificate_expiry_timestamp_seconds": (ON, ON),
    },
    "LogLost": {"callfs_log_events_lost_total": (ON, RISING)},
}
"""The series of each alert, with values for 400 minutes that must not fire it, and values that must."""


def promtool(*arguments):
    assert shutil.which("promtool"), "install promtool with 'make servers'"
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_rule_fires_for_its_fault_only(tmp_path):
    promtool("check", "rules", RULES)
    names = [rule["alert"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]
    series = []
    for alert in names:
        for selector, both in CASES[alert.removeprefix("CallFS")].items():
            metric, _, labels = selector.partition(" ")
            for job, values in zip(("healthy", alert), both, strict=True):
                series.append(
                    {"series": f'{metric}{{job="callfs-{job}",instance="{job}",{labels}}}', "values": values}
                )
    firing = 'count by (alertname) (ALERTS{alertstate="firing",severity=~"warning|critical",%s})'
    expected = {
        'job="callfs-healthy"': [],
        'instance="healthy"': [],
        "": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
    }
    queries = [
        {"expr": firing % labels, "eval_time": "400m", "exp_samples": each} for labels, each in expected.items()
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": queries}
    (tmp_path / "test.yaml").write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yaml")
