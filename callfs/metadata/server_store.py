"""
The feature level of a store on a database server, which nodes of several releases may share.

Each node reports the level that it supports. The store's level is the highest that all nodes support, or that it
has reached before. A process polls the reports only until it has reached its own level.
"""

import math
from abc import abstractmethod
from collections.abc import Sequence
from contextlib import suppress

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from callfs.errors import CallFSError
from callfs.metadata.commands import (
    Command,
    CreateFile,
    ForgetInstance,
    Move,
    PutFile,
    RegisterInstance,
    WriteRecords,
)
from callfs.metadata.features import COMMAND_VERSION, Feature
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.older_saves import apply_after_upgrade
from callfs.metadata.reads import StoreReads
from callfs.metadata.receipts import Receipts
from callfs.metadata.records import RecordKind
from callfs.metadata.rolling_upgrade import apply_compatibly, is_supported
from callfs.metadata.storage.topology import NODE_REPORTS, NodeReport, supported_level
from callfs.metadata.vacancies import REFILL_TIME
from callfs.runtime.deferreds import returns_deferred

POLL_SECONDS = 1.0
_REACHED = RecordKind("job", int)
_NAME = "level"


def common_level(reports: Sequence[NodeReport], reached: int) -> int:
    """Return the level to use. A registration without a report comes from an import, and holds nothing back."""
    supported = min(map(supported_level, reports), default=COMMAND_VERSION)
    return min(COMMAND_VERSION, max(supported, reached))


def _reports_level[R](command: Command[R]) -> bool:
    if not isinstance(command, RegisterInstance) or not isinstance(command.report, NodeReport):
        return False
    return isinstance(command.report.level, int)


class ServerStore(StoreReads):
    """A base class that lowers or refuses the commands whose results an older node would not understand."""

    may_rewind = True
    receipts: Receipts
    _clock: IReactorTime
    _next_poll: IDelayedCall | None = None
    _upgraded_seconds = -math.inf
    _recorded_level = int(Feature.FORMAT_4)

    @property
    @abstractmethod
    def connections_opened(self) -> int:
        """A number that changes whenever this process may have reached another server."""

    @abstractmethod
    def _apply[R](self, command: Command[R]) -> Deferred[R]:
        """Apply a command as it is."""

    def apply[R](self, command: Command[R]) -> Deferred[R]:
        """Apply a command in a form that all nodes support."""
        may_raise_level = self.version < COMMAND_VERSION and isinstance(command, RegisterInstance | ForgetInstance)
        must_record_level = self._recorded_level < self.version and _reports_level(command)
        if may_raise_level or must_record_level or not is_supported(self.version, command):
            return self._apply_compatibly(command)
        is_recent = self._clock.seconds() - self._upgraded_seconds < REFILL_TIME / 1e6 + POLL_SECONDS
        if is_recent and isinstance(command, CreateFile | PutFile | Move) and command.save_began is not None:
            return Deferred.fromCoroutine(apply_after_upgrade(IMetadataStore(self), command, self._apply))
        return self._apply(command)

    @returns_deferred
    async def _apply_compatibly[R](self, command: Command[R]) -> R:
        before = self.version
        result = await apply_compatibly(IMetadataStore(self), command, None, self._apply)
        if isinstance(command, RegisterInstance | ForgetInstance):
            await self._raise_level()
            await self._record_level(command.at)
        if isinstance(command, RegisterInstance) and self.version > max(before, Feature.FORMAT_5):
            await self._apply(command)  # The last node is upgraded. Under the new rules, this marks the store.
        return result

    async def _record_level(self, at: int) -> None:
        """Store a new level, so that it outlasts the nodes that have reached it."""
        if (level := self.version) <= self._recorded_level:
            return
        with suppress(CallFSError):  # the next heartbeat tries again
            stored = await _REACHED.read(self, _NAME)
            if stored is None or stored.value < level:
                write = _REACHED.create(_NAME, level) if stored is None else stored.replace(level)
                await self._apply(WriteRecords(at=at, lock=_NAME, writes=(write,)))
            self._recorded_level = level

    async def _follow_level(self, is_known: bool) -> None:
        """
        Start to follow the level of the open store, and close the store if that fails.

        :param is_known: whether ``version`` comes from another process of this node, so that no read is needed.
        """
        try:
            if not is_known:
                self.version = await self._read_level()
        except BaseException:
            await IMetadataStore(self).close()
            raise
        self._schedule_poll()

    def _stop_following_level(self) -> None:
        call, self._next_poll = self._next_poll, None
        if call is not None and call.active():
            call.cancel()

    def _schedule_poll(self) -> None:
        if self.version < COMMAND_VERSION:
            self._next_poll = self._clock.callLater(POLL_SECONDS, self._poll)

    @returns_deferred
    async def _poll(self) -> None:
        await self._raise_level()
        if self._next_poll is not None:
            self._schedule_poll()

    async def _raise_level(self) -> None:
        with suppress(CallFSError):  # the store logs its own outages, and the next poll follows soon
            if (level := await self._read_level()) > self.version:
                if self.version < Feature.FORMAT_5:  # the format that changed the rules for saves
                    self._upgraded_seconds = self._clock.seconds()
                self.version = level

    async def _read_level(self) -> int:
        reports = [each.value async for each in NODE_REPORTS.read_all(self)]
        reached = await _REACHED.read(self, _NAME)
        return common_level(reports, 0 if reached is None else reached.value)
