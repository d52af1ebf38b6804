"""The status says what the newest backup can restore, and the bucket keeps the objects that it needs."""

import json
import os
import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest

from callfs.offline.generation import generations
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import succeeds
from tests.acceptance.test_history_space import metric
from tests.acceptance.test_restore_shapes import diskless
from tests.acceptance.test_salvage import call
from tests.support.advice import follows_advice
from tests.support.daemon import callfs
from tests.support.waiting import eventually

pytestmark = pytest.mark.moto
DAY = 86400 * 10**6


@pytest.fixture
def backups(tmp_path):
    return str(tmp_path / "backups")


def backup_finding(node):
    findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
    (found,) = (each for each in findings if each["subject_kind"] == "backup")
    return found


def scheduled_backup(node, backups, *options, status=0):
    done = callfs(
        "backup", "-c", str(node.config_path), *options, backups, environment={"BACKUP_DIRECTORY": backups}
    )
    assert done.returncode == status, done.stderr


def without_a_choice(node, backups, *options, excludes_s3=False):
    """Make a backup whose manifest, like those of the last release, does not say that anything was chosen."""
    succeeds(node, "backup", *options, backups)
    manifest = generations(Path(backups))[-1] / "backup.json"
    fields = json.loads(manifest.read_text()) | {"excludes_s3": excludes_s3}
    manifest.write_text(json.dumps({name: fields[name] for name in fields.keys() - {"undecided", "keep"}}))


@pytest.mark.parametrize("options", [(), ("--cluster",)])
def test_a_backup_has_the_bucket_and_downloads_only_new_objects(
    start_daemon, new_bucket, backups, tmp_path, options
):
    bucket = new_bucket()
    node = start_daemon(bucket.settings())
    node.client().stored("/old", b"old")
    succeeds(node, "backup", *options, backups)
    succeeds(node, "backup", "--exclude-s3", *options, backups)
    bucket.server.client().delete_object(Bucket=bucket.server.bucket, Key=next(iter(bucket.keys())))
    node.client().stored("/new", b"new")
    assert "missing" not in succeeds(node, "backup", *options, backups).stderr
    assert callfs("restore", backups, "--to", str(tmp_path / "tree")).returncode == 0
    assert {each.name: each.read_text() for each in (tmp_path / "tree").iterdir()} == {"old": "old", "new": "new"}


@follows_advice("callfs.jobs.health.coverage", "add --include-s3")
@pytest.mark.parametrize("choice", ["--include-s3", "--exclude-s3"])
def test_a_directory_without_the_bucket_keeps_its_scope(start_daemon, new_bucket, backups, choice):
    node = start_daemon(new_bucket().settings(default_backend="localfs"))
    node.client().stored("/old/file")
    without_a_choice(node, backups, "--exclude-s3")
    (complete,) = generations(Path(backups))
    assert node.client("carol").patch("/old/file", backend="s3").status == 200
    for _ in range(2):
        done = command(node, "backup", "--keep=1", backups)
        assert (done.returncode, "add --include-s3" in done.stderr) == (1, True)
        first, newest = generations(Path(backups))
        assert (first, list(newest.glob("blobs/*/*"))) == (complete, [])
    found = backup_finding(node)
    assert (found["alarm"], "add --include-s3" in found["next_step"]) == ("backup", True)

    succeeds(node, "backup", "--keep=1", choice, backups)
    assert backup_finding(node)["code"] not in ("backup_incomplete", "backup_failed")
    assert len(generations(Path(backups))) == 1


@pytest.mark.parametrize("is_before_upgrade", [False, True])
def test_one_exclusion_does_not_add_the_bucket_to_later_runs(start_daemon, new_bucket, backups, is_before_upgrade):
    node = start_daemon(new_bucket().settings())
    node.client().stored("/file")
    without_a_choice(node, backups, "--exclude-s3", excludes_s3=is_before_upgrade)
    if not is_before_upgrade:
        succeeds(node, "backup", "--exclude-s3", backups)
    done = command(node, "backup", backups)
    assert (done.returncode, "add --include-s3" in done.stderr) == (1, True)
    assert list(Path(backups).glob("*/blobs/*/*")) == []


def test_an_undecided_directory_keeps_the_last_copy_of_a_tiered_file(start_daemon, new_bucket, backups):
    node = start_daemon(new_bucket().settings(default_backend="localfs"))
    assert node.client().put("/object", b"object", "backend=s3").status == 201
    succeeds(node, "backup", backups)
    node.client().stored("/tiered", content := os.urandom(50_000))
    without_a_choice(node, backups, "--exclude-s3")
    assert node.client("carol").patch("/tiered", backend="s3").status == 200
    assert command(node, "backup", "--keep=1", backups).returncode == 1
    assert content in [each.read_bytes() for each in Path(backups).glob("*/blobs/*/*")]


