"""Parsers for query parameters and option headers. Invalid values are rejected, never ignored."""

from __future__ import annotations

import re

from callfs.errors import BadRequest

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
