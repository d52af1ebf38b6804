"""
Tracks whether a session's client is still there; see :mod:`callfs.fs.write.ordering`.

A session handles the requests that have arrived even after its client has left. If one of them stalls, the client
can reconnect and write the same file again before the rest are handled.
"""

from __future__ import annotations

from collections.abc import Callable

from callfs.errors import ServerBusy
from callfs.fs.write.ordering import Departure
from callfs.model import Inode


class Presence:
    """
    The last sign of a session's client.

    :ivar has_left: set by the front end when the client's input has ended.
    """

    def __init__(self, now: Callable[[], int]) -> None:
        self.has_left = False
        self._now = now
        self._input_at = now()
        self._own_ids: set[str | None] = set()
        """The content that the session has published since its last input, which the window bounds."""

    def note_input(self) -> None:
        """Record that data has arrived from the client."""
        self._input_at = self._now()
        self._own_ids.clear()

    def note_published(self, file: Inode) -> None:
        """Record content of the session itself, which its further requests may change."""
        self._own_ids.add(file.content_id)

    def departure(self) -> Departure | None:
        """Return the client's departure, if it has left."""
        return Departure(self._input_at, self._own_ids) if self.has_left else None

    def check_may_change(self, *inodes: Inode | None) -> None:
        """Refuse a request of a client that has left, if one of its files has been written since."""
        if (departure := self.departure()) is None:
            return
        for inode in inodes:
            if inode is not None and departure.precedes(inode, self._now()):
                raise ServerBusy(f"{inode.path} was replaced while the request was waiting; send it again")
