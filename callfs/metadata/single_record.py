"""A record with a fixed name that several nodes change."""

from collections.abc import Callable
from dataclasses import dataclass

from callfs.errors import Conflict
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind

_MAX_ATTEMPTS = 20


@dataclass(frozen=True)
class SingleRecord[V]:
    """
    Access to one record.

    :param default: the value while the record does not exist.
    """

    kind: RecordKind[V]
    name: str
    default: V

    async def read(self, store: IMetadataStore) -> V:
        """Return the current value."""
        stored = await self.kind.read(store, self.name)
        return self.default if stored is None else stored.value

    async def change(self, store: IMetadataStore, at: int, change: Callable[[V], V]) -> V:
        """Change the value atomically, and return the result. An unchanged value is not written."""
        for _ in range(_MAX_ATTEMPTS):
            stored = await self.kind.read(store, self.name)
            old = self.default if stored is None else stored.value
            if (new := change(old)) == old:
                return new
            write = self.kind.create(self.name, new) if stored is None else stored.replace(new)
            try:
                await store.apply(WriteRecords(at=at, lock=self.name, writes=(write,)))
            except Conflict:
                continue
            return new
        raise Conflict(f"other nodes keep changing the store's {self.name}; try again")
