"""
File writes: validate the request from its headers, store the body as a blob, and publish it with one command.

The command repeats all checks against the state at the time the body has arrived. A body that arrives together with
its headers takes a fast path, with one backend job and no checks other than the command's. Small content needs no
blob, because the command stores it inline.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import closing

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError

from callfs.backends.interfaces import Hasher
from callfs.errors import (
    BadRequest,
    ChecksumMismatch,
    Conflict,
    ContentMoved,
    InsufficientStorage,
    InternalError,
    MetadataUnavailable,
    OutcomeUnknown,
    PeerUnavailable,
    ServiceUnavailable,
)
from callfs.fs.context import FileContext
from callfs.fs.types import ExpectedDigest, Upload
from callfs.fs.write import checksums
from callfs.fs.write.checks import CheckedWrite, check_create, check_put, check_upload, too_large
from callfs.fs.write.commit import PublishCommand, publish_content, publish_unlocked
from callfs.fs.write.mtime import with_mtime
from callfs.ids import new_blob_id, new_content_id, new_small_blob_id
from callfs.metadata.commands import CreateFile, PutFile, Written
from callfs.metadata.features import Feature, require_for_headers
from callfs.metadata.storage.stored import Goal
from callfs.model import (
    IN_BUCKET,
    INLINE,
    NO_PRECONDITIONS,
    BlobRef,
    Inode,
    LocalPlacement,
    Preconditions,
    Principal,
)
from callfs.runtime.written_file import set_written_path
from callfs.storage.cluster_state import recent_root
from callfs.storage.content.copy_blob import NewContent, read_source
from callfs.storage.content.new_content import (
    BlobPlan,
    CopiesPlan,
    ShardsPlan,
    fits_inline,
    may_be_inline,
    may_guess,
    plan_blob,
)
from callfs.storage.content.read import Unreadable, open_blob
from callfs.storage.content.writers import CopyWriter, ShardWriter
from callfs.storage.discard import discard_all
from callfs.storage.placement.rules import LOCAL_BACKEND, legacy_task
from callfs.storage.shards.content import open_coded

_UNCONDITIONAL = (NO_PRECONDITIONS, IN_BUCKET)


def create_file(
    context: FileContext, principal: Principal, path: str, upload: Upload, content_id: str | None = None
) -> Awaitable[Written]:
    """
    Create a file. See :meth:`callfs.fs.filesystem.Filesystem.create_file`.

    :param content_id: the entity tag, or ``None`` to generate one for new content.
    """
    writing = write_content(context, principal, path, upload, check_create, create_command_factory, content_id)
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
            if upload.headers is not None and context.metadata.supports(Feature.FORMAT_2)
            else None,
            parent_ids=ids[1:],
            preconditions=upload.preconditions,
            mtime=upload.mtime,
            succeeds=upload.succeeds,
            mode=upload.mode if upload.mode is not None and context.metadata.supports(Feature.FORMAT_2) else None,
        )

    return command


def _supported(context: FileContext, upload: Upload) -> Upload:
    """Return the upload without the options that some nodes of the cluster cannot apply yet."""
    if upload.mtime is None and upload.succeeds is None and upload.preconditions.inside is None:
        return upload
    if context.metadata.supports(Feature.FORMAT_3):
        return upload
    return replace(upload, mtime=None, succeeds=None, preconditions=replace(upload.preconditions, inside=None))


def with_goal(
    context: FileContext, command: Callable[[BlobRef], PublishCommand], goal: Goal, is_guess: bool = False
) -> Callable[[BlobRef], PublishCommand]:
    """Return a command factory that adds the goal, or during a rolling upgrade format 2's replication task."""

    def complete(blob: BlobRef) -> PublishCommand:
        if context.metadata.supports(Feature.FORMAT_3):
            return replace(command(blob), goal=goal, is_guess=is_guess)
        task = legacy_task(blob, context.settings.replica_backend, context.settings.instance_id)
        return replace(command(blob), replicate=task)

    return complete


def put_file(
    context: FileContext, principal: Principal, path: str, upload: Upload, content_id: str | None = None
) -> Awaitable[Written]:
    """
    Create or replace a file. See :meth:`callfs.fs.filesystem.Filesystem.put_file`.

    :param content_id: as for :func:`create_file`.
    """
    writing = write_content(context, principal, path, upload, check_put, put_command_factory, content_id)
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
            if upload.headers is not None and context.metadata.supports(Feature.FORMAT_2)
            else None,
            parent_ids=ids[1:],
            garbage_not_before_at=context.garbage_not_before(at),
            preconditions=upload.preconditions,
            mtime=upload.mtime,
            succeeds=upload.succeeds,
            mode=upload.mode if upload.mode is not None and context.metadata.supports(Feature.FORMAT_2) else None,
        )

    return command


