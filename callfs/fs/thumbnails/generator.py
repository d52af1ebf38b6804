"""The queue of thumbnails to generate. A node has one, so its limits apply to all workers together."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field

from twisted.internet.defer import CancelledError, Deferred, DeferredList, DeferredQueue
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import prepare_read
from callfs.encryption.keys import Key
from callfs.errors import CallFSError, ContentLost, ServerBusy, ServiceUnavailable
from callfs.fs.thumbnails.cache import Cache
from callfs.fs.thumbnails.decoder import Decoder
from callfs.fs.thumbnails.outdated import CheckRunning, Pass
from callfs.fs.thumbnails.types import LARGE, NoThumbnail, Order, Result, Thumbnail, decode_result, encode
from callfs.fs.types import OpenFile
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime import requesters
from callfs.runtime.deferreds import Mutex, returns_deferred
from callfs.runtime.fair_queue import FairQueue, Queues, Turn
from callfs.runtime.requesters import Client, Requester
from callfs.runtime.threads import JobRunner

MAX_QUEUED = 250
"""The number of one client's requests that may wait for small thumbnails, and again for large ones."""
FAILURE_SECONDS = 3600
"""How long a refused image is not tried again. The cause can be the decoder's environment instead of the image."""
_STALLED_SECONDS = 0.2
"""The time after which a job that still waits for its content lets the next one start."""
_JOB_COST = 64
"""The cost of a job that needs a decoder. A stalled job costs 1, which also limits the number of those."""
_MAX_STARTED_PER_CLIENT = 16

_log = Logger()


@dataclass
class _Job:
    """
    An order and the requests that wait for it. A job without waiters is dropped unless it has started.

    :param waiters: the result of each request, and its wait for a turn. The first turn starts the job for all.
    :param is_cacheable: false if the file may have been erased since the job opened it.
    """

    order: Order
    waiters: dict[Deferred[bytes], Deferred[None] | None] = field(default_factory=dict)
    turn: Turn | None = None
    task: Deferred[None] | None = None
    has_decoder: bool = False
    is_cacheable: bool = True


