"""How content is cut."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.model import ErasurePlacement
from callfs.storage.erasure.stripes import ChunkChecksums, Stripes, StripeSplitter, checksums

KIB = 1024
MIB = 1024 * KIB


@pytest.mark.parametrize(
    ("data_shards", "wanted", "chunk_size"),
    [
        (4, 256 * KIB, 256 * KIB),
        (16, 256 * KIB, 256 * KIB),
        (17, 256 * KIB, 240 * KIB),
        (255, 256 * KIB, 16 * KIB),
        (1, 64 * MIB, 4 * MIB),
        (4, 5000, 4096),
        (4, 1, 4096),
    ],
)
def test_a_chunk_fits(data_shards: int, wanted: int, chunk_size: int) -> None:
    """A stripe has 4 MiB at most, and a chunk whole blocks of 4 KiB."""
    assert ErasurePlacement.fitting(data_shards, 1, wanted).chunk_size == chunk_size


def test_content_has_a_longest_size() -> None:
    """The checksums of all chunks fit into 512 KiB: at 4+2 that is 21 GiB."""
    assert ErasurePlacement(4, 2, 256 * KIB).max_size // (1024 * MIB) == 21


@given(k=st.integers(1, 12), chunk_size=st.integers(1, 9), size=st.integers(0, 200))
def test_stripes_hold_all_of_the_content(k: int, chunk_size: int, size: int) -> None:
    """Their lengths add up to it, and their chunks to each shard."""
    stripes = Stripes(ErasurePlacement(k, 1, chunk_size), size)
    assert sum(stripes.length(stripe) for stripe in range(stripes.count)) == size
    assert sum(stripes.chunk_length(stripe) for stripe in range(stripes.count)) == stripes.shard_size
    assert stripes.length(stripes.count) == 0


@given(pieces=st.lists(st.binary(max_size=40), max_size=8), k=st.integers(1, 12), chunk_size=st.integers(1, 9))
def test_chunks_hold_the_content(pieces: list[bytes], k: int, chunk_size: int) -> None:
    """Those of a stripe have one length, and together the content, filled up with zeros at its end."""
    placement, content = ErasurePlacement(k, 1, chunk_size), b"".join(pieces)
    stripes, cutter = Stripes(placement, len(content)), StripeSplitter(pieces)
    found = b""
    for stripe in range(stripes.count):
        assert cutter.size == len(content) - stripe * stripes.full_length
        chunks = cutter.next_stripe(placement)
        assert [len(chunk) for chunk in chunks] == [stripes.chunk_length(stripe)] * k
        found += b"".join(chunks)
    assert cutter.size == 0
    assert found == content.ljust(len(found), b"\0")


def test_chunks_of_a_range() -> None:
    """Those that have some of its bytes."""
    stripes = Stripes(ErasurePlacement(3, 1, 4), 12 + 5)
    assert [list(stripes.chunks_of(0, *part)) for part in ((0, 1), (3, 5), (4, 12), (11, 12), (5, 5))] == [
        [0],
        [0, 1],
        [1, 2],
        [2],
        [],
    ]
    assert list(stripes.chunks_of(1, 1, 5)) == [0, 1, 2]


def test_checksums_tell_a_changed_chunk() -> None:
    """CRC-32, four bytes each, stripe after stripe."""
    known = checksums([b"123456789", b"b"]) + checksums([b"c", b"d"])
    assert known[:4].hex() == "cbf43926"
    intact = ChunkChecksums(known, 2)
    assert intact.is_intact(b"123456789", 0, 0)
    assert intact.is_intact(b"c", 1, 0)
    assert not intact.is_intact(b"c", 1, 1)
    assert not intact.is_intact(b"d", 2, 0)
