"""
Range requests (RFC 9110, section 14): parsing ``Range`` and framing multipart responses.

- The whole file is sent if the header is malformed, uses another unit, has more than :data:`MAX_RANGES` ranges, or
  requests more bytes in total than the file has.
- An empty file is always sent whole, because clients that always request a range treat 416 as an error.
- The response is 416 if no range is satisfiable.
- A single range is sent with ``Content-Range``. Multiple ranges are sent as ``multipart/byteranges``, in the order
  requested.
"""

import re
from collections.abc import Sequence

from callfs.errors import RangeNotSatisfiable
from callfs.model import ByteRange

MAX_RANGES = 16

_SPEC = re.compile(r"([0-9]*)-([0-9]*)")
_MAX_OFFSET = (1 << 63) - 1
_MAX_DIGITS = 18


def select(header: str | None, size: int) -> tuple[ByteRange, ...] | None:
    """
    Return the ranges to send.

    :param header: the ``Range`` value, or ``None`` if the header is absent.
    :param size: the file size in bytes.
    :return: one or more non-empty ranges within the file, or ``None`` to send the whole file.
    :raises RangeNotSatisfiable: the header is well-formed but no range overlaps the file.
    """
    specs = None if header is None else _parse(header)
    if specs is None or size == 0:
        return None
    ranges = tuple(found for first, last in specs if (found := _resolve(first, last, size)) is not None)
    if not ranges:
        raise RangeNotSatisfiable(f"no part of the range lies in the file, which has {size} bytes", size=size)
    if len(ranges) > MAX_RANGES or sum(found.length for found in ranges) > size:
        return None  # prevent response amplification (RFC 9110, section 17.15)
    return ranges


def _parse(header: str) -> list[tuple[int | None, int | None]] | None:
    """Return ``(first, last)`` for each range, or ``(None, n)`` for a suffix. Return ``None`` if malformed."""
    unit, equals, text = header.partition("=")
    if not equals or unit.strip(" \t").lower() != "bytes":
        return None
    specs: list[tuple[int | None, int | None]] = []
    for element in text.split(","):
        if not (stripped := element.strip(" \t")):
            continue  # ignore empty list elements (RFC 9110, section 5.6.1.2)
        match = _SPEC.fullmatch(stripped)
        if match is None:
            return None
        first, last = _number(match[1]), _number(match[2])
        if (first is None and last is None) or (first is not None and last is not None and last < first):
            return None
        specs.append((first, last))
    return specs or None


def _number(digits: str) -> int | None:
    """Parse a number of any length, clamping values beyond any file size to the maximum offset."""
    if not digits:
        return None
    significant = digits.lstrip("0") or "0"
    return int(significant) if len(significant) <= _MAX_DIGITS else _MAX_OFFSET


def _resolve(first: int | None, last: int | None, size: int) -> ByteRange | None:
    if first is None:
        start, end = max(0, size - (last or 0)), size
    else:
        start, end = first, size if last is None else min(last + 1, size)
    return ByteRange(start, end) if start < end else None


def content_range(part: ByteRange, size: int) -> str:
    """Return the ``Content-Range`` value for a range of a file of ``size`` bytes."""
    return f"bytes {part.start}-{part.end - 1}/{size}"


def multipart(
    ranges: Sequence[ByteRange], size: int, content_type: str, boundary: str
) -> tuple[bytes | ByteRange, ...]:
    """
    Frame multiple ranges as ``multipart/byteranges`` (RFC 9110, section 14.6).

    :param boundary: at most 70 characters that never follow a line break and ``--`` in the file.
    :return: the parts of the body: the ranges, interleaved with framing bytes.
    """
    parts: list[bytes | ByteRange] = []
    line_end = ""
    for part in ranges:
        head = (
            f"{line_end}--{boundary}\r\n"
            f"Content-Type: {content_type}\r\n"
            f"Content-Range: {content_range(part, size)}\r\n\r\n"
        )
        parts += [head.encode("latin-1"), part]
        line_end = "\r\n"
    parts.append(f"\r\n--{boundary}--\r\n".encode("latin-1"))
    return tuple(parts)
