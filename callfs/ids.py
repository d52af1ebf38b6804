"""Makes random identifiers from ``token_bytes``, which in the daemon are the kernel's."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache

TokenBytes = Callable[[int], bytes]

_CROCKFORD = "0123456789abcdefghjkmnpqrstvwxyz"
_PAIRS = [first + second for first in _CROCKFORD for second in _CROCKFORD]
_DIGIT_OF_BYTE = _CROCKFORD.encode() * 8
"""Takes five of the bits of a byte."""
_RANDOM_DIGITS = 16
_RANDOM_BYTES = 10
_BLOB_ID_LENGTH = 26
_COMMON_LENGTH = 18
_BLOB_ID = re.compile(rf"[{_CROCKFORD}]{{{_BLOB_ID_LENGTH}}}")


def new_inode_id(now: int, token_bytes: TokenBytes) -> str:
    """
    48 bits of time in milliseconds, then 80 random bits, as 32 hex digits.

    :param now: an instant; ids sort by it. So what is known of files that were created together stands together in
        a database, and a page of a directory is read from few places, however large the store is.
    """
    return new_inode_ids(now, token_bytes, 1)[0]


def new_inode_ids(now: int, token_bytes: TokenBytes, count: int) -> tuple[str, ...]:
    """Several of them that follow each other, from one draw."""
    first = _milliseconds(now) << 80 | int.from_bytes(token_bytes(_RANDOM_BYTES))
    return tuple([number.to_bytes(16).hex() for number in range(first, first + count)])


def new_content_id(token_bytes: TokenBytes) -> str:
    """128 random bits as 32 hex digits: what the entity tag of new content says."""
    return token_bytes(16).hex()


def new_store_id(token_bytes: TokenBytes) -> str:
    """128 random bits as 32 hex digits: the identity of a metadata store or a root folder."""
    return token_bytes(16).hex()


def new_blob_id(now: int, token_bytes: TokenBytes) -> str:
    """
    A blob id: 48 bits of time in milliseconds, then 80 random bits, in Crockford's base 32 (as a ULID, lower case).

    :param now: an instant; ids sort by it, which keeps lists of new blobs together.
    """
    return _beginning(_milliseconds(now)) + token_bytes(_RANDOM_DIGITS).translate(_DIGIT_OF_BYTE).decode()


def new_small_blob_id(now: int, token_bytes: TokenBytes) -> str:
    """
    A blob id that ends like all others that are made within the same eighth of a second.

    Backends have a folder for each such end, and so one is made and brought to the disk for many blobs.
    """
    return new_blob_id(now, token_bytes)[:-2] + _PAIRS[(now >> 17) & 1023]


@lru_cache(maxsize=2)
def _beginning(milliseconds: int) -> str:
    """What blob ids of one millisecond begin with."""
    return "".join([_PAIRS[(milliseconds >> shift) & 1023] for shift in range(40, -1, -10)])


def new_shard_ids(now: int, token_bytes: TokenBytes, count: int) -> list[str]:
    """
    Blob ids for the shards of one content, which have their first 18 characters in common.

    They end with the same two characters, too. Backends list blobs by those first, and so the shards one after the
    other, as :class:`UploadCount` needs them.

    :param now: an instant.
    """
    first = new_blob_id(now, token_bytes)
    ids: dict[str, None] = {}
    while len(ids) < count:
        ids[first[:_COMMON_LENGTH] + new_blob_id(now, token_bytes)[_COMMON_LENGTH:-2] + first[-2:]] = None
    return list(ids)


def _milliseconds(now: int) -> int:
    return (now // 1000) & ((1 << 48) - 1)


def is_blob_id(text: str) -> bool:
    """Whether ``text`` has the form of a blob id."""
    return _BLOB_ID.fullmatch(text) is not None


def blob_created_at(blob_id: str) -> int:
    """The instant, to the millisecond, that a blob id carries."""
    number = 0
    for character in blob_id:
        number = number << 5 | _CROCKFORD.index(character)
    return (number >> 80) * 1000


def common_part(blob_id: str) -> str:
    """What the ids of all shards of one upload begin with."""
    return blob_id[:_COMMON_LENGTH]


class UploadCount:
    """
    Counts how many uploads some blobs come from: the shards of one upload count once.

    :ivar uploads: so far.
    """

    def __init__(self) -> None:
        self.uploads = 0
        self._common = ""

    def add(self, blob_ids: Iterable[str]) -> None:
        """Count some more blobs, which come in the order of a backend's list, or of their ids."""
        for blob_id in blob_ids:
            if blob_id[:_COMMON_LENGTH] != self._common:
                self._common = blob_id[:_COMMON_LENGTH]
                self.uploads += 1
