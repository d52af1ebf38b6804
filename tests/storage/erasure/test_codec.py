"""The code itself: what is stored today has to be readable for ever."""

from itertools import combinations

import pytest

from callfs.storage.erasure.codec import decode, encode


@pytest.mark.parametrize(
    ("data", "parity"),
    [
        ((b"any",), ["616e79"]),
        ((b"any k of them", b" give it back"), ["e37c598c7720634220587a6961"]),
        ((b"any k o", b"f them ", b"give it", b" back\0\0"), ["85e4fb1cff1457", "73b1ab2bd7c12c"]),
    ],
)
def test_parity_is_what_it_always_was(data: tuple[bytes, ...], parity: list[str]) -> None:
    """Fixed examples: other parity would make stored shards useless."""
    total = len(data) + len(parity)
    assert [chunk.hex() for chunk in encode(data, total, range(len(data), total))] == parity


@pytest.mark.parametrize(("k", "m"), [(1, 1), (2, 1), (4, 2), (10, 4), (1, 255), (255, 1)])
def test_data_can_be_encoded_again(k: int, m: int) -> None:
    """A data chunk that is asked for is the one that is there."""
    data = [bytes([index, 255 - index]) for index in range(k)]
    assert encode(data, k + m, [0, k - 1]) == [data[0], data[k - 1]]


@pytest.mark.parametrize(("k", "m"), [(1, 1), (2, 1), (4, 2), (3, 5)])
def test_any_k_chunks_give_the_data_back(k: int, m: int) -> None:
    """Whichever are lost, and also when more than k are left."""
    data = [bytes([index]) * 5 for index in range(k)]
    chunks = encode(data, k + m, range(k + m))
    for number in range(k, k + m + 1):
        for left in combinations(range(k + m), number):
            assert decode({index: chunks[index] for index in left}, k, k + m) == data
