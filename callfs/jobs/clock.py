"""
The one judgement of whether the system clock can be trusted. It sets :class:`callfs.runtime.clock.NodeClock`.

The witnesses are the system clock, the other nodes' system clocks as their heartbeats show them, and the *anchor*,
which is the last accepted time advanced by the uptime. The time on which most witnesses, and at least two, agree is
accepted. A node with a wrong clock therefore keeps working, with the time of the others.

Otherwise the time is in doubt: periods start at the latest possible time and expire by the earliest. A node without
live peers accepts a step of its clock once it has lasted as long as its size, or :data:`MAX_DOUBT`. The time
for which it was off is such a step. If its runs are too short for that, each believes what an earlier one has seen.

All times in this module are in microseconds, and all witnesses are offsets from the uptime.

A node that starts with a fast clock is in doubt for up to 20 seconds, or 35 on Raft. With only one peer, the doubt
lasts until the clock is corrected. Credentials follow a corrected clock at once, unless it is behind the last run.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
from twisted.logger import Logger

from callfs.errors import CallFSError, MetadataUnavailable
from callfs.jobs.services import new_job
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import RecordKind
from callfs.model import Instance
from callfs.runtime.clock import TOLERANCE, NodeClock
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.cluster_state import ALIVE_SECONDS
from callfs.storage.context import MICROSECONDS, StorageContext, microseconds
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning

INTERVAL_SECONDS = 5.0
_DAY = microseconds(86_400)
MAX_DOUBT = _DAY
MAX_DOUBT_BACKWARD = microseconds(600)
"""The limit for a step back. It is short, because timestamps lie in the future meanwhile if the step was right."""
MAX_DOWNTIME = 7 * _DAY
"""The longest time since its last run that is ordinary for a single node, and raises no alarm."""
MAX_DOUBT_DOWNTIME = microseconds(3600)
"""The limit for an ordinary downtime. NTP corrects a clock long before."""
_SAVE_INTERVAL = microseconds(3600)
"""How often a running node saves the time. After a crash, up to this much idle time counts as downtime."""
_NOTABLE_SKEW = microseconds(1)

_log = Logger()


class _Saved(msgspec.Struct, frozen=True):
    """
    The judgement that survives a restart.

    :param seen_at: a recent accepted time.
    :param jumped_at: the system time at which a step forward began that is still in doubt.
    :param is_ordinary: whether that step is an ordinary downtime.
    """

    seen_at: int
    jumped_at: int | None = None
    is_ordinary: bool = False


_SAVED = RecordKind("job", _Saved)
_NAME = "history"


class _Heartbeat(NamedTuple):
    """
    A peer's last heartbeat.

    :param uptime: when this node first saw it.
    :param is_recent: whether it was new then. An old heartbeat says nothing about the peer's clock.
    """

    at: int
    uptime: int
    is_recent: bool


def _agree(one: int, other: int | None) -> bool:
    return other is not None and abs(one - other) <= TOLERANCE


def _is_accepted(heartbeat_at: int, saved: _Saved | None) -> bool:
    """Return whether this node's clock was trusted at one of its heartbeats. A restored store has saved nothing."""
    return saved is None or (saved.jumped_at is None and heartbeat_at - saved.seen_at <= _SAVE_INTERVAL + TOLERANCE)


def majority(own: int, anchor: int | None, peers: Sequence[int]) -> int | None:
    """Return the best supported offset, if two witnesses agree. Two peers outvote a node and its anchor."""

    def support(offset: int) -> float:
        return sum(_agree(offset, each) for each in (own, *peers)) + _agree(offset, anchor) / 2

    # Heartbeats arrive late, so the most advanced one is the most accurate.
    best = max((own, anchor or own, *sorted(peers, reverse=True)), key=support)
    return None if support(best) <= 1 else own if _agree(best, own) else best


