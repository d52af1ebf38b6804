"""Remembers which node backs up the cluster, because its timer and its records are lost together with it."""

from contextlib import suppress

import msgspec

from callfs.errors import CallFSError
from callfs.jobs.health.coverage import Records
from callfs.jobs.health.last_backup import last_scheduled
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict


class _BackupNode(msgspec.Struct, frozen=True):
    id: str = ""


_RECORD = SingleRecord(RecordKind("job", _BackupNode), "backup-node", _BackupNode())


async def remember_backup_node(store: IMetadataStore, records: Records, now: int) -> str:
    """Record a node whose timer backs up the cluster. Return the last known one, or an empty string."""
    nodes = [node for node, found in records.items() if (job := last_scheduled(found)) and job.scope == "cluster"]
    known = (await _RECORD.read(store)).id
    if nodes and known not in nodes:
        known = min(nodes)
        with suppress(CallFSError):  # the next assessment tries again
            await _RECORD.change(store, now, lambda _: _BackupNode(known))
    return known


def backups_stopped(node: str) -> Finding:
    """Return the alarm for a cluster that had scheduled backups, and now has no record of any."""
    text = f"no verified backup is recorded; {node} made the scheduled ones, and has been replaced or removed"
    step = (
        "run callfs setup --backup-dir DIR on one node, with --offsite for any repository; if another tool "
        "protects the data, set integrity.max_backup_age to 0"
    )
    return Finding(
        Code.BACKUP_MISSING,
        about(Kind.BACKUP),
        text,
        step,
        Verdict.NEEDS_ATTENTION,
        alarm="backup",
        is_advisory=True,
        variant="stopped",
    )
