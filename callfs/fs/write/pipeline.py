"""
The write pipeline, which stores new content and makes a file reference it.

1. *Admit*: check the options, access, preconditions and quotas before any content is read.
2. *Place*: choose between inline content, whole copies and shards, and select their nodes.
3. *Store*: receive the content, hash it and make it durable. Its sender is checked again when it has arrived.
4. *Verify*: compare its size and digests with the declared ones.
5. *Publish*: apply one command, which repeats the checks of steps 1 and 2 against the current state.

Steps 1 and 5 belong to a :class:`callfs.fs.write.publisher.Publisher`.

A write cannot be interrupted once its content is complete, unless its client has left during a long wait; see
:mod:`callfs.runtime.requesters`. After a short one, :mod:`callfs.fs.write.ordering` protects later changes. Content
that is certain not to be published is deleted.

Content that is already in memory skips steps 1 and 2 if its placement is easy to guess, which saves a query. If it
then lacks space, it starts over, because only an admitted write may purge history. A small body that is still
arriving takes all steps, but is collected instead of streamed.
"""

import hashlib
import io
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import closing

from msgspec.structs import replace
from twisted.internet.defer import CancelledError

from callfs.backends.interfaces import BlobDamaged, BlobMissing, ContentReader, Hasher, IBlobReader, prepare_read
from callfs.backends.sidecars import CHUNK_BYTES, crc32
from callfs.crc_digests import NONCE_BYTES, is_crc_digest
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
    ServerBusy,
    ServiceUnavailable,
)
from callfs.fs.context import FileContext
from callfs.fs.types import OpenFile
from callfs.fs.write.publisher import Admission, Publisher, StoredContent
from callfs.fs.write.spec import CHECKSUMS_HEADER, MAX_COLLECTED_BYTES, ExpectedDigest, Source
from callfs.ids import key_number
from callfs.metadata.commands import Written
from callfs.metadata.file_digests import known_sha256, sha256_request, unhashed_record
from callfs.metadata.storage.stored import Goal, form_of, recorded
from callfs.metadata.system_attributes import CRC
from callfs.model import (
    IN_BUCKET,
    INLINE,
    NO_PRECONDITIONS,
    BlobRef,
    ByteRange,
    Inode,
    LocalPlacement,
    Preconditions,
)
from callfs.paths import is_hidden
from callfs.runtime import copy_progress
from callfs.runtime.fair_queue import Turn
from callfs.runtime.requesters import current_client
from callfs.runtime.transfer_memory import SMALL_BYTES
from callfs.runtime.unadmitted import AdmissionRequired, Unadmitted
from callfs.runtime.unwinding import reserve
from callfs.runtime.written_file import set_written_path
from callfs.storage.cluster_state import recent_root
from callfs.storage.content.copy_blob import NewContent, iter_chunks, read_source
from callfs.storage.content.inline import encrypt_inline
from callfs.storage.content.new_content import (
    BlobPlan,
    CopiesPlan,
    PlacementRequest,
    ShardsPlan,
    fits_inline,
    may_guess,
    plan_blob,
)
from callfs.storage.content.publishing import CommandOutcomeUnknown
from callfs.storage.content.read import Unreadable, open_blob
from callfs.storage.content.stored_crc import encode_crc, needs_crc
from callfs.storage.content.writers import CopyWriter, ShardWriter
from callfs.storage.discard import discard_all
from callfs.storage.placement.rules import LOCAL_BACKEND, backend_type, lacks_replica
from callfs.storage.shards.content import open_coded
from callfs.storage.shards.labels import label_shards_soon
from callfs.storage.upload_slots import NoUploadSlot
from callfs.telemetry.waits import Cause, waiting_for

MakeCopy = Callable[[Collection[str]], Awaitable[BlobRef | None]]
"""A function that commits the content in at least one of the given locations, or returns ``None``."""

_CHECKSUM_ALGORITHMS = ("sha1", "md5")  # rclone sends a file's SHA-1, but compares MD5
_UNCONDITIONAL = (NO_PRECONDITIONS, IN_BUCKET)
_MAX_REWRITES = 4
"""Maximum number of times that the policy or the cluster may change while the same content is being stored."""


