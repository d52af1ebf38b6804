"""The read caches of the nodes: the product's classes on real files, with threads that the scheduler runs."""

import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace

from twisted.internet.defer import DeferredLock, execute
from twisted.internet.task import deferLater

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.read_cache import backend, directory, fetches, files, reader, store
from callfs.backends.read_cache.threads import CacheThreads
from callfs.jobs.read_cache import CacheKeeper
from callfs.runtime.threads import SynchronousRunner

SMALL_BLOCK_BYTES = 8192
MAX_CAPACITY_BYTES = 500_000
_PAGE_BYTES = 4096


def use_small_blocks(patch):
    """Divide the model's files into several blocks, and the largest ones into more than a short fetch has."""
    patch(files, "_SLOT_BYTES", files._SLOT_BYTES - files.BLOCK_BYTES + SMALL_BLOCK_BYTES)
    patch(backend, "_FIRST_REQUEST_BYTES", reader.FIRST_REQUEST_BLOCKS * SMALL_BLOCK_BYTES)
    for module in (backend, fetches, files, reader, store):
        patch(module, "BLOCK_BYTES", SMALL_BLOCK_BYTES)


class CacheDisk:
    """
    The directory of a node's cache, which survives its crashes.

    :ivar capacity_bytes: the space for the files. The configured size also covers the directories.
    :ivar swapped: the names of the files to which a fault has given other content, and thus another size.
    """

    is_shared = has_blobs = is_temporary = False

    def __init__(self, path, random):
        self.path, self.swapped = path, set()
        has_small_blocks = files.BLOCK_BYTES == SMALL_BLOCK_BYTES
        self.capacity_bytes = random.randint(100_000 if has_small_blocks else 350_000, MAX_CAPACITY_BYTES)

    def identify(self):
        pass

    def spare_bytes(self):
        return 1 << 30

    def files(self):
        """Return the paths of the files that have blocks."""
        walk = os.walk(self.path / files.BLOCKS_DIRECTORY)
        return [Path(each) for each in sorted(f"{parent}/{name}" for parent, _, names in walk for name in names)]

    def blob_ids(self):
        return {files.blob_id_of(each.name) for each in self.files()}

    def own_files(self):
        """Return the files that have not been swapped."""
        paths = self.files()
        self.swapped &= {each.name for each in paths}
        return [each for each in paths if each.name not in self.swapped]

    def check_size(self):
        sizes = [each.stat().st_size for each in self.own_files()]
        used = sum(size + -size % _PAGE_BYTES for size in sizes)
        assert used <= self.capacity_bytes, f"{self.path.name} has {used} bytes instead of {self.capacity_bytes}"


class _Files(files.BlockFiles):
    """Files for which the seed, instead of the kernel, decides whether they are in the page cache."""

    def __init__(self, path, random):
        super().__init__(path)
        self._random = random

    def read_now(self, name, index):
        with suppress(OSError):
            return self.read(name, index) if self._random.random() < 0.5 else None
        return None


class _Directory(directory.CacheDirectory):
    """A directory that counts its evictions. Their order depends neither on the real time nor on string hashes."""

    def __init__(self, block_files, disk, counts):
        super().__init__(block_files, disk, disk.capacity_bytes + directory._FIXED_BYTES, max_files=40)
        self._counts = counts

    def _scan(self):
        return sorted((0.0, *rest) for _, *rest in super()._scan())

    def mark_read(self, names):
        super().mark_read(sorted(names))

    def _delete(self, name, is_evicted=False):
        self._counts["evictions"] += is_evicted
        super()._delete(name, is_evicted)


class _Fetches(fetches.Fetches):
    def __init__(self, block_store, clock, counts):
        super().__init__(block_store, clock, max_abandoned=1)
        self._counts = counts

    def leave(self, fetch, may_complete):
        self._counts["shared fetches"] += fetch.readers > 1
        super().leave(fetch, may_complete)


class _Thread:
    """A runner whose calls are executed in order, each when the scheduler says so."""

    def __init__(self, process, after_call=lambda: None):
        self._process, self._after_call, self._lock = process, after_call, DeferredLock()

    def run(self, function, *args, **kwargs):
        def call():
            result = function(*args, **kwargs)
            self._after_call()
            return result

        process = self._process
        return self._lock.run(process.cluster.scheduler.submit, process, process, partial(execute, call))

    def stall(self, seconds):
        self._lock.run(deferLater, self._process.cluster.clock, seconds)


class DaemonCache:
    """
    The cache of a running daemon, connected as :mod:`callfs.daemon.read_cache` connects it.

    :ivar read_cache: the part for the daemon's contexts.
    :ivar keeper: the service, once :meth:`add_keeper` has been called.
    """

    def __init__(self, process):
        cluster, disk = process.cluster, process.node.cache
        self._clock, counts = cluster.clock, cluster.cache_counts
        self._threads = [_Thread(process), _Thread(process), _Thread(process), _Thread(process, disk.check_size)]
        block_files = _Files(disk.path, Random(cluster.random.random()))
        self._directory, self.keeper = _Directory(block_files, disk, counts), None
        block_store = store.BlockStore(
            block_files,
            lambda report: self.keeper.handle(report),
            # Only the main process has the index.
            cluster.random.choice((self._directory.may_have, lambda _name: True)),
            readers=CacheThreads(self._threads[1:3], self._clock, store.READ_TIMEOUT_SECONDS),
            writer=CacheThreads(self._threads[3:], self._clock, store.WRITE_TIMEOUT_SECONDS),
            clock=self._clock,
            metrics=SimpleNamespace(
                s3_cache_hit=lambda: counts.update(["hits"]),
                s3_cache_miss=lambda: counts.update(["misses"]),
                error=lambda *_: counts.update(["errors"]),
            ),
            max_queued_bytes=cluster.random.choice((8, 64)) * files.BLOCK_BYTES,
        )
        bucket = process.scheduled(cluster.bucket, cluster.bucket_server)
        stored = backend.CachingBackend(bucket, block_store, _Fetches(block_store, self._clock, counts))
        self.read_cache = backend.ReadCache(encrypted_backend(stored, cluster.keys, SynchronousRunner()), stored)

    def add_keeper(self, context):
        thread = CacheThreads(self._threads[:1], self._clock, store.WRITE_TIMEOUT_SECONDS)
        self.keeper = CacheKeeper(context, self._directory, thread)

    def stall(self, seconds):
        """Make the disk hang."""
        for thread in self._threads:
            thread.stall(seconds)

    def unlock(self):
        """Release the directory, as the end of the process does."""
        self._directory.close()
