"""Construction of the early purge, and of the hooks through which writes wait for it."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, succeed

from callfs.backends.localfs.backup_hold import is_holding
from callfs.backends.localfs.disk import FreeSpace
from callfs.config.schema import Config
from callfs.daemon.storage import LocalDisk
from callfs.daemon.workers.processes import ProcessModel
from callfs.fs.history.early_purge import EarlyPurge, PurgeTools, StoreSpace
from callfs.fs.history.space_requests import Resource, SpaceRequests
from callfs.metadata.sqlite.disk import MIN_FREE_BYTES
from callfs.runtime.disk_space import free_bytes
from callfs.runtime.threads import ThreadRunner

_REDIS_MARGIN = 10
"""Redis is short of space if less than this part of ``maxmemory`` is free."""


@dataclass(frozen=True)
class _BlobDisk:
    """See :class:`callfs.fs.history.early_purge.LocalSpace`."""

    space: FreeSpace
    jobs: ThreadRunner

    @property
    def min_free_bytes(self) -> int:
        """The space that writes must leave free."""
        return self.space.min_free_bytes

    def measure(self) -> Deferred[tuple[int, int]]:
        """See :meth:`FreeSpace.measure`."""
        return self.jobs.run(self.space.measure)

    def is_holding(self) -> Deferred[bool]:
        """Return whether a backup retains the blobs that are deleted."""
        return self.jobs.run(is_holding, self.space.directory)


def purge_tools(
    config: Config,
    store: Any,
    disk: LocalDisk | None,
    jobs: ThreadRunner,
    trim_feed: Callable[[int], Awaitable[None]],
) -> PurgeTools:
    """
    Return the dependencies of the early purge.

    :param store: the metadata store, without instrumentation.
    """
    server, path = config.server, config.metadata_path
    low = 2 * server.min_free_bytes if server.purge_below_bytes is None else server.purge_below_bytes

    async def measure_store() -> StoreSpace | None:
        if path is not None:
            free, is_shared = await jobs.run(_measure_disk, path, config.backend.localfs_root_path)
            return StoreSpace(free, await store.free_page_bytes(), low, MIN_FREE_BYTES + 1, is_shared)
        used, limit = await store.memory_usage() if config.metadata_store.type == "redis" else (0, 0)
        margin = limit // _REDIS_MARGIN
        return StoreSpace(limit - used, 0, margin, min(margin, MIN_FREE_BYTES)) if limit else None

    return PurgeTools(
        disk=None if disk is None else _BlobDisk(disk.raw_backend.space, jobs),
        purge_below_bytes=low,
        measure_store=measure_store,
        vacuum_store=getattr(store, "vacuum", lambda: succeed(None)),
        trim_feed=trim_feed,
    )


def _measure_disk(path: Path, data_directory: Path | None) -> tuple[int, bool]:
    """Return the free space at ``path``, and whether the data directory shares it."""
    return free_bytes(path), data_directory is not None and os.stat(path).st_dev == os.stat(data_directory).st_dev


def connect_writes(
    config: Config,
    reactor: Any,
    processes: ProcessModel,
    store: Any,
    disk: LocalDisk | None,
    purge: Callable[[], EarlyPurge],
) -> SpaceRequests:
    """
    Make the writes to the disk and the store wait for the early purge if they lack space.

    :param purge: returns the service, which is built later.
    """
    requests = SpaceRequests(
        processes.procedure("free_space", lambda request: purge().handle(request)),
        reactor,
        config.server.file_op_timeout,
    )
    store.apply = requests.retrying(store.apply)
    if disk is not None:
        reclaimable = processes.procedure("reclaimable", lambda _: succeed(b"%d" % purge().reclaimable_bytes))
        disk.raw_backend.space.reclaim = partial(requests.attempts, Resource.DISK)
        disk.watch.reclaimable_bytes = lambda: reclaimable(b"").addCallback(int)
    return requests
