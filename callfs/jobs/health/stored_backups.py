"""The last backup that a diskless node has made. It is recorded in the metadata store, which outlasts the node."""

from msgspec.structs import replace

from callfs.jobs.health.last_backup import LastBackup
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind

_BACKUPS = RecordKind("job/last-backup", LastBackup)
"""Named by the scope, by whether the backup omits S3 and by its disk, so that no backup hides a better one."""


async def read_stored_backups(store: IMetadataStore) -> list[LastBackup]:
    """Return the recorded backups."""
    return [each.value for each in await _BACKUPS.read_page(store)]


async def store_backup(store: IMetadataStore, backup: LastBackup, at: int) -> None:
    """Record a complete and verified backup."""
    extent = "partial" if backup.omits_s3 else "whole"
    disk = "external" if backup.is_external else "internal"
    writes = _BACKUPS.put(f"{backup.scope} {extent} {disk}", backup)
    await store.apply(WriteRecords(at=at, lock="last backup", writes=writes))


async def store_failure(store: IMetadataStore, directory: str, reason: str, at: int) -> None:
    """Record that a later backup into the directory of a recorded one has failed."""
    for backup in await read_stored_backups(store):
        if backup.destination.rpartition("/")[0] == directory:
            await store_backup(store, replace(backup, failure=reason), at)
