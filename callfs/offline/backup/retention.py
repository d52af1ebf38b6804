"""
Decides which backups the options ``--keep``, ``--keep-daily``, ``--keep-weekly`` and ``--keep-monthly`` select.

The calendar rules are restic's. Each keeps the last backup of each of the latest N periods that have one, and also
the oldest backup while there are fewer periods. A backup is kept if any rule selects it.

Sequence numbers order the backups, and dates only group them. A wrong clock invents periods, which would displace
real ones. A rule therefore keeps spare periods while its backups show that the clock has jumped.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from datetime import datetime, tzinfo

from callfs.offline.generation import About, Periods

DEFAULT_KEEP = 7
DEFAULT_PERIODS = Periods(daily=7, weekly=4, monthly=12)
_SPARE_PERIODS = 2
"""The periods that one jump can invent: the one that it lands in, and the next if it lands near the end."""
_LONGEST_PAUSE = 8 * 86_400 * 1_000_000
"""The longest time between two backups that is never taken for a jump."""


def select_kept(series: Sequence[About], last: int, periods: Periods, zone: tzinfo | None = None) -> set[int]:
    """
    Return the indexes of the backups to keep.

    :param series: the manifests, in order of creation.
    :param last: the number of newest backups to keep whatever their dates.
    :param zone: the time zone of the calendar. It defaults to the local one.
    """
    rules: list[tuple[int, Callable[[datetime], Hashable]]] = [
        (periods.daily, datetime.date),
        (periods.weekly, lambda time: time.isocalendar()[:2]),
        (periods.monthly, lambda time: (time.year, time.month)),
    ]
    kept = set(range(len(series))[-last:])
    for count, period_of in rules:
        if count and series:
            times = (datetime.fromtimestamp(each.at // 1_000_000, zone) for each in series)
            kept.update(_last_of_periods(series, [period_of(time) for time in times], count))
    return kept


def _last_of_periods(series: Sequence[About], periods: Sequence[Hashable], count: int) -> Iterator[int]:
    """Apply one calendar rule, from the newest backup to the oldest."""
    remaining, has_jumped_ahead = count - 1, False
    yield len(series) - 1
    for newer in range(len(series) - 1, 0, -1):
        older = newer - 1
        # A jump ahead looks like a pause. Only one counts, or irregular backups would never expire.
        is_jump = not has_jumped_ahead and _follows_pause(series, newer)
        has_jumped_ahead |= is_jump
        if is_jump or series[older].at > series[newer].at:
            remaining += _SPARE_PERIODS
            yield from (newer, older)  # the next rotation needs the same evidence
        if periods[older] != periods[newer] or older == 0:
            if not remaining:
                return
            remaining -= 1
            yield older


def _follows_pause(series: Sequence[About], index: int) -> bool:
    """Return whether a backup is much later than usual after the one that was made directly before it."""
    if index < 2:
        return False
    first, second, third = series[index - 2 : index + 1]
    usual = (second.at - first.at) // max(1, second.sequence - first.sequence)
    return third.sequence - second.sequence <= 1 and third.at - second.at > max(_LONGEST_PAUSE, 2 * usual)
