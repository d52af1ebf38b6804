"""
The multipart uploads as the rest of CallFS sees them: listed, limited and removed like resumable uploads.

Uploads are indexed by bucket, so listing a user's uploads reads all records. Creating and continuing an upload use
:mod:`callfs.fs.usage.open_uploads` instead.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from callfs import paths
from callfs.errors import NotFound
from callfs.fs.context import FileContext
from callfs.metadata.buckets.multipart import (
    AbortUpload,
    is_own,
    is_resumable,
    key_of,
    no_such_upload,
    state_of,
    upload_path,
)
from callfs.metadata.history.items import UPLOADS, Kind, retained_of
from callfs.metadata.quotas import quotas_along
from callfs.model import ROOT_INODE_ID, Inode, Principal


class OpenUpload(NamedTuple):
    """
    An unfinished multipart upload.

    :param path: the present path of its object, or ``None`` if its bucket is gone.
    :param item: the directory of its parts.
    """

    path: str | None
    item: Inode

    @property
    def id(self) -> str:
        """The upload ID."""
        return paths.name(self.item.path)

    @property
    def size(self) -> int:
        """The total size of its parts."""
        return state_of(self.item).parts.bytes

    @property
    def expires_at(self) -> int:
        """When it expires unless another part arrives."""
        return retained_of(self.item).expires_at

    def is_open_to(self, principal: Principal) -> bool:
        """Return whether it is the principal's own. A token has no S3 uploads."""
        return principal.token is None and is_own(principal, self.item, self.path or retained_of(self.item).path)


class UnfinishedMultipart:
    """The queries and removals that are not tied to one object."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def scan(self, bucket_id: str = "", user: str | None = None) -> AsyncIterator[OpenUpload]:
        """Yield all uploads, or a user's, or those that may be for a bucket. No permissions are checked."""
        buckets: dict[str, str | None] = {}
        for prefix in (bucket_id, f"{ROOT_INODE_ID}/") if bucket_id else ("",):
            async for record in UPLOADS.read_all(self._context.metadata, prefix):
                if user in (None, record.value.owner):
                    yield await self._locate(record.value, buckets)

    async def _locate(self, item: Inode, buckets: dict[str, str | None]) -> OpenUpload:
        retained = retained_of(item)
        return OpenUpload(await self._present_path(retained.ancestor_ids[0], retained.path, buckets), item)

    async def _present_path(self, bucket_id: str, path: str, buckets: dict[str, str | None]) -> str | None:
        """:param buckets: a cache of the path of each bucket by its ID."""
        if bucket_id == ROOT_INODE_ID:
            return path
        if bucket_id not in buckets:
            found = await self._context.metadata.get_by_id(bucket_id)
            is_bucket = found is not None and paths.is_reachable(found.path) and paths.depth(found.path) == 1
            buckets[bucket_id] = found.path if found is not None and is_bucket else None
        bucket = buckets[bucket_id]
        return bucket and f"{bucket}/{key_of(path)}"

    async def list(self, principal: Principal, of_everyone: bool = False) -> Sequence[OpenUpload]:
        """Return the principal's S3 uploads, oldest first. For an administrator, ``of_everyone`` adds the rest."""
        of_everyone &= principal.is_admin
        uploads = self.scan(user=None if of_everyone else principal.user)
        found = [each async for each in uploads if of_everyone or each.is_open_to(principal)]
        return sorted((each for each in found if not is_resumable(each.item)), key=lambda each: each.id)

    async def reserved(self, path: str, chain: Sequence[Inode], upload_id: str) -> Sequence[tuple[str, int]]:
        """Return the paths and sizes of the other uploads that may count against the quotas along a path."""
        limited = [part[-1] for part, _ in quotas_along(chain, path)]
        if not limited:
            return ()
        is_global = any(each.path == paths.ROOT for each in limited)
        found, buckets = [], dict[str, str | None]()
        for each in await self._context.usage.uploads.within(self._context.metadata, limited[0].path):
            may_count = is_global or each.is_shared or (len(chain) > 1 and each.bucket_id == chain[1].id)
            if may_count and each.parts.bytes and each.id != upload_id:
                other = await self._present_path(each.bucket_id, each.path, buckets)
                if other is not None and any(paths.is_within(other, directory.path) for directory in limited):
                    found.append((other, each.parts.bytes))
        return found

    async def remove(self, principal: Principal, upload_id: str) -> None:
        """
        Remove an S3 upload of the principal's. An administrator can remove any.

        :raises callfs.errors.NotFound: there is no such upload.
        """
        item = await self._context.metadata.get(upload_path(upload_id))
        if item is None or retained_of(item).kind is not Kind.UPLOAD or is_resumable(item):
            raise no_such_upload()
        if not principal.is_admin and not (await self._locate(item, {})).is_open_to(principal):
            raise no_such_upload()
        await self.abort(upload_id)

    async def remove_of_user(self, user: str) -> None:
        """Remove the uploads of a user who no longer exists."""
        async for upload in self.scan(user=user):
            with suppress(NotFound):
                await self.abort(upload.id)

    async def remove_orphans(self) -> None:
        """Remove the uploads whose bucket has been deleted, replaced, or moved into another directory."""
        async for upload in self.scan():
            if upload.path is None:
                with suppress(NotFound):
                    await self.abort(upload.id)

    async def abort(self, upload_id: str) -> None:
        """Remove any upload, or raise :class:`callfs.errors.NotFound`. No permissions are checked."""
        context = self._context
        await context.metadata.apply(AbortUpload(at=context.now(), principal=None, path="", upload_id=upload_id))
        context.on_garbage_queued()