def test_a_backup_of_the_node_links_the_objects_that_the_clusters_has(start_daemon, new_bucket, backups):
    """A stand-in is such a backup."""
    node = start_daemon(new_bucket().settings())
    node.client().stored("/file")
    for scope in ("--cluster", "--this-node"):
        succeeds(node, "backup", scope, backups)
    first, second = Path(backups).glob("*/blobs/*/*")
    assert first.samefile(second)


def test_a_directory_that_omits_nothing_needs_no_choice(start_daemon, new_bucket, backups):
    node = start_daemon(new_bucket().settings(default_backend="localfs"))
    node.client().stored("/old/file")
    without_a_choice(node, backups, "--exclude-s3")
    succeeds(node, "backup", backups)
    call(node.client("carol"), "PATCH", "/v1/policy/old", storage={"s3_after": 86400})
    assert backup_finding(node)["code"] != "backup_incomplete"
    assert node.client("carol").patch("/old/file", backend="s3").status == 200
    assert json.loads(succeeds(node, "backup", "--json", backups).stdout)["omitted_s3_files"] == 0


@pytest.mark.parametrize("has_disk", [True, False])
def test_the_bucket_keeps_what_the_newest_backup_needs(start_daemon, new_bucket, backups, tmp_path, has_disk):
    bucket = new_bucket()
    node = start_daemon(bucket.settings(garbage_delay=0) if has_disk else diskless(bucket, garbage_delay=0))
    node.client().stored("/file", b"saved")
    succeeds(node, "backup", "--exclude-s3", backups)
    assert "keeps its objects until" in backup_finding(node)["text"]
    (saved,) = bucket.keys()
    assert node.client().put("/file", b"later").status == 200
    since = time.time()
    node.restart()
    finished = "callfs_job_last_finished_timestamp_seconds"
    eventually(
        lambda: metric(node, finished, name="garbage_s3") > since, within_seconds=30, what="a garbage collection"
    )
    succeeds(node, "restore", backups, "--to", str(tmp_path / "tree"))
    assert (tmp_path / "tree/file").read_bytes() == b"saved"

    succeeds(node, "backup", "--exclude-s3", backups)
    node.restart()
    eventually(lambda: saved not in set(bucket.keys()), within_seconds=30, what="the deletion")


def test_a_hold_that_cannot_be_written_fails_the_backup(start_daemon, new_bucket, backups):
    node = start_daemon(new_bucket().settings())
    node.client().stored("/file")
    (node.root / ".bucket-holds").mkdir()
    done = command(node, "backup", "--exclude-s3", backups)
    assert (done.returncode, "could not be protected" in done.stderr) == (1, True)
    succeeds(node, "backup", "--include-s3", backups)


def test_the_scheduled_cluster_backup_continues_the_backups_of_the_node(start_daemon, backups):
    node = start_daemon()
    node.client().stored("/file", os.urandom(50_000))
    for _ in range(2):
        scheduled_backup(node, backups)
    first, second = generations(Path(backups))
    succeeds(node, "backup", "--cluster", "--keep=1", backups)
    assert first.exists(), "a backup by hand has its own series"
    scheduled_backup(node, backups, "--cluster", "--keep=3")
    assert (first.exists(), second.exists()) == (False, True)


@pytest.mark.parametrize(
    ("has_timer", "days_off", "needs_action"), [(True, 3, False), (True, 0, True), (False, 3, True)]
)
def test_a_server_that_was_off(start_daemon, backups, has_timer, days_off, needs_action):
    node = start_daemon()
    if has_timer:
        scheduled_backup(node, backups)
    else:
        succeeds(node, "backup", backups)
    node.terminate()
    (record,) = node.root.glob(".last-node-backup*")
    fields = json.loads(record.read_text())
    record.write_text(json.dumps(fields | {"at": fields["at"] - 4 * DAY}))
    with closing(sqlite3.connect(node.database, isolation_level=None)) as connection:
        connection.execute("UPDATE instances SET last_seen_at = last_seen_at - ?", (days_off * DAY,))
    found = backup_finding(node.start())
    assert (found["code"], found["needs_action"]) == ("backup_overdue", needs_action)


def test_a_backup_by_hand_does_not_hide_the_gap_of_the_job(start_daemon, new_bucket, backups):
    node = start_daemon(new_bucket().settings())
    node.client().stored("/file")
    without_a_choice(node, backups, "--exclude-s3")
    scheduled_backup(node, backups, status=1)
    for options in ([], [], ["--cluster"]):
        succeeds(node, "backup", "--include-s3", *options, backups)
        assert backup_finding(node)["code"] == "backup_incomplete"
    scheduled_backup(node, backups, "--include-s3")
    assert backup_finding(node)["code"] != "backup_incomplete"
