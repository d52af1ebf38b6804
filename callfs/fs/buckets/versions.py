"""The operations on the versions of objects; see :mod:`callfs.metadata.buckets.versioning`."""

from collections.abc import Sequence
from functools import partial

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from callfs.errors import FileNotFound, PermissionDenied
from callfs.fs.buckets.pages import KeyPage, KeyRange, read_page
from callfs.fs.buckets.version_listing import Entry, newest_record, position_of_id, version_cursor
from callfs.fs.context import FileContext
from callfs.fs.namespace import apply_locked
from callfs.fs.prefetch import Prefetched
from callfs.fs.read import Admit, open_with_retry
from callfs.fs.types import OpenFile
from callfs.metadata.buckets.times import arrival_of, with_arrival
from callfs.metadata.buckets.versioning import (
    VERSIONS,
    DefaultRetention,
    Mode,
    Period,
    Version,
    access_as_live,
    access_to_noncurrent,
    lock_in,
    version_id_of,
)
from callfs.metadata.buckets.versions import Deleted, DeleteObject, SetVersionAttributes, SetVersioning
from callfs.metadata.history.items import index_name, left_at
from callfs.metadata.history.places import as_private_as_file
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.system_attributes import RETAINED, VERSION, with_attribute
from callfs.model import NO_PRECONDITIONS, Inode, Level, Preconditions, Principal
from callfs.permissions import Access, check_scope, may_read_entry
from callfs.runtime.clock import TOLERANCE
from callfs.storage.placement.rules import METADATA_ONLY, backend_type


class IsDeleteMarker(FileNotFound):
    """A version ID names a delete marker, which cannot be read."""

    def __init__(self, marker: Version) -> None:
        super().__init__("this version is a delete marker")
        self.marker = marker


def _access_to(principal: Principal, live: Sequence[Inode], found: Inode | Version) -> Access | None:
    """Return the access to a live file, a noncurrent one or a marker, unless it is hidden."""
    if isinstance(found, Version):
        return access_to_noncurrent(principal, live, found.as_inode(), found.at)
    if found is live[-1]:
        return access_as_live(principal, live, found)
    return access_to_noncurrent(principal, live, found, left_at(found))


