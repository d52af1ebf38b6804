"""The dependencies of a session's open files, and the attributes that it sees."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from callfs.backends.interfaces import IScratchSpace
from callfs.fs.context import FileContext
from callfs.fs.deliveries import Deliveries, Step
from callfs.fs.handles.chmod import log_if_ignored
from callfs.fs.handles.presence import Presence
from callfs.fs.namespace import move
from callfs.fs.types import MoveRequest
from callfs.metadata.commands import AttributeChanges
from callfs.model import Inode, Preconditions, Principal
from callfs.runtime.deferreds import Signal, with_timeout
from callfs.sharing import Intent

_MAX_WAIT_SECONDS = 10.0

OnResult = Callable[[str, int, Exception | None], None]
"""
A function that is told the path and size of each file that was published, or the error for which it was not.

The error is a ``CancelledError`` if the session ended while the file was open.
"""


class Entry(msgspec.Struct, frozen=True):
    """The attributes of a file or directory, as one session sees them."""

    path: str
    is_directory: bool
    size: int
    mode: int
    mtime: int
    owner: str

    @classmethod
    def of(cls, inode: Inode) -> Entry:
        """Return the attributes of a stored inode."""
        return cls(inode.path, inode.is_directory, inode.size, inode.mode, inode.mtime, inode.owner)


@dataclass
class SessionContext:
    """
    A session's dependencies and limits.

    :param principal: the session's user, with their current permissions.
    :param max_size: the maximum size of a written file.
    :param keeping: the uploads of this process that are being put into the trash, by the names of their marks. Each
        signal fires when that has ended.
    """

    context: FileContext
    scratch: IScratchSpace
    principal: Principal
    max_size: int
    on_result: OnResult
    keeping: dict[str, Signal]
    deliveries: Deliveries
    presence: Presence

    async def wait_for_kept(self, name: str) -> None:
        """Wait briefly until an upload is in the trash, so that a client that reconnects need not start over."""
        if (kept := self.keeping.get(name)) is not None:
            with suppress(TimeoutError):
                await with_timeout(kept.wait(), _MAX_WAIT_SECONDS, self.context.clock, TimeoutError)

    async def set_attributes(
        self,
        path: str,
        changes: AttributeChanges,
        conditions: Preconditions,
        is_creation_mode: bool = False,
    ) -> Inode:
        """
        Set attributes of a stored entry.

        :param is_creation_mode: whether the mode completes the session's new entry. Any other keeps the readers.
        """

        async def change(stamp: str | None) -> Inode:
            request = MoveRequest(
                source=path,
                destination=path,
                attributes=changes,
                preconditions=replace(conditions, delivery=stamp),
                readers=Intent.KEEP if is_creation_mode else Intent.LOCAL,
                is_save=changes.mode is not None,
            )
            return (await move(self.context, self.principal, request)).inode

        step = Step.SET_TIME if changes.mode is None else Step.SET_MODE
        inode = await self.deliveries.attempt(self.principal, path, step, change)
        if changes.mode is not None:
            log_if_ignored(self.principal.user, path, changes.mode, inode.mode)
        return inode
