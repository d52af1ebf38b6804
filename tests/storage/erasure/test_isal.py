"""ISA-L computes the same bytes as zfec, and zfec takes over if ISA-L is missing or wrong."""

import random

import pytest
import zfec
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.logger import capturedLogs

from callfs.storage.erasure import codec, isal

DATA = [bytes([index]) * 100 for index in range(1, 5)]
PARITY = zfec.Encoder(4, 6).encode(tuple(DATA), (4, 5))


def clear_caches():
    for cached in (isal.load, codec._parity_from_data, codec._missing_data, codec._log_codec):
        cached.cache_clear()


@pytest.fixture(autouse=True)
def library(needs_tools):
    clear_caches()
    assert isal.load(), "ISA-L is missing: apt-get install libisal2"
    yield
    clear_caches()


def round_trip():
    """Encode and decode one stripe, and return the log events."""
    with capturedLogs() as events:
        assert codec.encode(DATA, 6, (4, 5)) == PARITY
        assert codec.decode({1: DATA[1], 3: DATA[3], 4: PARITY[0], 5: PARITY[1]}, 4, 6) == DATA
    return [(event["event"], event.get("codec")) for event in events]


@settings(deadline=None)
@given(
    profile=st.tuples(st.integers(1, 20), st.integers(1, 13)) | st.sampled_from([(1, 255), (255, 1), (64, 64)]),
    length=st.integers(0, 200) | st.sampled_from([4095, 4096, 4097]),
    seed=st.integers(),
)
def test_results_equal_those_of_zfec(profile, length, seed):
    k, total, generator = profile[0], sum(profile), random.Random(seed)
    data = [generator.randbytes(length) for _ in range(k)]
    stripe = zfec.Encoder(k, total).encode(tuple(data))
    wanted = generator.sample(range(total), generator.randint(1, total))
    left = generator.sample(range(total), generator.randint(k, total))
    with capturedLogs() as events:
        assert codec.encode(data, total, wanted) == [stripe[index] for index in wanted]
        assert codec.decode({index: stripe[index] for index in left}, k, total) == data
    assert all(event.get("codec") == "ISA-L" for event in events)


def test_isal_is_used_and_logged_once(monkeypatch):
    multiply, lengths = isal.Matrix.multiply, []
    monkeypatch.setattr(
        isal.Matrix, "multiply", lambda self, chunks: lengths.append(len(chunks[0])) or multiply(self, chunks)
    )
    assert round_trip() == [("erasure_codec", "ISA-L")]
    assert lengths.count(len(DATA[0])) == 2


def test_without_the_library(monkeypatch):
    monkeypatch.setattr(isal, "LIBRARY", "libisal.so.missing")
    clear_caches()
    assert round_trip() == [("erasure_codec", "zfec")]


def test_wrong_results_are_detected(monkeypatch):
    multiply = isal.Matrix.multiply
    monkeypatch.setattr(isal.Matrix, "multiply", lambda self, chunks: multiply(self, chunks)[::-1])
    assert ("erasure_codec_rejected", None) in round_trip()


@pytest.mark.parametrize("chunks", [{0: b"abc", 2: b"a"}, {2: b"abc"}])
def test_short_input_is_rejected(chunks):
    with pytest.raises((ValueError, zfec.Error)):
        codec.decode(chunks, 2, 3)


def test_a_buffer_is_reused_only_after_its_last_user_has_dropped_it():
    def parity(byte):
        return codec.encode([bytes([byte]) * 200_000], 2, [1])[0]

    kept, viewed, dropped = parity(1), memoryview(parity(2)), id(parity(3))
    others = [bytes(200_000) for _ in range(4)]  # would take the address if the buffer had been freed
    assert id(parity(4)) == dropped
    assert (set(kept), set(viewed), set(others[0])) == ({1}, {2}, {0})
