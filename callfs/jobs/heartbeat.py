"""Periodic registration of a node in the metadata store, which tells its peers that it is alive and where it is."""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import astuple
from twisted.application.service import Service
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.errors import CallFSError, Conflict, ServiceUnavailable
from callfs.metadata.commands import RegisterInstance
from callfs.metadata.history.policy import NO_HISTORY, HistoryPolicy
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.topology import NodeReport
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.cluster_state import ALIVE_SECONDS, HEARTBEAT_SECONDS
from callfs.storage.context import MICROSECONDS, microseconds
from callfs.telemetry.metrics import Metrics

_IDLE_TOLERANCE_BYTES = 1 << 20
"""On an almost empty disk, the space that a heartbeat takes would otherwise be a reason for the next one."""

_log = Logger()


def _is_similar(new: NodeReport, old: NodeReport | None, tolerance_bytes: int = 0) -> bool:
    """Return whether two reports differ by at most 1% in each field. Logs alone change the free space."""
    if old is None:
        return False
    for name, one, other in zip(new.__struct_fields__, astuple(new), astuple(old), strict=True):
        tolerance = tolerance_bytes if name.endswith("_bytes") else 0
        if one != other and not math.isclose(one or 0, other or 0, rel_tol=0.01, abs_tol=tolerance):
            return False
    return True