class Write:
    """
    One write of a file. Call one of :meth:`store`, :meth:`adopt` and :meth:`check`, once.

    They raise the errors of the source, and those of :class:`callfs.metadata.commands.PutFile` or
    :class:`callfs.metadata.commands.CreateFile`.
    """

    _source = Source(iter_chunks(ContentReader(b"")), sys.maxsize)  # not bytes, whose length would be the size
    _rewrites = 0
    _writer: CopyWriter | ShardWriter | None = None
    _turn: Turn | None = None
    _is_unread = True
    _streamed_bytes = 0
    _content_crc = 0
    """The CRC-32 of the content, if that is a single chunk."""
    _adopted_crc: str | None = None

    def __init__(self, publisher: Publisher) -> None:
        self.context = publisher.context
        self._publisher = publisher
        self._hashers: dict[str, Hasher] = {}
        self._nonce = None if publisher.needs_sha256 else _new_nonce(publisher)

    async def store(self, source: Source) -> Written:
        """Write the content of a source."""
        context, publisher, spec = self.context, self._publisher, self._publisher.spec
        size = len(source.body) if source.size is None and isinstance(source.body, bytes) else source.size
        publisher.max_size = source.max_size
        if spec.size is None:
            publisher.size = size
        elif size not in (None, spec.size):
            raise BadRequest(
                f"the body has {size} bytes, but {spec.size} were declared; "
                "check that your proxy forwards chunked uploads"
            )
        self._source = source if publisher.recheck is None else replace(source, body=source.chunks())
        body, request, failed = self._source.body, self._placement_request(), None
        is_inline = fits_inline(context, request) and context.has_inline_space()
        # Writes with preconditions are admitted first, because they are often rejected and each would waste a blob.
        if isinstance(body, bytes) and (
            is_inline
            or (_is_unconditional(spec.preconditions) and may_guess(context, request, await recent_root(context)))
        ):
            try:
                publisher.check_options()
                if not (publisher.may_be_plaintext or is_inline):  # inline content is checked when published
                    await publisher.check_encryption()
                return await context.background.run(self._store_unadmitted(body, is_inline))
            except AdmissionRequired:
                pass
            except CancelledError, OutcomeUnknown, MetadataUnavailable:
                raise
            except Exception as error:
                if publisher.has_command and isinstance(error, InternalError):
                    raise
                failed = error
        return await self._admit_and_store(is_inline, failed)

    async def adopt(self, make_copy: MakeCopy, crc: str | None = None) -> Written | None:
        """
        Write content that a backend can link or copy without streaming it. The specification must have its size.

        :param crc: the stored CRC of the content. Without it, small content is read once to compute it.
        :return: ``None`` if nothing was written, and the content must be streamed instead.
        """
        self._adopted_crc = crc
        plan = await self.check()
        if not isinstance(plan, CopiesPlan) or self._start_hashing():
            return None
        return await self.context.background.run(self._store_adopted(plan, make_copy))

    async def check(self) -> BlobPlan | None:
        """Admit and place the write without content. Return its plan, or ``None`` if it would be stored inline."""
        chain, existing, _ = await self._publisher.admit()
        await self._publisher.check_encryption()
        request = self._placement_request()
        if fits_inline(self.context, request, existing) and self.context.has_inline_space():
            return None
        return await plan_blob(self.context, self._publisher.path, chain, request)

    # Step 2: place.

    def _placement_request(self) -> PlacementRequest:
        spec, body = self._publisher.spec, self._source.body
        if isinstance(body, bytes):
            return PlacementRequest(spec.backend, spec.coding, len(body), is_buffered=True)
        return PlacementRequest(spec.backend, spec.coding, self._publisher.size, affinity=self._publisher.affinity)

    async def _admit_and_store(self, is_inline: bool, failed: Exception | None) -> Written:
        """
        Take all steps in order.

        :param failed: the error of an attempt that skipped admission and placement. It is reported only after both,
            because the errors of the request take precedence, and the content may belong in other locations.
        """
        context = self.context
        admission = chain, existing, _ = await self._publisher.admit()
        await self._publisher.check_encryption()
        if not isinstance(self._source.body, bytes):
            self._source = replace(self._source, body=self._receive(self._source.body, admission))
        request = self._placement_request()
        # A conflict is never final, because the file may since have been relocated to the guessed location.
        final_error = None if isinstance(failed, Conflict) else failed
        if is_inline and fits_inline(context, request, existing) and context.has_inline_space():
            if final_error is not None:
                raise final_error
            return await self._buffer_and_store(chain)
        plan = await plan_blob(context, self._publisher.path, chain, request)
        if (failed is None or not is_inline) and _is_only_here(context, plan):
            may_purge = failed is None or isinstance(failed, InsufficientStorage | ServiceUnavailable)
            if context.free_inline_space and fits_inline(context, request, existing) and may_purge:
                return await self._buffer_and_store(chain, context.free_inline_space)
            if final_error is not None:
                raise final_error
        return await self._store_as(plan)

    # Step 3: store.

    async def _receive(self, chunks: AsyncIterator[bytes], admission: Admission) -> AsyncIterator[bytes]:
        """Yield the body while it fits within the quotas. Then check its sender, because a body can take hours."""
        received, quota_bytes = 0, admission.quota_bytes if self._publisher.size is None else None
        async for chunk in chunks:
            received += len(chunk)
            if quota_bytes is not None and received > quota_bytes:
                # Files may have been deleted in the meantime.
                quota_bytes = await self._publisher.check_quotas(admission.chain, admission.existing, received)
            yield chunk
        await self._publisher.check_sender()

    async def _collect(self, chunks: AsyncIterator[bytes], max_bytes: int) -> bytes:
        """Return the whole body, or a prefix of it that is longer than ``max_bytes``."""
        collected, self._is_unread = io.BytesIO(), False
        self.context.metrics.upload_started()
        try:
            async for chunk in chunks:
                collected.write(chunk)
                if collected.tell() > max_bytes:
                    break
        finally:
            self.context.metrics.upload_ended()
        return collected.getvalue()

    async def _buffer_and_store(
        self, chain: Sequence[Inode], free_space: Callable[[], Awaitable[bool]] | None = None
    ) -> Written:
        """
        Buffer a body and store it inline, or as a blob if it turns out to be too large.

        :param free_space: if the store lacks space, a function that frees some and returns whether it has.
        """
        context, chunks = self.context, self._source.chunks()
        prefix = await self._collect(chunks, context.settings.inline_max_size)
        if len(prefix) <= context.settings.inline_max_size and (free_space is None or await free_space()):
            return await context.background.run(self._store_inline_or_again(prefix))
        plan = await plan_blob(context, self._publisher.path, chain, self._placement_request())
        self._source = replace(self._source, body=_prepend(prefix, chunks))
        return await self._store_as(plan)

    async def _store_unadmitted(self, data: bytes, is_inline: bool) -> Written:
        with Unadmitted():
            return await (self._store_inline(data) if is_inline else self._store_guess(data))

    async def _store_inline(self, data: bytes) -> Written:
        """Store content as part of the command that publishes it."""
        context = self.context
        self._hash(data)
        blob = BlobRef(await context.new_blob_id(INLINE), len(data), hashlib.sha256(data).digest(), INLINE)
        self._verify(blob, len(data))
        stored = await encrypt_inline(context.keys, blob.id, data) if key_number(blob.id) else data
        return await self._publish(blob, stored)

    async def _store_inline_or_again(self, data: bytes) -> Written:
        try:
            return await self._store_inline(data)
        except ContentMoved:
            # The file has become a blob in the meantime, and must remain one.
            return await self._store_again(data)

    async def _store_guess(self, data: bytes) -> Written:
        """Store an in-memory body on this node's disk, with one backend job and one command."""
        context, settings = self.context, self.context.settings
        self._hash(data)
        set_written_path(self._publisher.label_path())
        here = LocalPlacement(settings.instance_id)
        blob_id = await context.new_blob_id(here, is_small=True)
        stored = await context.backends[LOCAL_BACKEND].store(blob_id, data)
        blob = BlobRef(blob_id, stored.size, stored.sha256, here)
        await self._verify_or_discard(blob, len(data))
        goal = Goal(replica=settings.replica_backend)
        return await self._publish(blob, goal=goal, is_guess=True)

    def _store_as(self, plan: BlobPlan) -> Awaitable[Written]:
        """Store the content as one or more blobs."""
        context, body = self.context, self._source.body
        set_written_path(None if isinstance(plan, ShardsPlan) else self._publisher.label_path())
        if isinstance(plan, ShardsPlan):
            return self._stream(ShardWriter(context, plan), plan.goal)
        writer = CopyWriter(context, self._publisher.path, plan)
        if isinstance(body, bytes):
            return context.background.run(self._store_buffered(writer, plan.goal, body))
        size = self._publisher.size
        if self._source.may_collect and size is not None and size <= MAX_COLLECTED_BYTES:
            return self._collect_and_store(writer, plan.goal, size)
        return self._stream(writer, plan.goal)

    async def _collect_and_store(self, writer: CopyWriter, goal: Goal, size: int) -> Written:
        data = await self._collect(self._source.chunks(), size)  # a longer prefix fails the check of the size
        return await self.context.background.run(self._store_buffered(writer, goal, data))

    async def _store_buffered(self, writer: CopyWriter, goal: Goal, data: bytes) -> Written:
        """Store an in-memory body with one request per copy."""
        self._hash(data)
        with waiting_for(Cause.STORAGE):
            blob = await writer.store(data)
        await self._verify_or_discard(blob, len(data))
        try:
            return await self._publish(blob, goal=goal)
        except ContentMoved:
            return await self._store_again(data)

    async def _stream(self, writer: CopyWriter | ShardWriter, goal: Goal) -> Written:
        """Stream the body into a staged blob in each location, once there is memory for that."""
        context, size = self.context, self._publisher.size
        may_wait = self._source.may_wait and not self._rewrites and (size is None or size > SMALL_BYTES)
        client = current_client(self._publisher.principal)
        with await reserve(context.memory, client, writer.memory_bytes, may_wait, self._is_unread) as turn:
            if turn.has_waited:
                await self._publisher.check_after_wait()
            try:
                await self._fill(writer, turn)
            except NoUploadSlot as error:
                raise ServerBusy(error.message) from None
        return await context.background.run(self._commit(writer, goal, self._streamed_bytes))

    async def _fill(self, writer: CopyWriter | ShardWriter, turn: Turn) -> None:
        context = self.context
        self._writer, self._streamed_bytes, self._content_crc = writer, 0, 0
        self._turn, self._is_unread = turn, False
        context.metrics.upload_started()
        try:
            with waiting_for(Cause.STORAGE):
                await writer.stage(self._publisher.size, self._start_hashing(), self._nonce)
            async for chunk in self._source.chunks():
                self._streamed_bytes += len(chunk)
                turn.moved_bytes += len(chunk)
                self._publisher.check_limit(self._streamed_bytes)
                if self._streamed_bytes <= CHUNK_BYTES:
                    self._content_crc = crc32(chunk, self._content_crc)
                with waiting_for(Cause.STORAGE):
                    await writer.write(chunk)
            self._check_size(self._streamed_bytes)
        except Exception:
            await context.background.shield(writer.abort())
            raise
        finally:
            context.metrics.upload_ended()

    async def chunks_of(self, opened: OpenFile, is_whole: bool = False) -> AsyncGenerator[bytes]:
        """
        Yield a stored file as part of this write's body, without the bytes that the kernel can copy directly.

        :param is_whole: whether the file is the whole body. The size of the body must be declared in any case.
        """
        reader, size, copied = opened.reader, opened.inode.size, 0
        await prepare_read(reader, 0, size)
        if isinstance(self._writer, CopyWriter):
            digest = known_sha256(opened.inode)
            copy_progress.report_to(self._turn)
            copied = await self._writer.copy_from(reader, digest if is_whole else None)
            self._streamed_bytes += copied
        async for chunk in iter_chunks(reader, ByteRange(copied, size)):
            yield chunk

    async def _commit(self, writer: CopyWriter | ShardWriter, goal: Goal, size: int) -> Written:
        try:
            self.context.failpoint("write.body_complete")
            with waiting_for(Cause.STORAGE):
                content = await writer.commit()
        except Exception:
            await writer.abort()
            raise
        await self._verify_or_discard(content.blob, size)
        return await self._publish(content.blob, content.checksums, goal, may_rewrite=True)

    async def _store_adopted(self, plan: CopiesPlan, make_copy: MakeCopy) -> Written | None:
        set_written_path(self._publisher.label_path())
        writer = CopyWriter(self.context, self._publisher.path, plan)
        with waiting_for(Cause.STORAGE):
            blob = await make_copy(writer.next_locations())
        if blob is None:
            return None
        try:
            self._verify(blob, blob.size)
            self._check_size(blob.size)
            if self._adopted_crc is None and needs_crc(blob.size):
                self._content_crc = await _read_crc(self.context, blob)
            await self._publisher.check_sender()
        except BlobMissing, PeerUnavailable:
            await discard_all(self.context, [blob])
            return None
        except Exception:
            await discard_all(self.context, [blob])
            raise
        try:
            with waiting_for(Cause.STORAGE):
                complete = await writer.complete(*blob.copies())
            return await self._publish(complete, goal=plan.goal)
        except ContentMoved, PeerUnavailable:
            return None  # streaming can use other locations, and reports what remains wrong

    async def _rewrite(self, content: NewContent) -> Written:
        """Store committed content again, because a node dropped out, or the policy or the file has changed."""
        blob = content.blob
        self._publisher.size = blob.size
        self._publisher.spec = replace(
            self._publisher.spec, digests=(*self._publisher.spec.digests, ExpectedDigest("sha256", blob.sha256))
        )
        try:
            with closing(await open_unpublished(self.context, self._publisher.path, content)) as reader:
                return await self._store_again(read_source(reader), may_code=not blob.shards)
        except Unreadable, ChecksumMismatch:
            raise PeerUnavailable(
                f"the new content of {self._publisher.path} cannot be read back at the moment"
            ) from None

    async def _store_again(self, body: bytes | AsyncIterator[bytes], may_code: bool = True) -> Written:
        if self._rewrites == _MAX_REWRITES:
            raise Conflict(f"{self._publisher.path} is being relocated too frequently to be written; retry later")
        self._rewrites += 1
        self._source = replace(self._source, body=body, check=None)  # the content has passed it
        chain = await self.context.metadata.get_chain(self._publisher.path)
        plan = await plan_blob(self.context, self._publisher.path, chain, self._placement_request(), may_code)
        return await self._store_as(plan)

    # Step 4: verify.

    def _start_hashing(self) -> tuple[Hasher, ...]:
        """Return the hashers for the digests to verify or store, except SHA-256, which every backend computes."""
        names = [digest.algorithm for digest in self._publisher.spec.digests if digest.algorithm != "sha256"]
        if self._publisher.spec.stores_checksums:
            names += _CHECKSUM_ALGORITHMS
        self._hashers = {name: hashlib.new(name, usedforsecurity=False) for name in names}
        check = self._source.check
        return tuple(self._hashers.values()) if check is None else (*self._hashers.values(), check)

    def _hash(self, data: bytes) -> None:
        """Check the size of a complete body, and compute its digests."""
        self._check_size(len(data))
        if needs_crc(len(data)):
            self._content_crc = crc32(data, 0)
        if self._publisher.spec.digests or self._publisher.spec.stores_checksums or self._source.check:
            for hasher in self._start_hashing():
                hasher.update(data)
        self.context.failpoint("write.body_complete")

    def _check_size(self, size: int) -> None:
        self._publisher.check_limit(size)
        if self._publisher.size not in (None, size):
            raise BadRequest(f"the body has {size} bytes, but {self._publisher.size} were declared")

    def _verify(self, blob: BlobRef, size: int) -> None:
        if blob.size != size:
            raise InternalError(f"{size} bytes were received, but {blob.size} were stored")
        if self._source.check is not None:
            self._source.check.verify()
        for digest in self._publisher.spec.digests:
            hasher = self._hashers.get(digest.algorithm)
            if digest.value != (blob.sha256 if hasher is None else hasher.digest()):
                raise ChecksumMismatch(
                    f"the body's {digest.algorithm} digest does not match the declared digest",
                    **digest.error_details(),
                )

    async def _verify_or_discard(self, blob: BlobRef, size: int) -> None:
        try:
            self.context.failpoint("write.committed")
            self._verify(blob, size)
        except Exception:
            await discard_all(self.context, [blob])
            raise

    # Step 5: publish.

    async def _publish(
        self,
        blob: BlobRef,
        content: bytes = b"",
        goal: Goal | None = None,
        *,
        is_guess: bool = False,
        may_rewrite: bool = False,
    ) -> Written:
        """
        Publish committed content, and delete it if the command is rejected. This must not be cancelled.

        :param content: the inline content, or the checksums of the shards.
        :param may_rewrite: whether to store the content again instead of raising ``ContentMoved``.
        """
        context = self.context
        needs_lock = not (context.settings.has_one_writer or blob.placement == INLINE)
        try:
            stored = StoredContent(blob, content, goal, is_guess, self._derived_headers(blob))
            written = await self._publisher.publish(stored, needs_lock)
        except CommandOutcomeUnknown as unknown:
            raise unknown.error from unknown.__cause__
        except Exception as error:
            # Not "finally": if the coroutine is closed without an error, the outcome of the command is unknown.
            try:
                if not (may_rewrite and isinstance(error, ContentMoved)):
                    raise
                written = await self._rewrite(NewContent(blob, content))
            except Exception:
                await discard_all(context, [blob])
                raise
            await discard_all(context, [blob])
            return written
        _report_published(context, blob, written)
        return written

    def _derived_headers(self, blob: BlobRef) -> dict[str, str] | None:
        headers = None if self._source.final_headers is None else self._source.final_headers()
        if self._publisher.spec.stores_checksums:
            checksums = (f"{name.upper()}:{self._hashers[name].digest().hex()}" for name in _CHECKSUM_ALGORITHMS)
            headers = (headers or {}) | {CHECKSUMS_HEADER: " ".join(checksums)}
        if needs_crc(blob.size):
            headers = (headers or {}) | {CRC: self._adopted_crc or encode_crc(self._content_crc, blob)}
        if is_crc_digest(blob.sha256) and not is_hidden(self._publisher.path):  # a part needs no SHA-256
            headers = (headers or {}) | sha256_request(self.context.settings.instance_id)
        return headers


