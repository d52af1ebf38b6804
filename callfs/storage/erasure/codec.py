"""
Erasure encoding of data chunks into parity chunks, and decoding of data chunks from any k chunks.

zfec defines the parity format, and no other module imports it. ISA-L, if installed, computes the same bytes
several times faster. Both release the GIL while they compute, so call these functions in a thread.
"""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from functools import cache, lru_cache
from typing import Protocol, cast

from twisted.logger import Logger
lazy import zfec

from callfs.storage.erasure import isal

_SAMPLE_BYTES = 1061
"""The chunk size of the self-check. It covers ISA-L's vector loop and the remainder."""

_Transform = Callable[[Sequence[bytes]], list[bytes]]
"""A linear function from k chunks to other chunks of the same stripe."""

_log = Logger()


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
    parity = tuple(index for index in wanted if index >= len(data))
    computed = iter(_parity_from_data(len(data), total, parity)(data) if parity else ())
    return [data[index] if index < len(data) else next(computed) for index in wanted]


def decode(chunks: Mapping[int, bytes], data_shards: int, total: int) -> list[bytes]:
    """
    Return the data chunks of a stripe.

    :param chunks: at least k chunks of the same length, keyed by index.
    """
    if all(index in chunks for index in range(data_shards)):
        return [chunks[index] for index in range(data_shards)]
    indexes = tuple(sorted(chunks)[:data_shards])
    computed = iter(_missing_data(data_shards, total, indexes)([chunks[index] for index in indexes]))
    return [chunks[index] if index in chunks else next(computed) for index in range(data_shards)]


@lru_cache(maxsize=64)
def _parity_from_data(data_shards: int, total: int, wanted: tuple[int, ...]) -> _Transform:
    """Return the function that computes the ``wanted`` parity chunks from the data chunks."""
    encoder = _encoder(data_shards, total)
    return _accelerated(lambda chunks: encoder.encode(tuple(chunks), wanted), data_shards, total)


@lru_cache(maxsize=64)
def _missing_data(data_shards: int, total: int, indexes: tuple[int, ...]) -> _Transform:
    """Return the function that computes the other data chunks from the chunks at ``indexes``."""
    decoder = _decoder(data_shards, total)
    missing = [index for index in range(data_shards) if index not in indexes]

    def with_zfec(chunks: Sequence[bytes]) -> list[bytes]:
        data = decoder.decode(list(chunks), list(indexes))  # copies, because zfec reorders its arguments
        return [data[index] for index in missing]

    return _accelerated(with_zfec, data_shards, total)


def _accelerated(reference: _Transform, data_shards: int, total: int) -> _Transform:
    """Return ISA-L's equivalent of a zfec function if it passes a self-check, or else the function itself."""
    library = isal.load()
    _log_codec("zfec" if library is None else "ISA-L")
    if library is None:
        return reference
    # ISA-L's own matrices differ from zfec's. Applied to the identity matrix, a linear function returns its matrix.
    identity = [bytes(column == row for column in range(data_shards)) for row in range(data_shards)]
    multiply = isal.Matrix(library, reference(identity)).multiply
    sample = [hashlib.shake_128(unit).digest(_SAMPLE_BYTES) for unit in identity]
    if multiply(sample) == reference(sample):
        return multiply
    _log.warn(
        "ISA-L gives wrong results for {data_shards}+{parity_shards} shards, using zfec; reinstall {library}",
        event="erasure_codec_rejected",
        data_shards=data_shards,
        parity_shards=total - data_shards,
        library=isal.LIBRARY,
    )
    return reference


@cache
def _log_codec(codec: str) -> None:
    """Log the codec once per process."""
    _log.info("erasure coding uses {codec}", event="erasure_codec", codec=codec)


# zfec is imported on first use, because most commands and many nodes never need it.
@lru_cache(maxsize=32)
def _encoder(data_shards: int, total: int) -> _Coder:
    return cast(_Coder, zfec.Encoder(data_shards, total))


@lru_cache(maxsize=32)
def _decoder(data_shards: int, total: int) -> _Coder:
    return cast(_Coder, zfec.Decoder(data_shards, total))
