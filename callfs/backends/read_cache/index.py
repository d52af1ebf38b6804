"""
The eviction policy of the cache, which resembles 2Q.

A new file is on *probation* until it is read again, and is then *popular*. Files on probation are evicted first,
so a single pass over much content displaces only its own files. They always keep a tenth of the cache, in which new
content can prove itself. Content that is read again too late for that is recognized by its *ghost*: the hash of
its name, which outlives the file.
"""

from collections import OrderedDict

_PROBATION_SHARE = 10


class Index:
    """
    The files of a cache with their sizes. Every operation except :meth:`names` takes constant time.

    :ivar total_bytes: the sum of the sizes.
    """

    def __init__(self) -> None:
        self._probation: OrderedDict[str, int] = OrderedDict()  # oldest first
        self._popular: OrderedDict[str, int] = OrderedDict()  # least recently read first
        self._ghosts: OrderedDict[int, None] = OrderedDict()  # oldest first, and never more than there are files
        self._probation_bytes = 0
        self.total_bytes = 0

    def __len__(self) -> int:
        return len(self._probation) + len(self._popular)

    def __contains__(self, name: str) -> bool:
        return name in self._probation or name in self._popular

    def names(self) -> list[str]:
        """Return the names of all files."""
        return [*self._probation, *self._popular]

    def add(self, name: str, size: int) -> None:
        """Add a file on probation, or change the size of a known one."""
        queue = self._popular if name in self._popular else self._probation
        growth, queue[name] = size - queue.get(name, 0), size
        self.total_bytes += growth
        if queue is self._probation:
            self._probation_bytes += growth

    def was_evicted(self, name: str) -> bool:
        """Return whether a file has recently been evicted."""
        return hash(name) in self._ghosts

    def mark_read(self, name: str) -> None:
        """Record that a file has been read."""
        if name in self._popular:
            self._popular.move_to_end(name)

    def promote(self, name: str) -> bool:
        """Make a file on probation popular, and return whether it was on probation."""
        if name not in self._probation:
            return False
        self._popular[name] = self._probation[name]  # first, because other threads look for the name
        self._probation_bytes -= self._probation.pop(name)
        return True

    def victim(self) -> str:
        """Return the file to evict next. The index must not be empty."""
        has_share = self._probation_bytes * _PROBATION_SHARE >= self.total_bytes
        return next(iter(self._probation if has_share or not self._popular else self._popular))

    def remove(self, name: str, is_evicted: bool = False) -> None:
        """Remove a file, if it is known."""
        if is_evicted:
            self._ghosts[hash(name)] = None
        size = self._probation.pop(name, 0)
        self._probation_bytes -= size
        self.total_bytes -= size + self._popular.pop(name, 0)
        while len(self._ghosts) > len(self):
            self._ghosts.popitem(last=False)