async def open_unpublished(context: FileContext, path: str, content: NewContent) -> IBlobReader:
    """Open content that is committed but not published."""
    if content.blob.shards:
        return await open_coded(context, path, content.blob, content.checksums)
    return await open_blob(context, path, content.blob)


def _new_nonce(publisher: Publisher) -> bytes | None:
    """Return the nonce for a CRC digest, or ``None`` if the client checks the SHA-256."""
    context = publisher.context
    if any(digest.algorithm == "sha256" for digest in publisher.spec.digests):
        return None
    return context.token_bytes(NONCE_BYTES)


async def _read_crc(context: FileContext, blob: BlobRef) -> int:
    """Return the CRC-32 of a small, unpublished blob, or raise ``BlobDamaged``."""
    backend = await context.backend_at(blob.placement)
    with closing(await backend.open(blob.id)) as reader:
        content = await reader.read(0, blob.size)
    if hashlib.sha256(content).digest() != blob.sha256:  # its CRC would make the damage look intact
        raise BlobDamaged
    return crc32(content, 0)


def _report_published(context: FileContext, blob: BlobRef, written: Written) -> None:
    """Count the write and trigger follow-up work. The content is published, even if something fails here."""
    context.failpoint("write.after_command")
    context.metrics.file_operation("create" if written.created else "update", backend_type(written.inode))
    if blob.placement == INLINE:
        return
    if not written.created:
        context.on_garbage_queued()
    if unhashed_record(written.inode) is not None:
        context.on_sha256_requested()
    if (stored := recorded(written.inode)) is not None:
        goal = stored.goal
        if goal.form != form_of(blob) or (goal.replica is not None and lacks_replica(blob, goal.replica)):
            context.on_replication_queued()  # other shortfalls wait for a node, and for the next periodic round
    label_shards_soon(context, written.inode)


def _is_unconditional(preconditions: Preconditions) -> bool:
    """Return whether a write has no preconditions other than those on its directory, which are rarely violated."""
    return preconditions in _UNCONDITIONAL or preconditions == Preconditions(inside=preconditions.inside)


def _is_only_here(context: FileContext, plan: BlobPlan) -> bool:
    """Return whether a plan has no location other than this node's disk."""
    return isinstance(plan, CopiesPlan) and not plan.needs_bucket and plan.nodes == [context.settings.instance_id]


async def _prepend(prefix: bytes, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the already consumed start of a body, followed by the rest."""
    yield prefix
    async for chunk in chunks:
        yield chunk
