"""The steps that build the read cache: its part in every process, and its keeper among the jobs."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import cast

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.instrumented import instrumented_backend
from callfs.backends.interfaces import IBlobBackend
from callfs.backends.read_cache.backend import CachingBackend, ReadCache
from callfs.backends.read_cache.directory import CacheDirectory
from callfs.backends.read_cache.fetches import Fetches
from callfs.backends.read_cache.files import BlockFiles
from callfs.backends.read_cache.store import READ_TIMEOUT_SECONDS, WRITE_TIMEOUT_SECONDS, BlockStore
from callfs.backends.read_cache.threads import CacheThreads
from callfs.config.schema import MIB, Config
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.node_jobs import GetJobs
from callfs.daemon.space import disk_low_bytes
from callfs.daemon.storage import LocalDisk, SharedBucket, scratch_directory
from callfs.encryption.keys import Keyring
from callfs.jobs.read_cache import CacheKeeper
from callfs.runtime.mounts import mount_of
from callfs.runtime.threads import WorkerThread
from callfs.storage.context import StorageContext

_READER_THREADS = 4
_ABANDONED_FETCH_BYTES = MIB // 2
"""The memory of a response that is being read into the cache."""

_MARGIN_BYTES = 256 * MIB
"""The distance that the cache keeps from the early purge. The thumbnail cache keeps less, and so has priority."""
_MARGIN_DIVISOR = 20
"""The margin is at most a twentieth of its disk. So is all that stays free on a disk without the node's data."""
_MIN_FILE_BYTES, _MAX_FILE_BYTES = 4096, 2 * MIB
"""Bounds on the space of a file, by which inodes are expressed as space."""
_EMPTY_DIR = "kubernetes.io~empty-dir"
"""The directory in which the kubelet keeps a pod's emptyDir volumes, such as the Helm chart's cache."""


def build_read_cache(
    config: Config, runtime: Runtime, bucket: SharedBucket | None, keys: Keyring, jobs: GetJobs
) -> ReadCache | None:
    """Build this process's part of the cache, or return ``None`` if ``backend.s3_cache_path`` is not set."""
    if bucket is None or (path := config.backend.s3_cache_path) is None:
        return None

    def keeper() -> CacheKeeper:
        built = jobs().cache_keeper
        assert built is not None
        return built

    buffer_bytes = runtime.budget.cache_buffer_bytes
    store = BlockStore(
        BlockFiles(path),
        runtime.processes.procedure("s3_cache", lambda report: keeper().handle(report)),
        lambda file: keeper().directory.may_have(file),
        readers=_threads(runtime, _READER_THREADS, READ_TIMEOUT_SECONDS),
        writer=_threads(runtime, 1, WRITE_TIMEOUT_SECONDS),
        clock=runtime.reactor,
        metrics=runtime.metrics,
        max_queued_bytes=buffer_bytes // 2,
    )
    # A hit is not an operation on the bucket, so the metrics are taken below the cache.
    requests = instrumented_backend(bucket.gate.blobs, runtime.metrics.backend_operation, time.monotonic)
    fetches = Fetches(store, runtime.reactor, buffer_bytes // 2 // _ABANDONED_FETCH_BYTES)
    caching = CachingBackend(requests, store, fetches)
    return ReadCache(encrypted_backend(cast(IBlobBackend, caching), keys, runtime.disk_threads()), caching)


def build_cache_keeper(
    config: Config, runtime: Runtime, context: StorageContext, disk: LocalDisk | None
) -> CacheKeeper | None:
    """Build the main process's part of the cache, or return ``None`` if there is no cache."""
    if context.read_cache is None or (path := config.backend.s3_cache_path) is None:
        return None
    cache_disk = _CacheDisk(path, config, disk)
    directory = CacheDirectory(
        BlockFiles(path), cache_disk, config.backend.s3_cache_size, runtime.budget.cache_files
    )
    runtime.metrics.s3_cache_size(lambda: directory.used_bytes)
    return CacheKeeper(context, directory, _threads(runtime, 1, WRITE_TIMEOUT_SECONDS))


def _threads(runtime: Runtime, count: int, timeout_seconds: float) -> CacheThreads:
    threads = [WorkerThread("callfs-s3-cache", runtime.reactor) for _ in range(count)]
    return CacheThreads(threads, runtime.reactor, timeout_seconds)


class _CacheDisk:
    """See :class:`callfs.backends.read_cache.interfaces.CacheDisk`."""

    def __init__(self, path: Path, config: Config, disk: LocalDisk | None) -> None:
        self.has_blobs = self.is_shared = self.is_temporary = False
        self._path = path
        self._config = config
        self._space = None if disk is None else disk.raw_backend.space

    def identify(self) -> None:
        """Find out what else is on the disk, and how long it lasts."""
        mount = mount_of(str(self._path))
        self.is_temporary = mount is not None and _EMPTY_DIR in mount.root.parts
        root, metadata = self._config.backend.localfs_root_path, self._config.metadata_path
        others = [root or Path(scratch_directory()), *([] if metadata is None else [metadata])]
        self.has_blobs = root is not None and _is_same_file_system(self._path, root)
        self.is_shared = any(_is_same_file_system(self._path, each) for each in others)

    def spare_bytes(self) -> int:
        """Return the space that the cache may still take."""
        status = os.statvfs(self._path)
        total, free = status.f_blocks * status.f_frsize, status.f_bavail * status.f_frsize
        if self.has_blobs and self._space is not None:
            free, _ = self._space.measure()  # without the space that uploads have reserved
        server, share = self._config.server, total // _MARGIN_DIVISOR
        kept = max(disk_low_bytes(server, total), server.min_free_bytes) + min(_MARGIN_BYTES, share)
        spare = free - (kept if self.is_shared else min(kept, share))
        if not status.f_files:  # the file system allocates inodes on demand
            return spare
        # Small files can use up the inodes first, and the node's writes would then fail too.
        inodes = status.f_favail - status.f_files // _MARGIN_DIVISOR
        return min(spare, inodes * (_MAX_FILE_BYTES if inodes > 0 else _MIN_FILE_BYTES))


def _is_same_file_system(first: Path, second: Path) -> bool:
    """Return whether two paths share their free space, as the subvolumes of btrfs and a ZFS pool's datasets do."""
    with suppress(OSError):
        if os.stat(first).st_dev == os.stat(second).st_dev:
            return True
    one, other = mount_of(str(first)), mount_of(str(second))
    if one is None or other is None:
        return False
    if one.kind == other.kind == "zfs":
        return one.source.parts[:1] == other.source.parts[:1]
    return one.device == other.device
