"""Random identifiers. Randomness comes from a ``token_bytes`` argument, which in the daemon is the kernel's."""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache

TokenBytes = Callable[[int], bytes]

_CROCKFORD = "0123456789abcdefghjkmnpqrstvwxyz"
_PAIRS = [first + second for first in _CROCKFORD for second in _CROCKFORD]
BLOB_SUFFIXES = tuple(_PAIRS)
"""The possible last two characters of a blob ID, in order."""
_DIGIT_OF_BYTE = _CROCKFORD.encode() * 8
"""A translation table that maps the low five bits of a byte to a base 32 digit."""
_RANDOM_DIGITS = 16
_RANDOM_BYTES = 10
_BLOB_ID_LENGTH = 26
_UPLOAD_PREFIX_LENGTH = 18
_BLOB_ID = re.compile(rf"[{_CROCKFORD}]{{{_BLOB_ID_LENGTH}}}")


def new_inode_id(now: int, token_bytes: TokenBytes) -> str:
    """
    Return a new inode ID: a 48-bit time in milliseconds followed by 80 random bits, as 32 hex digits.

    :param now: the current timestamp, by which the IDs sort. Files created together are therefore adjacent in a
        database, and listing a page of a directory reads few locations regardless of the size of the store.
    """
    return new_inode_ids(now, token_bytes, 1)[0]


def new_inode_ids(now: int, token_bytes: TokenBytes, count: int) -> tuple[str, ...]:
    """Return ``count`` consecutive inode IDs, generated from a single random value."""
    first = _milliseconds(now) << 80 | int.from_bytes(token_bytes(_RANDOM_BYTES))
    return tuple([number.to_bytes(16).hex() for number in range(first, first + count)])


def new_content_id(token_bytes: TokenBytes) -> str:
    """Return a new content ID, which is used as the entity tag: 128 random bits as 32 hex digits."""
    return token_bytes(16).hex()


def new_store_id(token_bytes: TokenBytes) -> str:
    """Return a new ID for a metadata store or a data directory: 128 random bits as 32 hex digits."""
    return token_bytes(16).hex()


def new_blob_id(now: int, token_bytes: TokenBytes) -> str:
    """
    Return a new blob ID in the format of a lowercase ULID.

    The ID is the key number 0, a 45-bit time in milliseconds and 80 random bits, in Crockford's base 32.

    :param now: the current timestamp, by which the IDs sort. This keeps new blobs adjacent in listings.
    """
    return _time_prefix(_milliseconds(now)) + token_bytes(_RANDOM_DIGITS).translate(_DIGIT_OF_BYTE).decode()


def new_small_blob_id(now: int, token_bytes: TokenBytes) -> str:
    """
    Return a blob ID with the same suffix as all others generated in the same eighth of a second.

    Backends use one directory per suffix, so many blobs share the cost of creating and syncing a directory.
    """
    return new_blob_id(now, token_bytes)[:-2] + _PAIRS[(now >> 17) & 1023]


@lru_cache(maxsize=2)
def _time_prefix(milliseconds: int) -> str:
    """Return the prefix shared by all blob IDs of the given millisecond."""
    return "0" + "".join([_PAIRS[(milliseconds >> shift) & 1023] for shift in range(40, -1, -10)])[1:]


def new_shard_ids(now: int, token_bytes: TokenBytes, count: int) -> list[str]:
    """
    Return blob IDs for the shards of one upload.

    The IDs share their first 18 characters and their last two. Backends order their listings by the last two
    characters first, so the shards are listed consecutively, as :class:`UploadCount` requires.

    :param now: the current timestamp.
    """
    first = new_blob_id(now, token_bytes)
    ids: dict[str, None] = {}
    while len(ids) < count:
        ids[
            first[:_UPLOAD_PREFIX_LENGTH] + new_blob_id(now, token_bytes)[_UPLOAD_PREFIX_LENGTH:-2] + first[-2:]
        ] = None
    return list(ids)


def _milliseconds(now: int) -> int:
    return (now // 1000) & ((1 << 48) - 1)


def is_blob_id(text: str) -> bool:
    """Return whether ``text`` has the format of a blob ID."""
    return _BLOB_ID.fullmatch(text) is not None


def key_number(blob_id: str) -> int:
    """Return the number of the key that encrypts a blob, or 0 if it is plaintext."""
    return 0 if blob_id < "1" or not _BLOB_ID.fullmatch(blob_id) else _CROCKFORD.index(blob_id[0])


def with_key_number(blob_id: str, number: int) -> str:
    """Return a blob ID with another key number, from 0 to 31."""
    return _CROCKFORD[number] + blob_id[1:]


def page_around(blob_id: str) -> tuple[str, int]:
    """Return the cursor and size of a page that covers all IDs differing from ``blob_id`` in the last character."""
    return blob_id[:-1], 32


def blob_created_at(blob_id: str) -> int:
    """Return the timestamp encoded in a blob ID, with millisecond precision."""
    number = 0
    for character in blob_id[1:-16]:  # without the key number and the 80 random bits
        number = number << 5 | _CROCKFORD.index(character)
    return number * 1000


def time_prefix(at: int, number: int) -> str:
    """Return the prefix of the blob IDs with a key number that are created at a time."""
    return with_key_number(_time_prefix(_milliseconds(max(0, at))), number)


def position_before(prefix: str, suffix: str) -> str:
    """Return the position in a backend's listing just before the IDs with a prefix and a suffix."""
    return f"{prefix}-{suffix}"  # a hyphen sorts before every digit


def upload_prefix(blob_id: str) -> str:
    """Return the ID prefix shared by all shards of one upload."""
    return blob_id[:_UPLOAD_PREFIX_LENGTH]


class UploadCount:
    """
    A counter of the distinct uploads in a sequence of blobs. The shards of one upload count once.

    :ivar uploads: the number of uploads counted so far.
    """

    def __init__(self) -> None:
        self.uploads = 0
        self._last_prefix = ""

    def add(self, blob_ids: Iterable[str]) -> None:
        """Count more blobs. They must be sorted by ID or be in the order of a backend's listing."""
        for blob_id in blob_ids:
            if blob_id[:_UPLOAD_PREFIX_LENGTH] != self._last_prefix:
                self._last_prefix = blob_id[:_UPLOAD_PREFIX_LENGTH]
                self.uploads += 1
