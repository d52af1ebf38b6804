"""
The leases of background jobs. None of them depends on a wall clock.

A lease is a record that its holder keeps changing. It has expired for another node once that node has seen the same
value for the lease's duration, by its own monotonic clock.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from twisted.internet.interfaces import IReactorTime

from callfs.errors import Conflict
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind, SetRecord, Stored


class LeaseWatch:
    """One node's view of the leases that others hold."""

    def __init__(self, clock: IReactorTime, seconds: float) -> None:
        self._clock = clock
        self._seconds = seconds
        self._first_seen: dict[tuple[str, bytes], float] = {}

    def expired[V](self, leases: Sequence[Stored[V]], read_seconds: float) -> list[Stored[V]]:
        """
        Return the leases that have expired, and forget all that are not in ``leases``.

        :param read_seconds: when their read began, so that a slow read does not count against the holder.
        """
        keys, seconds = [(each.key, each.data) for each in leases], self._clock.seconds()
        self._first_seen = seen = {key: self._first_seen.get(key, seconds) for key in keys}
        return [each for each in leases if read_seconds >= seen[each.key, each.data] + self._seconds]


class _Holder(msgspec.Struct, frozen=True):
    """The value of an exclusive lease. ``renewed_at`` only makes each renewal a different value."""

    holder: str
    renewed_at: int
    priority: int = 0
    message: bytes = b""


_HOLDERS = RecordKind("job", _Holder)


class Lease:
    """
    The right of one node to run a job. A node that finds its own ID in the record has restarted, and continues.

    :param name: the name of the record.
    :param lock: the lock that all writers of the record take.
    :ivar until_seconds: the time before which no other node of the same priority takes over.
    :ivar message: what the holder has passed to :meth:`hold`, as of the last read.
    """

    def __init__(
        self,
        metadata: IMetadataStore,
        instance_id: str,
        now: Callable[[], int],
        clock: IReactorTime,
        *,
        name: str,
        lock: str,
        seconds: float,
    ) -> None:
        self.until_seconds = clock.seconds()
        self.message = b""
        self._metadata = metadata
        self._instance_id = instance_id
        self._now = now
        self._clock = clock
        self._name = name
        self._lock = lock
        self._seconds = seconds
        self._watch = LeaseWatch(clock, seconds)

    @property
    def needs_renewal(self) -> bool:
        """Whether a third of the duration has passed since the last renewal."""
        return self._clock.seconds() >= self.until_seconds - 2 * self._seconds / 3

    async def hold(self, priority: int = 0, message: bytes = b"") -> bool:
        """
        Acquire or renew the lease if necessary, and return whether this node holds it.

        :param priority: a holder with a lower one is displaced at once, and notices that at its next renewal.
        """
        if not self.needs_renewal:
            return True
        started = self._clock.seconds()
        stored = await _HOLDERS.read(self._metadata, self._name)
        self.message = b"" if stored is None else stored.value.message
        must_wait = stored and stored.value.holder != self._instance_id and stored.value.priority >= priority
        if stored and must_wait and not self._watch.expired([stored], started):
            return False
        value = _Holder(self._instance_id, self._now(), priority, message)
        try:
            await self._write(_HOLDERS.create(self._name, value) if stored is None else stored.replace(value))
        except Conflict:
            return False
        self.until_seconds = started + self._seconds
        return self._clock.seconds() < self.until_seconds

    async def release(self) -> None:
        """Give up the lease, so that another node need not wait."""
        self.until_seconds = self._clock.seconds()
        stored = await _HOLDERS.read(self._metadata, self._name)
        if stored is not None and stored.value.holder == self._instance_id:
            with suppress(Conflict):
                await self._write(stored.delete())

    async def _write(self, change: SetRecord) -> None:
        await self._metadata.apply(WriteRecords(at=self._now(), lock=self._lock, writes=(change,)))
