"""
The operation that erases a path.

It stores no progress. Every step can be repeated, and finds its remaining work in the store and on the nodes.
"""

import enum
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import IRequestForwarder
from callfs.errors import CallFSError, InternalError, PeerUnavailable, ServiceUnavailable
from callfs.fs.context import FileContext
from callfs.fs.erase.destroy import abort_uploads, delete_versions, destroy, take_apart_removed_trees
from callfs.fs.erase.survey import survey
from callfs.jobs.backup_lease import BACKUP_LEASES
from callfs.jobs.erase.orders import EraseOrders, issue_orders, nodes_with_orders
from callfs.jobs.maintenance.garbage import HeldFrom
from callfs.metadata.erase_orders import ERASE_SERIAL, tag_of
from callfs.model import Principal
from callfs.runtime import requesters
from callfs.runtime.deferreds import Signal, gather_all, returns_deferred, with_timeout
from callfs.runtime.periodic_job import TRIGGER_DELAY_SECONDS
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND

NOTIFY_ROUTE = "/v1/internal/erase"

RESPONSE_SECONDS = 20.0
"""The time after which a request is answered although its operation continues."""
_NODE_SECONDS = 5.0
"""The time for which the nodes are awaited before the files are destroyed, and again afterwards."""
_THUMBNAIL_SECONDS = 60.0
"""The longer time for a node that answers, but still has an order. It may be checking a large cache."""
_MIN_POLL_SECONDS, _MAX_POLL_SECONDS = 1.5 * TRIGGER_DELAY_SECONDS, 0.5
_MAX_ROUNDS = 4
"""A bucket with S3 versions needs two rounds of destruction. Further ones catch what has arrived meanwhile."""

_log = Logger()


class Obstacle(enum.Enum):
    """Why something of an erased path may still exist. The values are published."""

    RUNNING = "running"
    FILES = "files"
    NODE = "node"
    BACKUP = "backup"
    HELD = "held"
    DELAY = "delay"


@dataclass(frozen=True)
class Pending:
    """
    Something that an operation has not finished.

    :param until: the time at which :attr:`Obstacle.DELAY` ends.
    """

    obstacle: Obstacle
    description: str
    node: str | None = None
    until: int | None = None


@dataclass
class Outcome:
    """
    The progress of an operation.

    :param files: the number of live files that were destroyed.
    :param items: the number of items that were purged from the history.
    """

    files: int = 0
    items: int = 0
    pending: Sequence[Pending] = (Pending(Obstacle.RUNNING, "the operation is still running"),)


@dataclass
class _Run:
    """
    An operation in progress.

    :param unreachable: the nodes that have not answered, and are not awaited again.
    """

    principal: Principal
    path: str
    outcome: Outcome = field(default_factory=Outcome)
    unreachable: set[str] = field(default_factory=set)
    task: Deferred[None] | None = None
    ended: Signal = field(default_factory=Signal)
    has_ended: bool = False
    failure: Failure | None = None


