"""Parses and formats durations, sizes and counts, for the configuration, the command line and messages."""

__lazy_modules__ = ["decimal"]

import re
from decimal import Decimal

_UNITS = {1024: ("KiB", "MiB", "GiB", "TiB"), 1000: ("KB", "MB", "GB", "TB")}
_UNIT_MILLISECONDS = {
    "ms": 1,
    "s": 1000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
    "w": 7 * 86_400_000,
    "y": 365 * 86_400_000,
}
_NUMBER = r"[0-9]{1,20}(?:\.[0-9]{1,9})?"
_DURATION_PART = re.compile(rf"({_NUMBER}) ?({'|'.join(_UNIT_MILLISECONDS)})")
_SIZE = re.compile(rf"({_NUMBER}) ?([a-zA-Z]*)")
_SIZE_UNITS = {
    letter + suffix: base**power
    for power, letter in enumerate(("", *"kmgtpe"))
    for suffix, base in (("", 1024), ("ib", 1024), ("b", 1000), ("i", 1024))
    if letter or suffix != "i"
}
_MAX_COUNT = 366
"""The largest bare number that may be a count of minutes, hours or days."""
_SHORT_SECONDS = 300
"""Durations below this are commonly given in seconds or milliseconds, and longer ones in larger units."""


def is_bare_number(text: str) -> bool:
    """Return whether a text is a number without a unit."""
    return re.fullmatch(_NUMBER, text.strip()) is not None


def seconds_from_text(text: str) -> float | None:
    """
    Parse ``250ms``, ``30s``, ``5m``, ``1h``, ``7d``, ``2w``, ``1y``, a sum such as ``1h30m``, or bare seconds.

    :return: the seconds, or ``None`` if ``text`` is not a duration.
    """
    text = text.strip()
    if is_bare_number(text):
        return float(text)
    total, position = Decimal(0), 0
    while match := _DURATION_PART.match(text, position):
        total += Decimal(match[1]) * _UNIT_MILLISECONDS[match[2]]
        position = match.end()
    return float(total / 1000) if text and position == len(text) else None


def bytes_from_text(text: str) -> int | None:
    """
    Parse ``64k``, ``64Ki`` or ``64KiB`` (powers of 1024), ``5MB`` (powers of 1000) or a bare number of bytes.

    Units are case-insensitive. A fraction of a byte is dropped.

    :return: the number of bytes, or ``None`` if ``text`` is not a size.
    """
    match = _SIZE.fullmatch(text.strip())
    if match is None or (unit := _SIZE_UNITS.get(match[2].lower())) is None:
        return None
    return int(Decimal(match[1]) * unit)


def doubt_about_duration(text: str, is_long: bool, usual_seconds: float = 0) -> str | None:
    """
    Say how a duration is read if its author may have meant another unit. Otherwise return ``None``.

    :param is_long: whether values are usually days or more, so that ``6m`` may also be a mistake for six months.
    :param usual_seconds: a typical value, or 0 if there is none.
    """
    text = text.strip()
    if is_bare_number(text) and (meant := _likely_unit(float(text), is_long, usual_seconds)):
        return f"{text} means seconds; write {text}{meant}, or {text}s to confirm"
    if is_long and re.fullmatch("[0-9]{1,2}m", text) and 0 < (count := int(text[:-1])) <= 36:
        return f"{text} means minutes, not months; write {count * 30}d for months, or {count * 60}s to confirm"
    return None


def _likely_unit(number: float, is_long: bool, usual_seconds: float) -> str | None:
    """Return the unit that an implausible number of seconds probably lacks, followed by its name."""
    if is_long:
        unit = "h for hours" if 0 < usual_seconds <= 2 * 86400 else "d for days"
        return unit if 0 < number <= _MAX_COUNT else None
    if usual_seconds < _SHORT_SECONDS:
        # For a timeout of 30 s, 3600 is plausible, but 30000 is not.
        return "ms for milliseconds" if 0 < 500 * usual_seconds <= number else None
    if not 0 < number <= min(_MAX_COUNT, usual_seconds / 30):  # for a delay of 15 minutes, 60 is, but 15 is not
        return None
    if usual_seconds > 86400:
        return "d for days"
    return "h for hours" if usual_seconds > 3600 else "m for minutes"


def doubt_about_size(text: str, is_large: bool = True) -> str | None:
    """
    Say how a size is read if its author may have meant a larger unit. Otherwise return ``None``.

    :param is_large: whether values are usually megabytes or more. Otherwise a number such as 4096 is plausible.
    """
    text = text.strip()
    limit, unit = (100_000, "MiB") if is_large else (1000, "KiB")
    if is_bare_number(text) and 0 < float(text) < limit:
        return f"{text} means bytes; add a unit as in {text}{unit}, or write {text}B to confirm"
    return None


def text_from_seconds(seconds: float) -> str:
    """Format a duration as the shortest text that :func:`seconds_from_text` parses to the same value."""
    milliseconds = round(seconds * 1000)
    if milliseconds == 0 or abs(milliseconds / 1000 - seconds) > 1e-9:
        return f"{seconds:.9f}".rstrip("0").rstrip(".") + "s"
    for unit in ("h", "m", "s"):
        whole, rest = divmod(milliseconds, _UNIT_MILLISECONDS[unit])
        if rest == 0:
            return f"{whole}{unit}"
    return f"{milliseconds}ms"


def text_from_bytes(size: int) -> str:
    """Format a size exactly, in the largest unit that divides it."""
    for unit in ("TiB", "TB", "GiB", "GB", "MiB", "MB", "KiB", "kB"):
        whole, rest = divmod(size, _SIZE_UNITS[unit.lower()])
        if whole and not rest:
            return f"{whole}{unit}"
    return str(size)


def size_text(size: float, base: int = 1024) -> str:
    """Format a byte count in human-readable form, such as ``3.2 GiB``."""
    for power, unit in reversed(tuple(enumerate(_UNITS[base], start=1))):
        if round(size / base ** (power - 1), 1) >= base:
            return f"{size / base**power:.1f} {unit}"
    return f"{size} B"


def amount_text(amount: int, limit: int, unit: str) -> str:
    """Format an amount of a quota's ``bytes`` or ``files``. A limit such as 10 GB selects decimal units."""
    if unit == "files":
        return count_text(amount, "file")
    is_decimal = limit % 1000**2 == 0 and limit % 1024**2 != 0
    return size_text(amount, 1000 if is_decimal else 1024)


def excess_text(amount: int, limit: int, unit: str) -> str:
    """Describe an amount above a limit by their difference, because both may round to the same text."""
    return f"{amount_text(amount - limit, limit, unit)} over the limit of {amount_text(limit, limit, unit)}"


def count_text(count: int, singular: str, plural: str = "") -> str:
    """Format a count with its noun, such as ``1 file`` or ``2 files``."""
    return f"{count} {singular if count == 1 else plural or f'{singular}s'}"
