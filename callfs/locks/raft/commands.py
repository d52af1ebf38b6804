"""The lock commands in the replicated log, and their results. One log entry holds a batch of commands."""

from collections.abc import Sequence
from typing import Annotated

import msgspec

MAX_BATCH_SIZE = 1024
"""The maximum number of commands in one entry."""

Name = Annotated[bytes, msgspec.Meta(min_length=1, max_length=64)]


class LockRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="claim"):
    """
    A command that queues a claim for a set of keys. Its result is a :class:`QueuePosition`.

    :param session: the ID of the session that owns the claim.
    :param claim: the claim's random ID.
    """

    session: Name
    claim: Name
    keys: tuple[str, ...]


class Release(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="release"):
    """A command that releases some of a claim's keys, whether held or awaited. An unknown claim is ignored."""

    claim: Name
    keys: tuple[str, ...]


class Renew(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="renew"):
    """A command that renews a session's lease."""

    session: Name


class EndSession(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="end_session"):
    """
    A command that releases all claims of a session.

    :param heard: a log index. The command is ignored if a later entry renewed the session. ``None`` ends the
        session unconditionally.
    """

    session: Name
    heard: int | None


LockCommand = LockRequest | Release | Renew | EndSession


class QueuePosition(msgspec.Struct, frozen=True, array_like=True):
    """
    The position of a claim in the queues.

    :param number: the fencing token, which increases with every claim.
    :param held: whether the claim acquired its keys immediately.
    """

    number: int
    held: bool


class UnknownLockCommand(Exception):
    """The data is not a batch of lock commands that this version knows."""


class UnknownResult(Exception):
    """The data is not a batch of lock command results."""


_Commands = Annotated[tuple[LockCommand, ...], msgspec.Meta(max_length=MAX_BATCH_SIZE)]
_COMMANDS: msgspec.msgpack.Decoder[tuple[LockCommand, ...]] = msgspec.msgpack.Decoder(_Commands)
_RESULTS: msgspec.msgpack.Decoder[tuple[QueuePosition | None, ...]] = msgspec.msgpack.Decoder(
    tuple[QueuePosition | None, ...]
)
_encode = msgspec.msgpack.Encoder().encode


def encode_command(command: LockCommand) -> bytes:
    """Encode one command, to be batched with others."""
    return _encode(command)


def encode_commands(commands: Sequence[msgspec.Raw | LockCommand]) -> bytes:
    """Encode the commands of one entry in order. There may be at most :data:`MAX_BATCH_SIZE`."""
    return _encode(commands)


def decode_commands(data: bytes) -> tuple[LockCommand, ...]:
    """
    Decode the commands of an entry.

    :raises UnknownLockCommand: the entry does not hold known lock commands.
    """
    try:
        return _COMMANDS.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UnknownLockCommand(str(error)) from None


def encode_results(results: Sequence[QueuePosition | None]) -> bytes:
    """Encode the results of an entry, one per command."""
    return _encode(results)


def decode_results(data: bytes) -> tuple[QueuePosition | None, ...]:
    """
    Decode the results of an entry.

    :raises UnknownResult: the entry was rejected as a whole.
    """
    try:
        return _RESULTS.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UnknownResult(str(error)) from None
