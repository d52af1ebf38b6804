"""The erasure-coded write path: buffer stripes, encode them in a thread, and send all shards in parallel."""

from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, Hasher, IStagedBlob
from callfs.backends.shared_digest import SharedDigest, new_sha256
from callfs.errors import PayloadTooLarge
from callfs.model import ErasurePlacement, Shard
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.runtime.quantities import size_text
from callfs.runtime.threads import JobRunner
from callfs.storage.erasure.codec import encode
from callfs.storage.erasure.interfaces import CodedBlob
from callfs.storage.erasure.stripes import StripeSplitter, checksums
from callfs.storage.shards.staged_shards import StagedShards

_BATCH_BYTES = 1024 * 1024
"""Target amount of content per encoding job. Small stripes are batched up to this size."""

EnsureMinShards = Callable[[CodedBlob], Deferred[CodedBlob]]
"""A function that rebuilds shards lost during an upload until enough are durable, or deletes all and fails."""


def _batch_bytes(placement: ErasurePlacement) -> int:
    stripe_bytes = placement.data_shards * placement.chunk_size
    return max(_BATCH_BYTES // stripe_bytes, 1) * stripe_bytes


def coding_bytes(placement: ErasurePlacement) -> int:
    """Return the memory of an upload: one batch that is being buffered, and the shards of the previous one."""
    return _batch_bytes(placement) * (placement.data_shards + placement.total_shards) // placement.data_shards


class StripeEncoder:
    """
    An encoder that processes content stripe by stripe. Its methods are slow, and calls must not overlap.

    :param hashers: hashers to feed the content to.
    """

    def __init__(
        self, placement: ErasurePlacement, hashers: Sequence[Hasher], sha256: SharedDigest | None = None
    ) -> None:
        self._placement = placement
        self._sha256 = new_sha256(sha256)
        self._hashers = (self._sha256, *hashers)
        self._checksums = bytearray()
        self.size = 0

    def encode_stripes(self, buffers: Sequence[bytes]) -> Mapping[int, bytes]:
        """
        Encode stripes, which must be complete except at the end of the content.

        :return: the bytes to append to each shard, keyed by shard index.
        """
        total = self._placement.total_shards
        chunks: list[list[bytes]] = [[] for _ in range(total)]
        for buffer in buffers:
            for hasher in self._hashers:
                hasher.update(buffer)
        content = StripeSplitter(buffers)
        self.size += content.size
        while content.size:
            data = content.next_stripe(self._placement)
            stripe = [*data, *encode(data, total, range(len(data), total))]
            self._checksums += checksums(stripe)
            for shard, chunk in zip(chunks, stripe, strict=True):
                shard.append(chunk)
        return {index: shard[0] if len(shard) == 1 else b"".join(shard) for index, shard in enumerate(chunks)}

    def result(self, shards: tuple[Shard, ...]) -> CodedBlob:
        """Return the commit result for the encoded content."""
        return CodedBlob(self.size, self._sha256.digest(), shards, bytes(self._checksums))


@implementer(IStagedBlob)
class CodedUpload:
    """
    A staged blob that is written as shards. One batch is encoded and sent while the next is buffered.

    :param staged: the staged shards.
    :param hashers: hashers to feed the content to, in addition to SHA-256.
    :param ensure_min_shards: called with the durable shards before the commit succeeds.
    :param on_finished: called once, when the content has been committed or aborted.
    """

    def __init__(
        self,
        placement: ErasurePlacement,
        staged: StagedShards,
        jobs: JobRunner,
        hashers: Sequence[Hasher],
        ensure_min_shards: EnsureMinShards,
        on_finished: Callable[[], None] = lambda: None,
        sha256: SharedDigest | None = None,
    ) -> None:
        self._batch_bytes = _batch_bytes(placement)
        self._max_bytes = placement.max_size
        self._encoder = StripeEncoder(placement, hashers, sha256)
        self._staged = staged
        self._jobs = jobs
        self._ensure_min_shards = ensure_min_shards
        self._on_finished: Callable[[], None] | None = on_finished
        self._buffers: list[bytes] = []
        self._buffered_bytes = 0
        self._size = 0
        self._sending: Deferred[None] = succeed(None)
        self._failure: Exception | None = None
        self._is_finished = False

    def write(self, data: bytes) -> Deferred[None]:
        """
        See :meth:`IStagedBlob.write`. A failure is reported by the next call.

        :raises callfs.errors.PayloadTooLarge: the content exceeds the maximum size for this shard layout.
        """
        if self._buffered_bytes + len(data) < self._batch_bytes and self._failure is None and not self._is_finished:
            self._append(data)
            return succeed(None)
        return self._write(data)

    def commit(self) -> Deferred[CommittedBlob]:
        """Commit, shielded from cancellation, and return a :class:`CodedBlob`. See :meth:`IStagedBlob.commit`."""
        return shielded(self._commit())

    def abort(self) -> Deferred[None]:
        """See :meth:`IStagedBlob.abort`."""
        return shielded(self._abort())

    @returns_deferred
    async def _write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            self._check_usable()
            space = self._batch_bytes - self._buffered_bytes
            self._append(data if len(rest) == len(data) <= space else bytes(rest[:space]))
            rest = rest[space:]
            if self._buffered_bytes == self._batch_bytes:
                await self._wait_for_batch()
                self._send_batch()

    def _append(self, data: bytes) -> None:
        self._buffers.append(data)
        self._buffered_bytes += len(data)
        self._size += len(data)

    def _send_batch(self) -> None:
        """Start encoding and sending the buffered content. A failure is stored for the next call."""
        buffers, self._buffers, self._buffered_bytes = self._buffers, [], 0
        self._sending = self._encode_and_write(buffers)

    @returns_deferred
    async def _encode_and_write(self, buffers: list[bytes]) -> None:
        try:
            shards = await self._jobs.run(self._encoder.encode_stripes, buffers)
            buffers.clear()  # frees the memory while the writes wait
            await self._staged.write(shards)
        except Exception as error:
            self._failure = error

    async def _wait_for_batch(self) -> None:
        """Wait until the batch in flight has been written."""
        await shielded(self._sending)
        self._check_usable()

    @returns_deferred
    async def _commit(self) -> CommittedBlob:
        try:
            self._check_usable()
            await self._wait_for_batch()
            self._is_finished = True
            if self._buffers:
                self._send_batch()
                await shielded(self._sending)
            if self._failure is not None:
                raise self._failure
        except Exception:
            await self._abort()
            raise
        try:
            return await self._ensure_min_shards(self._encoder.result(await self._staged.commit()))
        finally:
            self._finish()

    @returns_deferred
    async def _abort(self) -> None:
        self._is_finished = True
        self._buffers = []
        await self._staged.abort()
        await shielded(self._sending)
        self._finish()

    def _finish(self) -> None:
        on_finished, self._on_finished = self._on_finished, None
        if on_finished is not None:
            on_finished()

    def _check_usable(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._is_finished:
            raise ValueError("this blob was committed or aborted")
        if self._size > self._max_bytes:
            raise PayloadTooLarge(f"the maximum file size for this shard layout is {size_text(self._max_bytes)}")
