"""Random identifiers. Randomness comes from a ``token_bytes`` argument, which in the daemon is the kernel's."""

import re
import zlib
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import NamedTuple

TokenBytes = Callable[[int], bytes]

_CROCKFORD = "0123456789abcdefghjkmnpqrstvwxyz"
_PAIRS = [first + second for first in _CROCKFORD for second in _CROCKFORD]
BLOB_SUFFIXES = tuple(_PAIRS)
"""The possible last two characters of a blob ID, in order."""
_DIGIT_OF_BYTE = _CROCKFORD.encode() * 8
"""A translation table that maps the low five bits of a byte to a base 32 digit."""
_RANDOM_DIGITS = 16
_RANDOM_BYTES = 10
BLOB_ID_LENGTH = 26
_UPLOAD_PREFIX_LENGTH = 18
_BLOB_ID = re.compile(rf"[{_CROCKFORD}]{{{BLOB_ID_LENGTH}}}")
_SLOT_FLAG = 16
"""The bit of a blob ID's second digit that marks a :class:`Slot`. In a time, it would mean the year 2527."""
_SLOT_UNIT_BYTES = 256 * 1024
_SLOT_FIELD_BITS = 15
_MIN_SLOT_BYTES = 5 * 1024 * 1024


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

    Its base 32 digits hold the key number 0, a zero bit, a 44-bit time in milliseconds and 80 random bits.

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
    return _number_of(blob_id[1:-16]) % (1 << 44) * 1000  # without the key number, the flag and the random bits


def _number_of(digits: str) -> int:
    number = 0
    for character in digits:
        number = number << 5 | _CROCKFORD.index(character)
    return number


def _digits_of(number: int, count: int) -> str:
    return "".join(_CROCKFORD[number >> 5 * place & 31] for place in reversed(range(count)))


class Slot(NamedTuple):
    """
    The range of a file that a part of a multipart upload occupies; see :mod:`callfs.backends.localfs.slots`.

    The ID of the part's blob has a flag, and holds the slot in place of 50 of its random bits.

    :param group: four digits that the parts of an upload share. Two uploads with the same ones only lose time.
    :param number: the number of slots that precede this one.
    """

    group: str
    number: int
    size: int

    @property
    def offset(self) -> int:
        """The start of the range."""
        return self.number * self.size

    def range_in(self, file_bytes: int) -> tuple[int, int]:
        """Return the offset and size of the part in a file, which is shared unless it has just the part's size."""
        offset = 0 if file_bytes == self.size else self.offset
        return offset, max(0, min(self.size, file_bytes - offset))


def slot_for(upload_id: str, number: int, size: int) -> Slot | None:
    """Return the slot for a part that follows ``number`` others, or ``None`` if its size allows none."""
    if size % _SLOT_UNIT_BYTES or not _MIN_SLOT_BYTES <= size < _SLOT_UNIT_BYTES << _SLOT_FIELD_BITS:
        return None
    return Slot(_digits_of(zlib.crc32(upload_id.encode()), 4), number, size)


def with_slot(blob_id: str, slot: Slot | None) -> str:
    """Return a new blob's ID with a slot, if there is one and the blob is plaintext."""
    if slot is None or key_number(blob_id):
        return blob_id
    flagged = _CROCKFORD[_CROCKFORD.index(blob_id[1]) | _SLOT_FLAG]
    place = _digits_of(slot.number << _SLOT_FIELD_BITS | slot.size // _SLOT_UNIT_BYTES, 6)
    return blob_id[0] + flagged + blob_id[2:14] + slot.group + place + blob_id[24:]


def slot_of(name: str) -> Slot | None:
    """Return the slot of the blob with a name, or ``None`` if it has none."""
    if not "0" + _CROCKFORD[_SLOT_FLAG] <= name < "1" or not is_blob_id(name):
        return None
    number, units = divmod(_number_of(name[18:24]), 1 << _SLOT_FIELD_BITS)
    return Slot(name[14:18], number, units * _SLOT_UNIT_BYTES)


def content_range(name: str, file_bytes: int) -> tuple[int, int]:
    """Return the offset and size of the stored content of a blob, given the size of its file."""
    return (0, file_bytes) if (slot := slot_of(name)) is None else slot.range_in(file_bytes)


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
