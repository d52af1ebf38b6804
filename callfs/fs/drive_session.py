"""
The session of a WebDAV client, with which the level ``append`` can complete an upload.

A network drive creates an empty file, locks it, fills it, sets its properties and unlocks it. Each request after
the first is a step of a delivery; see :mod:`callfs.fs.deliveries`. A lock on the empty file prolongs the delivery,
because a drive sends the content only when the program has closed the file.
"""

from msgspec.structs import replace

from callfs.errors import PermissionDenied
from callfs.fs import write_locks
from callfs.fs.deliveries import FILE_SECONDS, Deliveries, Step
from callfs.fs.session import Session
from callfs.fs.write.spec import Source, WriteSpec
from callfs.fs.write.vacated import inherited_spelling
from callfs.metadata.commands import AttributeChanges, Locked, Written
from callfs.model import NO_PRECONDITIONS, Inode, Level, Preconditions
from callfs.sharing import Intent


class DriveSession(Session, frozen=True):
    """A session whose requests begin and continue deliveries."""

    async def save(self, path: str, spec: WriteSpec, source: Source) -> Written:
        """Write a file, or fill the empty one that this key has just created."""
        if not await self._needs_delivery(path):
            return await super().save(path, spec, source)
        # A refused write cannot be repeated with the stamp, because it may have consumed the body.
        conditions = replace(spec.preconditions, delivery=await self._stamp(path, Step.FILL))
        written = await super().save(path, replace(spec, preconditions=conditions), source)
        if written.created or conditions.delivery is not None:
            await Deliveries(self._context).note(self.principal, written.inode)
        return written

    async def spelling_of_new(self, path: str, parent: Inode) -> str:
        """Return the path for a new entry, so that a save in another Unicode form does not rename its file."""
        return await inherited_spelling(self._context, self.principal, path, parent.id)

    async def create_placeholder(self, path: str, spec: WriteSpec) -> Inode:
        """Create an empty file in order to lock it."""
        return (await self.save(path, spec, Source(b"", 0))).inode

    async def remove_placeholder(self, file: Inode, lock_tokens: tuple[str, ...]) -> None:
        """Remove a placeholder that could not be locked, unless someone else has written to it or locked it."""
        assert file.etag is not None
        stamp = await self._stamp(file.path, Step.FILL)
        unchanged = Preconditions(if_match=(file.etag,), lock_tokens=lock_tokens, delivery=stamp)
        await self.remove(file.path, preconditions=unchanged, is_scratch=True, is_save=True)

    async def create_directory(
        self,
        path: str,
        preconditions: Preconditions = NO_PRECONDITIONS,
        mode: int | None = None,
        readers: Intent | None = None,
    ) -> Written:
        """Create a directory, whose properties the client may set next."""
        written = await super().create_directory(path, preconditions, mode, readers)
        if written.created and await self._needs_delivery(path):
            await Deliveries(self._context).note(self.principal, written.inode)
        return written

    async def set_properties(self, path: str, changes: AttributeChanges, preconditions: Preconditions) -> None:
        """Set the modification time and the WebDAV properties of an entry."""
        await Deliveries(self._context).attempt(
            self.principal,
            path,
            Step.SET_TIME,
            lambda stamp: self.set_attributes(path, changes, replace(preconditions, delivery=stamp)),
        )

    async def lock(
        self, path: str, seconds: float, *, exclusive: bool = True, deep: bool = False, owner: str = ""
    ) -> Locked:
        """Lock an entry that the principal may change, or a file that this key is delivering."""
        try:
            return await super().lock(path, seconds, exclusive=exclusive, deep=deep, owner=owner)
        except PermissionDenied:
            if (stamp := await self._stamp(path, Step.LOCK)) is None:
                raise
        locked = await write_locks.lock_path(
            self._context, self.principal, path, seconds, exclusive, deep, owner, stamp
        )
        await self._prolong(locked, seconds)
        return locked

    async def refresh_lock(self, path: str, tokens: tuple[str, ...], seconds: float) -> Locked:
        """Extend a lock, and the delivery for which it was taken."""
        locked = await super().refresh_lock(path, tokens, seconds)
        await self._prolong(locked, seconds)
        return locked

    async def _prolong(self, locked: Locked, seconds: float) -> None:
        if locked.lock.delivered_by is not None and await self._stamp(locked.inode.path, Step.FILL):
            await Deliveries(self._context).note(self.principal, locked.inode, seconds + FILE_SECONDS)

    async def _needs_delivery(self, path: str) -> bool:
        """Return whether the principal cannot change the entry at a path, or a new one there."""
        if self.principal.is_admin:
            return False
        access = await self.access(path)
        if access.inode.path == path:
            return access.level < Level.WRITE
        return not access.may_change_new(path)

    async def _stamp(self, path: str, step: Step) -> str | None:
        return await Deliveries(self._context).stamp_for(self.principal, path, step)
