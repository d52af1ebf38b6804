"""
The multipart uploads as the rest of CallFS sees them: listed, limited and removed like resumable uploads.

The store indexes uploads by bucket and key. Questions about a user or a quota go to
:mod:`callfs.fs.usage.open_uploads`.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from callfs import paths
from callfs.errors import NotFound
from callfs.fs.context import FileContext
from callfs.fs.usage.open_uploads import UploadSummary
from callfs.metadata.buckets.multipart import (
    AbortUpload,
    is_own,
    is_resumable,
    key_of,
    no_such_upload,
    state_of,
    upload_path,
)
from callfs.metadata.history.items import UPLOADS, Kind, retained_of, upload_name
from callfs.metadata.quotas import NOTHING, Totals, quotas_along
from callfs.metadata.records import truncated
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


def upload_prefixes(path: str, bucket: Inode | None) -> list[str]:
    """
    Return the prefixes in :data:`UPLOADS` that cover the uploads at and below a path other than the root.

    :param bucket: the inode at the path's first level.
    """

    def of_key(bucket_id: str, key: str) -> list[str]:
        exact, below = upload_name(bucket_id, key), f"{bucket_id}/{truncated(key + '/')}"
        return [below] if exact.startswith(below) else [exact, below]  # a long key is truncated

    prefixes = of_key(ROOT_INODE_ID, path[1:])
    if bucket is not None:
        prefixes += [f"{bucket.id}/"] if bucket.path == path else of_key(bucket.id, key_of(path))
    return prefixes


def _received(upload: UploadSummary) -> Totals:
    return Totals(1, upload.parts.bytes) if upload.parts.bytes else NOTHING


class UnfinishedMultipart:
    """The queries and removals that are not tied to one object."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def scan(self, user: str | None = None) -> AsyncIterator[OpenUpload]:
        """Yield all uploads, or a user's. No permissions are checked."""
        buckets: dict[str, str | None] = {}
        async for record in UPLOADS.read_all(self._context.metadata):
            if user in (None, record.value.owner):
                yield await self._locate(record.value, buckets)

    async def within(self, path: str, chain: Sequence[Inode]) -> AsyncIterator[OpenUpload]:
        """Yield the uploads at and below a path, given the inodes along it. No permissions are checked."""
        buckets: dict[str, str | None] = {}
        for prefix in [""] if path == paths.ROOT else upload_prefixes(path, chain[1] if len(chain) > 1 else None):
            async for record in UPLOADS.read_all(self._context.metadata, prefix):
                upload = await self._locate(record.value, buckets)
                if upload.path is not None and paths.is_within(upload.path, path):
                    yield upload

    async def _locate(self, item: Inode, buckets: dict[str, str | None]) -> OpenUpload:
        retained = retained_of(item)
        return OpenUpload(await self._present_path(retained.ancestor_ids[0], retained.path, buckets), item)

    async def _present_path(self, bucket_id: str, path: str, buckets: dict[str, str | None]) -> str | None:
        """:param buckets: a cache of the path of each bucket by its ID."""
        if bucket_id == ROOT_INODE_ID:
            return path
        if bucket_id not in buckets:
            buckets[bucket_id] = await self._bucket_path(bucket_id)
        bucket = buckets[bucket_id]
        return bucket and f"{bucket}/{key_of(path)}"

    async def _bucket_path(self, bucket_id: str) -> str | None:
        found = await self._context.metadata.get_by_id(bucket_id)
        is_bucket = found is not None and paths.is_reachable(found.path) and paths.depth(found.path) == 1
        return found.path if found is not None and is_bucket else None

    async def list(self, principal: Principal, of_everyone: bool = False) -> Sequence[OpenUpload]:
        """Return the principal's S3 uploads, oldest first. For an administrator, ``of_everyone`` adds the rest."""
        if of_everyone and principal.is_admin:
            found = [each async for each in self.scan()]
        else:
            buckets: dict[str, str | None] = {}
            items = await self._context.usage.uploads.sent_by(self._context.metadata, principal, is_shared=False)
            found = [each for item in items if (each := await self._locate(item, buckets)).is_open_to(principal)]
        return sorted((each for each in found if not is_resumable(each.item)), key=lambda each: each.id)

    async def reserved(self, path: str, chain: Sequence[Inode], upload_id: str) -> dict[str, Totals]:
        """Return the totals of the other uploads that have parts, for each directory with a quota along a path."""
        context, found = self._context, {}
        for part, _ in quotas_along(chain, path):
            directory = part[-1].path
            found[directory] = await context.usage.uploads.total(
                context.metadata, _received, directory, None, [upload_id]
            )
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

    async def remove_orphans(self) -> bool:
        """Remove the uploads whose bucket was deleted, replaced or moved into a directory. Return if any were."""
        uploads, orphans = await self._context.usage.uploads.in_buckets(self._context.metadata), []
        for bucket_id in uploads.top_levels():
            if await self._bucket_path(bucket_id) is None:
                orphans += uploads.within(f"/{bucket_id}")
        for upload in orphans:
            with suppress(NotFound):
                await self.abort(upload.id)
        return bool(orphans)

    async def abort(self, upload_id: str) -> None:
        """Remove any upload, or raise :class:`callfs.errors.NotFound`. No permissions are checked."""
        context = self._context
        await context.metadata.apply(AbortUpload(at=context.now(), principal=None, path="", upload_id=upload_id))
        context.on_garbage_queued()
