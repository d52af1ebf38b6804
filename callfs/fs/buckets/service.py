"""Buckets, their settings, directory markers, and deletes that prune directories."""

from collections import defaultdict
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs import paths
from callfs.errors import (
    CallFSError,
    Conflict,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    NotADirectory,
    PermissionDenied,
    PreconditionFailed,
)
from callfs.fs import namespace
from callfs.fs.access import Waypoints, access_to, find_object, is_waypoint
from callfs.fs.buckets.keys import KeyListings
from callfs.fs.buckets.lifecycle import Lifecycles
from callfs.fs.buckets.multipart import MultipartUploads
from callfs.fs.buckets.summary import BucketPolicy, bucket_policy
from callfs.fs.buckets.versions import Versions
from callfs.fs.context import FileContext
from callfs.fs.listing import open_listing
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.fs.read import Admit, open_with_retry
from callfs.fs.types import OpenFile
from callfs.fs.write.encryption import encryption_unavailable
from callfs.grants import ANYONE, settings_of
from callfs.metadata.buckets.directories import (
    CreateBucket,
    DropDirectoryMarker,
    PruneDirectory,
    PutDirectoryMarker,
)
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, SetBucketSetting, record_name, setting_names
from callfs.metadata.buckets.times import object_time
from callfs.metadata.decisions.buckets.directories import is_prunable
from callfs.metadata.history.policy import SECOND
from callfs.model import IN_BUCKET, NO_PRECONDITIONS, Inode, Level, Preconditions, Principal
from callfs.permissions import Access, check_scope, may_read_entry
from callfs.runtime.deferreds import gather_all
from callfs.runtime.in_flight import map_in_order
from callfs.storage.placement.rules import backend_type

_CONCURRENT_PRUNES = 64


