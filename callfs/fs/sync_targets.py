"""Reads, saves and deletes the progress of ``callfs sync`` into a directory."""

from msgspec import Struct

from callfs.errors import Conflict, NotADirectory, PreconditionFailed
from callfs.fs.access import access_to, checked
from callfs.fs.context import FileContext
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.policy import firm_keep
from callfs.metadata.records import SetRecord, Stored
from callfs.metadata.sync_targets import SYNC_TARGETS, SyncTarget
from callfs.model import Level, Principal
from callfs.paths import is_addressable
from callfs.permissions import Access
from callfs.storage.context import MICROSECONDS, microseconds

MAX_TARGETS_PER_USER = 100


class SyncReport(Struct, frozen=True, kw_only=True):
    """
    The progress of a sync, as its process knows it. See :class:`callfs.metadata.sync_targets.SyncTarget`.

    :param lag_seconds: the time since the directory had all changes, if it is known. Unlike a timestamp, it does
        not depend on the clock of the process.
    :param has_hidden_excludes: whether the reader is not shown the patterns that exist. It is not saved.
    """

    session: str
    source: str
    store_id: str | None
    cursor: str
    checkpoint: str
    is_watching: bool
    lag_seconds: float | None
    problem: str
    needs_action: bool
    excludes: list[str] = []
    has_hidden_excludes: bool = False


class SyncTargets:
    """The records of the directories that are sync targets. Every method needs ``write`` on the directory."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def read(self, principal: Principal, path: str) -> SyncReport | None:
        """Return the last report. Only its own user gets the fields that can contain names."""
        _, stored = await self._find(principal, path)
        if stored is None:
            return None
        target, is_own = stored.value, stored.value.user == principal.user
        lag = None if target.current_at is None else max(0, self._context.now() - target.current_at) / MICROSECONDS
        return SyncReport(
            session=target.session,
            source=target.source,
            store_id=target.store_id,
            cursor=target.cursor,
            checkpoint=target.checkpoint if is_own else "",
            is_watching=target.is_watching,
            lag_seconds=lag,
            problem=target.problem if is_own else "",
            needs_action=target.needs_action,
            excludes=target.excludes if is_own else [],
            has_hidden_excludes=bool(target.excludes) and not is_own,
        )

    async def save(self, principal: Principal, path: str, report: SyncReport, take_over: bool) -> None:
        """
        Save a report.

        :param take_over: whether the report starts a session.
        :raises PreconditionFailed: the session has ended.
        :raises Conflict: the user has too many targets.
        """
        access, stored = await self._find(principal, path)
        old, now = None if stored is None else stored.value, self._context.now()
        if not take_over and (old is None or (old.user, old.session) != (principal.user, report.session)):
            raise PreconditionFailed(f"another sync has taken over {path}, or its state was deleted")
        if old is None or old.user != principal.user:
            await self._make_room(principal.user)
        if old is not None and not (old.is_watching and old.source == report.source):
            old = None  # its times say nothing about this sync
        current_at = None if old is None else old.current_at
        is_admin = principal.is_admin or principal.is_limited_admin
        target = SyncTarget(
            user=principal.user,
            session=report.session,
            source=report.source,
            store_id=report.store_id,
            cursor=report.cursor,
            checkpoint=report.checkpoint,
            is_watching=report.is_watching,
            is_monitored=is_admin or bool(firm_keep(access.whole_chain, now)),
            started_at=now if old is None else old.started_at,
            reported_at=now,
            current_at=current_at if report.lag_seconds is None else now - microseconds(report.lag_seconds),
            problem=report.problem,
            needs_action=report.needs_action,
            excludes=report.excludes,
        )
        await self._write(
            SYNC_TARGETS.create(access.inode.id, target) if stored is None else stored.replace(target)
        )

    async def forget(self, principal: Principal, path: str) -> None:
        """Delete the record of a directory, if it has one."""
        _, stored = await self._find(principal, path)
        if stored is not None:
            await self._write(stored.delete())

    async def _find(self, principal: Principal, path: str) -> tuple[Access, Stored[SyncTarget] | None]:
        access = await access_to(self._context.metadata, principal, path)
        directory = checked(access, path, Level.WRITE)
        if not directory.is_directory:
            raise NotADirectory(f"{path} is not a directory")
        return access, await SYNC_TARGETS.read(self._context.metadata, directory.id)

    async def _make_room(self, user: str) -> None:
        """Delete a user's records of directories that are gone, and refuse another record beyond the limit."""
        metadata, count = self._context.metadata, 0
        async for stored in SYNC_TARGETS.read_all(metadata):
            if stored.value.user == user:
                directory = await metadata.get_by_id(stored.name)
                if directory is None or not is_addressable(directory.path):
                    await self._write(stored.delete())
                else:
                    count += 1
        if count >= MAX_TARGETS_PER_USER:
            raise Conflict(
                f"{user} already syncs into {MAX_TARGETS_PER_USER} directories; end one with callfs sync --forget"
            )

    async def _write(self, write: SetRecord) -> None:
        await self._context.metadata.apply(WriteRecords(at=self._context.now(), lock="sync", writes=(write,)))
