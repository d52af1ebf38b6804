"""Judges the age and the gaps of the last verified backup from the records of all nodes."""

import os
from collections.abc import Collection
from functools import partial

from callfs.config.schema import Config
from callfs.jobs.health.bucket_hold import hold_duration
from callfs.jobs.health.coverage import BucketUse, Records, as_scheduled, find_gaps, newest_of
from callfs.jobs.health.last_backup import (
    FAILURE_FILE,
    OMITTED,
    LastBackup,
    read_scheduled_failure,
    record_directory,
)
from callfs.runtime.quantities import count_text
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

_SUBJECT = about(Kind.BACKUP)
_HOUR = 3600 * 1_000_000
_OTHER_TOOL = "if another tool protects the data, set integrity.max_backup_age to 0"
_CHECK_JOB = "check the job that makes the backups (journalctl -u callfs-backup)"
_AGAIN = "then run the backup again (systemctl start callfs-backup)"


def check_backups(
    records: Records,
    disks: Collection[str],
    now: int,
    max_age_seconds: float,
    is_required: bool,
    bucket: BucketUse | None = None,
) -> tuple[Finding, int | None]:
    """
    Return the finding about backups, and the time of the last one that covers the whole store.

    :param disks: the nodes that have a disk. Those that are missing from ``records`` have not reported.
    :param max_age_seconds: the age at which a backup is overdue, or 0 if a missing backup is never a problem.
    :param is_required: whether the store lacks redundancy, so that it needs a backup on another disk.
    :param bucket: the store's use of S3, if that is known.
    """
    existing = {node: [each for each in found if not each.is_gone] for node, found in records.items()}
    finding, whole_at = _check_existing(existing, disks, now, max_age_seconds, is_required, bucket)
    if finding.code is Code.OK and max_age_seconds:
        return finding, whole_at  # the remaining backups are enough
    external = {node: [each for each in found if each.is_external] for node, found in records.items()}
    if is_required and covering(external, disks):
        records = external
    for last in [covering(records, [node]) for node in disks] or [covering(records, ())]:
        if last is not None and last.is_gone:
            text = (
                f"the last verified backup ({time_text(last.at)}, {last.destination}) is missing: it was removed, "
                "or another disk is mounted in its place"
            )
            step = (
                "make a new backup (callfs backup DIR, or systemctl start callfs-backup for the nightly job); "
                "unless you have swapped the disk, find out what has removed this one"
            )
            if last.failure:
                text, step = text + _failure_text(last), f"{last.remedy or _CHECK_JOB}; {_AGAIN}"
            return _problem(max_age_seconds, Code.BACKUP_GONE, text, step), whole_at
    return finding, whole_at


def _problem(max_age_seconds: float, code: Code, text: str, step: str, variant: str = "") -> Finding:
    if not max_age_seconds:
        return Finding(code, _SUBJECT, text)
    return Finding(
        code, _SUBJECT, text, step, Verdict.NEEDS_ATTENTION, alarm="backup", is_advisory=True, variant=variant
    )


