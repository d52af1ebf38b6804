"""The codes and subjects of findings are published, and no decision depends on a finding's wording."""

import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from callfs.cli import doctor, status_report
from callfs.config.schema import BackendConfig, Config
from callfs.jobs.health import redundancy
from callfs.jobs.health.backups import check_scheduled_backup
from callfs.jobs.health.last_backup import record_failure
from callfs.jobs.notifications.messages import topic_for
from callfs.jobs.notifications.rules import is_told
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Assessment, Finding, Gap, warning
from tests.jobs.notifications.sample_problems import receipt_after


def reworded(findings):
    return [replace(each, text="other words", next_step="other advice") for each in findings]


def test_the_published_names():
    """Add new names to the file. Removing one needs an upgrade step in the changelog."""
    pinned = json.loads((Path(__file__).parents[2] / "data/finding-names.json").read_text())
    assert sorted(Code.__members__.values()) == sorted(pinned["codes"])
    assert {each: each.template for each in Kind} == pinned["kinds"]


def test_a_finding_needs_a_code():
    with pytest.raises(TypeError, match="code"):
        Finding(subject=about(Kind.BACKUP))


def test_a_count_is_not_part_of_the_topic():
    assert topic_for(about(Kind.S3_CHECKSUMS, detail="7 or more"), "a") == "blobs without checksums in S3 on a"


def test_a_backup_ends_reworded_advice():
    (found,) = redundancy.with_backup(reworded([redundancy.check_metadata({"raft": None}, "sqlite")]))
    assert (found.next_step, found.severity) == ("", "info")


def test_the_cause_of_a_failed_backup_is_news_and_its_wording_is_not(tmp_path):
    config = Config(backend=BackendConfig(localfs_root_path=tmp_path))

    def fail(cause, remedy):
        record_failure(config, None, "it failed", remedy, cause=cause)
        return check_scheduled_backup(config)[0]

    receipt = receipt_after(fail("disk_full", "prune"))
    assert is_told(receipt, fail("disk_full", "remove old backups"))
    assert not is_told(receipt, fail("incomplete", "repair"))


def test_the_commands_wait_for_a_reworded_incomplete_status():
    gaps = reworded(redundancy.check_gaps([Gap("an upgrade")]))
    reports = iter([Assessment("a", 0, each).as_json() for each in (gaps, [])])
    assert status_report.settled(lambda: next(reports))["findings"] == []


def test_doctor_passes_on_the_identity(monkeypatch):
    problem = replace(warning(Code.DISK_LOW, about(Kind.DIRECTORY, "/data"), "text"), node="b")
    report = Assessment("a", 0, [problem, Finding(Code.HISTORY_SIZE, about(Kind.HISTORY), "text")])
    monkeypatch.setattr(doctor, "local_client", lambda *_: nullcontext(SimpleNamespace(status=report.as_json)))
    (found,) = doctor.check_daemon(Config(), [], set())
    assert found.identity_json() == problem.identity_json() | {"subject": "b: directory /data"}
