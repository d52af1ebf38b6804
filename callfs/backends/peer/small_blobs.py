"""Sends the small blobs that go to one peer during one reactor iteration in a single request."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context

import msgspec
from twisted.internet.defer import Deferred

from callfs.backends.blob_batch import BATCH_PATH, MAX_BATCH_BLOBS, MAX_BATCHED_BYTES, BatchedBlob
from callfs.backends.interfaces import CommittedBlob
from callfs.backends.peer.requests import PeerSession
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.written_file import current_file

_decode_digests = msgspec.json.Decoder(list[str | None]).decode


class SmallBlobs:
    """The queue of small blobs for one peer."""

    def __init__(self, peer: PeerSession) -> None:
        self._peer = peer
        self._waiting: list[tuple[BatchedBlob, Deferred[str | None]]] = []

    async def store(
        self, blob_id: str, data: bytes, store_alone: Callable[[], Awaitable[CommittedBlob]]
    ) -> CommittedBlob:
        """
        Store a blob, as part of a batch if there are others.

        :param store_alone: stores it with its own request. This also finds the error of a blob that a batch failed
            to store.
        """
        if not self._peer.accepts_batches or len(data) > MAX_BATCHED_BYTES:
            return await store_alone()
        if not self._waiting:
            self._peer.context.clock.callLater(0, Context().run, self._flush)  # for no single client request
        reported: Deferred[str | None] = Deferred()
        self._waiting.append((BatchedBlob(blob_id, data, current_file()), reported))
        if (digest := await reported) is None:
            return await store_alone()
        sha256 = hashlib.sha256(data)
        if digest != sha256.hexdigest():
            raise self._peer.report_bad_response(
                "the content that it stored differs from the content that was sent"
            )
        return CommittedBlob(size=len(data), sha256=sha256.digest())

    def _flush(self) -> None:
        waiting, self._waiting = [each for each in self._waiting if not each[1].called], []  # omit cancelled ones
        for start in range(0, len(waiting), MAX_BATCH_BLOBS):
            self._deliver(waiting[start : start + MAX_BATCH_BLOBS])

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
