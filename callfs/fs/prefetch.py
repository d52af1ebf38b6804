"""Runs the pure functions of the metadata layer outside a transaction, on facts that are read on demand."""

from collections.abc import Callable, Sequence
from typing import Any, cast

from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import Row
from callfs.model import Inode


class _NotPrefetched(Exception):
    """A function needs a fact that has not been read. The arguments are the store's method and its arguments."""


class Prefetched:
    """A cache of facts. They are not one consistent view, and are never read again until :meth:`forget`."""

    may_rewind = False
    """It changes only effects, which are never applied here."""

    def __init__(self, metadata: IMetadataStore) -> None:
        self._metadata = metadata
        self._facts: dict[tuple[Any, ...], Any] = {}

    def inode(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID."""
        return cast(Inode | None, self._fact("get_by_id", inode_id))

    def chain(self, path: str) -> Sequence[Inode]:
        """Return the existing inodes along a path, root first."""
        return cast(Sequence[Inode], self._fact("get_chain", path))

    def records(self, start: str, end: str, limit: int) -> Sequence[Row]:
        """Return the first records of a range."""
        return cast(Sequence[Row], self._fact("records", start, end, limit))

    def lock(self, path: str) -> None:
        """Do nothing, because no effects are applied."""

    def add_chain(self, path: str, chain: Sequence[Inode]) -> None:
        """Supply the inodes along a path, which saves a restart."""
        self._facts["get_chain", path] = chain

    def has_chain(self, path: str) -> bool:
        """Return whether the inodes along a path have been read or supplied."""
        return ("get_chain", path) in self._facts

    def _fact(self, *query: Any) -> Any:
        if query not in self._facts:
            raise _NotPrefetched(*query)
        return self._facts[query]

    async def run[R](self, function: Callable[[], R]) -> R:
        """Call a function that uses these facts. It is restarted whenever it needs one that has not been read."""
        while True:
            try:
                return function()
            except _NotPrefetched as missing:
                method, *arguments = missing.args
                self._facts[missing.args] = await getattr(self._metadata, method)(*arguments)

    @property
    def count(self) -> int:
        """The number of cached facts."""
        return len(self._facts)

    def forget(self) -> None:
        """Empty the cache."""
        self._facts.clear()
