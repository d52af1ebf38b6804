"""
Compares the newest backup with the places that have content now. This module does no I/O.

A *gap* is content of the backup's time that it cannot restore, or that the next backup will omit. The next backup
is assumed to have the options of the newest, or of the timer's last. An omission that the owner has chosen is not a
gap.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from callfs.jobs.health.last_backup import LastBackup, last_scheduled
from callfs.runtime.quantities import count_text

Records = Mapping[str, Sequence[LastBackup]]
"""The recorded backups by node."""

_AGAIN = "run the backup again (systemctl start callfs-backup)"
_TO_THE_JOB = "to BACKUP_OPTIONS with systemctl edit callfs-backup"
CHOOSE_S3 = (
    "add --include-s3 to the backup, or --exclude-s3 if you protect the bucket separately "
    f"(for the nightly job, {_TO_THE_JOB})"
)

CHOOSE_NODES = (
    "add --cluster to the backup on one node, or --this-node if every node makes its own "
    f"(for the nightly job, {_TO_THE_JOB})"
)


class BucketUse(NamedTuple):
    """
    What the store keeps in S3.

    :param is_configured: whether there is a bucket.
    :param has_only_copies: whether some content is only in the bucket, or a policy or setting will put it there.
    """

    is_configured: bool
    has_only_copies: bool


class Gap(NamedTuple):
    """A gap with its remedy. ``kind`` is a stable name."""

    kind: str
    text: str
    next_step: str


def newest_of(records: Records) -> LastBackup | None:
    """Return the newest backup that any node has made."""
    return max((each for found in records.values() for each in found), key=lambda each: each.at, default=None)


def find_gaps(records: Records, disks: Collection[str], bucket: BucketUse | None) -> list[Gap]:
    """
    Return the gaps of the newest backup.

    :param disks: the nodes that have a disk. Those that are missing from ``records`` have not reported.
    :param bucket: ``None`` if the store could not be read.
    """
    if (newest := newest_of(records)) is None:
        return []
    gaps = []
    if newest.scope == "node" and (omitted := _omitted_disks(records, disks)):
        text = f"it covers one node, and omits the content on {', '.join(omitted)}"
        step = (
            f"run callfs backup --cluster on one node instead (for the nightly job, add --cluster {_TO_THE_JOB}), "
            f"and {_AGAIN}"
        )
        gaps.append(Gap("nodes", text, step))
    elif newest.files_elsewhere and bucket is not None and all(newest in records.get(each, ()) for each in disks):
        text = f"it lacks {count_text(newest.files_elsewhere, 'file')} that other nodes had at the time"
        gaps.append(Gap("former_nodes", text, _AGAIN))

    if newest.omits_s3 and bucket is not None and not bucket.is_configured:
        gaps.append(Gap("no_bucket", "it needs content in a bucket that is no longer configured", _AGAIN))
    elif newest.omits_s3 and newest.s3_choice != "exclude":
        gaps.append(Gap("s3", "it lacks the content that is only in S3", f"{CHOOSE_S3}, and {_AGAIN}"))
    elif newest.s3_choice == "default" and bucket is not None and bucket.has_only_copies:
        gaps.append(Gap("s3", "later ones will lack the content that is only in S3", f"{CHOOSE_S3}, and {_AGAIN}"))
    return gaps


def as_scheduled(records: Records, since: float) -> Records:
    """
    Return the records without the backups by hand, as far as those can be told apart.

    :param since: a timer that has made no backup since then counts as stopped.
    """
    jobs = {node: [job] for node, found in records.items() if (job := last_scheduled(found)) and job.at >= since}
    if not jobs or any(job.scope == "cluster" for (job,) in jobs.values()):
        return jobs
    # The other nodes may make their own backups from cron.
    return {node: [each for each in found if each.scope == "node"] for node, found in records.items()} | jobs


def _omitted_disks(records: Records, disks: Collection[str]) -> list[str]:
    """Return the nodes that have made no backup of their own since the last one of the cluster."""
    since = max((each.at for found in records.values() for each in found if each.scope == "cluster"), default=-1)
    return sorted(node for node in disks if node in records and all(each.at <= since for each in records[node]))
