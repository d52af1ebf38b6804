"""Reads from the page cache, which need no thread."""

import errno
import os
from unittest import mock

import pytest

from callfs.backends.localfs import system_calls
from callfs.backends.localfs.reader import INLINE_BYTES, LocalBlobReader
from callfs.backends.localfs.system_calls import CachedReader
from tests.contract.backends import content

DATA = content(INLINE_BYTES + 1000)


@pytest.fixture
def blob(tmp_path):
    """The descriptor of a file in the page cache."""
    (tmp_path / "blob").write_bytes(DATA)
    with (tmp_path / "blob").open("rb") as file:
        if hasattr(os, "RWF_NOWAIT"):
            try:
                os.preadv(file.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT)
            except OSError as error:
                pytest.skip(f"the temporary directory does not support RWF_NOWAIT: {error}")
        yield file.fileno()


def test_a_python_without_the_flag_needs_no_thread(blob, monkeypatch):
    monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    reader = LocalBlobReader("blob", blob, len(DATA), jobs=None)
    for offset, length in ((7, INLINE_BYTES), (0, 10), (5, 0), (len(DATA) - 3, 10), (1 << 40, 10)):
        results = []
        reader.read(offset, length).addBoth(results.append)
        assert results == [DATA[offset : offset + length]]


def test_an_offset_beyond_32_bits(blob):
    assert CachedReader(10).read(blob, 1 << 32, 10) == b""


@pytest.mark.parametrize("length", [-1, 11])
def test_a_read_cannot_overrun_the_buffer(blob, length):
    with pytest.raises(ValueError, match="buffer of 10"):
        CachedReader(10).read(blob, 0, length)


def test_a_read_never_waits():
    empty, writer = os.pipe()
    try:
        with pytest.raises(OSError, match="Errno") as raised:
            CachedReader(10).read(empty, -1, 10)
    finally:
        os.close(empty)
        os.close(writer)
    assert raised.value.errno in (errno.EAGAIN, errno.EOPNOTSUPP)


def test_a_c_library_without_the_call(blob):
    with mock.patch.object(system_calls, "_preadv2", system_calls._transfer_function("no_such_call")):
        assert LocalBlobReader("blob", blob, 10, jobs=None).cached() is None
