"""
The alarms about a node that has more requests than it can serve.

Every process samples its own queues, and sends a sample to the main process only while one is under pressure. The
main process raises an alarm for each overloaded queue, which other nodes get with its findings. Nothing is stored.

All times are multiples of a *period*: ``limits.queue_timeout``, but at most 20 seconds. By default:

- A queue is *under pressure* if it has refused a request, or has not been empty for 5 seconds.
- It is *overloaded* once it has not been empty for a minute, or has refused three requests over 20 seconds.
- The overload ends after 30 seconds without pressure.
"""

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from callfs.errors import MetadataUnavailable, PeerUnavailable
from callfs.jobs.health.store import node_subject
from callfs.model import Instance
from callfs.runtime.fair_queue import DEFAULT_TIMEOUT_SECONDS, Queues
from callfs.runtime.ipc import Procedure
from callfs.runtime.quantities import count_text
from callfs.storage.alarms import Alarms
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, warning

CONNECTIONS = "connections"
"""The name under which refusals for ``limits.max_connections`` count, as if they came from a queue."""

_MIN_PERIOD_SECONDS = 1.0
_SAMPLE_PERIODS = 0.25
_WAITING_PERIODS = 3.0
_REFUSING_PERIODS = 1.0
_CALM_PERIODS = 1.5
"""More than one period, so that the refusals of a client that keeps trying belong to one episode."""
_MIN_REFUSALS = 3
_LOG_SECONDS = 60.0

_log = Logger()


class TooManyConnections(PeerUnavailable):
    """A node has refused this node's connection because of ``limits.max_connections``."""


class _Pressure(msgspec.Struct, frozen=True):
    """
    A sample of one queue in one process.

    :param waiting_seconds: how long the queue has not been empty.
    :param refusals: the number of refusals since the previous sample.
    """

    waiting_seconds: float
    refusals: int


@dataclass
class _Episode:
    """
    A time in which a queue is under pressure in any process.

    :param pressed_at: the time of the latest pressure.
    :param waiting_seconds: the longest time for which the queue has not been empty in one process.
    :param first_refused_at: the time of the first sample with refusals, if there was one.
    :param is_overloaded: whether the alarm is raised. It stays raised until the episode ends.
    """

    pressed_at: float
    waiting_seconds: float = 0.0
    refusals: int = 0
    first_refused_at: float | None = None
    is_overloaded: bool = False

    def add(self, sample: _Pressure, now: float, period_seconds: float) -> None:
        self.pressed_at = now
        self.waiting_seconds = max(self.waiting_seconds, sample.waiting_seconds)
        if sample.waiting_seconds >= _WAITING_PERIODS * period_seconds:
            self.is_overloaded = True
        if not sample.refusals:
            return
        self.refusals += sample.refusals
        if self.first_refused_at is None:
            self.first_refused_at = now
        if self.refusals >= _MIN_REFUSALS and now - self.first_refused_at >= _REFUSING_PERIODS * period_seconds:
            self.is_overloaded = True


