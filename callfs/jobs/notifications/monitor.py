"""Decides when to call the heartbeat URL, and raises the alarm if the calls fail."""

import math
from collections.abc import Sequence

from callfs.storage.alarms import Alarms
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning

_ALARM = "heartbeat_url"
_INTERVAL_SECONDS = 285.0
"""Half a round less than five minutes, so that the tenth round is always due."""
_TOLERATED_FAILURES = 10


class OutsideMonitor:
    """One node's calls to the heartbeat URL. Times are from a monotonic clock."""

    def __init__(self, alarms: Alarms, has_url: bool) -> None:
        self._alarms = alarms
        self._called_seconds = -math.inf
        self._failures = 0
        self.restart(has_url)

    def is_due(self, problems: Sequence[Finding], seconds: float) -> bool:
        """Return whether to call now. Failed calls do not count as a problem here, or they could never resume."""
        return (
            all(each.alarm == _ALARM for each in problems) and seconds >= self._called_seconds + _INTERVAL_SECONDS
        )

    def record(self, error: str, seconds: float) -> None:
        """Record the result of a call."""
        if not error:
            self.reset()
            self._called_seconds = seconds
            return
        self._failures += 1
        if self._failures > _TOLERATED_FAILURES:
            step = (
                "check the monitor and its URL, run systemctl reload callfs, then callfs status --test-notification"
            )
            self._alarms.set(
                _ALARM,
                warning(
                    Code.HEARTBEAT_URL_FAILED, about(Kind.HEARTBEAT_URL), f"it cannot be called: {error}", step
                ),
            )

    def restart(self, has_url: bool) -> None:
        """Begin with another URL or with none. Only calls can show whether a URL works."""
        self.reset()
        if has_url:
            self._alarms.expect(_ALARM, about(Kind.HEARTBEAT_URL))

    def reset(self) -> None:
        """Forget all calls."""
        self._called_seconds, self._failures = -math.inf, 0
        self._alarms.set(_ALARM, None)
