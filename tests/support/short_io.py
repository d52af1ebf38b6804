"""Makes reads and writes transfer less than was requested, as they may on a network or nearly full file system."""

import os
from contextlib import contextmanager
from unittest import mock

from callfs.backends.localfs.system_calls import CachedReader

LIMIT_BYTES = 3


@contextmanager
def short_io():
    """Make each read or write of a file transfer at most :data:`LIMIT_BYTES`."""
    write, pwrite, pread, preadv = os.write, os.pwrite, os.pread, os.preadv
    read_cached = CachedReader.read
    short_calls = mock.patch.multiple(
        os,
        write=lambda fd, data: write(fd, data[:LIMIT_BYTES]),
        writev=lambda fd, chunks: write(fd, b"".join(chunks)[:LIMIT_BYTES]),
        pwrite=lambda fd, data, offset: pwrite(fd, data[:LIMIT_BYTES], offset),
        pread=lambda fd, length, offset: pread(fd, min(length, LIMIT_BYTES), offset),
        preadv=lambda fd, buffers, *more: preadv(fd, [memoryview(buffers[0])[:LIMIT_BYTES]], *more),
    )

    def short_cached_read(reader, fd, offset, length):
        return read_cached(reader, fd, offset, min(length, LIMIT_BYTES))

    with short_calls, mock.patch.object(CachedReader, "read", short_cached_read):
        yield
