"""Pauses the early purge while it frees no space, so that it does not destroy all history for nothing."""

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable

from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.jobs.purge.candidates import Reason
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning

SETTLE_SECONDS = 6.0
"""How long a file system may take to report freed space. ZFS takes up to five seconds."""
_POLL_SECONDS = 0.05
_MIN_PAUSE_SECONDS = 60.0
_FUTILE_ALERT_SECONDS = 1800.0
_MAX_PAUSE_SECONDS = 86_400.0

_log = Logger()


class SpacePause(ABC):
    """
    The pause of a job that should free space.

    After a purge without effect, the pause lasts until the space appears or its time is up. That time doubles with
    each further such purge.
    """

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._until_seconds = -math.inf
        self._futile_until_seconds = -math.inf
        self._pause_seconds = _MIN_PAUSE_SECONDS
        self._has_space_appeared: Callable[[], Awaitable[bool]] | None = None

    async def check(self, is_backup_running: bool = False) -> bool:
        """Update the alert, and return whether purges must wait."""
        if self._has_space_appeared is not None and await self._has_space_appeared():
            self._until_seconds, self._has_space_appeared = self._context.clock.seconds(), None
        is_paused = is_backup_running or self._context.clock.seconds() < self._until_seconds
        step = "a backup is running; wait until it has finished, or add space"
        self._alert(is_paused or self._context.clock.seconds() < self._futile_until_seconds, "backup", step)
        return is_paused

    def report_futile(self) -> None:
        """Alert for a while, because a purge was needed but would not have freed the space."""
        self._futile_until_seconds = self._context.clock.seconds() + _FUTILE_ALERT_SECONDS
        self._alert(True, "futile", "snapshots, clones or hard links hold its content; add space, or delete them")

    async def expect(self, gain: Callable[[], Awaitable[int]], purged_bytes: int) -> bool:
        """Wait for a purge to show a gain in space, and return whether it did. If not, pause."""

        async def has_space_appeared() -> bool:
            return await gain() >= purged_bytes // 2

        clock = self._context.clock
        deadline = clock.seconds() + SETTLE_SECONDS
        # Compression and other programs make the gain smaller than the purged size.
        while await gain() < purged_bytes // 10:
            if clock.seconds() >= deadline:
                self.begin()
                self._has_space_appeared = has_space_appeared
                return False
            await deferLater(clock, _POLL_SECONDS)
        self._futile_until_seconds = -math.inf
        self._pause_seconds, self._has_space_appeared = _MIN_PAUSE_SECONDS, None
        return True

    def begin(self) -> None:
        """Pause because a purge has had no effect, unless a pause is already in effect."""
        seconds = self._context.clock.seconds()
        if seconds < self._until_seconds:
            return
        if seconds > self._until_seconds + _MAX_PAUSE_SECONDS:
            self._pause_seconds = _MIN_PAUSE_SECONDS
        self._until_seconds = seconds + self._pause_seconds
        self._pause_seconds = min(2 * self._pause_seconds, _MAX_PAUSE_SECONDS)
        self._alert(True, "no_effect", "the last purge freed nothing; add space, or delete snapshots")

    @abstractmethod
    def _alert(self, is_paused: bool, variant: str, step: str) -> None:
        """Report the state to the operator."""


class PurgePause(SpacePause):
    """
    The pause of the purges for one reason, and its alert.

    :ivar is_alerting: whether the last check found the purge paused.
    """

    def __init__(self, context: StorageContext, reason: Reason) -> None:
        super().__init__(context)
        self._reason = reason
        self.is_alerting = False
        context.metrics.history_purge_paused(reason, False)

    def _alert(self, is_paused: bool, variant: str, step: str) -> None:
        alarm = f"{self._reason}_purge_paused"
        if not is_paused:
            self._context.alarms.set(alarm, None)
        elif not self.is_alerting:
            text = f"{self._reason} space is low, but the early purge is paused"
            self._context.alarms.set(
                alarm, warning(Code.HISTORY_PURGE_PAUSED, about(Kind.HISTORY), text, step, variant=variant)
            )
            _log.error(
                "{reason} space is low, but the early purge of history is paused: {cause}",
                event="history_purge_paused",
                reason=self._reason,
                cause=step,
            )
        self.is_alerting = is_paused
        self._context.metrics.history_purge_paused(self._reason, is_paused)
