"""
One process's access to the cache's files. No method fails: a block that cannot be read is a miss.

New blocks wait in a bounded queue, from which they can already be read. They are written in batches, each after the
main process has created their files.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from callfs.backends.read_cache.files import (
    BLOCK_BYTES,
    BLOCKS_PER_FILE,
    Block,
    BlockFiles,
    file_name,
    full_file_bytes,
)
from callfs.backends.read_cache.interfaces import NewFile, Report, blob_id_of
from callfs.backends.read_cache.threads import CacheThreads, too_slow
from callfs.errors import CallFSError
from callfs.runtime import requesters
from callfs.runtime.deferreds import Signal, returns_deferred, with_timeout
from callfs.runtime.ipc import Procedure
from callfs.telemetry import waits
from callfs.telemetry.metrics import Metrics

READ_TIMEOUT_SECONDS = 1.0
WRITE_TIMEOUT_SECONDS = 10.0
READ_PAUSE_SECONDS = 30.0
"""How long a process stops using a slow disk."""
WRITE_PAUSE_SECONDS = 10.0
"""How long it keeps no new blocks after a write has failed."""

_SLOW_READ_SECONDS = 0.15
"""The average duration of a read from which the bucket is the better source."""
_AVERAGED_READS = 8
_STALLED_WRITE_SECONDS = 0.5
"""The age of a batch from which no download waits for room in the queue."""
_WRITE_DELAY_SECONDS = 0.05
_BATCH_BYTES = 4 << 20
"""Each batch costs a metadata query and several thread switches, so blocks wait for this much, or for the delay."""
_REPORT_DELAY_SECONDS = 0.1
_MIN_QUEUED_BYTES = 4096
_MAX_REPORTED_FILES = 10_000
_PROBED_BLOCKS = 256
"""How far a miss looks for cached blocks. If there are none, it fetches all the rest of its range."""
_BLOCKS_AFTER_DAMAGE = 32
"""Blocks that are fetched along with a damaged one, so that widespread damage does not cost a request for each."""

_Batch = dict[str, list[tuple[str, int, Block]]]
"""The object's name, the index and the content of some blocks, by the name of their file."""


_decode_response = msgspec.msgpack.Decoder(list[str] | None).decode


def _queued_bytes(block: Block) -> int:
    return max(len(block.data), _MIN_QUEUED_BYTES)


