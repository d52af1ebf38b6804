"""The check that a backup exists ends even if its disk hangs, and does not mistake a rotation for a loss."""

import os
import shutil
import threading

from callfs.jobs.health import backup_presence
from callfs.jobs.health.backup_presence import BackupPresence
from callfs.jobs.health.backups import check_backups
from callfs.jobs.health.last_backup import LastBackup, place_of


def backup(path, at=1, **fields):
    path.mkdir()
    return LastBackup(at=at, store_id="", scope="node", destination=str(path), place=place_of(path), **fields)


def test_a_hung_disk_costs_one_thread_and_hides_no_other_backup(tmp_path, monkeypatch):
    records, presence = [backup(tmp_path / "hung"), backup(tmp_path / "deleted")], BackupPresence(lambda: 50)
    assert presence.observe(records.copy) == records
    shutil.rmtree(tmp_path / "deleted")
    stat, calls, is_released = os.stat, [], threading.Event()

    def hanging_stat(path, **options):
        if str(path).startswith(records[0].destination):
            calls.append(path)
            is_released.wait()
        return stat(path, **options)

    monkeypatch.setattr(backup_presence.os, "stat", hanging_stat)
    try:
        for _ in range(3):
            found = presence.observe(records.copy)
            assert [(each.is_gone, each.last_seen_at) for each in found] == [(False, 50), (True, None)]
        assert len(calls) == 1
    finally:
        is_released.set()


def test_a_backup_that_the_rotation_has_just_replaced_is_no_loss(tmp_path):
    old, new = backup(tmp_path / "old"), backup(tmp_path / "new", 2)
    shutil.rmtree(tmp_path / "old")
    assert BackupPresence(lambda: 50).observe(iter([[old], [new]]).__next__) == [new]


def test_a_deleted_backup_matters_only_if_the_others_are_not_enough(tmp_path):
    kept, gone = backup(tmp_path / "a", is_external=True), backup(tmp_path / "b", 2, is_gone=True)
    assert check_backups({"a": [kept, gone]}, ["a"], 3, 3600, True)[0].code == "ok"
    found, at = check_backups({"a": [gone]}, ["a"], 3, 3600, False)
    assert (found.code, found.needs_action, at) == ("backup_gone", True, None)
    assert not check_backups({"a": [gone]}, ["a"], 3, 0, False)[0].needs_action


def test_a_deleted_backup_has_the_remedy_of_a_later_failure(tmp_path):
    gone = backup(tmp_path / "a", is_gone=True, failure="the disk is full", remedy="free up 5 GB")
    found, _ = check_backups({"a": [gone]}, ["a"], 3, 3600, False)
    assert (found.code, "the disk is full" in found.text) == ("backup_gone", True)
    assert found.next_step.startswith("free up 5 GB; then run the backup again")
