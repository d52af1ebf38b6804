"""Sends or fetches the small blobs of one peer and one reactor iteration in a single request."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from itertools import batched
from typing import NamedTuple

import msgspec
from twisted.internet.defer import Deferred, succeed

from callfs.backends.blob_batch import (
    BATCH_PATH,
    MAX_BATCH_BLOBS,
    MAX_BATCHED_BYTES,
    MAX_BATCHED_READ_BYTES,
    BatchedBlob,
)
from callfs.backends.peer.requests import PeerSession
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.short_requests import MAX_RESPONSE_BYTES
from callfs.runtime.written_file import current_file
from callfs.telemetry import tracing

_decode_digests = msgspec.json.Decoder(list[str | None]).decode

_MAX_CONTENT_BYTES = MAX_RESPONSE_BYTES - 16 * 1024
"""The maximum total size of the blobs of one request. The rest of the response is for headers and framing."""

_decode_contents = msgspec.msgpack.Decoder(list[bytes | None]).decode


class SmallBlobs:
    """The queue of small blobs for one peer."""

    def __init__(self, peer: PeerSession) -> None:
        self._peer = peer
        self._waiting: list[tuple[BatchedBlob, Deferred[str | None]]] = []

    async def store(
        self, blob_id: str, data: bytes, sha256: bytes, store_alone: Callable[[], Awaitable[None]]
    ) -> None:
        """
        Store a blob, as part of a batch if there are others.

        :param store_alone: stores it with its own request. This also finds the error of a blob that a batch failed
            to store.
        """
        if len(data) > MAX_BATCHED_BYTES:
            await store_alone()
            return
        if not self._waiting:
            self._peer.context.clock.callLater(0, Context().run, self._flush)  # for no single client request
        reported: Deferred[str | None] = Deferred()
        self._waiting.append((BatchedBlob(blob_id, data, current_file()), reported))
        if (digest := await reported) is None:
            await store_alone()
        elif digest != sha256.hex():
            raise self._peer.report_bad_response(
                "the content that it stored differs from the content that was sent"
            )

    def _flush(self) -> None:
        waiting, self._waiting = [each for each in self._waiting if not each[1].called], []  # omit cancelled ones
        for batch in batched(waiting, MAX_BATCH_BLOBS, strict=False):
            self._deliver(list(batch))

    @returns_deferred
    async def _deliver(self, batch: list[tuple[BatchedBlob, Deferred[str | None]]]) -> None:
        digests: list[str | None] = []
        if len(batch) > 1:
            body = msgspec.msgpack.encode([blob for blob, _ in batch])
            # A proxy may reject only the batch. The separate requests report any error that remains.
            with suppress(Exception):
                digests = _decode_digests(await self._peer.put("stage", BATCH_PATH, body))
        for number, (_, reported) in enumerate(batch):
            if not reported.called:
                reported.callback(digests[number] if len(digests) == len(batch) else None)


class _Read(NamedTuple):
    blob_id: str
    size: int
    origin: tracing.Origin | None
    result: Deferred[bytes | None]


class SmallReads:
    """The queue of reads of small blobs for one peer."""

    def __init__(self, peer: PeerSession) -> None:
        self._peer = peer
        self._waiting: list[_Read] = []

    def read(self, blob_id: str, size: int) -> Deferred[bytes | None]:
        """
        Return a blob's unverified content, or ``None`` if it needs a separate request, which finds any error.

        :raises callfs.errors.PeerUnavailable: the peer did not respond in time.
        """
        if size > MAX_BATCHED_READ_BYTES:
            return succeed(None)
        if not self._waiting:
            # An empty context keeps the batch from being attributed to the first client request.
            self._peer.context.clock.callLater(0, Context().run, self._flush)
        result: Deferred[bytes | None] = Deferred()
        self._waiting.append(_Read(blob_id, size, tracing.current(), result))
        return result

    def _flush(self) -> None:
        waiting, self._waiting = self._waiting, []
        batch: list[_Read] = []
        total_bytes = 0
        for read in waiting:
            if len(batch) == MAX_BATCH_BLOBS or total_bytes + read.size > _MAX_CONTENT_BYTES:
                self._fetch(batch)
                batch, total_bytes = [], 0
            batch.append(read)
            total_bytes += read.size
        self._fetch(batch)

    @returns_deferred
    async def _fetch(self, batch: list[_Read]) -> None:
        if len(batch) == 1 and batch[0].origin is not None:
            tracing.enter(batch[0].origin)
        path = f"{BATCH_PATH}?blobs={','.join([f'{read.blob_id}:{read.size}' for read in batch])}"
        try:
            outcomes = list(zip(batch, _decode_contents(await self._peer.get("open", path)), strict=True))
        except Exception as error:
            # A proxy may reject only the batch.
            outcomes = [(read, None) for read in batch]
            if isinstance(error.__cause__, RequestFailed) and error.__cause__.reason == "timeout":
                # Separate requests would wait for the same timeout again. Each read counts for the circuit breaker.
                errors = [error, *(self._peer.report_failure(error.__cause__) for _ in batch[1:])]
                for read, failure in zip(batch, errors, strict=True):
                    if not read.result.called:
                        read.result.errback(failure)
        for read, content in outcomes:
            if not read.result.called:
                read.result.callback(content)
