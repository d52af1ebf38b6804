"""
File writes: validate the request from its headers, store the body as a blob, and publish it with one command.

The command repeats all checks against the state at the time the body has arrived. A body that arrives together with
its headers takes a fast path, with one backend job and no checks other than the command's. Small content needs no
blob, because the command stores it inline.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError

from callfs.backends.interfaces import Hasher, IBlobBackend
from callfs.errors import (
    BadRequest,
    ChecksumMismatch,
    Conflict,
    ContentMoved,
    InternalError,
    MetadataUnavailable,
    OutcomeUnknown,
)
from callfs.fs.content import checksums
from callfs.fs.content.commit import (
    PublishCommand,
    StagedContent,
    publish_content,
    publish_unlocked,
    stage_content,
    write_placements,
)
from callfs.fs.content.mtime import with_mtime
from callfs.fs.content.write_checks import check_create, check_put, check_upload, too_large
from callfs.fs.context import FileContext
from callfs.fs.placement.copy_blob import NewContent, discard_all
from callfs.fs.placement.drain_state import refresh_write_target
from callfs.fs.placement.new_content import (
    blob_placement,
    is_coded,
    may_be_inline,
    new_file_placement,
    placement_of_content,
)
from callfs.fs.placement.rules import LOCAL_BACKEND, placement_for, task_for_new_content
from callfs.fs.types import Upload
from callfs.ids import new_blob_id, new_content_id, new_small_blob_id
from callfs.metadata.commands import CreateFile, PutFile, Written
from callfs.metadata.features import Feature, require_for_headers
from callfs.model import INLINE, NO_PRECONDITIONS, BlobRef, ErasurePlacement, Placement, Principal, ReplicationTask
from callfs.runtime.written_file import set_written_path


def create_file(
    context: FileContext, principal: Principal, path: str, upload: Upload, content_id: str | None = None
) -> Awaitable[Written]:
    """
    Create a file. See :meth:`callfs.fs.filesystem.Filesystem.create_file`.

    :param content_id: the entity tag, or ``None`` to generate one for new content.
    """

    async def decide() -> tuple[Placement, Upload]:
        confined = await check_create(context, principal, path, upload)
        return new_file_placement(context, upload), confined

    writing = _write(context, principal, path, upload, decide, create_command_factory, content_id)
    return writing if upload.mtime is None else with_mtime(context, principal, upload, writing)


def create_command_factory(
    context: FileContext, principal: Principal, path: str, upload: Upload, content_id: str | None
) -> Callable[[BlobRef], CreateFile]:
    """Return a function that builds the command to create a file from a blob."""
    upload = _supported(context, upload)

    def command(blob: BlobRef) -> CreateFile:
        ids = context.new_ids(path)
        return CreateFile(
            at=context.now(),
            principal=principal,
            path=path,
            inode_id=ids[0],
            content_id=content_id or new_content_id(context.token_bytes),
            blob=blob,
            content_type=upload.content_type,
            headers=upload.headers
            if upload.headers is not None and context.metadata.supports(Feature.HEADERS)
            else None,
            parent_ids=ids[1:],
            preconditions=upload.preconditions,
            mtime=upload.mtime,
            succeeds=upload.succeeds,
            replicate=_replication_task(context, blob),
            mode=upload.mode
            if upload.mode is not None and context.metadata.supports(Feature.COPY_TRACKING)
            else None,
        )

    return command


def _supported(context: FileContext, upload: Upload) -> Upload:
    """Return the upload without the options that some nodes of the cluster cannot apply yet."""
    if upload.mtime is None and upload.succeeds is None and upload.preconditions.inside is None:
        return upload
    if context.metadata.supports(Feature.FORMAT_3):
        return upload
    return replace(upload, mtime=None, succeeds=None, preconditions=replace(upload.preconditions, inside=None))


def _replication_task(context: FileContext, blob: BlobRef) -> ReplicationTask | None:
    """Return the replication task to queue with new content, if any."""
    if context.settings.replica_backend is None and not blob.shards:
        return None
    task = task_for_new_content(blob, context.settings.replica_backend, context.write_target_id)
    can_be_queued = context.metadata.supports(Feature.SHARDS) or not blob.shards
    return task if can_be_queued else None


def put_file(
    context: FileContext, principal: Principal, path: str, upload: Upload, content_id: str | None = None
) -> Awaitable[Written]:
    """
    Create or replace a file. See :meth:`callfs.fs.filesystem.Filesystem.put_file`.

    :param content_id: as for :func:`create_file`.
    """

    async def decide() -> tuple[Placement, Upload]:
        existing, confined = await check_put(context, principal, path, upload)
        return placement_of_content(context, existing, upload), confined

    writing = _write(context, principal, path, upload, decide, put_command_factory, content_id)
    return writing if upload.mtime is None else with_mtime(context, principal, upload, writing)


def put_command_factory(
    context: FileContext, principal: Principal, path: str, upload: Upload, content_id: str | None
) -> Callable[[BlobRef], PutFile]:
    """Return a function that builds the command to make a blob the content of a new or existing file."""
    upload = _supported(context, upload)

    def command(blob: BlobRef) -> PutFile:
        at = context.now()
        ids = context.new_ids(path)
        return PutFile(
            at=at,
            principal=principal,
            path=path,
            inode_id=ids[0],
            content_id=content_id or new_content_id(context.token_bytes),
            blob=blob,
            content_type=upload.content_type,
            headers=upload.headers
            if upload.headers is not None and context.metadata.supports(Feature.HEADERS)
            else None,
            parent_ids=ids[1:],
            garbage_not_before_at=context.garbage_not_before(at),
            preconditions=upload.preconditions,
            mtime=upload.mtime,
            succeeds=upload.succeeds,
            replicate=_replication_task(context, blob),
            mode=upload.mode
            if upload.mode is not None and context.metadata.supports(Feature.COPY_TRACKING)
            else None,
        )

    return command


async def _write(
    context: FileContext,
    principal: Principal,
    path: str,
    upload: Upload,
    decide: Callable[[], Awaitable[tuple[Placement, Upload]]],
    factory: Callable[[FileContext, Principal, str, Upload, str | None], Callable[[BlobRef], PublishCommand]],
    content_id: str | None,
) -> Written:
    """
    Validate a write and store its content.

    If the body is already in memory, the placement is guessed and only the command validates the write, which saves
    a query to the store. If that attempt fails, the write is validated again in the usual order, for two reasons:
    request errors take precedence over storage errors, and the content may belong in another location. A conflict
    after a guess is never final, because the file may since have been relocated to the guessed location.

    :param decide: the check that precedes the body. It returns the placement, and the upload to write.
    """
    if upload.headers is not None:
        require_for_headers(context.metadata, upload.headers)
    is_inline = may_be_inline(context, upload)
    if not isinstance(upload.body, bytes) or not (is_inline or _is_guess_cheap(context, upload)):
        placement, confined = await decide()
        command = factory(context, principal, path, confined, content_id)
        return await _Write(context, path, confined, command).store(placement)
    command = factory(context, principal, path, upload, content_id)
    guessed: Placement | None = None
    command_built = False

    def guess(blob: BlobRef) -> PublishCommand:
        nonlocal command_built
        command_built = True
        return command(blob)

    try:
        check_upload(context, upload)
        if is_inline:
            guessed = INLINE
        else:
            await refresh_write_target(context)
            guessed = placement_for(LOCAL_BACKEND, context.write_target_id)
        return await _Write(context, path, upload, guess, follow_relocation=False).store(guessed)
    except (CancelledError, OutcomeUnknown, MetadataUnavailable):
        raise
    except Exception as error:
        if command_built and isinstance(error, InternalError):
            raise
        failed = error
    placement, confined = await decide()
    if placement == guessed and not isinstance(failed, Conflict):
        raise failed
    command = factory(context, principal, path, confined, content_id)
    return await _Write(context, path, confined, command).store(placement)


def _is_guess_cheap(context: FileContext, upload: Upload) -> bool:
    """
    Return whether it is worth storing the blob before any checks, at the risk that the command is rejected.

    Writes with preconditions are checked first, because they are often rejected and each rejection would waste a
    blob. Writes to remote storage are also checked first. For them a query is cheap compared with the blob, and a
    wrong guess would wait needlessly for storage that the file may not even use.
    """
    return upload.preconditions == NO_PRECONDITIONS and not _uses_remote_storage(context, upload)


def _uses_remote_storage(context: FileContext, upload: Upload) -> bool:
    """Return whether a new file or its synchronous replica goes anywhere other than this node's disk."""
    settings = context.settings
    if settings.require_replica_success and settings.replica_backend is not None:
        return True
    return is_coded(context, upload) or (upload.backend or settings.default_backend) != LOCAL_BACKEND