async def write_content(
    context: FileContext,
    principal: Principal,
    path: str,
    upload: Upload,
    check: Callable[[FileContext, Principal, str, Upload], Awaitable[CheckedWrite]],
    factory: Callable[[FileContext, Principal, str, Upload, str | None], Callable[[BlobRef], PublishCommand]],
    content_id: str | None,
) -> Written:
    """
    Validate a write and store its content.

    If the body is already in memory and needs only one location, the placement is guessed and only the command
    validates the write, which saves a query to the store. If that attempt fails, the write is validated again in
    the usual order, for two reasons: request errors take precedence over storage errors, and the content may belong
    in other locations.

    :param check: the check that precedes the body.
    """
    if upload.headers is not None:
        require_for_headers(context.metadata, upload.headers)
    failed: Exception | None = None
    body = upload.body
    is_inline = fits_inline(context, upload) and context.has_inline_space()
    # Writes with preconditions are checked first, because they are often rejected and each would waste a blob.
    if isinstance(body, bytes) and (
        is_inline
        or (_is_unconditional(upload.preconditions) and may_guess(context, upload, await recent_root(context)))
    ):
        command, command_built = factory(context, principal, path, upload, content_id), False

        def guess(blob: BlobRef) -> PublishCommand:
            nonlocal command_built
            command_built = True
            return command(blob)

        try:
            check_upload(context, upload)
            write = _Write(context, path, upload, guess)
            return await context.background.run(write.put_inline(body) if is_inline else write.put_guess(body))
        except (CancelledError, OutcomeUnknown, MetadataUnavailable):
            raise
        except Exception as error:
            if command_built and isinstance(error, InternalError):
                raise
            failed = error
    upload, chain, existing = await check(context, principal, path, upload)
    command = factory(context, principal, path, upload, content_id)
    if not isinstance(upload.body, bytes):
        upload, command = _reauthorized(context, principal, upload, command)
    write = _Write(context, path, upload, command)
    # A conflict is never final, because the file may since have been relocated to the guessed location.
    is_final = failed is not None and not isinstance(failed, Conflict)
    if is_inline and may_be_inline(context, upload, existing):
        if failed is not None and is_final:
            raise failed
        return await write.buffer_and_store(chain)
    plan = await plan_blob(context, path, chain, upload)
    if not is_inline and _is_only_here(context, plan):
        lacks_space = isinstance(failed, InsufficientStorage | ServiceUnavailable)
        if context.free_inline_space and fits_inline(context, upload, existing) and (failed is None or lacks_space):
            return await write.buffer_and_store(chain, context.free_inline_space)
        if failed is not None and is_final:
            raise failed
    return await write.store(plan)


def _is_unconditional(preconditions: Preconditions) -> bool:
    """Return whether a write has no preconditions other than those on its directory, which are rarely violated."""
    return preconditions in _UNCONDITIONAL or preconditions == Preconditions(inside=preconditions.inside)


def _reauthorized(
    context: FileContext, principal: Principal, upload: Upload, command: Callable[[BlobRef], PublishCommand]
) -> tuple[Upload, Callable[[BlobRef], PublishCommand]]:
    """Return an upload and its command factory, which use the principal as it is when the body has arrived."""

    async def body() -> AsyncIterator[bytes]:
        nonlocal principal
        async for chunk in upload.chunks():
            yield chunk
        principal = await context.users.current(principal)

    return replace(upload, body=body()), lambda blob: replace(command(blob), principal=principal)


def _is_only_here(context: FileContext, plan: BlobPlan) -> bool:
    """Return whether a plan has no location other than this node's disk."""
    return isinstance(plan, CopiesPlan) and not plan.needs_bucket and plan.nodes == [context.settings.instance_id]


_MAX_REWRITES = 4
"""Maximum number of times that the policy or the cluster may change while the same content is being stored."""


