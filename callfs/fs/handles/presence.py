"""
Tracks whether a session's client is still there; see :mod:`callfs.fs.write.ordering`.

A session handles the requests that have arrived even after its client has left. If one of them stalls, the client
can reconnect and write the same file again before the rest are handled.
"""

from callfs.errors import ServerBusy
from callfs.fs.context import FileContext
from callfs.fs.write.ordering import is_superseded
from callfs.model import Inode


class Presence:
    """
    The last sign of a session's client.

    :ivar has_left: set by the front end when the client's input has ended.
    :ivar input_at: the time of its last input, at which the session's pending requests count as having begun.
    """

    def __init__(self, context: FileContext) -> None:
        self.has_left = False
        self._context = context
        self.input_at = context.now()

    def note_input(self) -> None:
        """Record that data has arrived from the client."""
        self.input_at = self._context.now()

    async def check(self, path: str, current: Inode | None) -> tuple[str, ...] | None:
        """
        Refuse a change by a client that has left, if its path has been changed since.

        :param current: the entry that is at the path now.
        :return: the entity tags that the change must require, because it may yet wait for a lock.
        """
        if not self.has_left:
            return None
        if await is_superseded(self._context, path, current, self.input_at):
            raise ServerBusy(f"{path} was changed while the request was waiting; send it again")
        return None if current is None or current.etag is None else (current.etag,)
