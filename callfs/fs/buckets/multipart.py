"""
The operations on multipart uploads; see :mod:`callfs.metadata.buckets.multipart`.

Any node accepts any part. Completing an upload passes the parts through the ordinary write path, so the object is
ordinary content that follows its directory's storage policy.

Parts are stored as whole copies. One command publishes the file and removes the upload. The content ID derives from
the upload ID, so a repeated request finds its result.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial
from weakref import WeakValueDictionary

from msgspec.structs import replace

from callfs import paths
from callfs.errors import RateLimited
from callfs.fs.access import access_to
from callfs.fs.buckets.keys import check_listable
from callfs.fs.buckets.pages import KeyPage, KeyRange, read_page, storable_start
from callfs.fs.buckets.parts import Completion, MultipartUpload, PartPublisher, publish_joined
from callfs.fs.context import FileContext
from callfs.fs.leftovers import with_room
from callfs.fs.upload_limits import UploadCounts, Uploader
from callfs.fs.write.pipeline import Write
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.buckets.multipart import (
    MAX_PARTS,
    AbortUpload,
    BeginUpload,
    UploadState,
    check_may_continue,
    check_may_inspect,
    find_upload,
    key_of,
    may_inspect,
    part_name,
    part_number,
    upload_path,
)
from callfs.metadata.buckets.publishing import acl_request
from callfs.metadata.history.items import UPLOADS, retained_of, upload_name
from callfs.metadata.records import SEPARATOR, prefix_range, truncated
from callfs.metadata.system_attributes import PUBLIC
from callfs.model import Inode, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, Access, check_scope
from callfs.runtime.deferreds import Mutex
from callfs.storage.context import microseconds

MAX_OPEN_UPLOADS = 1000
"""Maximum number of unfinished multipart uploads per user."""

_PAGE_SIZE = 1000
_UPLOADS_PER_READ = 100


class MultipartUploads:
    """
    The multipart uploads of all buckets.

    Methods that take an upload raise :class:`callfs.errors.NotFound` if it does not exist or belongs to another
    object. An ``expiry_seconds`` is the time after which the upload is aborted unless another part arrives.
    """

    def __init__(self, context: FileContext) -> None:
        self._context = context
        # A client that retries a slow completion must not make this process stage the object several times.
        self._joins = WeakValueDictionary[str, Mutex]()
        self._being_created = UploadCounts()

    async def begin(
        self, principal: Principal, path: str, state: UploadState, expiry_seconds: float
    ) -> MultipartUpload:
        """
        Create an upload. See :class:`BeginUpload`.

        :raises callfs.errors.RateLimited: the user has too many unfinished uploads.
        """
        begin = partial(self._begin_within_limit, principal, path, state, expiry_seconds)
        return await with_room(self._context, begin, principal)

    async def _begin_within_limit(
        self, principal: Principal, path: str, state: UploadState, expiry_seconds: float
    ) -> MultipartUpload:
        context, uploader = self._context, Uploader.of(principal)
        limit = uploader.limit(MAX_OPEN_UPLOADS)
        with self._being_created.including(uploader) as starting:
            if starting + await context.usage.uploads.count(context.metadata, uploader) > limit:
                raise RateLimited(
                    f"you have {limit} unfinished multipart uploads; complete or abort some first", 60
                )
            return await self._begin(principal, path, state, expiry_seconds)

    async def _begin(
        self, principal: Principal, path: str, state: UploadState, expiry_seconds: float
    ) -> MultipartUpload:
        context, at = self._context, self._context.now()
        command = BeginUpload(
            at=at,
            principal=principal,
            path=path,
            inode_id=context.new_inode_id(),
            state=replace(state, node=context.settings.instance_id),
            expires_at=at + microseconds(expiry_seconds),
        )
        return MultipartUpload(path, await context.metadata.apply(command))

    async def resume(self, principal: Principal, path: str, upload_id: str) -> MultipartUpload:
        """Return an upload that the principal may add parts to and complete."""
        access, item = await self._find(principal, path, upload_id)
        check_may_continue(access, item, path)
        return MultipartUpload(path, item)

    async def inspect(self, principal: Principal, path: str, upload_id: str) -> MultipartUpload:
        """Return an upload whose parts the principal may list."""
        access, item = await self._find(principal, path, upload_id)
        check_may_inspect(access, item, path)
        return MultipartUpload(path, item)

    async def _find(self, principal: Principal, path: str, upload_id: str) -> tuple[Access, Inode]:
        check_scope(principal, path)
        metadata = self._context.metadata
        access = await access_to(metadata, principal, path)
        hidden = await metadata.get_chain(upload_path(upload_id))
        return access, find_upload(hidden, upload_id, access.whole_chain, path)

    async def parts(self, upload: MultipartUpload, after: int = 0, limit: int = MAX_PARTS) -> list[Inode]:
        """Return the parts whose numbers are greater than ``after``, in order."""
        found: list[Inode] = []
        while (count := min(_PAGE_SIZE, limit - len(found))) > 0:
            name = part_name(part_number(found[-1]) if found else min(after, MAX_PARTS))
            found += (page := await self._context.metadata.list_children(upload.item.id, name, count))
            if len(page) < count:
                break
        return found

    async def put_part(
        self,
        principal: Principal,
        upload: MultipartUpload,
        number: int,
        spec: WriteSpec,
        source: Source,
        max_total: int,
        expiry_seconds: float,
    ) -> Inode:
        """Add or replace a part. See :class:`PutPart`."""
        path = paths.join(upload.item.path, part_name(number))
        if upload.state.must_encrypt:
            spec = replace(spec, must_encrypt=True)
        part = PartPublisher(self._context, principal, path, spec)
        part.upload, part.max_total, part.expiry_seconds = upload, max_total, expiry_seconds
        if isinstance(source.body, bytes):
            # The pipeline leaves a small body's checks to the command, which does not know directory quotas.
            part.size = len(source.body)
            await part.admit()
        return (await Write(part).store(source)).inode

    async def complete(
        self,
        principal: Principal,
        upload: MultipartUpload,
        parts: Sequence[Inode],
        headers: dict[str, str],
        preconditions: Preconditions,
        must_encrypt: bool = False,
    ) -> Inode:
        """
        Join parts into the upload's object, and remove the upload. After a failure the upload is unchanged.

        :param headers: stored headers in addition to those of the upload.
        :param must_encrypt: whether to demand encryption even if the upload does not.
        :raises callfs.errors.BadRequest: a part has been replaced or lost.
        :raises callfs.errors.PeerUnavailable: a part is on a node that is unavailable.
        """
        context, state, size = self._context, upload.state, sum(part.size for part in parts)
        if PUBLIC in state.headers:  # the setting may have changed since the upload began
            headers = headers | {PUBLIC: acl_request(context.users.managers_may_publish)}
        spec = WriteSpec(
            preconditions=preconditions,
            size=size,
            content_type=state.content_type,
            headers=state.headers | headers,
            # A part is private if it was copied from a private file.
            mode=next((part.mode for part in parts if not part.mode & OTHERS_MAY_READ), None),
            content_id=_content_id(upload.id),
            must_encrypt=must_encrypt or state.must_encrypt,
        )
        completion = Completion(context, principal, upload.path, spec)
        completion.upload = upload
        async with self._joins.setdefault(upload.id, Mutex()):
            written = await publish_joined(completion, parts)
        context.on_garbage_queued()
        return written.inode

    async def result(self, principal: Principal, path: str, upload_id: str) -> Inode | None:
        """Return the object at ``path`` if it is readable and an upload with this ID wrote its content."""
        access = await access_to(self._context.metadata, principal, path)
        is_result = access.level_at(path) and access.inode.content_id == _content_id(upload_id)
        return access.inode if is_result else None

    async def abort(self, principal: Principal, path: str, upload_id: str) -> None:
        """Remove an upload with its parts. See :class:`AbortUpload`."""
        context = self._context
        upload_path(upload_id)  # a command with a malformed ID has no locks
        await context.metadata.apply(
            AbortUpload(at=context.now(), principal=principal, path=path, upload_id=upload_id)
        )
        context.on_garbage_queued()

    async def page(
        self, principal: Principal, bucket: Inode, keys: KeyRange, after_id: str | None
    ) -> KeyPage[MultipartUpload]:
        """
        Return a page of the uploads that the principal may list, by key and then by age.

        :param after_id: also include the uploads of the marker's own key whose IDs are greater than this.
        """
        await check_listable(self._context.metadata, principal, bucket.path, keys.prefix)
        return await read_page(_UploadCursor(self._context, principal, bucket, keys, after_id), keys)


class _UploadCursor:
    """A :class:`callfs.fs.buckets.pages.Cursor` over the index of a bucket's uploads."""

    def __init__(
        self, context: FileContext, principal: Principal, bucket: Inode, keys: KeyRange, after_id: str | None
    ) -> None:
        self._metadata = context.metadata
        self._principal = principal
        self._bucket = bucket
        self._prefix = keys.prefix
        self._marker = (keys.marker, "\U0010ffff" if after_id is None else after_id)
        self._floor = max(keys.prefix, keys.marker)
        self._start, self._end = prefix_range(self._record_key(keys.prefix))
        self._ready: deque[Inode] = deque()
        self._is_complete = False

    def _record_key(self, text: str) -> str:
        return UPLOADS.prefix + upload_name(self._bucket.id, truncated(storable_start(text))).removesuffix(
            SEPARATOR
        )

    def seek(self, key: str) -> None:
        self._floor = max(self._floor, key)

    async def next(self) -> tuple[str, MultipartUpload] | None:
        while self._ready or await self._read():
            item = self._ready.popleft()
            key = key_of(retained_of(item).path)
            upload = MultipartUpload(f"{self._bucket.path}/{key}", item)
            is_in_range = key >= self._floor and key.startswith(self._prefix) and (key, upload.id) > self._marker
            if is_in_range and await self._is_visible(upload):
                return key, upload
        return None

    async def _is_visible(self, upload: MultipartUpload) -> bool:
        return may_inspect(await access_to(self._metadata, self._principal, upload.path), upload.item, upload.path)

    async def _read(self) -> bool:
        start = max(self._start, self._record_key(self._floor))
        if not self._is_complete and start < self._end:
            rows = await self._metadata.records(start, self._end, _UPLOADS_PER_READ)
            self._ready.extend(record.value for record in UPLOADS.decode(rows))
            self._is_complete = len(rows) < _UPLOADS_PER_READ
            self._start = rows[-1][0] + SEPARATOR if rows else start
        return bool(self._ready)


def _content_id(upload_id: str) -> str:
    """Return the content ID of an upload's object, by which a repeated request finds its result."""
    return upload_id + "0" * 8
