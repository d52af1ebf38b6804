"""The record of the last verified backup."""

import os

import pytest
from msgspec.structs import replace

from callfs.config.loader import LoadedConfig
from callfs.config.schema import Config
from callfs.daemon.foreign_files import data_directory_notice
from callfs.jobs.health.last_backup import LastBackup, read_backups, record_backup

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
