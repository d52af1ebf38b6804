"""Checks that the user of an open file may still read it, and does not edit outdated content."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, MetadataUnavailable, PermissionDenied
from callfs.fs.handles.file import File, SessionState
from callfs.model import Inode
from callfs.permissions import Access

_PAUSE_SECONDS = 0.002
_BURST_SECONDS = 1.0
_OUTAGE_SECONDS = 10.0


class ReadAccess:
    """The check for one handle. It runs after every pause, and once a second while reads follow each other."""

    def __init__(self, state: SessionState, file: File) -> None:
        self._state = state
        self._file = file
        self._seconds = state.context.clock.seconds
        self._checked_at = self._read_at = self._suspended_until = self._seconds()

    async def check(self) -> None:
        """Raise :class:`PermissionDenied` if the access has ended. A download continues through an outage."""
        now, inode = self._seconds(), self._file.inode
        is_in_burst = now < self._read_at + _PAUSE_SECONDS and now < self._checked_at + _BURST_SECONDS
        if inode is None or is_in_burst or now < self._suspended_until:
            return
        try:
            chain = await self._chain(inode)
        except MetadataUnavailable:
            self._suspended_until = self._seconds() + _OUTAGE_SECONDS
            return
        access = Access.along(self._state.principal, chain)
        if not access.level_at(chain[-1].path):
            raise PermissionDenied(f"you are no longer allowed to read {self._file.path}")
        self._checked_at = now

    async def check_current(self) -> None:
        """
        Raise :class:`Conflict` if the file has no changes, and another client has replaced its content.

        A conflict at publication is too late: SQLite has then written a journal of old pages, which undoes the
        other client's commit. The handle cannot follow the file either, because a mount keeps its cached pages if
        the size and the time in whole seconds are the same.
        """
        file = self._file
        if file.inode is None or file.is_dirty or file.is_removed or self._seconds() < self._suspended_until:
            return
        try:
            current = await self._state.context.metadata.get_by_id(file.inode.id)
        except MetadataUnavailable:
            self._suspended_until = self._seconds() + _OUTAGE_SECONDS
            return
        if current is not None and current.content_id != file.inode.content_id:
            raise Conflict(f"another client has changed {file.path} while it was open; open it again")

    def note_read(self) -> None:
        """Record that a read has ended."""
        self._read_at = self._seconds()

    async def _chain(self, inode: Inode) -> Sequence[Inode]:
        """Return the chain to the file. One that was deleted or replaced is judged as if it were still in place."""
        metadata, path = self._state.context.metadata, self._file.path
        chain = await metadata.get_chain(path)
        if chain[-1].id == inode.id:
            return chain
        current = await metadata.get_by_id(inode.id)
        if current is not None and paths.is_reachable(current.path):
            path = current.path
        elif (parent := await metadata.get_by_id(self._file.parent_id)) and paths.is_reachable(parent.path):
            path = paths.join(parent.path, paths.name(path))
        return (*await metadata.get_chain(paths.parent(path)), replace(current or inode, path=path))
