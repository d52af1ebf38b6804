"""The error for a backup that omits the bucket or other nodes, although no option has excluded them."""

from collections.abc import Iterator
from typing import NamedTuple

from callfs.cli.backups.order import Order
from callfs.cli.backups.pruning import advise_after_pruning
from callfs.cli.backups.recording import BackupFailed
from callfs.config.schema import Config
from callfs.jobs.health.coverage import CHOOSE_NODES, CHOOSE_S3
from callfs.jobs.health.last_backup import OMITTED
from callfs.offline.backup import space
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.runtime.quantities import count_text

_AS_BEFORE = "as in the earlier backups in this directory"


class _Omission(NamedTuple):
    """An omitted part. ``kind`` is a stable name for the remedy."""

    kind: str
    text: str
    next_step: str


def omission_error(
    config: Config, order: Order, builder: UnfinishedBackup, needed: int, lease_error: str
) -> BackupFailed | None:
    """
    Return the error for a new backup, if it has such an omission. This call blocks.

    :param order: the order that the builder has carried out.
    :param needed: the estimated size of a larger backup that did not fit, or 0.
    :param lease_error: why garbage collection could not be paused, if that prevented a backup of the cluster.
    """
    if not (found := list(_omissions(config, order, builder, needed, lease_error))):
        return None
    kinds, texts, steps = zip(*found, strict=True)
    reason = f"the backup omits {', and '.join(texts)}. Everything else was backed up"
    return BackupFailed(f"{OMITTED}:{'+'.join(kinds)}", reason, "; also ".join(dict.fromkeys(steps)))


def _omissions(
    config: Config, order: Order, builder: UnfinishedBackup, needed: int, lease_error: str
) -> Iterator[_Omission]:
    def for_lack_of_room(part: str, alternative: str) -> _Omission:
        directory = order.directory.absolute()
        advice = advise_after_pruning(config, order, max(needed, builder.unsaved_s3_bytes))
        text = f"{part}, for which the backup disk of {directory} has no room ({space.describe(directory)})"
        return _Omission(advice.kind, text, f"{advice.text}{alternative}")

    inventory, part = builder.inventory, "the content on the other nodes"
    # A stand-in may have outdated metadata, which cannot show what the other nodes have now.
    if order.is_stand_in and order.has_other_disks and lease_error:
        step = "start this node's daemon and enough other nodes for a quorum, or add --this-node"
        yield _Omission("stopped", f"{part}, because garbage collection cannot be paused: {lease_error}", step)
    elif order.is_stand_in and order.has_other_disks:
        yield for_lack_of_room(part, "")
    elif "nodes" in order.undecided and order.all_nodes is None and inventory.elsewhere:
        files = count_text(inventory.elsewhere, "file")
        yield _Omission("nodes", f"{part} ({files}), {_AS_BEFORE}", CHOOSE_NODES)

    if not inventory.in_s3 or builder.includes_s3 or builder.excludes_s3:
        return
    part = f"the content that is only in S3 ({count_text(inventory.in_s3, 'file')})"
    if config.backend.s3_bucket_name is None:
        step = "use the configuration of a node that has the bucket, or add --exclude-s3"
        yield _Omission("no_bucket", f"{part}, because no bucket is configured", step)
    elif "s3" in order.undecided:
        yield _Omission("s3", f"{part}, {_AS_BEFORE}", CHOOSE_S3)
    else:
        yield for_lack_of_room(part, "; if you protect the bucket separately, add --exclude-s3 instead")