class _Write(msgspec.Struct, frozen=True):
    """
    One write, which stores a body and publishes it. It cannot be interrupted once the body is complete.

    :param command: a function that builds the publishing command for a blob.
    :param follow_relocation: see :func:`callfs.fs.content.commit.publish_content`.
    """

    context: FileContext
    path: str
    upload: Upload
    command: Callable[[BlobRef], PublishCommand]
    follow_relocation: bool = True

    def store(self, placement: Placement) -> Awaitable[Written]:
        """Store the content in a location, and also in the replica's location if replication is synchronous."""
        set_written_path(None if isinstance(placement, ErasurePlacement) else self.path)
        context, body = self.context, self.upload.body
        if placement == INLINE:
            return (
                context.background.run(self._put_inline(body))
                if isinstance(body, bytes)
                else self._buffer_and_store()
            )
        backend = context.own_backend(placement)
        placements = write_placements(context, placement)
        if isinstance(body, bytes) and backend is not None and len(placements) == 1:
            return context.background.run(self._put_small(placement, backend, body))
        return self._stream(placements)

    async def _buffer_and_store(self) -> Written:
        """Buffer a streamed body and store it inline, or as a blob if it turns out to be too large."""
        context, upload = self.context, self.upload
        chunks = upload.chunks()
        prefix = await self._read_prefix(chunks, context.settings.inline_max_size)
        if len(prefix) <= context.settings.inline_max_size:
            return await context.background.run(self._put_inline(prefix))
        return await self._with_body(_prepend(prefix, chunks)).store(blob_placement(context, upload))

    async def _read_prefix(self, chunks: AsyncIterator[bytes], limit_bytes: int) -> bytes:
        """Read until the body ends or exceeds the limit, and return what was read."""
        collected = bytearray()
        self.context.metrics.upload_started()
        try:
            async for chunk in chunks:
                collected += chunk
                if len(collected) > limit_bytes:
                    break
        finally:
            self.context.metrics.upload_ended()
        return bytes(collected)

    def _with_body(self, body: bytes | AsyncIterator[bytes]) -> _Write:
        return replace(self, upload=replace(self.upload, body=body))

    async def _put_inline(self, data: bytes) -> Written:
        """Store content inline, as part of the command that publishes it."""
        context = self.context
        hashers = self._hash_body(data)
        blob_id = new_blob_id(context.now(), context.token_bytes)
        blob = BlobRef(blob_id, len(data), hashlib.sha256(data).digest(), INLINE)
        self._verify(blob, len(data), hashers)
        try:
            return await publish_unlocked(context, replace(self._command(hashers)(blob), content=data))
        except ContentMoved:
            if not self.follow_relocation:
                raise
        # The file has become a blob in the meantime, and must remain one.
        placement = placement_of_content(context, await context.metadata.get(self.path), self.upload)
        if placement == INLINE:
            placement = blob_placement(context, self.upload)
        return await self._with_body(data).store(placement)

    async def _put_small(self, placement: Placement, backend: IBlobBackend, data: bytes) -> Written:
        """Store an in-memory body with one backend job and one command."""
        context = self.context
        hashers = self._hash_body(data)
        blob_id = new_small_blob_id(context.now(), context.token_bytes)
        stored = await backend.store(blob_id, data)
        blob = BlobRef(blob_id, stored.size, stored.sha256, placement)
        await self._verify_or_discard(blob, len(data), hashers)
        command = self._command(hashers)
        if context.settings.has_one_writer and not self.follow_relocation:
            return await publish_unlocked(context, command(blob))
        return await publish_content(context, self.path, NewContent(blob), command, self.follow_relocation)

    async def _stream(self, placements: Sequence[Placement]) -> Written:
        """Stream the body into a staged blob in each location."""
        context, upload = self.context, self.upload
        hashers = self._hashers()
        instances = upload.coding.instances if upload.coding else ()
        staged = await stage_content(context, placements, upload.declared_size, tuple(hashers.values()), instances)
        context.metrics.upload_started()
        try:
            size = 0
            async for chunk in upload.chunks():
                size += len(chunk)
                if size > upload.max_size:
                    raise too_large(upload)
                await staged.write(chunk)
            self._check_size(size)
        except Exception:
            await context.background.shield(staged.abort())
            raise
        finally:
            context.metrics.upload_ended()
        return await context.background.run(self._commit(staged, size, hashers))

    async def _commit(self, staged: StagedContent, size: int, hashers: Mapping[str, Hasher]) -> Written:
        try:
            self.context.failpoint("write.body_complete")
            content = await staged.commit()
        except Exception:
            await staged.abort()
            raise
        await self._verify_or_discard(content.blob, size, hashers)
        return await publish_content(
            self.context, self.path, content, self._command(hashers), self.follow_relocation
        )

    def _command(self, hashers: Mapping[str, Hasher]) -> Callable[[BlobRef], PublishCommand]:
        """Return the command factory for a body that has been hashed."""
        if not (self.upload.stores_checksums and self.context.metadata.supports(Feature.HEADERS)):
            return self.command
        headers = (self.upload.headers or {}) | checksums.as_header(hashers)
        return lambda blob: replace(self.command(blob), headers=headers)

    async def _verify_or_discard(self, blob: BlobRef, size: int, hashers: Mapping[str, Hasher]) -> None:
        """Verify that a committed blob matches what was sent, and delete it if it does not."""
        try:
            self.context.failpoint("write.committed")
            self._verify(blob, size, hashers)
        except Exception:
            await discard_all(self.context, [blob])
            raise

    def _hash_body(self, data: bytes) -> dict[str, Hasher]:
        """Check the length of a complete body and compute the declared digests."""
        self._check_size(len(data))
        hashers = self._hashers() if self.upload.digests or self.upload.stores_checksums else {}
        for hasher in hashers.values():
            hasher.update(data)
        self.context.failpoint("write.body_complete")
        return hashers

    def _hashers(self) -> dict[str, Hasher]:
        """Return hashers for the digests to verify or store, except for SHA-256, which every backend computes."""
        names = [digest.algorithm for digest in self.upload.digests if digest.algorithm != "sha256"]
        if self.upload.stores_checksums:
            names += checksums.ALGORITHMS
        return {name: hashlib.new(name, usedforsecurity=False) for name in names}

    def _check_size(self, size: int) -> None:
        if size > self.upload.max_size:
            raise too_large(self.upload)
        declared = self.upload.declared_size
        if declared is not None and size != declared:
            raise BadRequest(f"the body has {size} bytes, but {declared} were declared")

    def _verify(self, blob: BlobRef, size: int, hashers: Mapping[str, Hasher]) -> None:
        if blob.size != size:
            raise InternalError(f"{size} bytes were received, but {blob.size} were stored")
        for digest in self.upload.digests:
            hasher = hashers.get(digest.algorithm)
            if digest.value != (blob.sha256 if hasher is None else hasher.digest()):
                raise ChecksumMismatch(f"the body's {digest.algorithm} digest does not match the declared digest")


async def _prepend(prefix: bytes, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the already consumed start of a body, followed by the rest."""
    yield prefix
    async for chunk in chunks:
        yield chunk
