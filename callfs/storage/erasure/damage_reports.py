"""Deduplication of damage reports, so that many readers of one damaged shard produce a single report."""

from __future__ import annotations

from collections.abc import Iterable

REPORT_INTERVAL_SECONDS = 60.0
"""Time after which a shard that is still damaged is reported again."""


class DamageReports:
    """The shards that were reported within the last minute."""

    def __init__(self) -> None:
        self._reported: dict[str, float] = {}

    def take_unreported(self, shard_ids: Iterable[str], seconds: float) -> list[str]:
        """
        Return the shards that have not been reported recently, and mark them as reported.

        :param seconds: the current time of a monotonic clock.
        """
        while self._reported and next(iter(self._reported.values())) <= seconds - REPORT_INTERVAL_SECONDS:
            del self._reported[next(iter(self._reported))]
        unreported = [shard_id for shard_id in shard_ids if shard_id not in self._reported]
        self._reported.update(dict.fromkeys(unreported, seconds))
        return unreported
