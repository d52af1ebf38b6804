"""Construction of the early purge, and of the guards through which writes wait for it."""

import os
import shutil
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, succeed

from callfs.backends.localfs.backup_hold import is_holding
from callfs.backends.localfs.disk import FreeSpace, Reclaimer
from callfs.backends.localfs.extents import shared_bytes
from callfs.config.schema import Config, ServerConfig
from callfs.daemon.process_model import ProcessModel
from callfs.daemon.storage import LocalDisk
from callfs.fs.thumbnails.cache import Cache
from callfs.fs.users import Users
from callfs.jobs.purge.early_purge import EarlyPurge
from callfs.jobs.purge.early_tiering import EarlyTiering
from callfs.jobs.purge.space_requests import Resource, SpaceRequests
from callfs.jobs.purge.store_purge import StoreSpace, StoreTools
from callfs.jobs.read_cache import CacheKeeper
from callfs.metadata.sqlite.disk import MIN_FREE_BYTES
from callfs.runtime.threads import ThreadRunner
from callfs.storage.context import StorageContext

_MARGIN_DIVISOR = 10
"""By default, no margin exceeds a tenth of its volume, or of Redis's ``maxmemory``."""


def disk_low_bytes(server: ServerConfig, volume_bytes: int) -> int:
    """Return the free space below which history is purged from the disk of the blobs."""
    if server.purge_below_bytes is not None:
        return server.purge_below_bytes
    return server.min_free_bytes + min(server.min_free_bytes, volume_bytes // _MARGIN_DIVISOR)


def store_low_bytes(server: ServerConfig, volume_bytes: int) -> int:
    """Return the free space below which history is purged from an SQLite or Raft database."""
    if server.purge_below_bytes is not None:
        return server.purge_below_bytes
    return min(2 * server.min_free_bytes, volume_bytes // _MARGIN_DIVISOR)


@dataclass(frozen=True)
class _BlobDisk:
    """See :class:`callfs.jobs.purge.disk_purge.LocalSpace`."""

    space: FreeSpace
    blob_path: Callable[[str], str]
    jobs: ThreadRunner
    read_cache: CacheKeeper | None

    @property
    def cached_bytes(self) -> int:
        """The space that the read cache gives up when it is needed."""
        return 0 if self.read_cache is None else self.read_cache.bytes_on_data_disk

    @property
    def min_free_bytes(self) -> int:
        """The space that writes must leave free."""
        return self.space.min_free_bytes

    def low_bytes(self) -> Deferred[int]:
        """Return the space that the background purge keeps free."""
        return self.jobs.run(lambda: self.space.reclaimer.low_bytes(shutil.disk_usage(self.space.directory).total))

    def total_bytes(self) -> Deferred[int]:
        """Return the size of the disk."""
        return self.jobs.run(lambda: shutil.disk_usage(self.space.directory).total)

    def measure(self) -> Deferred[tuple[int, int]]:
        """See :meth:`FreeSpace.measure`. The read cache's space counts as free."""

        def measure() -> tuple[int, int]:
            free, taken = self.space.measure()
            return free + self.cached_bytes, taken

        return self.jobs.run(measure)

    def shared_bytes(self, files: Sequence[Mapping[str, int]]) -> Deferred[list[int]]:
        """Return the space that deleting the blobs of each file would not free."""
        return self.jobs.run(
            lambda: [sum(shared_bytes(self.blob_path(each), size) for each, size in file.items()) for file in files]
        )

    def is_holding(self) -> Deferred[bool]:
        """Return whether a backup retains the blobs that are deleted."""
        return self.jobs.run(is_holding, self.space.directory)


def build_early_tiering(
    config: Config,
    context: StorageContext,
    disk: LocalDisk | None,
    jobs: ThreadRunner,
    read_cache: CacheKeeper | None,
) -> EarlyTiering | None:
    """Build the early tiering, or return ``None`` if it is off."""
    if disk is None or not config.backend.tier_below_free:
        return None
    blob_disk = _BlobDisk(disk.raw_backend.space, disk.raw_backend.blob_path, jobs, read_cache)
    return EarlyTiering(context, blob_disk, config.backend.tier_below_free)


def build_early_purge(
    config: Config,
    context: StorageContext,
    users: Users,
    store: Any,
    disk: LocalDisk | None,
    jobs: ThreadRunner,
    trim_feed: Callable[[int, int | None], Awaitable[None]],
    thumbnails: Cache,
    read_cache: CacheKeeper | None,
    tiering: EarlyTiering | None,
) -> EarlyPurge:
    """
    Build the early purge.

    :param store: the metadata store, without instrumentation.
    """

    async def measure_store() -> StoreSpace | None:
        if (path := config.metadata_path) is not None:
            free, total, is_shared = await jobs.run(_measure_disk, path, config.backend.localfs_root_path)
            low, reusable = store_low_bytes(config.server, total), await store.free_page_bytes()
            return StoreSpace(free, reusable, low, MIN_FREE_BYTES + 1, is_shared, has_log=config.raft_metadata)
        used, limit = await store.memory_usage() if config.metadata_store.type == "redis" else (0, 0)
        margin = limit // _MARGIN_DIVISOR
        return StoreSpace(limit - used, 0, margin, min(margin, MIN_FREE_BYTES)) if limit else None

    vacuum = getattr(store, "vacuum", lambda: succeed(None))
    tools = StoreTools(
        measure=measure_store,
        vacuum=vacuum,
        trim_feed=trim_feed,
        reserve=store if hasattr(store, "release_reserve") else None,
    )
    blob_disk = (
        None if disk is None else _BlobDisk(disk.raw_backend.space, disk.raw_backend.blob_path, jobs, read_cache)
    )
    return EarlyPurge(
        context,
        users,
        blob_disk,
        tools,
        lambda size: succeed(False) if read_cache is None else read_cache.release_space(size),
        lambda urgent: jobs.run(thumbnails.release_space, urgent),
        lambda: tiering is not None and tiering.is_effective,
    )


def _measure_disk(path: Path, data_directory: Path | None) -> tuple[int, int, bool]:
    """Return the free and total space at ``path``, and whether the data directory shares it."""
    total, _, free = shutil.disk_usage(path)
    return free, total, data_directory is not None and os.stat(path).st_dev == os.stat(data_directory).st_dev


def build_space_guards(
    config: Config, reactor: Any, processes: ProcessModel, purge: Callable[[], EarlyPurge]
) -> tuple[SpaceRequests, Reclaimer]:
    """
    Build the guards of the store and of the disk, which make a write wait for the early purge if it lacks space.

    :param purge: returns the service, which is built later.
    """
    requests = SpaceRequests(
        processes.procedure("free_space", lambda request: purge().handle(request)),
        reactor,
        config.server.file_op_timeout,
    )
    reclaimable = processes.procedure(
        "reclaimable", lambda _: succeed(b"%d %d" % (purge().cached_bytes, purge().reclaimable_bytes))
    )
    return requests, Reclaimer(
        attempts=partial(requests.attempts, Resource.DISK),
        ways_to_reserve=requests.ways_to_reserve,
        low_bytes=partial(disk_low_bytes, config.server),
        reclaimable_bytes=lambda: reclaimable(b"").addCallback(_parse_sizes),
    )


def _parse_sizes(response: bytes) -> tuple[int, int]:
    cached, history = map(int, response.split())
    return cached, history