class Eraser(Service):
    """
    The service that erases paths. An operation continues if its client leaves, and ends when the node stops.

    :param orders: this node's job.
    :param held_from: see :class:`callfs.jobs.maintenance.garbage.GarbageQueue`.
    """

    def __init__(
        self, context: FileContext, orders: EraseOrders, forwarder: IRequestForwarder, held_from: HeldFrom
    ) -> None:
        self._context = context
        self._orders = orders
        self._forwarder = forwarder
        self._held_from = held_from
        self._runs: dict[tuple[str, str | None, str], _Run] = {}

    def stopService(self) -> None:
        """Interrupt the operations. Their clients are told to repeat them."""
        Service.stopService(self)
        for run in list(self._runs.values()):
            if run.task is not None:
                run.task.cancel()

    async def erase(self, principal: Principal, path: str) -> Outcome:
        """
        Erase a path, or wait for the operation that the same credential has started there.

        Raises the errors of :func:`callfs.fs.erase.survey.survey`.
        """
        if not self.running:
            raise _interrupted()
        key = principal.user, principal.key_id, path
        if (run := self._runs.get(key)) is None:
            run = self._runs[key] = _Run(principal, path)
            run.task = self._run(key, run)
        if not run.has_ended:
            with suppress(TimeoutError):
                await with_timeout(run.ended.wait(), RESPONSE_SECONDS, self._context.clock, TimeoutError)
        if run.failure is not None:
            run.failure.raiseException()
        return run.outcome

    def wake_jobs(self) -> None:
        """Have this node carry out its orders and delete its garbage soon."""
        self._context.on_garbage_queued()
        self._orders.job.trigger()

    @returns_deferred
    async def _run(self, key: tuple[str, str | None, str], run: _Run) -> None:
        requesters.detach()
        try:
            await self._erase(run)
        except CancelledError:
            run.failure = Failure(_interrupted())
        except CallFSError:
            run.failure = Failure()
        except Exception:
            _log.failure("erasing {path} failed; repeat the request", event="erase_failed", path=run.path)
            run.failure = Failure(InternalError("erasing failed; the server log has the cause"))
        del self._runs[key]
        run.has_ended = True
        run.ended.fire()

    async def _erase(self, run: _Run) -> None:
        context, principal, path = self._context, run.principal, run.path
        found = await survey(context, principal, path)
        user = found.upload_user

        # The uploads end first, so that none of them completes after the files are gone.
        await issue_orders(context, path, user, with_thumbnails=False)
        context.failpoint("erase_ordered")
        await abort_uploads(context, path, user)
        await self._await_nodes(run, garbage_due_at=None)

        found = await survey(context, principal, path, found)  # a file may have left with its history meanwhile
        for _ in range(_MAX_ROUNDS):
            if found.versions:
                await delete_versions(context, principal, found)
            else:
                run.outcome.items += await destroy(context, principal, path, found)
            run.outcome.files += found.files
            if (found := await survey(context, principal, path, found)).is_empty:
                break

        await take_apart_removed_trees(context)  # until then, the read caches would find their blobs referenced
        await issue_orders(context, path, user, with_thumbnails=True)
        destroyed_at = context.now()
        nodes = await self._await_nodes(run, destroyed_at)
        registered = {context.settings.instance_id, *(node.id for node in await context.metadata.instances())}
        pending = [_pending_node(each, each in registered) for each in nodes]
        if not found.is_empty or await context.metadata.get(path) is not None:
            pending.append(Pending(Obstacle.FILES, f"files are still being written to {path}; stop their writer"))
        run.outcome.pending = [*pending, *await self._pending_blobs(destroyed_at)]

    async def _await_nodes(self, run: _Run, garbage_due_at: int | None) -> list[str]:
        """
        Notify the nodes until they have done their part or the time is up, and return those that have not.

        :param garbage_due_at: the time at which the garbage that they must also delete is due.
        """
        context = self._context
        serial = await ERASE_SERIAL.read(context.metadata)
        began_seconds, pause_seconds = context.clock.seconds(), _MIN_POLL_SECONDS
        while True:
            nodes, awaits_bucket = set(await nodes_with_orders(context, serial, tag_of(run.path))), False
            may_check_thumbnails = garbage_due_at is not None and bool(nodes - run.unreachable)
            deadline = began_seconds + (_THUMBNAIL_SECONDS if may_check_thumbnails else _NODE_SECONDS)
            if garbage_due_at is not None and not await BACKUP_LEASES.read_page(context.metadata):
                nodes |= await self._nodes_with_garbage(garbage_due_at)
                awaits_bucket = await self._has_objects(garbage_due_at) and not await self._are_objects_held()
            awaited = nodes - run.unreachable
            if not (awaited or awaits_bucket) or context.clock.seconds() >= deadline:
                return sorted(nodes)
            if awaits_bucket:  # any node may have the maintenance lease
                awaited |= {node.id for node in await context.metadata.instances()} - run.unreachable
            await gather_all([self._notify(run, node) for node in awaited])
            await deferLater(context.clock, pause_seconds)
            pause_seconds = min(1.5 * pause_seconds, _MAX_POLL_SECONDS)

    @returns_deferred
    async def _notify(self, run: _Run, node: str) -> None:
        """Ask a node to do its part. Only the store tells whether it has."""
        if node == self._context.settings.instance_id:
            self.wake_jobs()
            return
        try:
            request = self._forwarder.forward(node, "POST", NOTIFY_ROUTE, {})
            await with_timeout(request, _NODE_SECONDS, self._context.clock, TimeoutError)
        except PeerUnavailable, TimeoutError:
            run.unreachable.add(node)

    async def _nodes_with_garbage(self, due_at: int) -> set[str]:
        metadata = self._context.metadata
        return {
            node.id
            for node in await metadata.instances()
            if node.root_id is not None and await metadata.garbage(due_at, LOCAL_BACKEND, node.id, 1)
        }

    async def _has_objects(self, due_at: int) -> bool:
        """Return whether the bucket has garbage that is due at a time."""
        context = self._context
        return S3_BACKEND in context.backends and bool(await context.metadata.garbage(due_at, S3_BACKEND, None, 1))

    async def _are_objects_held(self) -> bool:
        """Return whether objects that become garbage now stay in the bucket beyond the usual delay."""
        context, now = self._context, self._context.now()
        if S3_BACKEND not in context.backends:
            return False
        return not await context.may_delete_objects() or await self._held_from(now) <= context.garbage_not_before(
            now
        )

    async def _pending_blobs(self, destroyed_at: int) -> list[Pending]:
        """Return why blobs may remain. The garbage queue has no paths, so they can also be those of other files."""
        context, pending = self._context, []
        if not await context.metadata.has_garbage():
            return []
        if await BACKUP_LEASES.read_page(context.metadata):
            pending.append(Pending(Obstacle.BACKUP, "blobs stay until the running backup has ended"))
        elif await context.is_rewound() or await self._are_objects_held() or await self._has_objects(destroyed_at):
            text = (
                "blobs stay while a backup needs the bucket, or while 'callfs status' reports a problem with them"
            )
            pending.append(Pending(Obstacle.HELD, text))
        if (until := context.garbage_not_before(destroyed_at)) > destroyed_at:
            pending.append(Pending(Obstacle.DELAY, "blobs can stay for backend.garbage_delay", until=until))
        return pending


def _pending_node(node: str, is_registered: bool) -> Pending:
    if is_registered:
        return Pending(Obstacle.NODE, f"node {node} has not erased its part yet", node=node)
    text = (
        f"node {node} has stopped, and its read cache may still have the content; start it, or delete its "
        f"backend.s3_cache_path and run 'callfs node forget {node}' on another node"
    )
    return Pending(Obstacle.NODE, text, node=node)


def _interrupted() -> ServiceUnavailable:
    return ServiceUnavailable("the node is stopping, so erasing has not finished; repeat the request")
