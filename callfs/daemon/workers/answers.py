"""Handlers for calls from workers to the main process, which owns the node's singleton components."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, DeferredSemaphore
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.cluster import cluster_answers
from callfs.daemon.workers.datagrams import ConnectionsOfPort
from callfs.daemon.workers.processes import Processes, ServedNode
from callfs.daemon.workers.rate_limits import SharedRateLimiter, shared_tables
from callfs.daemon.workers.requests import RequestsOfWorker
from callfs.daemon.workers.turns import TurnsOfWorker
from callfs.errors import CallFSError, InternalError
from callfs.fs.context import Turns
from callfs.metadata.raft.codec import decode_command, encode_refusal, encode_result
from callfs.metadata.sqlite.activity import WriterActivity, shared_memory
from callfs.metadata.sqlite.store import SqliteStore
from callfs.runtime.deferreds import returns_deferred, with_timeout
from callfs.runtime.other_processes import Answers
from callfs.telemetry.metrics import Metrics
from callfs.telemetry.processes import AddedUp
from callfs.telemetry.registry import exposition
from callfs.web.rate_limit import RateLimiter
from callfs.web.resources.system import Render

_LIMITS = 3
_SAMPLES_PATIENCE_SECONDS = 1.0

_log = Logger()


class AnsweringProcess(Processes):
    """
    The process model of a main process that has workers, including the handlers for their calls.

    :param reactor: the clock used for timeouts.
    :ivar memory: the file descriptors of the memory that all processes share.
    :ivar serving: the channels to the workers that have finished starting.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._tables = shared_tables(_LIMITS)
        activity = shared_memory()
        self.writer_activity = WriterActivity(activity)
        self.memory = (self._tables, activity)
        self.serving: list[Channel] = []
        self._next_table = iter(range(_LIMITS))
        self._listeners: dict[str, Callable[[], None]] = {}
        self._resources: dict[str, object] = {}
        self._turns: DeferredSemaphore
        self._metrics: AddedUp

    # Shared state

    def limiter(self, rate: float, burst: int) -> RateLimiter:
        """See :class:`ProcessModel`."""
        return SharedRateLimiter(rate, burst, descriptor=self._tables, table=next(self._next_table))

    def told(self, event: str, listener: Callable[[], None]) -> Callable[[], None]:
        """See :class:`ProcessModel`. Workers can trigger the listener too."""
        self._listeners[event] = listener
        return listener

    def turns(self, count: int) -> Turns:
        """See :class:`ProcessModel`."""
        self._turns = DeferredSemaphore(count)
        return self._turns

    def served(self, resource: object) -> object:
        """See :class:`ProcessModel`. Workers may forward requests to any resource."""
        self._resources[type(resource).__name__] = resource
        return resource

    def render(self, metrics: Metrics) -> Render:
        """See :class:`ProcessModel`."""
        self._metrics = AddedUp(metrics.registry)
        return self._rendered

    @returns_deferred
    async def _rendered(self) -> tuple[str, bytes]:
        await DeferredList([self._ask_for_samples(worker) for worker in self.serving], consumeErrors=True)
        return exposition(self._metrics)

    def _ask_for_samples(self, worker: Channel) -> Deferred[None]:
        """Fetch a worker's metric samples. If the worker is too busy to reply, its previous samples are used."""
        asked = with_timeout(worker.call("samples"), _SAMPLES_PATIENCE_SECONDS, self._reactor, TimeoutError)
        return asked.addCallback(partial(self._metrics.update, worker))

    # Handlers

    def channel_to_worker(self, node: ServedNode, more: Answers, lost: Callable[[], object]) -> Channel:
        """
        Create this process's end of the channel to a new worker.

        :param extra_handlers: additional handlers for the worker's calls.
        :param lost: called after the worker has exited and everything it held in this process has been released.
        """
        requests, turns = RequestsOfWorker(self._resources), TurnsOfWorker(self._turns)
        at_port = ConnectionsOfPort(node.site)
        of_cluster, release_locks = cluster_answers(node.membership, node.locks.kept)
        channel: Channel

        def ended() -> None:
            if channel in self.serving:
                self.serving.remove(channel)
            self._metrics.ended(channel)
            requests.lost()
            turns.lost()
            release_locks()
            at_port.lost()
            lost()

        answers: Answers = {
            **_answers_of(node),
            **of_cluster,
            **requests.answers,
            **turns.answers,
            **at_port.answers,
            "samples": lambda samples: self._metrics.update(channel, samples),
            **{event: partial(_tell, listener) for event, listener in self._listeners.items()},
            **more,
        }
        channel = requests.channel = Channel(answers, ended)
        return channel


def _answers_of(node: ServedNode) -> Answers:
    """Return the handlers for a worker's messages about the metadata store and the disk."""

    def apply(data: bytes) -> Deferred[bytes]:
        return node.kept.apply(decode_command(data)).addCallbacks(encode_result, _refused)

    def stop_changes(_body: bytes) -> None:
        if isinstance(node.kept, SqliteStore):
            node.kept.stop_changes()

    def doubt_disk(_body: bytes) -> None:
        if node.disk is not None:
            node.disk.kept.space.refused = True

    return {"apply": apply, "damaged": stop_changes, "disk_refuses": doubt_disk}


def _tell(listener: Callable[[], None], _body: bytes) -> None:
    listener()


def _refused(failure: Failure) -> bytes:
    if isinstance(failure.value, CallFSError):
        return encode_refusal(failure.value)
    _log.failure("a metadata command from a worker failed", failure)
    return encode_refusal(InternalError("the metadata store couldn't apply this change"))
