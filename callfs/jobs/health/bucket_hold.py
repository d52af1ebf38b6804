"""
Keeps the objects that the newest backup refers to, if it does not contain them.

A *hold* is the start time of such a backup. Garbage in the bucket that becomes due after it stays until a newer
backup is complete, or at most for twice ``integrity.max_backup_age``. The alarm about an overdue backup thus comes
before any loss.

A backup must work without the daemon or a quorum. It therefore writes its node's holds to a file beside the data,
which the daemon copies into the metadata store. A diskless node's backup writes them to the store itself.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.config.schema import Config
from callfs.errors import MetadataUnavailable
from callfs.jobs.health.last_backup import record_directory, write_beside_data
from callfs.jobs.services import new_job
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.runtime.periodic_job import PeriodicService, RunSkipped
from callfs.runtime.threads import JobRunner
from callfs.storage.context import StorageContext, microseconds

_FILE = ".bucket-holds"
_DISKLESS = "*"
_MAX_HOLDS = 100


class _Holds(msgspec.Struct, frozen=True):
    """The holds of the last complete backup, and of the later ones that are running or have failed."""

    times: tuple[int, ...] = ()


_HOLDS = RecordKind("job/bucket-holds", _Holds)
"""Named by the node that makes the backups."""


def hold_duration(max_backup_age: float) -> int:
    """Return the longest time for which a hold lasts, in microseconds."""
    return 2 * microseconds(max_backup_age)


class BucketHolds:
    """The holds, as one node's daemon or backup sees them."""

    def __init__(self, config: Config, store: IMetadataStore, jobs: JobRunner, now: Callable[[], int]) -> None:
        directory = record_directory(config)
        self._file = None if directory is None else directory / _FILE
        self._name = _DISKLESS if directory is None else config.instance_discovery.instance_id
        self._duration = hold_duration(config.integrity.max_backup_age)
        self._store = store
        self._jobs = jobs
        self._now = now

    async def add(self, at: int) -> None:
        """Add the hold of a backup. Call this before its export."""
        times = [each for each in (await self._read_own()).times if at - each < self._duration]
        await self._write_own(_Holds((*times[: _MAX_HOLDS - 1], at)))

    async def complete(self, at: int, needs_bucket: bool) -> None:
        """Release the holds that a complete backup has made unnecessary."""
        old = await self._read_own()
        later = tuple(each for each in old.times if at < each <= self._now())
        if (new := _Holds((at, *later) if needs_bucket else later)) != old:
            await self._write_own(new)

    async def publish(self) -> None:
        """Copy this node's holds into the store, for the node that collects the garbage."""
        if self._file is None:
            return
        own = await self._jobs.run(_read_file, self._file)
        if own is not None and own != await self._read_stored():
            await self._write_stored(own)

    async def held_from(self, now: int) -> float:
        """Return the due time from which garbage must stay. Call this after reading the garbage."""
        by_node = {each.name: each.value async for each in _HOLDS.read_all(self._store)}
        if self._file is not None and (own := await self._jobs.run(_read_file, self._file)) is not None:
            by_node[self._name] = own
        times = (at for each in by_node.values() for at in each.times)
        return min((at for at in times if now - at < self._duration), default=math.inf)

    async def _read_own(self) -> _Holds:
        if self._file is None:
            return await self._read_stored()
        return await self._jobs.run(_read_file, self._file) or _Holds()

    async def _write_own(self, holds: _Holds) -> None:
        if self._file is None:
            await self._write_stored(holds)
        else:
            await self._jobs.run(write_beside_data, self._file, holds)

    async def _read_stored(self) -> _Holds:
        stored = await _HOLDS.read(self._store, self._name)
        return _Holds() if stored is None else stored.value

    async def _write_stored(self, holds: _Holds) -> None:
        writes = _HOLDS.put(self._name, holds)
        await self._store.apply(WriteRecords(at=self._now(), lock="bucket holds", writes=writes))


def _read_file(path: Path) -> _Holds | None:
    """Return ``None`` for a missing or unreadable file, so that a failed disk releases nothing."""
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        return msgspec.json.decode(path.read_bytes(), type=_Holds)
    return None


class HoldPublisher(PeriodicService):
    """The job that publishes a new hold long before any garbage of its time is due."""

    def __init__(self, context: StorageContext, holds: BucketHolds) -> None:
        async def publish() -> None:
            try:
                await holds.publish()
            except MetadataUnavailable:
                raise RunSkipped from None  # the store logs its own outages

        seconds = min(max(context.settings.garbage_delay_seconds / 4, 1), 60)
        super().__init__(new_job(context, "janitor", "bucket_holds", "janitor_failed", publish, seconds))
