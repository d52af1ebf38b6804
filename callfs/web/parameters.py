"""Parsers for query parameters and option headers. Invalid values are rejected, never ignored."""

import re

from callfs.errors import BadRequest
from callfs.web.semantics.dates import parse_rfc3339

_TRUE = frozenset(["true", "1", "yes"])
_FALSE = frozenset(["false", "0", "no"])
_INTEGER = re.compile(r"[+-]?[0-9]{1,1000}")  # longer numbers are slow to parse, and Python rejects them


def parse_boolean(name: str, text: str | None, default: bool = False) -> bool:
    """
    Parse ``true``, ``1``, ``yes``, ``false``, ``0`` or ``no``, ignoring case.

    :param text: the value, or ``None`` to use the default.
    :raises BadRequest: the value is anything else.
    """
    if text is None:
        return default
    lowered = text.strip().lower()
    if lowered in _TRUE:
        return True
    if lowered in _FALSE:
        return False
    raise BadRequest(f"{name} must be true or false")


def parse_integer(name: str, text: str, minimum: int, maximum: int) -> int:
    """
    Parse an integer.

    :raises BadRequest: the value is not an integer between ``minimum`` and ``maximum``, inclusive.
    """
    number = parse_integer_or_none(text)
    if number is None or not minimum <= number <= maximum:
        raise BadRequest(f"{name} must be a whole number from {minimum} to {maximum}")
    return number


def parse_integer_or_none(text: str | None) -> int | None:
    """Parse an integer. Return ``None`` if the value is missing or is not an integer."""
    if text is None or _INTEGER.fullmatch(text.strip()) is None:
        return None
    return int(text)


def parse_time(name: str, text: str) -> int:
    """
    Parse an RFC 3339 time or a UTC date into a timestamp.

    :raises BadRequest: the value is anything else.
    """
    # An unencoded plus sign in the time zone arrives as a space.
    timestamp = parse_rfc3339(text.replace(" ", "+") if "T" in text.upper() else text + "T00:00:00Z")
    if timestamp is None:
        raise BadRequest(f"{name} must be a date or an RFC 3339 time, such as 2026-01-31 or 2026-01-31T08:15:00Z")
    return timestamp