class Versions:
    """The versions of the objects in all buckets. In an unversioned bucket, each file is the version ``null``."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def configure(
        self,
        principal: Principal,
        path: str,
        *,
        is_suspended: bool | None = None,
        has_lock: bool = False,
        default: DefaultRetention | None = None,
        managers_may_lock: bool = False,
    ) -> None:
        """Apply :class:`SetVersioning`."""
        command = SetVersioning(
            at=self._context.now(),
            principal=principal,
            path=path,
            is_suspended=is_suspended,
            has_lock=has_lock,
            default=default,
            managers_may_lock=managers_may_lock,
        )
        await self._context.background.shield(self._context.metadata.apply(command))

    async def find(self, principal: Principal, path: str, version_id: str) -> Inode:
        """
        Return a version that the principal may read, with its object's path and an explicit version ID.

        Its mode is private if that of its file is, so that a copy is private too.

        :raises callfs.errors.FileNotFound: there is none that the principal can see.
        :raises IsDeleteMarker: the version is a delete marker.
        :raises callfs.errors.PermissionDenied: the version or its file is private.
        """
        check_scope(principal, path)
        for _ in range(2):  # a version can be promoted between the lookups
            live = await self._context.metadata.get_chain(path)
            found = await self._look_up(live, path, version_id)
            if found is None or (access := _access_to(principal, live, found)) is None:
                continue
            inode = access.inode
            if access.level < Level.READ:
                raise access.refusal(Level.READ, path, f"this version of {path} is private to {inode.owner}")
            if isinstance(found, Version):
                raise IsDeleteMarker(found)
            if RETAINED in (inode.headers or ()):
                facts = Prefetched(self._context.metadata)
                guarded = await facts.run(partial(as_private_as_file, facts, inode))
                if not may_read_entry(principal, guarded):
                    raise PermissionDenied(f"{path} is private, and so are its versions")
                inode = replace(inode, mode=guarded.mode)
            else:
                inode = with_arrival(inode, arrival_of(live[:-1]))
            return with_attribute(inode, VERSION, version_id)
        raise FileNotFound(f"{path} has no version {version_id}")

    async def _look_up(self, live: Sequence[Inode], path: str, version_id: str) -> Inode | Version | None:
        """Return a live or noncurrent file, or a marker."""
        metadata, last = self._context.metadata, live[-1]
        if last.path == path and not last.is_directory and version_id_of(last) == version_id:
            return last
        position = await position_of_id(metadata, path, version_id)
        record = None if position is None else await VERSIONS.read(metadata, index_name(path, position))
        if record is None or record.value.file is None:
            return None if record is None else record.value
        item = await metadata.get(record.value.item_path)
        return None if item is None else replace(item, path=path)

    async def open(self, principal: Principal, path: str, version_id: str, admit: Admit | None = None) -> OpenFile:
        """Open a version. Raises the errors of :meth:`find` and :func:`callfs.fs.read.open_with_retry`."""

        async def find() -> StoredFile:
            return StoredFile(await self.find(principal, path, version_id))

        opened = await open_with_retry(self._context, find, admit, is_download=True)
        self._context.metrics.file_operation("read", backend_type(opened.inode))
        return opened

    async def newest_marker(self, principal: Principal, path: str) -> Version | None:
        """Return the delete marker that hides a missing file, if there is one that the principal can see."""
        newest = await newest_record(self._context.metadata, path)
        if newest is None or newest.file is not None:
            return None
        live = await self._context.metadata.get_chain(path)
        return None if _access_to(principal, live, newest) is None else newest

    async def page(
        self, principal: Principal, bucket: Inode, keys: KeyRange, after_id: str | None
    ) -> KeyPage[Entry]:
        """Return a page of versions. See :func:`callfs.fs.buckets.version_listing.version_cursor`."""
        return await read_page(await version_cursor(self._context, principal, bucket, keys, after_id), keys)

    async def delete(
        self,
        principal: Principal,
        path: str,
        version_id: str | None = None,
        preconditions: Preconditions = NO_PRECONDITIONS,
        *,
        bypass_governance: bool = False,
        unchanged: str | None = None,
        reached_at: int | None = None,
    ) -> Deleted:
        """Apply :class:`DeleteObject`. The caller prunes the directories that this empties."""
        context = self._context
        current = await context.metadata.get(path)
        period = None if version_id is None else await self._period_in_doubt(path, version_id)
        may_be_locked = period is not None and not (bypass_governance and period.mode is Mode.GOVERNANCE)

        def command(at: int) -> DeleteObject:
            return DeleteObject(
                # The earliest time makes the decision refuse. Otherwise it would shorten the time in the trash.
                at=context.earliest() if may_be_locked else at,
                began_at=context.began_at(),
                principal=principal,
                path=path,
                parent_ids=() if version_id is None else context.parent_ids(path),
                garbage_not_before_at=context.garbage_not_before(at),
                version_id=version_id,
                preconditions=preconditions,
                bypass_governance=bypass_governance,
                unchanged=unchanged,
                reached_at=reached_at,
            )

        ordered = preconditions if version_id is None else None
        deleted = await context.background.shield(apply_locked(context, path, command, ordered=ordered))
        context.metrics.file_operation("delete", METADATA_ONLY if current is None else backend_type(current))
        return deleted

    async def _period_in_doubt(self, path: str, version_id: str) -> Period | None:
        """Return a version's retention period, if the time is in doubt and the period may not have ended."""
        context = self._context
        if context.now() - context.earliest() < TOLERANCE:
            return None
        for _ in range(2):  # a version can be promoted between the lookups
            found = await self._look_up(await context.metadata.get_chain(path), path, version_id)
            if isinstance(found, Inode):
                period = lock_in(found.headers).period
                return period if period is not None and period.until > context.earliest() else None
        return None

    async def change(
        self,
        principal: Principal,
        path: str,
        version_id: str | None,
        *,
        headers: dict[str, str] | None = None,
        period: Period | UnsetType | None = UNSET,
        legal_hold: bool | None = None,
        bypass_governance: bool = False,
    ) -> Inode:
        """Apply :class:`SetVersionAttributes`."""
        command = SetVersionAttributes(
            at=self._context.now() if period is UNSET else self._context.earliest(),
            principal=principal,
            path=path,
            version_id=version_id,
            headers=headers,
            period=period,
            legal_hold=legal_hold,
            bypass_governance=bypass_governance,
        )
        changed = await self._context.background.shield(self._context.metadata.apply(command))
        return changed if version_id is None else with_attribute(changed, VERSION, version_id)
