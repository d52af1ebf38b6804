"""
The queue of the entries that will expire, in the order of their times.

It is stored, so that neither a restart nor another node has to walk the trees again. It is only a hint: a wrong
time makes the job look at an entry too early or too late, and never deletes it early.
"""

from collections.abc import Callable, Mapping, Sequence

from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, Stored, key_range

MAX_CHANGES = 150
"""The most entries for one :meth:`ExpiryQueue.change`. Each takes up to six writes."""

_BY_TIME = RecordKind("job/due", str)
"""The IDs of the entries, named ``<time in hex>/<ID>``."""
_BY_ID = RecordKind("job/due-at", int)
"""The time of each entry, by its ID."""

Writes = Sequence[SetRecord | DropRecords]


class ExpiryQueue:
    """The queue. It has each inode at most once, unless two nodes change it at the same time."""

    def __init__(self, metadata: IMetadataStore, now: Callable[[], int]) -> None:
        self._metadata = metadata
        self._now = now

    async def due(self, at: int | None, limit: int) -> list[Stored[str]]:
        """Return the first entries whose time has come at ``at``, or any if it is ``None``."""
        end = _BY_TIME.prefix + ("g" if at is None else f"{at + 1:016x}")
        return _BY_TIME.decode(await self._metadata.records(_BY_TIME.prefix, end, limit))

    async def change(self, times: Mapping[str, int | None], taken: Sequence[Stored[str]] = ()) -> None:
        """
        Queue, move or remove some entries.

        :param times: the new time for each inode ID, or ``None`` to remove it.
        :param taken: results of :meth:`due` that are among them.
        """
        ranges = [key_range(_BY_ID.prefix + inode_id) for inode_id in times]
        pages = await self._metadata.record_pages(ranges, 1) if ranges else ()
        old = {each.name: each.value for page in pages for each in _BY_ID.decode(page)}
        dropped, created = {each.key for each in taken}, list[SetRecord]()
        for inode_id, at in times.items():
            if inode_id in old:
                dropped |= {_BY_ID.prefix + inode_id, _BY_TIME.prefix + _name(old[inode_id], inode_id)}
            if at is not None:
                created += (_BY_ID.create(inode_id, at), _BY_TIME.create(_name(at, inode_id), inode_id))
        dropped |= {each.key for each in created}
        await self.write((*(DropRecords(*key_range(key)) for key in sorted(dropped)), *created))

    async def write(self, writes: Writes) -> None:
        """Change records of the job."""
        if writes:
            await self._metadata.apply(WriteRecords(at=self._now(), lock="expiry", writes=tuple(writes)))


def _name(at: int, inode_id: str) -> str:
    return f"{at:016x}/{inode_id}"
