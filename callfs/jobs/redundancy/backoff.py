"""The reconciler's memory of failed files and locations, which keeps it from repeating useless work."""

from collections.abc import Collection
from dataclasses import dataclass

from callfs.storage.context import microseconds

INITIAL_SECONDS = 5.0
MAX_SECONDS = 600.0
_MAX_ENTRIES = 10_000


@dataclass(frozen=True)
class Failed:
    """
    The failures of one file or location so far.

    :param group: the prefix of the file's group in the layout index.
    """

    attempts: int
    next_try_at: int
    reason: str
    group: str = ""


class Backoff:
    """
    Exponential backoff for each of a limited number of keys.

    :ivar failed: the entries, least recently failed first.
    """

    def __init__(self) -> None:
        self.failed: dict[str, Failed] = {}

    def is_waiting(self, key: str, now: int) -> bool:
        """Return whether it is too early to try ``key`` again."""
        return key in self.failed and now < self.failed[key].next_try_at

    def record(self, key: str, now: int, reason: str, group: str = "") -> Failed:
        """Record a failure. Concurrent attempts that fail together count once."""
        if self.is_waiting(key, now):
            return self.failed[key]
        attempts = self.failed.pop(key).attempts if key in self.failed else 0
        delay = min(INITIAL_SECONDS * 2.0 ** min(attempts, 16), MAX_SECONDS)
        entry = self.failed[key] = Failed(attempts + 1, now + microseconds(delay), reason, group)
        if len(self.failed) > _MAX_ENTRIES:
            del self.failed[next(iter(self.failed))]
        return entry

    def clear(self, key: str) -> None:
        """Record a success."""
        self.failed.pop(key, None)

    def expire(self) -> None:
        """Allow every key to be tried again now."""
        self.failed = {key: Failed(each.attempts, 0, each.reason, each.group) for key, each in self.failed.items()}

    def keep_groups(self, groups: Collection[str]) -> None:
        """Forget the files whose group needs no work any more."""
        self.failed = {key: each for key, each in self.failed.items() if each.group in groups}
