"""Timestamp formats: RFC 3339 for JSON and ``X-CallFS-MTime``, and HTTP dates for standard headers."""

import re
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime, parsedate
from functools import lru_cache

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
SECOND = 1_000_000
_DAY_SECONDS = 86_400
_TWO_DIGITS = tuple(f"{number:02}" for number in range(60))
_MINUTES = tuple(f"{hour}:{minute}" for hour in _TWO_DIGITS[:24] for minute in _TWO_DIGITS)

# The standard library parses both formats, but also accepts much that is invalid.
_RFC3339 = re.compile(
    r"\d{4}-\d\d-\d\d[Tt](?!24)\d\d:\d\d:\d\d(?:\.\d+)?(?:[Zz]|[+-]\d\d:[0-5]\d)",
    re.ASCII,
)
_TIME = r"\d\d:\d\d:\d\d"
_HTTP_DATE = re.compile(
    rf"[A-Z][a-z]+, \d\d(?: [A-Z][a-z]{{2}} (\d{{4}})|-[A-Z][a-z]{{2}}-\d\d) {_TIME} GMT"
    rf"|[A-Z][a-z]{{2}} [A-Z][a-z]{{2}} [ \d]\d {_TIME} (\d{{4}})",
    re.ASCII,
)


_MIN_TIMESTAMP, _MAX_TIMESTAMP = (
    (end.replace(tzinfo=UTC) - _EPOCH) // _MICROSECOND for end in (datetime.min, datetime.max)
)


def is_representable(timestamp: int) -> bool:
    """Return whether a timestamp is in the years 1 to 9999, the only range that can be formatted."""
    return _MIN_TIMESTAMP <= timestamp <= _MAX_TIMESTAMP


def rfc3339(timestamp: int) -> str:
    """Format a timestamp in UTC, such as ``2026-01-31T08:15:00.000000Z``. The strings sort chronologically."""
    second, microsecond = divmod(timestamp, SECOND)
    day, second = divmod(second, _DAY_SECONDS)
    return f"{_day(day)[0]}T{_MINUTES[second // 60]}:{_TWO_DIGITS[second % 60]}.{microsecond:06}Z"


def parse_rfc3339(text: str) -> int | None:
    """
    Parse an RFC 3339 date-time, truncating its fraction to microseconds.

    :return: ``None`` if the text is invalid or outside the years 1 to 9999.
    """
    if _RFC3339.fullmatch(text) is None:
        return None
    try:
        return (datetime.fromisoformat(text.upper()).astimezone(UTC) - _EPOCH) // _MICROSECOND
    except ValueError, OverflowError:
        return None


def http_date(timestamp: int) -> str:
    """Format a timestamp, truncated to the second, as an IMF-fixdate (RFC 9110, section 5.6.7)."""
    day, second = divmod(timestamp // SECOND, _DAY_SECONDS)
    return f"{_day(day)[1]} {_MINUTES[second // 60]}:{_TWO_DIGITS[second % 60]} GMT"


@lru_cache(1024)
def _day(day: int) -> tuple[str, str]:
    """Format a day since 1970 in both formats. It is cached because many files share a day."""
    moment = _EPOCH + timedelta(days=day)
    return moment.isoformat()[:10], format_datetime(moment, usegmt=True)[:16]


def parse_http_date(text: str) -> int | None:
    """
    Parse an HTTP date in any of its three formats (RFC 9110, section 5.6.7).

    Two-digit years from 69 to 99 are in the 20th century, as for ``%y`` in POSIX.

    :return: ``None`` if the text is invalid.
    """
    match = _HTTP_DATE.fullmatch(text.strip(" \t"))
    found = None if match is None else parsedate(match[0])
    if match is None or found is None:
        return None
    year, month, day, hour, minute, second = found[:6]
    # parsedate treats the years 1 to 99 as two-digit years, even if they are written with four digits.
    year = int(match[1] or match[2] or year)
    try:
        # Treat a leap second as the preceding second.
        moment = datetime(year, month, day, hour, minute, 59 if second == 60 else second, tzinfo=UTC)
    except ValueError:
        return None
    return (moment - _EPOCH) // _MICROSECOND


def whole_seconds(timestamp: int) -> int:
    """Truncate a timestamp to the one-second resolution of an HTTP date."""
    return timestamp - timestamp % SECOND


def parse_unix_time(text: str | None) -> int | None:
    """Parse possibly fractional seconds since 1970 into a timestamp. Return ``None`` if invalid or out of range."""
    try:
        timestamp = int(float(text or "") * SECOND)
    except ValueError, OverflowError:
        return None
    return timestamp if is_representable(timestamp) else None
