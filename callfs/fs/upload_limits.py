"""
The parties that limits on uploads apply to, and the limit on the number of unfinished uploads.

The uploads of tokens count by ``sub``, apart from their user's own. One customer of an application therefore cannot
block the others, or its back end.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from callfs.model import Principal

MAX_UPLOADS_PER_SUB = 100


class Uploader(NamedTuple):
    """
    The party whose uploads count against one limit.

    :param sub: see :attr:`callfs.fs.uploads.plan.UploadPlan.sub`.
    """

    user: str
    sub: str | None

    @classmethod
    def of(cls, principal: Principal) -> Uploader:
        """Return the party that a request belongs to."""
        return cls(principal.user, None if principal.token is None else principal.token.sub)

    def limit(self, per_user: int) -> int:
        """Return the maximum number of its uploads."""
        return MAX_UPLOADS_PER_SUB if self.sub else per_user


class UploadCounts:
    """A number of uploads for each party. A party without any takes no memory."""

    def __init__(self) -> None:
        self._counts = Counter[Uploader]()

    def of(self, uploader: Uploader) -> int:
        """Return a party's count."""
        return self._counts[uploader]

    def add(self, uploader: Uploader, change: int = 1) -> None:
        """Change a party's count."""
        self._counts[uploader] += change
        if not self._counts[uploader]:
            del self._counts[uploader]

    @contextmanager
    def including(self, uploader: Uploader) -> Iterator[int]:
        """Count an upload while it is being created, and yield the new count."""
        self.add(uploader)
        try:
            yield self.of(uploader)
        finally:
            self.add(uploader, -1)
