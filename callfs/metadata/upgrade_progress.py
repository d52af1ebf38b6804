"""Rate-limited progress logging for metadata upgrades."""

import time
from collections.abc import Callable

from twisted.logger import Logger

_LOG_INTERVAL_SECONDS = 10.0
_log = Logger()


class UpgradeProgress:
    """
    The progress reporter for one upgrade. A short upgrade logs nothing.

    :param seconds: a monotonic clock.
    """

    def __init__(self, seconds: Callable[[], float] = time.monotonic) -> None:
        self._seconds = seconds
        self._logged_at = seconds()

    def report(self, done: int, total: int, what: str = "files and directories") -> None:
        """Log the progress, unless it was logged recently."""
        if self._seconds() - self._logged_at > _LOG_INTERVAL_SECONDS:
            self._logged_at = self._seconds()
            _log.info(
                "upgrading the metadata: {done} of {total} {what}",
                event="metadata_upgrade_progress",
                done=done,
                total=total,
                what=what,
            )


def log_upgraded() -> None:
    """Log that a store's upgrade is durable."""
    _log.info("upgraded the metadata; earlier versions can no longer open it", event="metadata_upgraded")


def log_missing_index(name: str, reason: str) -> None:
    """Warn that an optional index could not be added."""
    _log.warn(
        "cannot create the database index {index}: {reason}. Some lists stay slow; the next start tries again",
        event="index_not_created",
        index=name,
        reason=reason,
    )
