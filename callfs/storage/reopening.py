"""Decides whether a reader may close an object or shard that it will have to open again."""

from contextlib import suppress

from callfs.errors import CallFSError
from callfs.model import BlobRef
from callfs.storage.context import StorageContext

MAX_PAUSE_SECONDS = 900.0
"""The longest pause that has to be survived. With the default ``write_timeout``, a pause ends after 630 seconds."""


class Reopening:
    """
    The time for which the objects and shards of a blob are certain to exist.

    They are kept for ``garbage_delay`` after their file has let go of them. A long download therefore looks the
    file up again now and then.

    :param blob: content that a file has just been found to reference.
    """

    def __init__(self, context: StorageContext, blob: BlobRef) -> None:
        self._context = context
        self._blob = blob
        self._referenced_at = self._looked_up_at = context.clock.seconds()

    def is_safe(self) -> bool:
        """Return whether the content can still be opened after a pause that starts now."""
        context = self._context
        now, safe_seconds = context.clock.seconds(), context.settings.garbage_delay_seconds - MAX_PAUSE_SECONDS
        if 0 < safe_seconds < 2 * (now - self._looked_up_at):
            self._looked_up_at = now
            context.background.run(self._look_up(now))
        return now - self._referenced_at < safe_seconds

    async def _look_up(self, now: float) -> None:
        with suppress(CallFSError):  # the download then keeps its content open
            inode = await self._context.metadata.get_by_blob(self._blob.id)
            if inode is not None and inode.blob == self._blob:
                self._referenced_at = now
