"""The backup unit's failure hook keeps the cause that the run has recorded, and otherwise records one."""

import os
import time

import pytest

from callfs.config.schema import BackendConfig, Config, IntegrityConfig
from callfs.jobs.health import offsite
from callfs.jobs.health.backups import check_scheduled_backup
from callfs.jobs.health.failed_backup import find_or_record_failure
from callfs.jobs.health.last_backup import LastBackup, record_backup, record_failure
from callfs.jobs.health.second_copy import SecondCopy, record_second_copy
from callfs.storage.finding_codes import Code


@pytest.mark.parametrize("code", [Code.BACKUP_FAILED, Code.BACKUP_DIVERGED, Code.OFFSITE_FAILED])
def test_only_a_recent_cause_is_that_of_this_run(tmp_path, code):
    config, now = Config(backend=BackendConfig(localfs_root_path=tmp_path)), time.time()
    record_backup(config, LastBackup(at=int(now * 1e6), store_id="", scope="node", destination=f"{tmp_path}/b/1"))
    if code is Code.BACKUP_FAILED:
        record_failure(config, tmp_path / "b", "no room")
    elif code is Code.BACKUP_DIVERGED:
        record_second_copy(config, tmp_path / "b", SecondCopy("no room", "callfs backup", is_diverged=True))
    else:
        record = offsite.OffsiteRecord(repository="/r", since=0, failure="no room")
        offsite.write_record(offsite.record_path(config, tmp_path / "env"), record)
    finding, is_in_status = find_or_record_failure(config, now)
    assert (finding.code, "no room" in finding.text, is_in_status) == (code, True, True)
    assert check_scheduled_backup(config) == []

    for path in tmp_path.iterdir():
        os.utime(path, (now - 86400, now - 86400))
    assert "was killed" in find_or_record_failure(config, now)[0].text
    assert len(check_scheduled_backup(config)) == 1


def test_the_cause_is_kept_if_backups_are_never_overdue(tmp_path):
    config = Config(backend=BackendConfig(localfs_root_path=tmp_path), integrity=IntegrityConfig(max_backup_age=0))
    backup = LastBackup(at=1, store_id="", scope="node", destination=f"{tmp_path}/b/1")
    record_backup(config, backup)
    record_failure(config, tmp_path / "b", "no room", "prune")
    finding, is_in_status = find_or_record_failure(config, time.time())
    assert ("no room" in finding.text, finding.next_step.startswith("prune"), is_in_status) == (True, True, True)
    record_backup(config, backup)
    assert check_scheduled_backup(config) == []
