"""
Erasure encoding of data chunks into parity chunks, and decoding of data chunks from any k chunks.

zfec defines the parity format, and no other module imports it. It releases the GIL while it computes, so call these
functions in a thread.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Protocol, cast


class _Coder(Protocol):
    """The interface of ``zfec.Encoder`` and ``zfec.Decoder`` objects."""

    def encode(self, blocks: Sequence[bytes], numbers: Sequence[int]) -> list[bytes]: ...

    def decode(self, blocks: Sequence[bytes], numbers: Sequence[int]) -> list[bytes]: ...


def encode(data: Sequence[bytes], total: int, wanted: Sequence[int]) -> list[bytes]:
    """
    Compute chunks of a stripe from its data chunks.

    :param data: the k data chunks, all of the same length.
    :param total: the total number of shards, k + m.
    :param wanted: the indexes of the chunks to return. Data chunks start at 0 and parity chunks at k.
    """
    return _encoder(len(data), total).encode(tuple(data), tuple(wanted))


def decode(chunks: Mapping[int, bytes], data_shards: int, total: int) -> list[bytes]:
    """
    Return the data chunks of a stripe.

    :param chunks: at least k chunks of the same length, keyed by index.
    """
    if all(index in chunks for index in range(data_shards)):
        return [chunks[index] for index in range(data_shards)]
    indexes = sorted(chunks)[:data_shards]
    return _decoder(data_shards, total).decode(tuple(chunks[index] for index in indexes), tuple(indexes))


# zfec is imported on first use, because most commands and many nodes never need it.
@lru_cache(maxsize=32)
def _encoder(data_shards: int, total: int) -> _Coder:
    import zfec

    return cast(_Coder, zfec.Encoder(data_shards, total))


@lru_cache(maxsize=32)
def _decoder(data_shards: int, total: int) -> _Coder:
    import zfec

    return cast(_Coder, zfec.Decoder(data_shards, total))
