"""Monitors whether the local disk accepts new blobs, so that operators notice a problem before users do."""

import math
import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from prometheus_client import Gauge
from twisted.application.service import Service
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.backends.localfs.disk import FreeSpace
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.disk_space import DiskState, disk_state, refuses_writes
from callfs.runtime.mounts import is_sandboxed
from callfs.runtime.periodic_job import PeriodicJob
from callfs.runtime.quantities import size_text
from callfs.runtime.threads import ThreadRunner
from callfs.telemetry.metrics import Metrics

INTERVAL_SECONDS = 10.0
_OVERDUE_SECONDS = 60.0


class DiskUsage(NamedTuple):
    """
    The space of a disk, in bytes.

    :param free: the space that uploads may still use.
    :param reclaimable: the part of ``used`` that uploads could use after a purge of the ordinary history.
    """

    free: int
    used: int
    reclaimable: int


class DiskWatch(Service):
    """
    A service that checks the disk every ten seconds and on demand.

    It logs when the disk starts and stops rejecting uploads, and exports the free space as a metric.

    :param space: the free space accounting for the disk, which records whether a write was rejected.
    :param jobs: runs the blocking checks.
    :param store_file: a file beside the metadata database, which holds small files and may be on another disk.
    :ivar usage: the last measurement, or ``None`` before the first check.
    """

    _log = Logger()

    def __init__(
        self,
        space: FreeSpace,
        *,
        jobs: ThreadRunner,
        clock: IReactorTime,
        metrics: Metrics,
        store_file: Path | None = None,
    ) -> None:
        self._store_file = store_file
        self._space = space
        self._jobs = jobs
        self.usage: DiskUsage | None = None
        self._problem = ""
        self._metrics = metrics
        self._job = PeriodicJob(
            "disk_watch",
            self.problem,
            interval_seconds=INTERVAL_SECONDS,
            overdue_seconds=_OVERDUE_SECONDS,
            clock=clock,
            metrics=metrics,
            on_failure=self._on_failure,
        )
        registry = metrics.registry
        self._free = Gauge("callfs_disk_free_bytes", "Free space on the local blob disk.", registry=registry)
        self._writable = Gauge(
            "callfs_disk_writable", "1 if the local blob disk accepts uploads, otherwise 0.", registry=registry
        )

    def startService(self) -> None:
        """Start monitoring, with an immediate first check."""
        Service.startService(self)
        self._job.start(immediately=True)

    def stopService(self) -> None:
        """Stop monitoring. An in-flight check is not awaited, because a dead disk can block it forever."""
        self._job.stop()
        Service.stopService(self)

    @returns_deferred
    async def problem(self) -> str:
        """
        Check the disk now, and return why it rejects uploads, or an empty string. The text is safe for clients.
        """
        status = await self._jobs.run(self._check)
        self._free.set(status.free_bytes)
        self._writable.set(not status.problem)
        await self._update_usage(status)
        if status.problem != self._problem:
            self._problem = status.problem
            self._log_change(status)
        return status.problem

    @returns_deferred
    async def measure(self) -> bool:
        """
        Only update :attr:`usage`. This is for processes that leave the monitoring to another process of the node.

        :return: whether this process's writes are being rejected for a reason that the disk statistics do not show.
        """
        await self._update_usage(await self._jobs.run(self._check))
        return self._space.refused

    async def _update_usage(self, status: _DiskStatus) -> None:
        if status.used_bytes is not None:
            cached, history = await self._space.reclaimer.reclaimable_bytes()
            cached = min(cached, status.used_bytes)  # it counts as free, like the kernel's cache in memory
            free, used = int(status.free_bytes) + cached - self._space.min_free_bytes, status.used_bytes - cached
            self.usage = DiskUsage(max(0, free), used, max(0, min(history, used) + min(0, free)))

    def usage_without_history(self) -> tuple[int, int] | None:
        """Return the available and the used bytes as a client sees them, for which ordinary history is free."""
        usage = self.usage
        return None if usage is None else (usage.free + usage.reclaimable, usage.used - usage.reclaimable)

    def _on_failure(self, error: Exception) -> None:
        self._metrics.error("disk_watch", type(error).__name__)
        self._log.failure("the disk check failed and will be retried", event="disk_watch_failed")

    def _log_change(self, status: _DiskStatus) -> None:
        write: Callable[..., None] = self._log.error if status.problem else self._log.info
        write(
            "{problem}: {folder} has {free} free, server.min_free_bytes is {min_free}",
            event="disk_refuses_uploads" if status.problem else "disk_takes_uploads",
            problem=status.problem or "the disk accepts uploads again",
            folder=self._space.directory,
            free=size_text(status.free_bytes),
            min_free=size_text(self._space.min_free_bytes),
            free_bytes=status.free_bytes,
            min_free_bytes=self._space.min_free_bytes,
        )

    def _check(self) -> _DiskStatus:
        """Check the disk. Runs in a thread."""
        try:
            status = os.statvfs(self._space.directory)
        except OSError:
            return _DiskStatus("the disk can't be read", math.nan)
        free_bytes = status.f_bavail * status.f_frsize
        used_bytes = (status.f_blocks - status.f_bfree) * status.f_frsize
        if status.f_flag & os.ST_RDONLY:
            problem = _SANDBOXED if is_sandboxed(self._space.directory) else _READ_ONLY
            return _DiskStatus(problem, free_bytes, used_bytes)
        if free_bytes <= self._space.min_free_bytes:
            return _DiskStatus("the disk is nearly full, so uploads are refused", free_bytes, used_bytes)
        state = DiskState.WRITABLE
        if self._space.refused or refuses_writes(Path(self._space.directory, "lock")):
            # ``statvfs`` shows neither an exhausted quota nor a file system that has stopped accepting writes on
            # its own.
            state = disk_state(Path(self._space.directory))
            self._space.refused = state is not DiskState.WRITABLE
        if state is DiskState.WRITABLE and self._store_file is not None and refuses_writes(self._store_file):
            problem = _SANDBOXED if is_sandboxed(self._store_file) else _STORE_READ_ONLY
            return _DiskStatus(problem, free_bytes, used_bytes)
        return _DiskStatus(_PROBLEMS.get(state, ""), free_bytes, used_bytes)


class _DiskStatus(NamedTuple):
    """
    The result of a disk check.

    :ivar problem: the reason why uploads are rejected, or an empty string.
    """

    problem: str
    free_bytes: float
    used_bytes: int | None = None


_READ_ONLY = "the disk is read-only, so uploads are refused"
_SANDBOXED = "the daemon's sandbox makes its data read-only, so uploads are refused"
_STORE_READ_ONLY = "the disk of the metadata store is read-only, so uploads are refused"
_PROBLEMS = {
    DiskState.FULL: "the disk or a quota on it is full, so uploads are refused",
    DiskState.READ_ONLY: _READ_ONLY,
    DiskState.BROKEN: "the disk can't be written to, so uploads are refused",
}
