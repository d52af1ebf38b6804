"""Makes reads and writes transfer less than was requested, as they may on a network or nearly full file system."""

from __future__ import annotations

import os
from unittest import mock

LIMIT_BYTES = 3


def short_io():
    """Return a context in which each ``os`` read or write of a file transfers at most :data:`LIMIT_BYTES`."""
    write, pwrite, pread, preadv = os.write, os.pwrite, os.pread, os.preadv
    return mock.patch.multiple(
        os,
        write=lambda fd, data: write(fd, data[:LIMIT_BYTES]),
        writev=lambda fd, chunks: write(fd, b"".join(chunks)[:LIMIT_BYTES]),
        pwrite=lambda fd, data, offset: pwrite(fd, data[:LIMIT_BYTES], offset),
        pread=lambda fd, length, offset: pread(fd, min(length, LIMIT_BYTES), offset),
        preadv=lambda fd, buffers, *more: preadv(fd, [memoryview(buffers[0])[:LIMIT_BYTES]], *more),
    )