class OverloadWatch(Service):
    """
    A service that samples the queues of its process. Workers run it too.

    :param refused_connections: returns the number of connections that this process has ever refused.
    :param in_main_process: see :meth:`callfs.daemon.process_model.ProcessModel.procedure`.
    :param on_change: called in the main process after an alarm was raised or cleared.
    """

    def __init__(
        self,
        queues: Queues,
        refused_connections: Callable[[], int],
        alarms: Alarms,
        in_main_process: Callable[[str, Procedure], Procedure],
        on_change: Callable[[], None],
    ) -> None:
        self._queues = queues
        self._clock = queues.clock
        self._refused_connections = refused_connections
        self._alarms = alarms
        self._send = in_main_process("overload", self._receive)
        self._on_change = on_change
        self._sampled_refusals: Counter[str] = Counter()
        self._episodes: dict[str, _Episode] = {}
        self._logged_at: dict[str, float] = {}
        self._timer: IDelayedCall | None = None

    def startService(self) -> None:
        """Start sampling."""
        Service.startService(self)
        self._schedule()

    def stopService(self) -> None:
        """Stop sampling. A node that shuts down refuses connections without being overloaded."""
        Service.stopService(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def _period_seconds(self) -> float:
        return max(_MIN_PERIOD_SECONDS, min(self._queues.timeout_seconds, DEFAULT_TIMEOUT_SECONDS))

    def _schedule(self) -> None:
        self._timer = self._clock.callLater(_SAMPLE_PERIODS * self._period_seconds, self._run)

    def _run(self) -> None:
        self._schedule()
        if samples := self._sample():
            sent = self._send(msgspec.msgpack.encode(samples))
            sent.addErrback(lambda failure: failure.trap(MetadataUnavailable))  # the main process has exited
        self._end_calm_episodes()

    def _sample(self) -> dict[str, _Pressure]:
        """Return the samples of the queues that are under pressure."""
        now, samples = self._clock.seconds(), {}
        totals = {CONNECTIONS: (0.0, self._refused_connections())}
        for name, queue in self._queues.all.items():
            totals[name] = 0.0 if queue.waiting_since is None else now - queue.waiting_since, queue.refusals
        for name, (waiting_seconds, refusals) in totals.items():
            new_refusals, self._sampled_refusals[name] = refusals - self._sampled_refusals[name], refusals
            if new_refusals or waiting_seconds >= _SAMPLE_PERIODS * self._period_seconds:
                samples[name] = _Pressure(waiting_seconds, new_refusals)
        return samples

    # In the main process

    def _receive(self, message: bytes) -> Deferred[bytes]:
        if self.running:
            for name, sample in msgspec.msgpack.decode(message, type=dict[str, _Pressure]).items():
                self._record(name, sample)
        return succeed(b"")

    def _record(self, name: str, sample: _Pressure) -> None:
        now = self._clock.seconds()
        episode = self._episodes.setdefault(name, _Episode(now))
        was_overloaded = episode.is_overloaded
        episode.add(sample, now, self._period_seconds)
        finding, is_new = _finding(name, episode), episode.is_overloaded and not was_overloaded
        if episode.is_overloaded:
            self._alarms.set(_alarm(name), finding)
        if is_new:
            self._on_change()
        is_log_due = now - self._logged_at.get(name, -math.inf) >= _LOG_SECONDS
        if is_new or (is_log_due and (episode.is_overloaded or episode.refusals)):
            self._logged_at[name] = now
            _log.warn(
                "this node is short of capacity for {queue}: {reason}",
                event="overloaded",
                queue=name,
                reason=finding.line,
                refusals=episode.refusals,
                waiting_seconds=round(episode.waiting_seconds),
            )

    def _end_calm_episodes(self) -> None:
        for name, episode in list(self._episodes.items()):
            if self._clock.seconds() - episode.pressed_at < _CALM_PERIODS * self._period_seconds:
                continue
            del self._episodes[name]
            if episode.is_overloaded:
                self._alarms.set(_alarm(name), None)
                self._on_change()
                _log.info(
                    "this node has enough capacity for {queue} again",
                    event="overload_ended",
                    queue=name,
                    refusals=episode.refusals,
                )


def refuses_connections(node: Instance) -> Finding:
    """Return the finding for a node that could not be checked, because it has too many connections."""
    text, step = "not checked: it has too many connections", _advice(CONNECTIONS)
    return Finding(Code.OVERLOADED, node_subject(node), text, step, Verdict.UNKNOWN)


def _alarm(name: str) -> str:
    return f"overload_{name}"


def _finding(name: str, episode: _Episode) -> Finding:
    facts = []
    if episode.waiting_seconds >= 1:
        facts.append(f"requests have been queuing for {episode.waiting_seconds:.0f} s")
    if episode.refusals:
        refused = count_text(episode.refusals, "connection" if name == CONNECTIONS else "request")
        facts.append(f"the node has refused {refused}")
    step = _advice(name)
    return warning(Code.OVERLOADED, about(Kind.CAPACITY, name), ", and ".join(facts), step)


def _advice(name: str) -> str:
    if name == "transfers":
        step = "give the node more memory, raise limits.memory if it is set, and restart it; or add nodes"
    elif name == CONNECTIONS:
        step = (
            "raise limits.max_connections, and reload the node; if its clients come through one proxy, also list "
            "that in server.trusted_proxies, and restart the node"
        )
    else:
        step = "find the busiest clients in the node's log, and make them send fewer requests at once; or add nodes"
    return step
