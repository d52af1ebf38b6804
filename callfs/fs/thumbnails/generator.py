"""The queue of thumbnails to generate. A node has one, so its limits apply to all workers together."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TypeVar

from twisted.internet.defer import CancelledError, Deferred, DeferredList, DeferredQueue
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import prepare_read
from callfs.encryption.keys import Key
from callfs.errors import CallFSError, ContentLost
from callfs.fs.thumbnails.cache import Cache
from callfs.fs.thumbnails.decoder import Decoder
from callfs.fs.thumbnails.types import NoThumbnail, Order, Result, Thumbnail, decode_result, encode
from callfs.fs.types import OpenFile
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import JobRunner

MAX_QUEUED = 4000
MAX_QUEUED_PER_CLIENT = 2000
MAX_QUEUED_PER_SUB = 250
"""The limit for one person. It also applies to all orders of a client that have no ``sub``."""
FAILURE_SECONDS = 3600
"""How long a refused image is not tried again. The cause can be the decoder's environment instead of the image."""
_STALLED_SECONDS = 0.2
"""The time after which a job that still waits for its content lets the next one start."""
_MAX_STARTED = 64

T = TypeVar("T")
_log = Logger()


@dataclass
class _Job:
    """An order and the requests that wait for it. A job without waiters is dropped unless it has started."""

    order: Order
    waiters: list[Deferred[bytes]] = field(default_factory=list)
    task: Deferred[None] | None = None
    is_stalled: bool = False
    has_decoder: bool = False


