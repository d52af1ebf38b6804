"""
Notes the *source* of each file in the cache: the path of the stored file from which its content came.

An erasure then checks only the files whose source has changed; see :mod:`callfs.jobs.read_cache_sources`. A path is
kept as a *key*, which has a short hash for each of its first levels. The key of a directory is thus a prefix of all
keys below it. Paths that share a key only cause further checks.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Mapping
from hashlib import blake2s

_LEVEL_BYTES = 4
_MAX_LEVELS = 7
"""A key of up to 31 bytes takes 64 bytes of memory."""


def _key_of(path: str) -> bytes:
    names = [name for name in path.split("/", _MAX_LEVELS + 1)[: _MAX_LEVELS + 1] if name]
    return b"".join(blake2s(name.encode(), digest_size=_LEVEL_BYTES).digest() for name in names[:_MAX_LEVELS])


class Sources:
    """
    The sources of a cache's files. Each file either has a key or is in :attr:`unknown`.

    :ivar unknown: the files that are new, or whose source has changed.
    """

    def __init__(self) -> None:
        self.unknown: set[str] = set()
        self._keys: dict[str, bytes] = {}
        self._ordered: list[str] = []  # the names in _keys, by _order

    def add(self, name: str) -> None:
        """Add a file, unless it is known."""
        if name not in self._keys:
            self.unknown.add(name)

    def remove(self, name: str) -> None:
        """Remove a file, if it is known."""
        self.unknown.discard(name)
        if name in self._keys:
            del self._ordered[bisect_left(self._ordered, self._order(name), key=self._order)]
            del self._keys[name]

    def note(self, sources: Mapping[str, str]) -> None:
        """Set the sources of those files that are still unknown."""
        for name, path in sources.items():
            if name in self.unknown:
                self.unknown.remove(name)
                self._keys[name] = _key_of(path)
                insort(self._ordered, name, key=self._order)
        if len(self.unknown) <= len(sources):
            self.unknown = set(self.unknown)  # a set stays as large, and as slow to list, as it once was

    def forget(self, paths: Iterable[str]) -> None:
        """Make the files unknown whose sources are at or below some paths."""
        for prefix in map(_key_of, paths):
            start = end = bisect_left(self._ordered, prefix, key=self._keys.__getitem__)
            while end < len(self._ordered) and self._keys[name := self._ordered[end]].startswith(prefix):
                del self._keys[name]
                self.unknown.add(name)
                end += 1
            del self._ordered[start:end]

    def _order(self, name: str) -> tuple[bytes, str]:
        return self._keys[name], name
