"""The erasure-coded write path: buffer stripes, encode them in a thread, and send all shards in parallel."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, Hasher, IStagedBlob
from callfs.errors import PayloadTooLarge
from callfs.fs.erasure.codec import encode
from callfs.fs.erasure.interfaces import CodedBlob, Jobs
from callfs.fs.erasure.staged_shards import StagedShards
from callfs.fs.erasure.stripes import Cutter, checksums, longest_content
from callfs.model import ErasurePlacement, Shard
from callfs.runtime.deferreds import returns_deferred, shielded

_PORTION_BYTES = 1024 * 1024
"""Target amount of content per encoding job. Small stripes are batched up to this size."""

MakeWhole = Callable[[CodedBlob], Deferred[CodedBlob]]
"""A function that rebuilds shards lost during an upload until enough are durable, or deletes all and fails."""


class StripeCoder:
    """
    An encoder that processes content stripe by stripe. Its methods are slow, and calls must not overlap.

    :param hashers: hashers to feed the content to.
    """

    def __init__(self, placement: ErasurePlacement, hashers: Sequence[Hasher]) -> None:
        self._placement = placement
        self._sha256 = hashlib.sha256()
        self._hashers = (self._sha256, *hashers)
        self._checksums = bytearray()
        self.size = 0

    def code(self, pieces: Sequence[bytes]) -> Mapping[int, bytes]:
        """
        Encode stripes, which must be complete except at the end of the content.

        :return: the bytes to append to each shard, keyed by shard index.
        """
        total = self._placement.total_shards
        chunks: list[list[bytes]] = [[] for _ in range(total)]
        for piece in pieces:
            for hasher in self._hashers:
                hasher.update(piece)
        content = Cutter(pieces)
        self.size += content.size
        while content.size:
            data = content.stripe(self._placement)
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
        jobs: Jobs,
        hashers: Sequence[Hasher],
        make_whole: MakeWhole,
        ended: Callable[[], None] = lambda: None,
    ) -> None:
        stripe_bytes = placement.data_shards * placement.chunk_size
        self._portion_bytes = max(_PORTION_BYTES // stripe_bytes, 1) * stripe_bytes
        self._most_bytes = longest_content(placement)
        self._coder = StripeCoder(placement, hashers)
        self._staged = staged
        self._jobs = jobs
        self._make_whole = make_whole
        self._ended: Callable[[], None] | None = ended
        self._pieces: list[bytes] = []
        self._gathered = 0
        self._size = 0
        self._sending: Deferred[None] = succeed(None)
        self._failure: Exception | None = None
        self._spent = False

    def write(self, data: bytes) -> Deferred[None]:
        """
        See :meth:`IStagedBlob.write`. A failure is reported by the next call.

        :raises callfs.errors.PayloadTooLarge: the content exceeds the maximum size for this shard layout.
        """
        if self._gathered + len(data) < self._portion_bytes and self._failure is None and not self._spent:
            self._gather(data)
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
            room = self._portion_bytes - self._gathered
            self._gather(data if len(rest) == len(data) <= room else bytes(rest[:room]))
            rest = rest[room:]
            if self._gathered == self._portion_bytes:
                await self._sent()
                self._send()

    def _gather(self, data: bytes) -> None:
        self._pieces.append(data)
        self._gathered += len(data)
        self._size += len(data)

    def _send(self) -> None:
        """Start encoding and sending the buffered content. A failure is stored for the next call."""
        pieces, self._pieces, self._gathered = self._pieces, [], 0
        self._sending = self._coded_and_sent(pieces)

    @returns_deferred
    async def _coded_and_sent(self, pieces: Sequence[bytes]) -> None:
        try:
            await self._staged.write(await self._jobs.run(self._coder.code, pieces))
        except Exception as error:
            self._failure = error

    async def _sent(self) -> None:
        """Wait until the batch in flight has been written."""
        await shielded(self._sending)
        self._check_usable()

    @returns_deferred
    async def _commit(self) -> CommittedBlob:
        try:
            self._check_usable()
            await self._sent()
            self._spent = True
            if self._pieces:
                self._send()
                await shielded(self._sending)
            if self._failure is not None:
                raise self._failure
        except Exception:
            await self._abort()
            raise
        try:
            return await self._make_whole(self._coder.result(await self._staged.commit()))
        finally:
            self._end()

    @returns_deferred
    async def _abort(self) -> None:
        self._spent = True
        self._pieces = []
        await self._staged.abort()
        await shielded(self._sending)
        self._end()

    def _end(self) -> None:
        ended, self._ended = self._ended, None
        if ended is not None:
            ended()

    def _check_usable(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._spent:
            raise ValueError("this blob was committed or aborted")
        if self._size > self._most_bytes:
            raise PayloadTooLarge(f"the maximum file size for this shard layout is {self._most_bytes} bytes")
