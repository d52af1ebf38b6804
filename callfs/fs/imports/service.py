"""Executes the operations of an import through the ordinary write path, with an administrator's permissions."""

import dataclasses
import hashlib
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from itertools import groupby
from typing import cast

from msgspec.structs import replace

from callfs import paths
from callfs.backends.interfaces import BlobDamaged, IPartialUploadStore
from callfs.errors import BadRequest, CallFSError, ChecksumMismatch, Conflict, InvalidPath
from callfs.fs import namespace, read
from callfs.fs.context import FileContext
from callfs.fs.imports.operations import (
    MOVED,
    Existing,
    MakeDirectory,
    MarkDirectory,
    Operation,
    Store,
    Update,
    Verify,
    origin_mark,
)
from callfs.fs.types import MoveRequest
from callfs.fs.uploads.publish import publish_staged
from callfs.fs.users import Users
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import ExpectedDigest, Source, WriteSpec
from callfs.metadata.buckets.directories import PutDirectoryMarker
from callfs.metadata.buckets.objects import is_implicit
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.file_digests import known_sha256
from callfs.metadata.system_attributes import IMPORTED, of_content
from callfs.metadata.user_attributes import with_changes
from callfs.model import NO_PRECONDITIONS, ROOT_USER, Inode, Preconditions, Principal
from callfs.runtime.in_flight import map_in_order
from callfs.sharing import Intent, ignores_local_modes, is_private
from callfs.storage.content.copy_blob import iter_chunks
from callfs.telemetry import tracing

_ADMINISTRATOR = Principal(ROOT_USER, is_admin=True, via="job")
_MAX_CONCURRENT = 64
"""The number of a request's operations that run concurrently, so that they share commits."""

Result = Existing | CallFSError