class Heartbeat(Service):
    """
    A service that keeps a node registered in the metadata store while it runs.

    An unavailable store only costs a heartbeat. If a different data directory is registered under this node's ID,
    two nodes share one ID, for example because a hung node was replaced. This is logged as critical and the node
    must stop, because content that it stores would be looked for on the other node.

    :param metadata: an open metadata store.
    :param root_id: the ID of the data directory, or ``None`` if there is none.
    :param api_endpoint: the base URL at which peers reach this node.
    :param now: a function that returns the current wall-clock timestamp.
    :param clock: the clock that schedules the heartbeats.
    :param has_data_directory: a function that returns whether the data directory still exists. Without the
        directory the node sends no heartbeats, so its peers eventually treat its content as lost.
    :param zone: the node's zone, or ``None`` if it is its own.
    :param history: the history policy of a new store's root.
    :param report: a function that returns the state to publish.
    :param saves_writes: whether to save the writes of a Raft cluster, in which every node stores every heartbeat.
        The nodes then send theirs at the same times, and omit every second one while it has no news.
    :param may_be_behind: a function that returns whether a peer's clock may be ahead of this node's. No heartbeat
        is omitted then, because the peer judges their age by its own clock.
    :param commit_count: for a node that is alone with its store, a function that returns how often the store has
        changed. Heartbeats without news are then omitted until the next change, so that the disk can spin down.
    :param on_omitted: called with the time of such a heartbeat.
    :param on_displaced: called with a message for the operator if another data directory has taken this node's ID.
    :param on_return: called after a heartbeat that ends a long silence, during which the node may have been
        forgotten. It is called again until it succeeds.
    :param before_beat: called before a heartbeat replaces the registration. It returns whether another node has
        overwritten that.
    """

    def __init__(
        self,
        *,
        metadata: IMetadataStore,
        instance_id: str,
        root_id: str | None,
        api_endpoint: str,
        now: Callable[[], int],
        clock: IReactorTime,
        metrics: Metrics,
        on_displaced: Callable[[str], None],
        has_data_directory: Callable[[], Awaitable[bool]] | None,
        may_be_behind: Callable[[], bool],
        zone: str | None = None,
        history: HistoryPolicy = NO_HISTORY,
        report: Callable[[], NodeReport] = NodeReport,
        interval_seconds: float = HEARTBEAT_SECONDS,
        saves_writes: bool = False,
        commit_count: Callable[[], int] | None = None,
        on_omitted: Callable[[int], None] = lambda _: None,
        on_return: Callable[[], Awaitable[None]] | None = None,
        before_beat: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        self._before_beat = before_beat
        self._commit_count = commit_count
        self._on_omitted = on_omitted
        self._commits_at_beat: int | None = None
        self._has_omitted = False
        self._on_return = on_return
        self._present_at = now()
        self._saves_writes = saves_writes
        self._may_be_behind = may_be_behind
        self._interval = microseconds(interval_seconds)
        self._sent_at = 0
        self._published: NodeReport | None = None
        self._zone = zone or instance_id
        self._history = history
        self._report = report
        self._metadata = metadata
        self._instance_id = instance_id
        self._root_id = root_id
        self._api_endpoint = api_endpoint
        self._now = now
        self._metrics = metrics
        self._on_displaced = on_displaced
        self._has_data_directory = has_data_directory
        self._job = PeriodicJob(
            "heartbeat",
            self._beat,
            interval_seconds=interval_seconds,
            overdue_seconds=4 * interval_seconds,
            clock=clock,
            metrics=metrics,
            on_failure=self._failed,
        )

    @returns_deferred
    async def register(self) -> None:
        """
        Register the node once.

        :raises callfs.errors.Conflict: another data directory is registered under this ID, or an import into the
            store is unfinished.
        :raises callfs.errors.MetadataUnavailable: the store is unavailable.
        """
        report = self._report()
        command = RegisterInstance(
            at=self._now(),
            instance_id=self._instance_id,
            root_id=self._root_id,
            api_endpoint=self._api_endpoint,
            zone=self._zone,
            report=report,
            history=self._history,
        )
        self._commits_at_beat = None
        await self._metadata.apply(command)
        self._sent_at, self._published, self._has_omitted = command.at, report, False
        if self._commit_count is not None:
            self._commits_at_beat = self._commit_count()

    def beat_soon(self) -> None:
        """Send a heartbeat ahead of schedule, because the report has changed."""
        self._job.trigger()

    def startService(self) -> None:
        """Start the service. The node is already registered, so the first heartbeat is sent after one interval."""
        Service.startService(self)
        self._job.start()
        if self._saves_writes:
            self._job.align(self._now() % self._interval / MICROSECONDS)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the service and wait for any heartbeat in flight. The last one tells when this run ended."""
        if self.running:
            Service.stopService(self)
            await self._job.stop()
            if self._has_omitted:
                with suppress(CallFSError):  # the next start then overestimates the downtime, as after a crash
                    await self.register()

    async def _beat(self) -> None:
        if self._has_data_directory is not None and not await self._has_data_directory():
            raise ServiceUnavailable("the data directory is missing; check that its disk is mounted")
        if self._saves_writes and not self._may_be_behind() and self._may_omit():
            return
        if self._is_idle():
            await self._metadata.check()
            self._has_omitted = True
            self._on_omitted(self._now())
            return
        if self._before_beat is not None and await self._before_beat():
            # Of two nodes that send their heartbeats at the same time, only one would see the other's.
            self._job.align(1)
        try:
            await self.register()
        except Conflict as error:
            self._metrics.error("presence", "instance_id_taken")
            _log.critical(
                "{reason}. Each node must have a unique instance_discovery.instance_id",
                event="instance_id_taken",
                reason=error.message,
                instance_id=self._instance_id,
            )
            await self._report_if_displaced(error.message)
            raise
        if self._on_return is not None and abs(self._now() - self._present_at) > microseconds(ALIVE_SECONDS):
            await self._on_return()
        self._present_at = self._sent_at

    def _is_idle(self) -> bool:
        if self._commit_count is None or self._commit_count() != self._commits_at_beat:
            return False
        return _is_similar(self._report(), self._published, _IDLE_TOLERANCE_BYTES)

    def _may_omit(self) -> bool:
        slot, sent_slot = round(self._now() / self._interval), round(self._sent_at / self._interval)
        return slot % 2 == 1 and sent_slot == slot - 1 and _is_similar(self._report(), self._published)

    def _failed(self, error: Exception) -> None:
        if isinstance(error, Conflict):
            return  # already logged
        self._metrics.error("presence", "heartbeat_failed")
        log_failed(_log, "this node could not send its heartbeat", error, event="heartbeat_failed")

    async def _report_if_displaced(self, reason: str) -> None:
        """Report that the node must stop if its ID has definitely been taken. A conflict can have other causes."""
        try:
            registered = {instance.id: instance.root_id for instance in await self._metadata.instances()}
        except CallFSError:
            return  # the next heartbeat checks again
        if (
            self.running
            and self._root_id is not None
            and registered.get(self._instance_id) not in (None, self._root_id)
        ):
            self._on_displaced(reason)