class ClockWatch(PeriodicService):
    """
    The job that sets a node's clock. :meth:`check` must succeed once before anything can expire.

    :ivar may_be_behind: whether another node may have a later time, so that this node's heartbeats look older.
    :ivar last_run_at: the time of this node's last heartbeat before this start.
    """

    def __init__(self, context: StorageContext, clock: NodeClock) -> None:
        super().__init__(new_job(context, "clock", "clock", "clock_check_failed", self._run, INTERVAL_SECONDS))
        self.may_be_behind = True
        self._context = context
        self._clock = clock
        self._heartbeats: dict[str, _Heartbeat] = {}
        self._checked_uptime: int | None = None
        self._anchor: int | None = None
        self._floor = 0
        """The offset that the stored times proved at startup. It stands in for the anchor until there is one."""
        self._proven = 0
        """The same offset, or 0 if there were no stored times."""
        self._own = self._own_since = 0
        """The offset of the system clock, and the uptime of its last step."""
        self._saved: _Saved | None = None
        self._jumped_at = 0
        """The system time of that step, which may have been in an earlier run."""
        self._is_ordinary = False
        """Whether the only doubt is about a single node's downtime of up to :data:`MAX_DOWNTIME`."""
        self.last_run_at: int | None = None

    @returns_deferred
    async def note_last_run(self) -> None:
        """Remember this node's last heartbeat. Call this before the node registers again."""
        for node in await self._context.metadata.instances():
            if node.id == self._context.settings.instance_id:
                self.last_run_at = node.last_seen_at

    async def _run(self) -> None:
        with suppress(MetadataUnavailable):  # the store logs its own outages, and the last judgement stands
            await self.check()

    @returns_deferred
    async def check(self) -> None:
        """Judge the system clock, set the node's clock, and update the alarm."""
        context, clock = self._context, self._clock
        # A view that may be old only serves to confirm a clock that was accepted and has not stepped since.
        is_steady = "clock" not in context.alarms.active and _agree(clock.system() - clock.uptime(), self._anchor)
        registered = await (context.recent if is_steady else context).metadata.instances()
        others = [node for node in registered if node.id != context.settings.instance_id]
        if self._checked_uptime is None:
            await self._load(others)
        uptime = clock.uptime()
        own = clock.system() - uptime
        if not _agree(own, self._own):
            self._is_ordinary &= self._floor < own < self._own + MAX_DOUBT_DOWNTIME
            self._own, self._own_since, self._jumped_at = own, uptime, own + uptime
        peers = self._peer_offsets(others, self._anchor or own, uptime)
        accepted, previous = majority(own, self._anchor, peers), self._anchor or self._floor
        alone_since = max([self._own_since, *(each.uptime for each in self._heartbeats.values())])
        has_lasted = uptime - alone_since >= self._doubt_about(own - previous)
        if accepted is None and not peers and (has_lasted or _agree(own, previous)):
            accepted = own
        if accepted is None:
            possible = [own, *self._plausible(peers, own), *([previous] if self._anchor or not peers else [])]
            earliest, latest = min(possible), max(possible)
        else:
            # The anchor drifts with the system clock, so it cannot overrule the only peer about what has expired.
            is_confirmed = any(_agree(accepted, each) for each in peers)
            earliest, latest = accepted if is_confirmed else min([accepted, *peers]), accepted
        self._anchor = accepted or self._anchor
        self._is_ordinary &= accepted is None and not peers
        clock.set(earliest, latest, self._proven)
        self.may_be_behind = max([latest, *peers]) - own > _NOTABLE_SKEW
        self._report(own, earliest, latest, is_downtime=self._anchor is None and not peers and own == latest)
        if accepted is not None:
            await self._save(_Saved(uptime + accepted))
        elif own > earliest:
            await self._save(_Saved(uptime + earliest, self._jumped_at, self._is_ordinary))

    def _doubt_about(self, step: int) -> int:
        """Return how long a node without peers doubts a step."""
        if step < 0:
            return min(-step, MAX_DOUBT_BACKWARD)
        return min(step, MAX_DOUBT_DOWNTIME if self._is_ordinary else MAX_DOUBT)

    def _plausible(self, peers: Sequence[int], own: int) -> Sequence[int]:
        """Omit the peers that are far ahead, unless the saved time shows that this node is behind."""
        return (
            peers if own < self._floor - TOLERANCE else [each for each in peers if each < own + 2 * _SAVE_INTERVAL]
        )

    async def _load(self, others: Sequence[Instance]) -> None:
        """Find the time that had certainly been reached before this start."""
        metadata = self._context.metadata
        stored = await _SAVED.read(metadata, _NAME)
        uptime, system = self._clock.uptime(), self._clock.system()
        self._saved = saved = None if stored is None else stored.value
        self._own, self._own_since, self._jumped_at = system - uptime, uptime, system
        known = [node.last_seen_at for node in others]
        if self.last_run_at is not None and _is_accepted(self.last_run_at, saved):
            known.append(self.last_run_at)
        is_ordinary = not others
        if saved is not None:
            known.append(saved.seen_at)
            if saved.jumped_at is not None and saved.jumped_at + MAX_DOUBT <= system:
                known.append(saved.jumped_at)  # two runs, a day apart, agree that this time has passed
            elif saved.jumped_at is not None and saved.jumped_at <= system:
                self._jumped_at = saved.jumped_at
                is_ordinary &= saved.is_ordinary
                if not is_ordinary:
                    self._own_since -= system - saved.jumped_at  # a restart does not end the doubt
            is_ordinary &= self._jumped_at == saved.jumped_at or system - max(known) <= MAX_DOWNTIME
        self._floor = max(min(max(known, default=system), system), saved.seen_at if saved else 0) - uptime
        self._proven = self._floor if known else 0
        self._is_ordinary = is_ordinary and self._floor < self._own

    def _peer_offsets(self, others: Sequence[Instance], expected: int, uptime: int) -> list[int]:
        """Return the offsets of the nodes that are sending heartbeats."""
        was_watching = self._checked_uptime is not None and uptime - self._checked_uptime <= TOLERANCE // 2
        before, self._heartbeats, self._checked_uptime = self._heartbeats, {}, uptime
        for node in others:
            at, known = node.last_seen_at, before.get(node.id)
            is_recent = (was_watching and known is not None) or at - uptime >= expected - TOLERANCE
            self._heartbeats[node.id] = known if known and known.at == at else _Heartbeat(at, uptime, is_recent)
        since = uptime - microseconds(ALIVE_SECONDS)
        return [
            each.at - each.uptime for each in self._heartbeats.values() if each.is_recent and each.uptime > since
        ]

    def _report(self, own: int, earliest: int, latest: int, is_downtime: bool) -> None:
        alarms, error = self._context.alarms, max(own - earliest, own - latest, key=abs)
        if not error or self._is_ordinary:
            alarms.set("clock", None)
            return
        text = f"the system clock is {abs(error) // MICROSECONDS} s {'ahead of' if error > 0 else 'behind'}"
        if earliest == latest:
            finding = warning(
                Code.CLOCK_WRONG,
                about(Kind.CLOCK),
                f"{text} the other nodes, whose time this node uses",
                "correct it with chrony",
            )
        elif is_downtime:
            step = "check the clock, unless all nodes were stopped for that long"
            finding = Finding(
                Code.CLOCK_AFTER_DOWNTIME,
                about(Kind.CLOCK),
                f"{text} the last run, so expiry is delayed for up to a day",
                step,
                is_advisory=True,
            )
        else:
            step = "check the clocks of all nodes; a single node accepts the new time within a day"
            finding = warning(
                Code.CLOCK_JUMPED, about(Kind.CLOCK), f"{text} the expected time, so expiry is delayed", step
            )
        if "clock" not in alarms.active or alarms.active["clock"].code is not finding.code:
            if earliest == latest:
                _log.error("{reason}", event="clock_wrong", reason=finding.line)
            else:
                _log.warn("{reason}", event="history_expiry_paused", reason=finding.line, days=error // _DAY)
        alarms.set("clock", finding)

    async def save_time(self) -> None:
        """Store the current time if it is accepted, so that the next node to start need not doubt it."""
        if self._anchor is not None and "clock" not in self._context.alarms.active:
            self._saved = None
            await self._save(_Saved(self._clock.earliest()))

    async def _save(self, new: _Saved) -> None:
        metadata, old = self._context.metadata, self._saved
        is_current = old and old.jumped_at == new.jumped_at and abs(new.seen_at - old.seen_at) < _SAVE_INTERVAL
        if is_current:
            return
        with suppress(CallFSError):  # another node came first, or the store refuses; the next check tries again
            stored = await _SAVED.read(metadata, _NAME)
            write = _SAVED.create(_NAME, new) if stored is None else stored.replace(new)
            await metadata.apply(WriteRecords(at=self._clock.now(), lock=_NAME, writes=(write,)))
            self._saved = new