def _check_existing(
    records: Records,
    disks: Collection[str],
    now: int,
    max_age_seconds: float,
    is_required: bool,
    bucket: BucketUse | None,
) -> tuple[Finding, int | None]:
    problem = partial(_problem, max_age_seconds)
    # A record from a clock that was ahead would hide that backups have stopped.
    records = {node: [each for each in found if each.at <= now + _HOUR] for node, found in records.items()}
    external = {node: [each for each in found if each.is_external] for node, found in records.items()}
    if is_required and covering(external, disks):
        records = external
    last = covering(records, disks)
    whole = covering(
        {node: [each for each in found if not each.omits_s3] for node, found in records.items()}, disks
    )
    whole_at = None if whole is None else whole.at
    if last is None and not records.keys() >= set(disks):
        known = covering(records, [node for node in disks if node in records])
        last = known if known is not None and now - known.at > max_age_seconds * 1_000_000 > 0 else None
    step = "run callfs backup regularly, with a destination on another disk"
    scope = "cluster" if len(disks) > 1 else "node"
    gap = None
    gaps, lack = find_gaps(records, disks, bucket), "and does not cover the whole store"
    if not gaps:
        gaps = find_gaps(as_scheduled(records, now - max_age_seconds * 1_000_000), disks, bucket)
        lack = "but the last scheduled one does not cover the whole store"
    if gaps and (newest := newest_of(records)):
        kinds, texts, steps = zip(*gaps, strict=True)
        text = f"{_describe(newest, now)}, {lack}: {'; '.join(texts)}"
        if newest.failure:
            text += _failure_text(newest)
        if newest.cause.startswith(OMITTED):  # the backup knows why it has the gap
            steps = (f"{newest.remedy}; {_AGAIN}",)
        gap = problem(Code.BACKUP_INCOMPLETE, text, "; also ".join(dict.fromkeys(steps)), "+".join(kinds))
    if gap is not None and (last is None or gaps[0].kind == "nodes"):
        return gap, whole_at
    if last is None:
        text = "no verified backup of the whole store is recorded"
        if is_required:
            return problem(Code.BACKUP_MISSING, text, f"{step}; {_OTHER_TOOL}", scope), None
        return Finding(Code.BACKUP_MISSING, _SUBJECT, text, step), None
    text = _describe(last, now)
    if whole_at != last.at:
        text += ", and does not cover the whole store" + ": it lacks the content that is only in S3" * last.omits_s3
    if last.omits_s3 and last.s3_choice and max_age_seconds:
        text += f"; the bucket keeps its objects until {time_text(last.at + hold_duration(max_age_seconds))}"
    if last.scope == "node" and len(disks) > 1:
        text += "; each node has its own, so a file that changed between them may be in none (see --cluster)"
    # In a cluster, the node whose backup has failed need not be the one with the oldest backup.
    latest = [last, *filter(None, (covering(records, [node]) for node in disks))]
    for each in latest:
        if each.failure:
            text += _failure_text(each)
            step = f"{each.remedy or _CHECK_JOB}; {_AGAIN}"
            variant = _variant(each.cause, each.remedy, os.path.dirname(each.destination))
            return problem(Code.BACKUP_FAILED, text, step, variant), whole_at
    if gap is not None and not now - last.at > max_age_seconds * 1_000_000 > 0:
        return gap, whole_at
    if now - last.at > max_age_seconds * 1_000_000:
        code = Code.BACKUP_OVERDUE if max_age_seconds else Code.OK
        return problem(code, text, f"{_CHECK_JOB}, or raise integrity.max_backup_age"), whole_at
    for each in latest:
        if each.shortage:
            shortage, remedy = each.shortage
            step = f"{remedy}. The next backup measures the room again"
            variant = _variant(each.shortage_kind, remedy, os.path.dirname(each.destination))
            return problem(Code.BACKUP_DISK_LOW, f"{text}; {shortage}", step, variant), whole_at
    if is_required and not last.is_external:
        text += "; it is not on a separate disk"
        return problem(Code.BACKUP_SAME_DISK, text, f"{step}; {_OTHER_TOOL}", scope), whole_at
    return Finding(Code.OK, _SUBJECT, text), whole_at


def check_scheduled_backup(config: Config) -> list[Finding]:
    """Report a failure of this node's scheduled backup that :func:`check_backups` cannot see. This call blocks."""
    if (failure := read_scheduled_failure(config)) is None:
        return []
    record = f"{record_directory(config)}/{FAILURE_FILE}"
    step = f"{failure.remedy or _CHECK_JOB}; {_AGAIN}. If you no longer schedule backups, delete {record}"
    text = f"the scheduled backup failed: {failure.reason}"
    return [
        Finding(
            Code.BACKUP_JOB_FAILED,
            about(Kind.BACKUP, record),
            text,
            step,
            Verdict.NEEDS_ATTENTION,
            alarm="backup",
            is_advisory=True,
            variant=_variant(failure.cause, failure.remedy, failure.directory or ""),
        )
    ]


def _variant(kind: str, remedy: str, directory: str) -> str:
    """Return the identity of a recorded remedy, which can name the directory of the backups."""
    return f"{kind or remedy}:{directory}"  # a record may have no kind


def covering(records: Records, disks: Collection[str]) -> LastBackup | None:
    """Return the newest backup of the disk that has gone longest without one. A cluster backup covers all."""
    shared = [each for found in records.values() for each in found if each.scope == "cluster" or not disks]
    by_disk = [[*shared, *records.get(node, ())] for node in disks] or [shared]
    if not all(by_disk):
        return None
    return min((max(found, key=lambda each: each.at) for found in by_disk), key=lambda each: each.at)


def _describe(last: LastBackup, now: int) -> str:
    details = f"{time_text(last.at)}, {last.destination}"
    if last.last_seen_at is not None:
        details += f"; the node cannot see it, and it was last seen at {time_text(last.last_seen_at)}"
    return f"the last verified backup is {_age_text(now - last.at)} old ({details})"


def _failure_text(last: LastBackup) -> str:
    return f"; {'its job' if last.cause.startswith(OMITTED) else 'a later one'} failed: {last.failure}"


def _age_text(age: int) -> str:
    hours = age // _HOUR
    return "less than an hour" if hours < 1 else count_text(hours, "hour") if hours < 72 else f"{hours // 24} days"
