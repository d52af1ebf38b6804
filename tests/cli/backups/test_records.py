"""The record of a scheduled backup's failure."""

from callfs.config.schema import BackendConfig, Config
from callfs.jobs.health.last_backup import LastBackup, read_scheduled_failure, record_backup, record_failure


def test_a_backup_by_hand_to_another_directory_does_not_hide_a_failure(tmp_path):
    config = Config(backend=BackendConfig(localfs_root_path=tmp_path))
    record_failure(config, tmp_path / "nightly", "no room", is_scheduled=True)
    for name, stands in (("other", True), ("nightly", False)):
        record_backup(config, LastBackup(at=1, store_id="", scope="node", destination=f"{tmp_path}/{name}/1"))
        assert (read_scheduled_failure(config) is not None) == stands