class Generator:
    """
    A generator of thumbnails that caches its results, combines identical requests, and serves clients in turn.

    :param open_file: opens the file with an inode ID.
    :param decoders: the decoders, each of which handles one job at a time.
    :param threads: the runner for the cache.
    :param pool: the pool of that runner and of the decoders. It is started on first use.
    :param disk_key: returns the encryption key for the disks, if any.
    """

    def __init__(
        self,
        open_file: Callable[[str], Awaitable[OpenFile]],
        decoders: Sequence[Decoder],
        cache: Cache,
        threads: JobRunner,
        pool: ThreadPool,
        clock: IReactorTime,
        disk_key: Callable[[], Awaitable[Key | None]],
    ) -> None:
        self._disk_key = disk_key
        self._pool = pool
        self._open_file = open_file
        self._decoders = decoders
        self._idle: DeferredQueue[Decoder] = DeferredQueue()
        for decoder in decoders:
            self._idle.put(decoder)
        self._cache = cache
        self._threads = threads
        self._clock = clock
        self._queued: dict[str, _Job] = {}
        self._turns: dict[str, dict[str, dict[str, _Job]]] = {}
        """The queued jobs by client, sub and key. The first client's first sub is next. No inner dict is empty."""
        self._started: dict[str, _Job] = {}
        self._is_dispatching = False

    @returns_deferred
    async def get(self, order: Order) -> bytes:
        """Return the encoded :data:`callfs.fs.thumbnails.types.Result` of an order."""
        if not self._pool.started and not self._pool.joined:
            self._pool.start()
        key = order.key
        if (cached := await self._use_cache(self._cache.get, key)) is not None:
            result = decode_result(cached)
            if isinstance(result, Thumbnail) or self._clock.seconds() < result.expires_seconds:
                return cached
        job = self._started.get(key) or self._queued.get(key)
        if job is None:
            if not self._has_room(order):
                return encode(NoThumbnail("unavailable", "too many thumbnails are queued; retry later"))
            job = self._queued[key] = _Job(order)
            self._turns.setdefault(order.client, {}).setdefault(order.sub, {})[key] = job
        waiter: Deferred[bytes] = Deferred(lambda canceled: self._leave(job, canceled))
        job.waiters.append(waiter)
        self._dispatch()
        return await waiter

    @returns_deferred
    async def stop(self) -> None:
        """End the decoder processes and close the cache. Call this after the last request."""
        if not self._pool.started:
            return
        self._queued.clear()
        self._turns.clear()
        # The jobs that have a decoder come last, so that they cannot pass it on to another.
        for job in sorted(self._started.values(), key=lambda each: each.has_decoder):
            if job.task is not None:
                job.task.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        await DeferredList([decoder.stop() for decoder in self._decoders])
        await self._threads.run(self._cache.close)
        self._pool.stop()

    async def _use_cache(self, method: Callable[..., bytes | None], *args: object) -> bytes | None:
        """Call a method of the cache under the current key. Skip it if that key is unknown or missing."""
        try:
            self._cache.encryption_key = await self._disk_key()
        except CallFSError:
            return None
        return await self._threads.run(method, *args)

    def _has_room(self, order: Order) -> bool:
        subs = self._turns.get(order.client, {})
        return (
            len(self._queued) < MAX_QUEUED
            and sum(map(len, subs.values())) < MAX_QUEUED_PER_CLIENT
            and len(subs.get(order.sub, ())) < MAX_QUEUED_PER_SUB
        )

    def _leave(self, job: _Job, waiter: Deferred[bytes]) -> None:
        job.waiters.remove(waiter)
        if not job.waiters and self._queued.get(job.order.key) is job:
            self._dequeue(job.order)

    def _dequeue(self, order: Order) -> None:
        subs = self._turns[order.client]
        del self._queued[order.key], subs[order.sub][order.key]
        if not subs[order.sub]:
            del subs[order.sub]
        if not subs:
            del self._turns[order.client]

    def _dispatch(self) -> None:
        """Start a job for each decoder that would otherwise be idle."""
        if self._is_dispatching:
            return  # a job has ended without waiting, and the loop below continues
        self._is_dispatching = True
        while self._turns and len(self._started) < _MAX_STARTED:
            if sum(not job.is_stalled for job in self._started.values()) >= len(self._decoders):
                break
            subs = _take_turn(self._turns)
            jobs = _take_turn(subs)
            # The oldest of the largest: a picture in a viewer must not wait for the tiles of a grid.
            job = max(jobs.values(), key=lambda each: each.order.variant.size)
            self._dequeue(job.order)
            self._started[job.order.key] = job
            job.task = self._run(job)
        self._is_dispatching = False

    def _stall(self, job: _Job) -> None:
        job.is_stalled = True
        self._dispatch()

    @returns_deferred
    async def _run(self, job: _Job) -> None:
        result = await self._result(job)
        if isinstance(result, NoThumbnail) and result.kind == "unsupported":
            result = NoThumbnail(result.kind, result.reason, self._clock.seconds() + FAILURE_SECONDS)
        encoded = encode(result)
        if isinstance(result, Thumbnail) or result.kind == "unsupported":
            await self._use_cache(self._cache.put, job.order.key, encoded)
        del self._started[job.order.key]
        while job.waiters:
            job.waiters.pop(0).callback(encoded)
        self._dispatch()

    async def _result(self, job: _Job) -> Result:
        try:
            return await self._generate(job)
        except CancelledError:
            raise
        except ContentLost:
            return NoThumbnail("lost", "the file's content is lost")
        except CallFSError:
            return NoThumbnail("unavailable", "the file's content is temporarily unavailable")
        except Exception:
            _log.failure("a thumbnail could not be generated", event="thumbnail_failed")
            return NoThumbnail("unavailable", "the server log has the cause")

    async def _generate(self, job: _Job) -> Result:
        with ExitStack() as cleanup:
            timer = self._clock.callLater(_STALLED_SECONDS, self._stall, job)
            try:
                opened = await self._open_file(job.order.inode_id)
                cleanup.callback(opened.reader.close)
                if opened.inode.content_id != job.order.content_id:
                    return NoThumbnail("unavailable", "the file has just been replaced; retry")
                await prepare_read(opened.reader, 0, opened.inode.size)
            finally:
                job.is_stalled = False
                if timer.active():
                    timer.cancel()
            decoder = await self._idle.get()
            cleanup.callback(self._idle.put, decoder)
            job.has_decoder = True
            return await decoder.render(opened.reader, job.order.variant)


def _take_turn(turns: dict[str, T]) -> T:
    """Move the first item to the end, and return its value."""
    name = next(iter(turns))
    turns[name] = turns.pop(name)
    return turns[name]
