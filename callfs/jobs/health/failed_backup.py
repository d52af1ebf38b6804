"""Finds out why the backup job has just failed. Everything in this module blocks."""

import os
from collections.abc import Iterator
from contextlib import suppress

from msgspec.structs import replace

from callfs.config.schema import Config
from callfs.jobs.health import offsite, second_copy
from callfs.jobs.health.backups import check_backups, check_scheduled_backup
from callfs.jobs.health.last_backup import last_failure_at, read_backups, record_failure
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning

_SAME_RUN_SECONDS = 300
"""A failure that was recorded this recently is that of the run which has just ended."""
_REASON = "it could not start, was killed, or could not record its error"
_REMEDY = "check that the disks are mounted, and see journalctl -u callfs-backup"


def find_or_record_failure(config: Config, now: float) -> tuple[Finding, bool]:
    """Return the job's finding, and whether the status has it. Record a failure if the job itself has not."""
    found = next(_recorded(config, now), None)
    reason, remedy, cause = _REASON, _REMEDY, "unrecorded"
    if found is None:
        if absent := [each.destination for each in read_backups(config) if not os.path.exists(each.destination)]:
            reason += f"; the earlier backup {absent[0]} is not accessible"
        # If max_backup_age is 0, the failure in the record of a backup is not a problem by itself.
        failed = [each for each in read_backups(config) if each.failure]
        if failed and _has_just_failed(config, now):
            latest = max(failed, key=lambda each: each.at)
            reason, remedy, cause = latest.failure, latest.remedy, latest.cause
        with suppress(OSError):
            record_failure(config, None, reason, remedy, cause=cause)
        found = next(_recorded(config, now), None)
    if found is None:
        return warning(
            Code.BACKUP_JOB_FAILED, about(Kind.BACKUP), f"the scheduled backup failed: {reason}", remedy or _REMEDY
        ), False
    return found, True


def _has_just_failed(config: Config, now: float) -> bool:
    return abs(now - (last_failure_at(config) or 0) / 1e6) < _SAME_RUN_SECONDS


def _recorded(config: Config, now: float) -> Iterator[Finding]:
    """Yield the recent failures as the daemon reports them."""
    node, max_age, timestamp = (
        config.instance_discovery.instance_id,
        config.integrity.max_backup_age,
        int(now * 1e6),
    )
    if _has_just_failed(config, now):
        yield from (replace(each, node=node) for each in check_scheduled_backup(config))
        failed = [each for each in read_backups(config) if each.failure]
        if (finding := check_backups({node: failed}, [node], timestamp, max_age, False)[0]).needs_action:
            yield finding
    with suppress(OSError):  # a failed data disk must not prevent the notification
        for path in second_copy.record_paths(config):
            if abs(now - path.stat().st_mtime) < _SAME_RUN_SECONDS:
                yield from (replace(each, node=node) for each in second_copy.check_record(path) if each.alarm)
        for path in offsite.record_paths(config):
            record = offsite.read_record(path)
            if record is not None and record.failure and abs(now - path.stat().st_mtime) < _SAME_RUN_SECONDS:
                yield replace(offsite.describe(path, record, timestamp, max_age), node=node)
