"""The status does not count a backup that is gone, and says when it last saw one that it cannot see."""

import json
import shutil
from contextlib import closing

import pytest

from callfs.daemon.process import wall_clock
from callfs.offline.generation import generations, name_for
from tests.acceptance import test_full_backup_disk
from tests.acceptance.test_backup import command
from tests.acceptance.test_backup_gaps import backup_finding, scheduled_backup
from tests.acceptance.test_cluster_recovery import succeeds
from tests.acceptance.test_restore_shapes import diskless
from tests.support.advice import follows_advice
from tests.support.mounts import SmallDisk
from tests.support.waiting import eventually


def last_backup_at(node):
    return json.loads(command(node, "status", "--json").stdout)["last_backup_at"]


@follows_advice("callfs.jobs.health.backups", "make a new backup")
@pytest.mark.parametrize("has_disk", [True, pytest.param(False, marks=pytest.mark.moto)])
def test_a_deleted_backup_does_not_count(start_daemon, request, tmp_path, has_disk):
    node = start_daemon() if has_disk else start_daemon(diskless(request.getfixturevalue("new_bucket")()))
    backups = tmp_path / "backups"
    node.client().stored("/file", b"f" * 100_000)
    for removed in ("blobs", ".", ".."):
        succeeds(node, "backup", str(backups))
        assert backup_finding(node)["code"] != "backup_gone"
        assert "last seen" not in backup_finding(node)["text"]
        shutil.rmtree((generations(backups)[-1] / removed).resolve())
        found = backup_finding(node)
        assert (found["code"], found["alarm"], last_backup_at(node)) == ("backup_gone", "backup", None)
    node.terminate()
    assert last_backup_at(node) is None


def test_the_jobs_backup_counts_after_one_by_hand_is_deleted(start_daemon, tmp_path):
    node = start_daemon()
    scheduled_backup(node, str(tmp_path / "nightly"))
    at = last_backup_at(node)
    succeeds(node, "backup", str(tmp_path / "once"))
    shutil.rmtree(tmp_path / "once")
    assert last_backup_at(node) == at is not None


@pytest.mark.root
def test_a_disk_that_the_daemon_cannot_see(start_daemon, tmp_path):
    """To the daemon, the disk looks as if it were unmounted, or hidden by a sandbox."""
    node = start_daemon()
    (tmp_path / "disk").mkdir()
    with closing(SmallDisk(tmp_path / "disk", 2_000_000)) as disk:
        assert test_full_backup_disk.command(node, disk, "backup", str(disk.folder)).returncode == 0
        found = backup_finding(node)
    assert (found["code"] != "backup_gone", "it was last seen at" in found["text"]) == (True, True)
    assert last_backup_at(node) is not None


def test_the_next_backup_ends_the_alarm_after_a_swap_of_similar_disks(start_daemon, tmp_path):
    """Two directories that take turns at one path look like two disks without a stable ID."""
    node, mounted = start_daemon(), tmp_path / "mounted"
    (tmp_path / "shelf-1").mkdir()
    scheduled_backup(node, str(mounted))
    for away, back in ((0, 1), (1, 0)):
        # Within one second, the backups on both disks would get the same name.
        eventually(lambda: name_for(wall_clock()) > generations(mounted)[-1].name, what="the next second")
        mounted.rename(tmp_path / f"shelf-{away}")
        (tmp_path / f"shelf-{back}").rename(mounted)
        found = backup_finding(node)
        assert (found["code"], "or another disk is mounted" in found["text"]) == ("backup_gone", True)
        scheduled_backup(node, str(mounted))
        assert backup_finding(node)["code"] != "backup_gone"
        assert last_backup_at(node) is not None
