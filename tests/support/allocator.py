"""Tunes the C allocator of the test processes. The daemons keep the default."""

import ctypes

_M_TRIM_THRESHOLD, _M_MMAP_MAX = -1, -4
_KEPT_BYTES = 256 << 20


def reuse_large_buffers():
    """Keep freed buffers in the heap. Faulting in new pages for each copy of a body costs more than the copy."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):
        libc.mallopt(_M_MMAP_MAX, 0)
        libc.mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
