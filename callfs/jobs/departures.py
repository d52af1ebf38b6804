"""
Unregisters diskless nodes that have stopped, so that they can be replaced under other names.

A node that has ever registered a data directory is never forgotten here, and neither is a member of a Raft cluster.
Forgetting a running node loses nothing, because its next heartbeat registers it again.
"""

from twisted.logger import Logger

from callfs.errors import CallFSError, Conflict, PeerUnavailable
from callfs.jobs.clock import ClockWatch
from callfs.jobs.health.inspector import Reports
from callfs.jobs.leases import LeaseWatch
from callfs.jobs.redundancy.safe_stop import release_reservation
from callfs.jobs.redundancy.scrub_schedule import forget_schedule
from callfs.jobs.services import new_job
from callfs.metadata.commands import ForgetInstance, WriteRecords
from callfs.metadata.erase_orders import READ_CACHES
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, RecordKind, Stored, key_range
from callfs.model import Instance
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.cluster_state import ALIVE_SECONDS
from callfs.storage.context import StorageContext

SILENCE_SECONDS = 120.0
INTERVAL_SECONDS = 10.0
_PROBE_SECONDS = 5.0
_MAX_REMEMBERED = 200

_DEPARTED = RecordKind("job/departed", int)
"""When each of the latest nodes was unregistered. Commands that remove a node still accept these."""

_log = Logger()


async def has_departed(metadata: IMetadataStore, instance_id: str) -> bool:
    """Return whether a node was recently unregistered without a command, and has not returned."""
    if any(node.id == instance_id for node in await metadata.instances()):
        return False
    if await READ_CACHES.read(metadata, instance_id) is not None:  # callfs erase advises forgetting it
        return True
    return any(record.name == instance_id for record in await _DEPARTED.read_page(metadata))


class Departures(PeriodicService):
    """
    The job that forgets crashed nodes. It must not run in a Raft cluster.

    :param endpoint: the URL with which this node registers.
    """

    def __init__(self, context: StorageContext, reports: Reports, clock_watch: ClockWatch, endpoint: str) -> None:
        super().__init__(
            new_job(context, "janitor", "departures", "janitor_failed", self._run, INTERVAL_SECONDS, is_shared=True)
        )
        self._context = context
        self._reports = reports
        self._clock_watch = clock_watch
        self._endpoint = endpoint
        self._heartbeats = LeaseWatch(context.clock, SILENCE_SECONDS)
        self._own_heartbeat = LeaseWatch(context.clock, ALIVE_SECONDS)
        self._read_seconds = context.clock.seconds()

    @returns_deferred
    async def leave(self) -> None:
        """Unregister this node if it is diskless. Call this after its last request and heartbeat."""
        context = self._context
        if not context.is_diskless:
            return
        try:
            for node in await self._diskless_nodes():
                # Another endpoint means that a successor with the same ID is already running.
                if (node.id, node.api_endpoint) == (context.settings.instance_id, self._endpoint):
                    await self._clock_watch.save_time()  # its heartbeat may be the only evidence of the time
                    await self._forget(node)
        except CallFSError as error:
            text = "this node could not unregister: {reason}; another node will forget it"
            _log.warn(text, event="node_not_forgotten", reason=error.message)

    async def _diskless_nodes(self) -> list[Instance]:
        return [node for node in await self._context.metadata.instances() if node.root_id is None]

    async def _run(self) -> None:
        read_seconds = self._context.clock.seconds()
        nodes = await self._context.metadata.instances()
        heartbeats = [Stored(node.id, node.id, node, b"%d" % node.last_seen_at) for node in nodes]
        own = [each for each in heartbeats if each.name == self._context.settings.instance_id]
        # Silence counts only while this node watches, and while the store accepts heartbeats.
        has_gap = self._context.clock.seconds() - self._read_seconds > ALIVE_SECONDS
        if self._own_heartbeat.expired(own, read_seconds) or has_gap:
            self._heartbeats = LeaseWatch(self._context.clock, SILENCE_SECONDS)
        self._read_seconds = read_seconds
        others = [each for each in heartbeats if each.value.root_id is None and each not in own]
        silent = [each.value for each in self._heartbeats.expired(others, read_seconds)]
        responses = await gather_all([self._responds(node) for node in silent])
        for node, responds in zip(silent, responses, strict=True):
            if not responds and not self.job.should_stop():
                await self._forget(node)

    @returns_deferred
    async def _responds(self, node: Instance) -> bool:
        """Return whether a node is running. Another node that has inherited its address does not count."""
        try:
            await self._reports.of_peer(node, False, _PROBE_SECONDS)
        except PeerUnavailable:
            return False
        return True

    async def _forget(self, node: Instance) -> None:
        context = self._context
        try:
            await context.metadata.apply(
                ForgetInstance(at=context.now(), instance_id=node.id, silent_since=node.last_seen_at)
            )
        except Conflict:
            return  # it has returned
        _log.info("the diskless node {node} has stopped and was forgotten", event="node_departed", node=node.id)
        await release_reservation(context, node.id)
        await forget_schedule(context, node.id)
        await self._remember(node)

    async def _remember(self, node: Instance) -> None:
        metadata, now = self._context.metadata, self._context.now()
        oldest = sorted(await _DEPARTED.read_page(metadata), key=lambda record: record.value)[:-_MAX_REMEMBERED]
        drops = [DropRecords(*key_range(record.key)) for record in oldest]
        await metadata.apply(WriteRecords(at=now, lock="departed", writes=(*drops, *_DEPARTED.put(node.id, now))))
