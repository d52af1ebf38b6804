"""
The lease with which a cluster backup pauses garbage collection on every node.

Any node deletes a lease that has expired. Each backup has its own lease.

A garbage collector reads its page of the queue first and the leases second, so it never deletes a blob that the
backup's export references.
"""

from contextlib import suppress

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.errors import Conflict
from callfs.jobs.leases import LeaseWatch
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind, SetRecord

LEASE_SECONDS = 300.0
RENEW_SECONDS = 20.0

BACKUP_LEASES = RecordKind("job/backup", int)
"""The number of renewals of each lease, by the random ID of its backup."""

_log = Logger()


async def renew_lease(store: IMetadataStore, name: str, at: int) -> None:
    """Acquire or renew a lease. Blobs that files reference from now on are not deleted while it lasts."""
    stored = await BACKUP_LEASES.read(store, name)
    await _write(store, at, BACKUP_LEASES.create(name, 0) if stored is None else stored.replace(stored.value + 1))


async def release_lease(store: IMetadataStore, name: str, at: int) -> None:
    """Release a lease, if it exists."""
    if (stored := await BACKUP_LEASES.read(store, name)) is not None:
        await _write(store, at, stored.delete())


async def _write(store: IMetadataStore, at: int, change: SetRecord) -> None:
    await store.apply(WriteRecords(at=at, lock="backup", writes=(change,)))


class BackupLeaseWatch:
    """A garbage collector's view of the leases."""

    def __init__(self, store: IMetadataStore, clock: IReactorTime) -> None:
        self._store = store
        self._clock = clock
        self._watch = LeaseWatch(clock, LEASE_SECONDS)

    async def is_held(self, at: int) -> bool:
        """Return whether a backup holds a lease, and delete expired leases."""
        seconds = self._clock.seconds()
        leases = await BACKUP_LEASES.read_page(self._store)
        for each in self._watch.expired(leases, seconds):
            with suppress(Conflict):
                await _write(self._store, at, each.delete())
                _log.warn(
                    "a cluster backup stopped renewing its lease; garbage collection resumes",
                    event="backup_lease_expired",
                )
        return bool(leases)