class _Write(msgspec.Struct, frozen=True):
    """
    One write, which stores a body and publishes it. It cannot be interrupted once the body is complete.

    :param command: a function that builds the publishing command for a blob.
    :param rewrites: the number of times that the content has already been stored and rejected.
    """

    context: FileContext
    path: str
    upload: Upload
    command: Callable[[BlobRef], PublishCommand]
    rewrites: int = 0

    def store(self, plan: BlobPlan) -> Awaitable[Written]:
        """Store the content as one or more blobs."""
        context, body = self.context, self.upload.body
        set_written_path(None if isinstance(plan, ShardsPlan) else self.path)
        if isinstance(plan, ShardsPlan):
            return self._stream(ShardWriter(context, plan), plan.goal)
        writer = CopyWriter(context, self.path, plan)
        if isinstance(body, bytes):
            return context.background.run(self._put_small(writer, plan.goal, body))
        return self._stream(writer, plan.goal)

    async def buffer_and_store(
        self, chain: Sequence[Inode], free_space: Callable[[], Awaitable[bool]] | None = None
    ) -> Written:
        """
        Buffer a body and store it inline, or as a blob if it turns out to be too large.

        :param free_space: if the store lacks space, a function that frees some and returns whether it has.
        """
        context, upload = self.context, self.upload
        chunks = upload.chunks()
        prefix = await self._read_prefix(chunks, context.settings.inline_max_size)
        if len(prefix) <= context.settings.inline_max_size and (free_space is None or await free_space()):
            return await context.background.run(self._put_inline_or_blob(prefix))
        plan = await plan_blob(context, self.path, chain, upload)
        return await self._with_body(_prepend(prefix, chunks)).store(plan)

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

    async def put_inline(self, data: bytes) -> Written:
        """Store content inline, as part of the command that publishes it."""
        context = self.context
        hashers = self._hash_body(data)
        blob_id = new_blob_id(context.now(), context.token_bytes)
        blob = BlobRef(blob_id, len(data), hashlib.sha256(data).digest(), INLINE)
        self._verify(blob, len(data), hashers)
        return await publish_unlocked(context, replace(self._command(hashers)(blob), content=data))

    async def _put_inline_or_blob(self, data: bytes) -> Written:
        try:
            return await self.put_inline(data)
        except ContentMoved:
            # The file has become a blob in the meantime, and must remain one.
            return await self._store_again(data)

    async def put_guess(self, data: bytes) -> Written:
        """Store an in-memory body on this node's disk, with one backend job and one command."""
        context, settings = self.context, self.context.settings
        hashers = self._hash_body(data)
        set_written_path(self.path)
        blob_id = new_small_blob_id(context.now(), context.token_bytes)
        stored = await context.backends[LOCAL_BACKEND].store(blob_id, data)
        blob = BlobRef(blob_id, stored.size, stored.sha256, LocalPlacement(settings.instance_id))
        await self._verify_or_discard(blob, len(data), hashers)
        command = with_goal(context, self._command(hashers), Goal(replica=settings.replica_backend), is_guess=True)
        if settings.has_one_writer:
            return await publish_unlocked(context, command(blob))
        return await publish_content(context, self.path, NewContent(blob), command)

    async def _put_small(self, writer: CopyWriter, goal: Goal, data: bytes) -> Written:
        """Store an in-memory body with one request per copy."""
        context = self.context
        hashers = self._hash_body(data)
        blob = await writer.store(data)
        await self._verify_or_discard(blob, len(data), hashers)
        command = with_goal(context, self._command(hashers), goal)
        try:
            if context.settings.has_one_writer and blob.replicas:
                return await publish_unlocked(context, command(blob))
            return await publish_content(context, self.path, NewContent(blob), command)
        except ContentMoved:
            return await self._store_again(data)

    async def _stream(self, writer: CopyWriter | ShardWriter, goal: Goal) -> Written:
        """Stream the body into a staged blob in each location."""
        context, upload = self.context, self.upload
        hashers = self._hashers()
        context.metrics.upload_started()
        try:
            await writer.stage(upload.declared_size, tuple(hashers.values()))
            size = 0
            async for chunk in upload.chunks():
                size += len(chunk)
                if size > upload.max_size:
                    raise too_large(upload)
                await writer.write(chunk)
            self._check_size(size)
        except Exception:
            await context.background.shield(writer.abort())
            raise
        finally:
            context.metrics.upload_ended()
        return await context.background.run(self._commit(writer, goal, size, hashers))

    async def _commit(
        self, writer: CopyWriter | ShardWriter, goal: Goal, size: int, hashers: Mapping[str, Hasher]
    ) -> Written:
        try:
            self.context.failpoint("write.body_complete")
            content = await writer.commit()
        except Exception:
            await writer.abort()
            raise
        await self._verify_or_discard(content.blob, size, hashers)
        command = with_goal(self.context, self._command(hashers), goal)
        return await publish_content(self.context, self.path, content, command, self._rewrite)

    async def _rewrite(self, content: NewContent) -> Written:
        """Store committed content again, because a node dropped out, or the policy or the file has changed."""
        context, blob = self.context, content.blob
        opening = (
            open_coded(context, self.path, blob, content.checksums)
            if blob.shards
            else open_blob(context, self.path, blob, is_whole=True)
        )
        try:
            with closing(await opening) as reader:
                digests = (*self.upload.digests, ExpectedDigest("sha256", blob.sha256))
                upload = replace(self.upload, declared_size=blob.size, digests=digests)
                return await replace(self, upload=upload)._store_again(
                    read_source(reader), may_code=not blob.shards
                )
        except (Unreadable, ChecksumMismatch):
            raise PeerUnavailable(f"the new content of {self.path} cannot be read back at the moment") from None

    async def _store_again(self, body: bytes | AsyncIterator[bytes], may_code: bool = True) -> Written:
        if self.rewrites == _MAX_REWRITES:
            raise Conflict(f"{self.path} is being relocated too frequently to be written; retry later")
        write = replace(self._with_body(body), rewrites=self.rewrites + 1)
        chain = await self.context.metadata.get_chain(self.path)
        return await write.store(await plan_blob(self.context, self.path, chain, write.upload, may_code))

    def _command(self, hashers: Mapping[str, Hasher]) -> Callable[[BlobRef], PublishCommand]:
        """Return the command factory for a body that has been hashed."""
        upload = self.upload
        if upload.final_headers is not None:
            headers = (upload.headers or {}) | upload.final_headers()
        elif upload.stores_checksums and self.context.metadata.supports(Feature.FORMAT_2):
            headers = (upload.headers or {}) | checksums.as_header(hashers)
        else:
            return self.command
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
