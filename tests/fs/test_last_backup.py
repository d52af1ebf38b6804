"""The record of the last verified backup."""

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from callfs.config.loader import LoadedConfig
from callfs.config.schema import Config
from callfs.daemon.foreign_files import data_directory_notice
from callfs.jobs.health.last_backup import LastBackup, read_backups, record_backup, record_failure
from tests.support.disk_calls import DiskCalls

BACKUP = LastBackup(at=5, store_id="a", scope="node", destination="/backups/1")


@pytest.fixture
def config(tmp_path):
    return Config(backend=type(Config().backend)(localfs_root_path=tmp_path))


def test_the_last_backup_of_each_scope_is_kept_and_is_not_a_foreign_file(config):
    later = [replace(BACKUP, at=6), replace(BACKUP, scope="cluster", omits_s3=True)]
    for each in (BACKUP, *later):
        record_backup(config, each)
    assert read_backups(config, "a") == later
    assert data_directory_notice(LoadedConfig(config, {})) is None


def test_a_damaged_record_or_one_of_another_store_does_not_count(config, tmp_path):
    record_backup(config, BACKUP)
    assert read_backups(config, "b") == []
    (tmp_path / ".last-node-backup").write_bytes(b"\0\xff")
    assert read_backups(config, "a") == []


@pytest.mark.root
def test_root_gives_the_record_to_the_owner_of_the_data(config, tmp_path):
    os.chown(tmp_path, 1234, 1234)
    record_backup(config, BACKUP)
    assert (tmp_path / ".last-node-backup").stat().st_uid == 1234


def test_a_failure_is_recorded_durably_for_its_directory_only(config, tmp_path):
    record_backup(config, BACKUP)
    record_failure(config, Path("/elsewhere"), "mistyped")
    assert read_backups(config, "a") == [BACKUP]
    with DiskCalls(tmp_path) as calls:
        record_failure(config, Path("/backups"), "the disk is full")
    assert [call.kind for call in calls.of("fsync", "rename")] == ["fsync", "rename", "fsync"]
    assert read_backups(config, "a") == [replace(BACKUP, failure="the disk is full")]
