"""The stored progress of jobs on shared state, from which the next holder of the maintenance lease continues."""

from collections.abc import Callable
from contextlib import suppress

from callfs.errors import InsufficientStorage, ServiceUnavailable
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.storage.context import microseconds


class StoredProgress[V]:
    """
    The record of one job. The last writer wins, which at worst repeats some work.

    A full store refuses the record. It is then kept in memory.
    """

    def __init__(self, metadata: IMetadataStore, now: Callable[[], int], name: str, value_type: type[V]) -> None:
        self._metadata = metadata
        self._now = now
        self._name = name
        self._kind = RecordKind("job/progress", value_type)
        self._unsaved: V | None = None

    async def load(self) -> V | None:
        """Return the value, or ``None`` if there is none yet."""
        if self._unsaved is not None:
            return self._unsaved
        stored = await self._kind.read(self._metadata, self._name)
        return None if stored is None else stored.value

    async def save(self, value: V) -> None:
        """Replace the value."""
        self._unsaved, writes = None, self._kind.put(self._name, value)
        with suppress(InsufficientStorage, ServiceUnavailable):
            await self._metadata.apply(WriteRecords(at=self._now(), lock=f"progress {self._name}", writes=writes))
            return
        self._unsaved = value


def has_elapsed(seconds: float, since_at: int, now: int) -> bool:
    """Return whether an interval is over. A tick may be early, and a wrong clock may have set the start."""
    return abs(now - since_at) >= microseconds(0.99 * seconds)
