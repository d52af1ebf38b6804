"""The reports of node commands with ``--json``."""

import json

from tests.cli.test_day_to_day import daemon
from tests.support.daemon import callfs
from tests.support.startup import wait_until_checked

__all__ = ["daemon"]


def report(daemon, line, status=0):
    done = callfs(*line.split(), "--json", "-c", str(daemon.config_path), folder=daemon.folder)
    found = json.loads(done.stdout)
    assert (done.returncode, found["exit_status"], found["ok"]) == (status, status, not status), done.stderr
    return found


def test_import_check_back_up_and_export(daemon, tmp_path_factory):
    outside, content = tmp_path_factory.mktemp("outside"), b"x" * 100_000
    (outside / "source").mkdir()
    (outside / "source/a").write_bytes(content)
    (outside / "source/link").symlink_to("missing")
    imported = report(daemon, f"import {outside}/source /in", 1)
    assert (imported["copied"], imported["bytes"], imported["complete"]) == (1, len(content), True)
    assert [each["item"] for each in imported["errors"]] == [f"{outside}/source/link"]

    found = report(daemon, "where /in/a")
    assert [(each["id"], each["damaged"]) for each in found["blobs"]] == [(daemon.blob_of(content).name, False)]
    assert report(daemon, "where /in/b", 1)["errors"] == [{"message": "/in/b does not exist", "item": None}]
    assert report(daemon, "fsck")["findings"] == []
    assert report(daemon, "fsck --recount")["files"] == 1
    assert report(daemon, f"export {outside}/exported")["copied"] == 1

    assert callfs("backup", str(outside / "backups"), "-c", str(daemon.config_path)).returncode == 0
    restored = report(daemon, f"restore {outside}/backups --to {outside}/restored")
    assert (restored["copied"], restored["backup"].startswith(f"{outside}/backups/")) == (1, True)
    assert "stop it first" in report(daemon, f"restore {outside}/backups", 1)["errors"][0]["message"]

    daemon.blob_of(content).unlink()
    damaged = report(daemon, "fsck", 1)
    assert [(each["kind"], each["path"]) for each in damaged["findings"]] == [("missing_blob", "/in/a")]
    assert damaged["unresolved"] == 1


def test_reports_of_a_running_and_a_stopped_node(daemon):
    for _ in range(2):  # the second run must not take the shortcut, which prints text
        assert report(daemon, "healthcheck")["status"] == "ready"
    wait_until_checked(daemon)
    assert report(daemon, "erasure status")["lost"] == []
    assert report(daemon, "replication queue-missing")["queued"] == 0
    assert len(report(daemon, "rebalance --dry-run")["nodes"]) == 1
    assert [each["error"] for each in report(daemon, "redundancy scrub")["requests"]] == [None]
    assert report(daemon, "node safe-to-stop --release")["released"] is False
    added = report(daemon, "user add ann alice", 5)
    assert ([each["user"] for each in added["users"]], added["errors"][0]["item"]) == (["ann"], "alice")
    assert report(daemon, "user rotate ann")["previous_expires_at"].endswith("Z")
    assert report(daemon, "user rotate bob")["key"] in daemon.config_path.read_text()
    assert report(daemon, "user set alice --quota 1k")["quota"] == {"bytes": 1024}
    daemon.terminate()
    assert "cannot reach" in report(daemon, "healthcheck", 1)["errors"][0]["message"]
    states = {each["subject_kind"]: each["state"] for each in report(daemon, "doctor", 1)["findings"]}
    assert states["configuration"] == "ok"
    assert "problem" in states.values()