@dataclass(frozen=True)
class _Caller:
    """A request as the generator sees it. The process that serves it cancels it when its client leaves."""

    order: Order

    def client(self) -> Client:
        return self.order.client

    def has_left(self) -> bool:
        return False

    def moved_bytes(self) -> int:
        return 0

    def round_trip_seconds(self) -> float:
        return 0.0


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
        queues: Queues,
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
        self._clock = queues.clock
        capacity = (len(decoders) + 1) * _JOB_COST - 1

        def ceiling(_client: Client, started: int) -> int:
            return capacity if started < _MAX_STARTED_PER_CLIENT else 0

        self._queue = FairQueue(queues, "thumbnails", "decoder for thumbnails", capacity, ceiling, MAX_QUEUED)
        self._jobs: dict[str, _Job] = {}
        self._passing = Mutex()
        self._changing = Mutex()  # a removal must not overtake a result that is on its way into the cache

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
        job = self._jobs.setdefault(key, _Job(order))
        waiter: Deferred[bytes] = Deferred(lambda canceled: self._leave(job, canceled))
        job.waiters[waiter] = None
        if job.turn is None:
            queuing = self._start_in_turn(job, order, waiter)
            if waiter in job.waiters:
                job.waiters[waiter] = queuing
        return await waiter

    async def remove_outdated(self, metadata: IMetadataStore, check_running: CheckRunning) -> None:
        """
        Delete the thumbnails whose file is gone or has other content.

        :raises callfs.errors.CallFSError: such thumbnails may still exist.
        """
        for job in self._jobs.values():
            if job.turn is not None:
                job.is_cacheable = False
        async with self._passing:
            await Pass(self._cache, self._use_cache_or_fail, metadata, check_running).run()

    async def keep_up(self, metadata: IMetadataStore, check_running: CheckRunning) -> None:
        """Do the work of :meth:`remove_outdated` in advance if much has piled up, so that its caller need not."""
        if not self._pool.started:
            return  # a node that serves no thumbnails starts no threads for them
        async with self._passing:
            with suppress(CallFSError):  # the next erasure reports a lasting failure
                if await (work := Pass(self._cache, self._use_cache_or_fail, metadata, check_running)).is_due():
                    await work.run()

    async def _use_cache_or_fail[T](self, method: Callable[..., T], *args: object) -> T:
        """Call a method of the cache under the current key, after the results that are on their way into it."""
        async with self._changing:
            self._cache.encryption_key = await self._disk_key()
            if self._pool.joined:
                raise ServiceUnavailable("the node is stopping")
            if not self._pool.started:
                self._pool.start()
            try:
                return await self._threads.run(method, *args)
            except OSError as error:
                raise ServiceUnavailable(f"the thumbnail cache can't be changed: {error.strerror}") from error

    @returns_deferred
    async def stop(self) -> None:
        """End the decoder processes and close the cache. Call this after the last request."""
        if not self._pool.started:
            return
        for job in list(self._jobs.values()):
            _leave_queue(job)
        # The jobs that have a decoder come last, so that they cannot pass it on to another.
        for job in sorted(self._jobs.values(), key=lambda each: each.has_decoder):
            if job.task is not None:
                job.task.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        await DeferredList([decoder.stop() for decoder in self._decoders])
        await self._threads.run(self._cache.close)
        self._pool.stop()

    async def _use_cache[T](self, method: Callable[..., T], *args: object) -> T | None:
        """Call a method of the cache under the current key. Skip it if that key is unknown or missing."""
        try:
            self._cache.encryption_key = await self._disk_key()
        except CallFSError:
            return None
        return await self._threads.run(method, *args)

    @returns_deferred
    async def _start_in_turn(self, job: _Job, order: Order, waiter: Deferred[bytes]) -> None:
        """Queue for one of a job's requests, whose client need not be that of the job's first order."""
        Requester(self._clock, _Caller(order)).enter()
        # A picture in a viewer must not wait for the tiles of a grid.
        lane = "large" if order.variant.size >= LARGE else "small"
        try:
            turn = await self._queue.acquire(order.client, _JOB_COST, lane)
        except CancelledError:
            return
        except ServerBusy as refusal:
            job.waiters[waiter] = None
            self._leave(job, waiter)
            waiter.callback(encode(NoThumbnail("busy", refusal.message)))
            return
        if job.turn is not None:  # another of its requests has just started it, and is leaving the queue
            turn.release()
            return
        job.turn, job.waiters[waiter] = turn, None
        _leave_queue(job)
        job.task = self._run(job, turn)

    def _leave(self, job: _Job, waiter: Deferred[bytes]) -> None:
        queuing = job.waiters.pop(waiter)
        if not job.waiters and job.turn is None:
            del self._jobs[job.order.key]
        if queuing is not None:
            queuing.cancel()

    @returns_deferred
    async def _run(self, job: _Job, turn: Turn) -> None:
        requesters.detach()
        with turn:
            result = await self._result(job, turn)
            if isinstance(result, NoThumbnail) and result.kind == "unsupported":
                result = NoThumbnail(result.kind, result.reason, self._clock.seconds() + FAILURE_SECONDS)
            encoded, is_cached = encode(result), False
            if isinstance(result, Thumbnail) or result.kind == "unsupported":
                async with self._changing:
                    if job.is_cacheable:
                        source = f"{job.order.inode_id} {job.order.content_id}".encode()
                        is_cached = bool(await self._use_cache(self._cache.put, job.order.key, encoded, source))
            if isinstance(result, Thumbnail) and not is_cached:
                encoded = encode(Thumbnail(result.content_type, result.data, is_cached=False))
            del self._jobs[job.order.key]
            while job.waiters:
                del job.waiters[waiter := next(iter(job.waiters))]
                waiter.callback(encoded)

    async def _result(self, job: _Job, turn: Turn) -> Result:
        try:
            return await self._generate(job, turn)
        except CancelledError:
            raise
        except ContentLost:
            return NoThumbnail("lost", "the file's content is lost")
        except CallFSError:
            return NoThumbnail("unavailable", "the file's content is temporarily unavailable")
        except Exception:
            _log.failure("a thumbnail could not be generated", event="thumbnail_failed")
            return NoThumbnail("unavailable", "the server log has the cause")

    async def _generate(self, job: _Job, turn: Turn) -> Result:
        with ExitStack() as cleanup:
            timer = self._clock.callLater(_STALLED_SECONDS, self._queue.shrink, turn, 1)
            try:
                opened = await self._open_file(job.order.inode_id)
                cleanup.callback(opened.reader.close)
                if opened.inode.content_id != job.order.content_id:
                    return NoThumbnail("unavailable", "the file has just been replaced; retry")
                await prepare_read(opened.reader, 0, opened.inode.size)
            finally:
                self._queue.force(turn, _JOB_COST)
                if timer.active():
                    timer.cancel()
            decoder = await self._idle.get()
            cleanup.callback(self._idle.put, decoder)
            job.has_decoder = True
            return await decoder.render(opened.reader, job.order.variant)


def _leave_queue(job: _Job) -> None:
    """End the waits for a turn, but not those for the result."""
    for queuing in list(job.waiters.values()):
        if queuing is not None:
            queuing.cancel()
