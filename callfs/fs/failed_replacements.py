"""
Keeps rclone from deleting a file that it has failed to replace.

After a failed upload over WebDAV or SFTP, rclone deletes what it takes for a partial file. Here that is the intact
previous content, with its links. The deletion may reach another node, so the failure is recorded in the store.
"""

from contextlib import suppress

from twisted.internet.defer import Deferred

from callfs.errors import CallFSError, Conflict
from callfs.fs.context import FileContext
from callfs.fs.session import Session
from callfs.metadata.commands import WriteRecords
from callfs.metadata.short_lived import FAILED_REPLACEMENTS, FailedReplacement
from callfs.metadata.upload_marks import content_stamp
from callfs.model import Inode, Level, Principal
from callfs.storage.context import microseconds

GUARD_SECONDS = 5


def is_rclone(software: str) -> bool:
    """Return whether a ``User-Agent`` or an SSH identification string is that of rclone."""
    return software.removeprefix("SSH-2.0-").startswith("rclone/")


class FailedReplacements:
    """The guard. Front ends use it only for rclone's requests."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    def note(self, principal: Principal, path: str) -> Deferred[None]:
        """Record a failed upload, even if its client has gone. Wait for this before reporting the failure."""
        return self._context.background.run(self._note(principal, path))

    async def _note(self, principal: Principal, path: str) -> None:
        context = self._context
        if principal.level < Level.WRITE:
            return
        with suppress(CallFSError):  # usually, there was no file to replace
            file = await Session(context, principal).stat_for_removal(path)
            name, at = _name(principal, file), context.now()
            writes = FAILED_REPLACEMENTS.put(name, FailedReplacement(at, content_stamp(file)))
            await context.metadata.apply(WriteRecords(at=at, lock=FAILED_REPLACEMENTS.prefix + name, writes=writes))

    async def check_removal(self, principal: Principal, path: str) -> None:
        """Raise :class:`Conflict` if the key has just failed to replace a path's content. rclone does not retry."""
        context = self._context
        file = await context.metadata.get(path)
        stored = None if file is None else await FAILED_REPLACEMENTS.read(context.metadata, _name(principal, file))
        if stored is None or stored.value.content != content_stamp(file):
            return
        if abs(context.now() - stored.value.at) < microseconds(GUARD_SECONDS):
            raise Conflict(
                f"{path} was not deleted, because the failed upload has left it intact; to delete it anyway, try "
                f"again in {GUARD_SECONDS} seconds"
            )


def _name(principal: Principal, file: Inode) -> str:
    return f"{file.id}/{principal.user}/{principal.key_id or ''}"
