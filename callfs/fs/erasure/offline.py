"""Reconstruction of all shards from k intact ones, for commands that work without a daemon."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from callfs.fs.erasure.codec import decode, encode
from callfs.fs.erasure.stripes import Stripes

ReadNext = Callable[[int], bytes]
"""A function that returns the next bytes of a shard, as many as requested."""


def all_chunks(stripes: Stripes, shards: Mapping[int, ReadNext]) -> Iterator[list[bytes]]:
    """
    Yield the data and parity chunks of each stripe. This call blocks.

    :param shards: k intact shards, by index.
    """
    data_shards, total = stripes.placement.data_shards, stripes.placement.total_shards
    for stripe in range(stripes.count):
        length = stripes.chunk_length(stripe)
        # A shard that was truncated in the meantime then fails the caller's checksum instead of the decoder.
        chunks = {index: read(length).ljust(length, b"\0") for index, read in shards.items()}
        data = [bytes(chunk) for chunk in decode(chunks, data_shards, total)]
        yield [*data, *map(bytes, encode(data, total, range(data_shards, total)))]
