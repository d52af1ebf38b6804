"""Gives an end to the secrets that a rotation replaced. Up to format 7, they worked until the next rotation."""

import time
from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from callfs.metadata.accounts import KEYS, Key
from callfs.metadata.decisions.effects import Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.records import UNLIMITED, SetRecord, prefix_range

_GRACE_MICROSECONDS = 7 * 86_400 * 1_000_000
"""Longer than after a new rotation, because nobody has told the users of these secrets."""


def end_of_grace() -> int:
    """Return the end of the secrets that are converted now."""
    return time.time_ns() // 1000 + _GRACE_MICROSECONDS


def convert_key(data: bytes, ends_at: int) -> bytes:
    """Return the value of a key's record in format 8. A converted or damaged value stays as it is."""
    try:
        key = msgspec.msgpack.decode(data, type=Key)
    except msgspec.DecodeError, UnicodeDecodeError:
        return data
    if len(key.digests) < 2 or key.previous_expires_at is not None:
        return data
    return msgspec.msgpack.encode(msgspec.structs.replace(key, previous_expires_at=ends_at))


def key_changes() -> Iterator[Callable[[Facts], tuple[Effect, ...]]]:
    """Yield the changes that convert all keys of a store, one for each first digit of their IDs."""
    ends_at = end_of_grace()
    for digit in "0123456789abcdef":
        yield partial(_convert_keys, KEYS.prefix + digit, ends_at)


def _convert_keys(prefix: str, ends_at: int, facts: Facts) -> tuple[Effect, ...]:
    rows = facts.records(*prefix_range(prefix), UNLIMITED)
    return tuple(SetRecord(key, old, new) for key, old in rows if (new := convert_key(old, ends_at)) != old)