class BlockStore:
    """
    The cached blocks, as one process sees them.

    :param send_report: passes an encoded :class:`Report` to the main process.
    :param may_have: returns false if a file is known to be missing, which saves a thread's lookup.
    :param max_queued_bytes: the memory for blocks that have yet to be written.
    """

    def __init__(
        self,
        files: BlockFiles,
        send_report: Procedure,
        may_have: Callable[[str], bool],
        *,
        readers: CacheThreads,
        writer: CacheThreads,
        clock: IReactorTime,
        metrics: Metrics,
        max_queued_bytes: int,
    ) -> None:
        self._files = files
        self._send_report = send_report
        self._may_have = may_have
        self._readers = readers
        self._writer = writer
        self._clock = clock
        self._metrics = metrics
        self._max_queued_bytes = max_queued_bytes
        self._queue: dict[str, dict[int, Block]] = {}  # by object name and index
        self._queued_bytes = 0
        self._report = Report()
        self._sent_report = Report()  # the one that the main process is handling
        self._timer: IDelayedCall | None = None
        self._flush_began_seconds: float | None = None
        self._is_urgent = False  # whether the next batch is due at once
        self._flushed = Signal()
        self._read_seconds = 0.0
        self._reads_resume_seconds = self._writes_resume_seconds = -math.inf

    # Reading

    def get_now(self, name: str, index: int) -> Block | None:
        """Return a block that is in memory."""
        if name in self._queue and index in self._queue[name]:
            return self._queue[name][index]
        return None if self._is_discarded(name) else self._files.read_now(name, index)

    async def get(self, name: str, index: int, end: int) -> Block | int:
        """Return a block. If it is missing, return the index of the next cached one, or at most ``end``."""
        found: Block | int = end
        if self._clock.seconds() >= self._reads_resume_seconds and self._may_have_any(name, index, end):
            try:
                found, damage = await self._readers.run(self._look_up, name, index, end)
            except OSError as error:
                self._reads_resume_seconds = self._clock.seconds() + READ_PAUSE_SECONDS
                self._record_error(error)
            else:
                if damage is not None:
                    self._report.damaged.add(file_name(name, index))
                    self._record_error(damage)
        if isinstance(found, Block):
            return found
        # Another reader may have fetched the block meanwhile.
        return self.get_now(name, index) or min(
            [found, *(each for each in self._queue.get(name, ()) if each > index)]
        )

    def _may_have_any(self, name: str, start: int, end: int) -> bool:
        firsts = range(start - start % BLOCKS_PER_FILE, min(end, start + _PROBED_BLOCKS), BLOCKS_PER_FILE)
        return not self._is_discarded(name) and any(self._may_have(file_name(name, each)) for each in firsts)

    def _look_up(self, name: str, index: int, end: int) -> tuple[Block | int, OSError | None]:
        """Return the result of :meth:`get`, and the reason why a block is unusable. This blocks."""
        began_seconds, start, block, damage = self._clock.seconds(), index + 1, None, None
        try:
            block = self._files.read(name, index)
        except OSError as error:
            start, damage = index + _BLOCKS_AFTER_DAMAGE, error
        self._count_duration(self._clock.seconds() - began_seconds)  # here, a busy reactor does not add to it
        if block is not None:
            return block, None
        return self._files.first_written(name, start, min(end, start + _PROBED_BLOCKS)) or end, damage

    def _count_duration(self, seconds: float) -> None:
        self._read_seconds += (seconds - self._read_seconds) / _AVERAGED_READS
        if self._read_seconds > _SLOW_READ_SECONDS:
            self._read_seconds = 0.0
            raise too_slow()

    def _is_discarded(self, name: str) -> bool:
        blob_id = blob_id_of(name)
        return blob_id in self._report.discarded or blob_id in self._sent_report.discarded

    def count_hit(self, name: str, index: int, is_reread: bool) -> None:
        """
        Record that a block was read without a request.

        :param is_reread: whether that shows its file to be popular. A single pass in several ranges also hits a
            block wherever two of them meet.
        """
        self._metrics.s3_cache_hit()
        if len(self._report.read) < _MAX_REPORTED_FILES:
            self._report.read.add(file := file_name(name, index))
            if is_reread:
                self._report.reread.add(file)
        if self._timer is None:
            self._flush_after(_REPORT_DELAY_SECONDS)

    # Writing

    @property
    def is_filling(self) -> bool:
        """Whether new blocks are kept at the moment."""
        return self._clock.seconds() >= max(self._reads_resume_seconds, self._writes_resume_seconds)

    async def put(self, name: str, index: int, block: Block, max_wait_seconds: float) -> None:
        """Queue a block that was fetched from the bucket, or drop it if the queue stays full."""
        self._metrics.s3_cache_miss()
        deadline = self._clock.seconds() + max_wait_seconds
        while self.is_filling and self._queued_bytes + BLOCK_BYTES > self._max_queued_bytes:
            self.flush()
            if not await self._wait_for_flush(deadline):
                return
        if self.is_filling and index not in self._queue.get(name, ()):
            self._queue.setdefault(name, {})[index] = block
            self._queued_bytes += _queued_bytes(block)
            self._is_urgent |= self._queued_bytes >= min(_BATCH_BYTES, self._max_queued_bytes // 2)
            self._flush_after(0 if self._is_urgent else _WRITE_DELAY_SECONDS)

    def flush(self) -> None:
        """Write the queued blocks without waiting for more, so that other processes can read them."""
        if self._queue:
            self._is_urgent = True
            self._flush_after(0)

    def discard(self, blob_ids: Iterable[str]) -> None:
        """Remove blobs from the cache, because the bucket may have sent damaged content."""
        self._report.discarded.update(blob_ids)
        for name in [name for name in self._queue if self._is_discarded(name)]:
            self._queued_bytes -= sum(map(_queued_bytes, self._queue.pop(name).values()))
        self._flush_after(0)

    async def close(self) -> None:
        """Write the queued blocks, unless that takes long."""
        deadline = self._clock.seconds() + _STALLED_WRITE_SECONDS
        while self._has_work or self._flush_began_seconds is not None:
            self._flush_after(0)
            if not await self._wait_for_flush(deadline):
                break

    async def _wait_for_flush(self, deadline: float) -> bool:
        """Wait for the end of the current or next batch, and return whether it came in time."""
        if self._flush_began_seconds is not None:
            deadline = min(deadline, self._flush_began_seconds + _STALLED_WRITE_SECONDS)
        if (seconds := deadline - self._clock.seconds()) > 0:
            with suppress(TimeoutError):
                await with_timeout(self._flushed.wait(), seconds, self._clock, TimeoutError)
                return True
        return False

    def _record_error(self, error: OSError) -> None:
        self._report.error = str(error)
        self._metrics.error("s3_cache", "failed")
        self._flush_after(_REPORT_DELAY_SECONDS)

    @property
    def _has_work(self) -> bool:
        return bool(self._queue) or self._report != Report()

    def _flush_after(self, seconds: float) -> None:
        if self._flush_began_seconds is not None:
            return  # the end of that batch schedules the next
        if self._timer is None:
            self._timer = self._clock.callLater(seconds, self._flush)
        elif self._timer.getTime() > self._clock.seconds() + seconds:
            self._timer.reset(seconds)

    @returns_deferred
    async def _flush(self) -> None:
        requesters.detach()
        waits.detach()
        self._timer, self._flush_began_seconds, self._is_urgent = None, self._clock.seconds(), False
        batch: _Batch = defaultdict(list)
        for name, blocks in self._queue.items():
            for index, block in blocks.items():
                batch[file_name(name, index)].append((name, index, block))
        self._sent_report, self._report = self._report, Report()
        is_written = False
        try:
            with suppress(CallFSError):  # the main process is gone
                is_written = await self._write_batch(batch, self._sent_report)
        except OSError as error:
            self._record_error(error)
        finally:
            if not is_written:
                self._writes_resume_seconds = self._clock.seconds() + WRITE_PAUSE_SECONDS
            self._dequeue(batch)
            self._sent_report, self._flush_began_seconds = Report(), None
            if self._has_work:
                self._flush_after(0 if self._is_urgent or self._report.discarded else _WRITE_DELAY_SECONDS)
            self._flushed.fire()

    async def _write_batch(self, batch: _Batch, report: Report) -> bool:
        """Send a report and write the blocks. Return false if the main process cannot use the directory."""
        for file, blocks in batch.items():
            _, index, block = blocks[0]
            has_first_block = any(each % BLOCKS_PER_FILE == 0 for _, each, _ in blocks)
            report.new.append(NewFile(file, full_file_bytes(index, block.object_size), has_first_block))
        created = _decode_response(await self._send_report(msgspec.msgpack.encode(report)))
        if created:
            await self._writer.run(self._write_files, {file: batch[file] for file in created})
        return created is not None

    def _write_files(self, batch: _Batch) -> None:
        for file, blocks in batch.items():
            self._files.write(file, blocks)

    def _dequeue(self, batch: _Batch) -> None:
        for blocks in batch.values():
            for name, index, block in blocks:
                if self._queue.get(name, {}).get(index) is block:
                    self._queued_bytes -= _queued_bytes(self._queue[name].pop(index))
                    if not self._queue[name]:
                        del self._queue[name]
