"""CRC-32 as in zlib. anycrc computes the same values about four times as fast."""

from __future__ import annotations

import zlib
from collections.abc import Callable


def _fastest() -> Callable[[bytes | memoryview, int], int]:
    try:
        import anycrc
    except ImportError:
        return zlib.crc32
    calc: Callable[[bytes | memoryview, int], int] = anycrc.Model("CRC32").calc
    return calc


crc32 = _fastest()
"""
Return the CRC of data, given the CRC of the preceding data, or 0 at the start.

anycrc holds the GIL, so pass one chunk at a time.
"""