class Buckets:
    """
    The top-level directories as S3 buckets. As in Amazon S3, anyone can learn whether a bucket exists.

    :ivar keys: the listings.
    :ivar multipart: the multipart uploads.
    :ivar unfinished: the same uploads, by user.
    :ivar versions: the versions and their locks.
    :ivar lifecycles: the lifecycle rules.
    """

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self.keys = KeyListings(context)
        self.multipart = MultipartUploads(context)
        self.unfinished = UnfinishedMultipart(context)
        self.versions = Versions(context)
        self.lifecycles = Lifecycles(context)

    @property
    def context(self) -> FileContext:
        """The dependencies, for the jobs that maintain buckets."""
        return self._context

    def in_background[T](self, work: Coroutine[Deferred[Any], Any, T]) -> Deferred[T]:
        """Start work that continues if its caller is canceled, and that a shutdown waits for."""
        return self._context.background.run(work)

    async def find(self, principal: Principal, path: str, level: Level = Level.NONE) -> Inode:
        """
        Return a bucket on which the principal has a level.

        :raises callfs.errors.FileNotFound: the bucket does not exist.
        :raises callfs.errors.PermissionDenied: the principal's level is lower.
        """
        access = await self._access(principal, path)
        if access.level_at(path) < level:
            raise _denied(access, level, path)
        return access.whole_chain[1]

    async def find_usable(self, principal: Principal, path: str) -> Inode:
        """Like :meth:`find`, for a principal who can read the bucket or a directory in it."""
        access = await self._access(principal, path)
        if not access.level_at(path) and not await is_waypoint(self._context.metadata, principal, path):
            raise _denied(access, Level.READ, path)
        return access.whole_chain[1]

    async def stat(self, principal: Principal, path: str) -> Inode:
        """Return the inode of an object or a directory. See :func:`callfs.fs.access.find_object`."""
        return (await find_object(self._context, principal, path, with_content=False)).inode

    async def open(self, principal: Principal, path: str, admit: Admit | None = None) -> OpenFile:
        """Open an object for a client. Raises the errors of :func:`callfs.fs.read.open_file`."""
        find = partial(find_object, self._context, principal, path, with_content=True)
        opened = await open_with_retry(self._context, find, admit, is_download=True)
        self._context.metrics.file_operation("read", backend_type(opened.inode))
        return opened

    async def check_missing(self, principal: Principal, path: str, level: Level) -> None:
        """
        Check that a principal may learn that a key is missing. Raises the errors of :meth:`find`.

        :param level: ``READ`` for a read, or ``WRITE`` for a change.
        """
        check_scope(principal, path)
        access = await self._access(principal, path)
        has_level = max(access.by_ownership, access.by_grants) >= level and principal.level >= level
        if not (has_level or (access.inode.is_directory and access.may_change_new(path))):
            raise _denied(access, level, path)

    async def _access(self, principal: Principal, path: str) -> Access:
        access = await access_to(self._context.metadata, principal, path)
        bucket_of(access.whole_chain, path)
        return access

    async def usable(self, principal: Principal, after: str) -> AsyncIterator[Inode]:
        """Yield the buckets for which :meth:`find_usable` succeeds, in order and starting after a name."""
        shared = None
        listing = await open_listing(self._context, principal, paths.ROOT, False, after=after)
        async for page in listing.pages():
            for inode in (entry for entry in page.entries if entry.is_directory):
                if may_read_entry(principal, inode):
                    yield inode
                    continue
                if shared is None:
                    shared = await Waypoints.of(self._context.metadata, principal)
                if await shared.get(inode.path) is not None:
                    yield inode

    async def create(
        self, principal: Principal, path: str, is_public: bool = False, ignores_acls: bool = False
    ) -> bool:
        """Create a bucket, and return whether it is new. Raises the error of :meth:`has_share_in`."""
        context = self._context
        command = CreateBucket(
            at=context.now(),
            principal=principal,
            path=path,
            inode_id=context.new_inode_id(),
            is_public=is_public,
            ignores_acls=ignores_acls,
        )
        try:
            await context.metadata.apply(command)
        except FileAlreadyExists:
            if await self.has_share_in(principal, path):
                return False
            raise Conflict(f"{path} is being created and deleted concurrently; retry") from None
        return True

    async def has_share_in(self, principal: Principal, path: str) -> bool:
        """
        Return whether a bucket exists, and belongs to the principal or is shared with them.

        :raises callfs.errors.FileAlreadyExists: the name is taken by anything else.
        """
        metadata = self._context.metadata
        access = await access_to(metadata, principal, path)
        bucket = access.whole_chain[-1]
        if bucket.path != path:
            return False
        if bucket.is_directory:
            if access.level_at(path):
                is_public = ANYONE in settings_of(bucket).grants
                if bucket.owner == principal.user or access.by_grants > (Level.READ if is_public else Level.NONE):
                    return True
            elif await is_waypoint(metadata, principal, path):
                return True
        raise FileAlreadyExists(f"the name {paths.name(path)} is taken", s3_code="BucketAlreadyExists")

    async def delete(self, principal: Principal, path: str) -> None:
        """Remove an empty bucket. Raises the errors of :class:`callfs.metadata.commands.Remove`."""
        await self.find(principal, path, Level.MANAGE)
        await namespace.remove(self._context, principal, path, False, True, NO_PRECONDITIONS)

    async def policy(self, path: str) -> BucketPolicy | None:
        """See :func:`callfs.fs.buckets.summary.bucket_policy`."""
        return await bucket_policy(self._context, path)

    async def setting(self, bucket: Inode, name: str) -> bytes | None:
        """Return a setting of a bucket, or ``None`` if it is not set. No permissions are checked."""
        if name not in setting_names(bucket):
            return None
        stored = await BUCKET_SETTINGS.read(self._context.metadata, record_name(name, bucket.id))
        return None if stored is None else stored.value

    async def set_setting(self, principal: Principal, path: str, name: str, value: bytes | None) -> None:
        """Apply :class:`callfs.metadata.buckets.settings.SetBucketSetting`."""
        command = SetBucketSetting(at=self._context.now(), principal=principal, path=path, name=name, value=value)
        await self._context.background.shield(self._context.metadata.apply(command))

    async def is_encrypting(self) -> bool:
        """Return whether all new content is encrypted, wherever it is placed."""
        return bool((await self._context.encryption()).on_disks)

    async def require_encryption(self) -> None:
        """Raise :class:`callfs.errors.BadRequest` unless :meth:`is_encrypting`."""
        if not await self.is_encrypting():
            raise encryption_unavailable()

    async def put_marker(
        self, principal: Principal, path: str, headers: dict[str, str], preconditions: Preconditions
    ) -> Inode:
        """Apply :class:`callfs.metadata.buckets.directories.PutDirectoryMarker`."""
        context, ids = self._context, self._context.new_ids(path)
        command = PutDirectoryMarker(
            at=context.now(),
            principal=principal,
            path=path,
            inode_id=ids[0],
            parent_ids=ids[1:],
            preconditions=preconditions,
            headers=headers,
        )
        return (await context.background.shield(context.metadata.apply(command))).inode

    async def delete_marker(self, principal: Principal, path: str, preconditions: Preconditions) -> None:
        """
        Remove a directory if it is empty, and otherwise make it implicit. Call :meth:`prune` afterwards.

        :raises callfs.errors.FileNotFound: there is no such directory.
        """
        context = self._context
        try:
            with suppress(DirectoryNotEmpty):
                await namespace.remove(context, principal, path, False, True, preconditions, is_scratch=True)
                return
            await context.metadata.apply(
                DropDirectoryMarker(at=context.now(), principal=principal, path=path, preconditions=preconditions)
            )
        except NotADirectory:
            raise FileNotFound(f"{path} is not a directory") from None

    async def expire_marker(self, principal: Principal, directory: Inode) -> None:
        """
        Make a listed directory implicit, so that :meth:`prune` removes it once it is empty.

        :raises callfs.errors.FileNotFound: it has been replaced, or its entries have changed.
        """
        unchanged = replace(IN_BUCKET, if_modified_at=object_time(directory) // SECOND * SECOND)
        command = DropDirectoryMarker(
            at=self._context.now(), principal=principal, path=directory.path, preconditions=unchanged
        )
        try:
            await self._context.background.shield(self._context.metadata.apply(command))
        except NotADirectory, PreconditionFailed:
            raise FileNotFound(f"the expired key {directory.path}/ has changed") from None

    async def prune(self, principal: Principal, *directories: str) -> None:
        """
        Remove the empty implicit directories at and above those that held deleted keys.

        This follows the delete's own command, so the last of several concurrent deletes sees the empty directory.
        The directories of one depth are pruned concurrently, which lets the store commit them together.
        """
        chains_by_depth: defaultdict[int, dict[str, Sequence[Inode]]] = defaultdict(dict)
        for chain in await map_in_order(directories, self._context.metadata.get_chain, _CONCURRENT_PRUNES):
            chains_by_depth[len(chain)][chain[-1].id] = chain
        while chains_by_depth:
            deepest = chains_by_depth.pop(max(chains_by_depth)).values()
            for chains in _in_groups([chain for chain in deepest if is_prunable(chain[-1])]):
                for chain in await self._prune_empty(principal, chains):
                    chains_by_depth[len(chain) - 1][chain[-2].id] = chain[:-1]

    async def _prune_empty(self, principal: Principal, chains: Sequence[Sequence[Inode]]) -> list[Sequence[Inode]]:
        """Prune the directories at the ends of chains, and return the chains of those that were removed."""
        metadata, at = self._context.metadata, self._context.now()
        occupied = await metadata.with_children([chain[-1].id for chain in chains])
        empty = [chain for chain in chains if chain[-1].id not in occupied]
        commands = [PruneDirectory(at=at, principal=principal, path=chain[-1].path) for chain in empty]
        return list(compress(empty, await gather_all([metadata.apply(command) for command in commands])))


def _in_groups[T](items: Sequence[T]) -> list[Sequence[T]]:
    return [items[start : start + _CONCURRENT_PRUNES] for start in range(0, len(items), _CONCURRENT_PRUNES)]


def _denied(access: Access, level: Level, path: str) -> CallFSError:
    if not access.principal.user:
        return PermissionDenied("this request needs a signature")
    return access.refusal(level, path, f"{access.principal.user} is not allowed to {level.label} {path}")