class Imports:
    """
    The operations of ``callfs import``.

    :param staged: the local disk, or ``None`` if the node has none.
    """

    def __init__(self, context: FileContext, staged: IPartialUploadStore | None) -> None:
        # Writes act for a file's owner. Without accounts, a long one is not reduced to that user's own permissions.
        self._context = dataclasses.replace(context, users=Users((), None, context.credential_time))
        self._staged = staged

    async def inspect(self, targets: Sequence[str]) -> list[Existing | None]:
        """Return the entry at each path, or ``None`` if there is none."""
        self._check(targets)
        found = await map_in_order(targets, self._context.metadata.get, _MAX_CONCURRENT)
        return [None if inode is None else await self._inspected(inode) for inode in found]

    async def _inspected(self, inode: Inode) -> Existing:
        if not inode.is_directory:
            return _describe(inode)
        chain = await self._context.metadata.get_chain(inode.path)
        return replace(_describe(inode), ignores_modes=ignores_local_modes(chain))

    async def execute(self, operations: Sequence[Operation]) -> list[Result]:
        """Execute operations, and return their results. Directories are created first, from the top down."""
        self._check([operation.path for operation in operations])
        results: dict[int, Result] = {}
        failed: list[str] = []

        async def attempt(index: int) -> None:
            operation = operations[index]
            try:
                if any(paths.is_within(operation.path, directory) for directory in failed):
                    raise Conflict(f"a directory above {operation.path} could not be created")
                results[index] = _describe(await self._execute(operation))
            except CallFSError as error:
                results[index] = error
                if isinstance(operation, MakeDirectory):
                    failed.append(operation.path)

        def stage(index: int) -> int:
            operation = operations[index]
            return operation.path.count("/") if isinstance(operation, MakeDirectory) else paths.MAX_PATH_BYTES

        for _, group in groupby(sorted(range(len(operations)), key=stage), stage):
            await map_in_order(group, attempt, _MAX_CONCURRENT)
        return [results[index] for index in range(len(operations))]

    async def store_stream(self, operation: Store, body: AsyncIterator[bytes], sha256: bytearray) -> Existing:
        """
        Write a file from a stream.

        :param sha256: the expected digest, which must be filled in by the time that ``body`` ends.
        """
        self._check([operation.path])
        return _describe(await self._store(operation, body, sha256))

    async def prepare_staging(self) -> None:
        """
        Create the staging directory, which otherwise appears only with the first blob.

        :raises callfs.errors.Conflict: the disks are encrypted, so the directory must not receive a clone.
        """
        if (await self._context.encryption()).on_disks:
            raise Conflict("the disks are encrypted, so files cannot be cloned; send their content instead")
        await self._disk().prepare_staging()

    def _disk(self) -> IPartialUploadStore:
        if self._staged is None:
            raise BadRequest("this node has no data directory")
        return self._staged

    def _check(self, targets: Sequence[str]) -> None:
        if any(paths.canonical(path) != path for path in targets):
            raise InvalidPath("the paths of an import must be canonical")

    async def _execute(self, operation: Operation) -> Inode:
        match operation:
            case Store():
                return await self._store(operation, operation.data or b"", operation.sha256)
            case MakeDirectory():
                return await self._make_directory(operation)
            case MarkDirectory():
                return await self._mark_directory(operation)
            case Update():
                return await self._update(operation)
            case Verify():
                return await self._verify(operation)

    async def _make_directory(self, operation: MakeDirectory) -> Inode:
        context, path, principal = (
            self._context,
            operation.path,
            Principal(operation.owner, is_admin=True, via="job"),
        )
        is_prefix = operation.is_implicit and paths.depth(path) > 1  # a bucket is never implicit
        written = await namespace.create_directory(
            context, principal, path, NO_PRECONDITIONS, mode=operation.mode, is_implicit=is_prefix
        )
        return written.inode

    async def _mark_directory(self, operation: MarkDirectory) -> Inode:
        context, path = self._context, operation.path
        directory, ids = await read.stat(context, _ADMINISTRATOR, path, True), context.new_ids(path)
        changes = operation.headers | ({IMPORTED: operation.mark} if operation.mark else {})
        command = PutDirectoryMarker(
            at=context.now(),
            principal=_ADMINISTRATOR,
            path=path,
            inode_id=ids[0],
            parent_ids=ids[1:],
            headers=of_content(with_changes(directory.headers, changes)) or {},
        )
        return (await context.background.shield(context.metadata.apply(command))).inode

    async def _update(self, operation: Update) -> Inode:
        path, etag, mark = operation.path, operation.etag, operation.mark
        headers = (of_content(operation.headers) or {}) | ({IMPORTED: mark} if mark else {})
        changes = AttributeChanges(operation.mode, operation.mtime, operation.content_type, headers=headers or None)
        if etag is None and changes == AttributeChanges(mtime=operation.mtime):
            directory = await read.stat(self._context, _ADMINISTRATOR, path, True)
            if directory.mtime == operation.mtime:
                return directory
        request = MoveRequest(
            source=path,
            destination=path,
            directory_expected=etag is None,
            attributes=changes,
            preconditions=Preconditions(if_match=None if etag is None else (etag,)),
        )
        return (await namespace.move(self._context, _ADMINISTRATOR, request)).inode

    async def _store(
        self, operation: Store, body: bytes | AsyncIterator[bytes], sha256: bytes | bytearray
    ) -> Inode:
        context, path, replaces = self._context, operation.path, operation.replaces
        principal = Principal(operation.owner, is_admin=True, via="job", is_application=operation.is_application)
        if (origin := tracing.current()) is not None:
            tracing.enter(replace(origin, user=operation.owner))  # blobs are labeled with this user

        def mark() -> dict[str, str]:
            source = operation.origin
            return {IMPORTED: MOVED if source is None else origin_mark(source, bytes(sha256), operation.version)}

        must_close = replaces is not None and operation.mode is not None and is_private(operation.mode)
        spec = WriteSpec(
            create_only=not replaces,
            preconditions=Preconditions(if_match=(replaces,) if replaces else None, inside=operation.inside),
            size=operation.size,
            digests=(ExpectedDigest("sha256", cast(bytes, sha256)),),  # it is compared after the body has ended
            content_type=operation.content_type,
            headers=(of_content(operation.headers) or {}) | mark(),
            mode=operation.mode,
            mtime=operation.mtime,
            readers=Intent.PRIVATE if must_close else None,
        )
        if operation.clone is not None:
            return await context.background.run(self._publish_clone(principal, path, spec, operation.clone))
        source = Source(body, operation.size, final_headers=None if isinstance(body, bytes) else mark)
        return (await Write(Publisher(context, principal, path, spec)).store(source)).inode

    async def _publish_clone(self, principal: Principal, path: str, spec: WriteSpec, blob_id: str) -> Inode:
        if spec.create_only:  # a clone reports an existing entry as a failed precondition
            spec = replace(spec, create_only=False, preconditions=replace(spec.preconditions, if_none_match=("*",)))
        content = await self._disk().adopt(blob_id)
        try:
            return (await publish_staged(self._context, principal, path, spec, content)).inode
        finally:
            await content.remove()

    async def _verify(self, operation: Verify) -> Inode:
        file = await read.open_file(self._context, _ADMINISTRATOR, operation.path, False)
        digest = hashlib.sha256()
        try:
            with closing(file.reader):
                async for chunk in iter_chunks(file.reader):
                    await self._context.jobs.run(digest.update, chunk)
        except BlobDamaged as error:
            raise ChecksumMismatch(f"the content of {operation.path} is damaged") from error
        if digest.digest() != operation.sha256:
            raise ChecksumMismatch(f"the content of {operation.path} differs from its source")
        return file.inode


def _describe(inode: Inode) -> Existing:
    headers = dict(of_content(inode.headers) or {})
    mark, entry = headers.pop(IMPORTED, None), (inode.id, inode.mode, inode.owner, inode.mtime)
    if inode.blob is None:
        return Existing(*entry, mark=mark, headers=headers, is_implicit=is_implicit(inode))
    sha256 = known_sha256(inode) or b""
    return Existing(*entry, inode.etag, inode.size, sha256, mark, inode.content_type, headers)
