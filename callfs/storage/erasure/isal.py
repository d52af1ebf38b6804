"""Multiplies chunks by a matrix over GF(2^8) with Intel's ISA-L, if the system has that library."""

import ctypes
import sys
import threading
from collections.abc import Sequence
from ctypes import POINTER, c_char_p, c_int
from functools import cache

LIBRARY = "libisal.so.2"

_TABLE_BYTES_PER_COEFFICIENT = 32
_MAX_CHUNK_BYTES = 2**31 - 1

_MIN_POOLED_BYTES = 128 * 1024
"""From this size on, the C library returns freed memory to the kernel, and each new buffer causes page faults."""

_MAX_POOL_BYTES = 8 * 1024 * 1024

# With a null source this returns an uninitialized bytes object, which the C API allows its only owner to fill.
_new_bytes = ctypes.PYFUNCTYPE(ctypes.py_object, c_char_p, ctypes.c_ssize_t)(
    ("PyBytes_FromStringAndSize", ctypes.pythonapi)
)


class _BufferPool:
    """
    Recently used output buffers. Page faults on a new buffer cost more than the multiplication.

    Callers receive ordinary ``bytes`` and may keep them. A buffer is reused only if the pool holds the last
    reference to it, as ``itertools`` does with its result tuples.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._buffers: list[bytes] = []
        self._unshared = _references([bytes(2)], 0)

    def take(self, length: int) -> bytes:
        """Return a buffer with arbitrary content that no other caller can see."""
        buffer: bytes
        if length < _MIN_POOLED_BYTES:
            buffer = _new_bytes(None, length)
            return buffer
        with self._lock:
            buffers = self._buffers
            for index in range(len(buffers)):
                if len(buffers[index]) == length and _references(buffers, index) == self._unshared:
                    return buffers[index]
            buffer = _new_bytes(None, length)
            buffers.append(buffer)
            while sum(map(len, buffers)) > _MAX_POOL_BYTES:
                del buffers[0]
            return buffer


def _references(buffers: list[bytes], index: int) -> int:
    return sys.getrefcount(buffers[index])


_pool = _BufferPool()


@cache
def load() -> ctypes.CDLL | None:
    """Return the library, or ``None`` if it is not installed or not usable."""
    try:
        library = ctypes.CDLL(LIBRARY)
        library.ec_init_tables.argtypes = (c_int, c_int, c_char_p, c_char_p)
        library.ec_encode_data.argtypes = (c_int, c_int, c_int, c_char_p, POINTER(c_char_p), POINTER(c_char_p))
    except OSError, AttributeError:
        return None
    library.ec_init_tables.restype = library.ec_encode_data.restype = None
    return library


def is_missed() -> bool:
    """Return whether this process has needed the library and could not load it. This never loads it."""
    return load.cache_info().currsize > 0 and load() is None


class Matrix:
    """
    A matrix that is prepared for multiplication. Threads may share it.

    :param rows: for each output chunk, one coefficient per input chunk.
    """

    def __init__(self, library: ctypes.CDLL, rows: Sequence[bytes]) -> None:
        self._encode = library.ec_encode_data
        self._columns, self._rows = len(rows[0]), len(rows)
        self._inputs, self._outputs = c_char_p * self._columns, c_char_p * self._rows
        self._tables = ctypes.create_string_buffer(_TABLE_BYTES_PER_COEFFICIENT * self._columns * self._rows)
        library.ec_init_tables(self._columns, self._rows, b"".join(rows), self._tables)

    def multiply(self, chunks: Sequence[bytes]) -> list[bytes]:
        """Return one chunk per row. The GIL is released during the computation."""
        length = len(chunks[0])
        # The library cannot check this, and would read beyond a chunk.
        if len(chunks) != self._columns or length > _MAX_CHUNK_BYTES or any(len(each) != length for each in chunks):
            raise ValueError(f"expected {self._columns} chunks of the same length, below 2 GiB")
        inputs = self._inputs(*map(bytes, chunks))
        results = [_pool.take(length) for _ in range(self._rows)]
        if length:
            self._encode(length, self._columns, self._rows, self._tables, inputs, self._outputs(*results))
        return results
