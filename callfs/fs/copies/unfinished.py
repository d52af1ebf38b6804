"""Temporary directories in which copies are assembled. A failed copy is removed with its directory."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from twisted.internet.task import LoopingCall

from callfs import paths
from callfs.errors import CallFSError, FileNotFound, ServiceUnavailable
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.metadata.commands import AttributeChanges, NoteCopy
from callfs.model import Preconditions, Principal
from callfs.runtime import requesters
from callfs.runtime.deferreds import returns_deferred, uninterrupted
from callfs.storage.context import microseconds

LEASE_SECONDS = 600.0
"""Time without a lease renewal after which a copy counts as abandoned."""
RENEWAL_INTERVAL_SECONDS = 60.0

_PREFIX = ".copy-"
_NAME = re.compile(re.escape(_PREFIX) + r"[0-9a-f]{16}")
_PRIVATE_MODE = 0o700


def has_temporary_name(path: str) -> bool:
    """Return whether a directory still has its generated name. A user's directory may have the same prefix."""
    return _NAME.fullmatch(paths.name(path)) is not None


class CopyDirectory:
    """
    A temporary directory in which a copy is assembled.

    :ivar path: the directory's path, next to the destination of the copy.
    """

    def __init__(self, context: FileContext, path: str, inode_id: str) -> None:
        self.path = path
        self._context = context
        self.inode_id = inode_id

    async def check(self) -> None:
        """
        Check that the directory was not removed or replaced. Call this once the copy is complete.

        :raises callfs.errors.ServiceUnavailable: this node stalled for so long that another node removed the
            directory.
        """
        inode = await self._context.metadata.get(self.path)
        if inode is None or inode.id != self.inode_id:
            raise ServiceUnavailable("the copy was interrupted for too long; start it again")

    @returns_deferred
    async def renew(self) -> None:
        """Renew the lease. Failures are ignored, because the lease outlasts several renewals."""
        with suppress(CallFSError):
            await self.record_lease(self._context.now() + microseconds(LEASE_SECONDS))

    async def record_lease(self, ends_at: int) -> None:
        """Record the lease. See :class:`callfs.metadata.commands.NoteCopy`."""
        context = self._context
        await context.metadata.apply(NoteCopy(at=context.now(), inode_id=self.inode_id, ends_at=ends_at))


class UnfinishedCopies:
    """A factory of temporary directories for copies."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    @asynccontextmanager
    async def temporary_directory(
        self, principal: Principal, parent: str, preconditions: Preconditions
    ) -> AsyncIterator[CopyDirectory]:
        """
        Create a directory that other users cannot read, and remove whatever is at its path on exit.

        The lease is recorded before the directory is created and is renewed while this process runs. The janitor
        uses expired leases to find the directories of dead processes.

        :param preconditions: the client's lock tokens, and the directory that must contain the copy.
        """
        context = self._context
        inode_id = context.new_inode_id()
        directory = CopyDirectory(context, paths.join(parent, _PREFIX + context.token_bytes(8).hex()), inode_id)
        renewal = LoopingCall(directory.renew)
        renewal.clock = context.clock
        ended = renewal.start(RENEWAL_INTERVAL_SECONDS, now=False)

        async def create() -> None:
            await directory.record_lease(context.now() + microseconds(LEASE_SECONDS))
            await namespace.create_directory(context, principal, directory.path, preconditions, inode_id)
            private = AttributeChanges(mode=_PRIVATE_MODE)
            await namespace.set_attributes(context, principal, directory.path, private, preconditions)

        async def remove() -> None:
            requesters.detach()  # the client may have left
            renewal.stop()
            await ended
            # If the removal fails, the lease stays recorded and the janitor cleans up later.
            with suppress(CallFSError):
                # The directory has another path if one of its ancestors was moved.
                inode = await context.metadata.get_by_id(inode_id)
                is_left = inode and has_temporary_name(inode.path) and not paths.is_hidden(inode.path)
                # A lost lease must not prevent the cleanup.
                tokens = Preconditions(lock_tokens=(*preconditions.lock_tokens, *preconditions.leases))
                for path in {directory.path, inode.path if inode and is_left else directory.path}:
                    with suppress(FileNotFound):
                        await namespace.remove(context, principal, path, True, False, tokens, is_scratch=True)
                await directory.record_lease(0)

        try:
            # A canceled command is still applied, which must not happen after the removal.
            await uninterrupted(create())
            yield directory
        finally:
            await uninterrupted(remove())
