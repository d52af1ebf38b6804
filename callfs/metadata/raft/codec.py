"""Serializes commands and their results for the replicated log."""

import typing
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from callfs import errors
from callfs.errors import CallFSError, InternalError, RetryableError
from callfs.metadata.commands import Command
from callfs.metadata.decisions.table import DECISIONS, MAINTENANCE_COMMANDS


class UnknownCommand(Exception):
    """Raised for a command that is not replicated or is unknown to this version."""


class _EncodedError(msgspec.Struct, frozen=True, array_like=True):
    code: str
    message: str
    retry_after_seconds: float | None
    details: dict[str, Any]


class _Outcome(msgspec.Struct, frozen=True, array_like=True):
    """The encoded outcome of a command: an error or a result."""

    refusal: _EncodedError | None
    result: Any


class _RawOutcome(msgspec.Struct, frozen=True, array_like=True):
    refusal: _EncodedError | None
    result: msgspec.Raw


def _class_hierarchy(base: type[CallFSError]) -> Iterator[type[CallFSError]]:
    yield base
    for derived in base.__subclasses__():
        yield from _class_hierarchy(derived)


COMMAND_TYPES = tuple(sorted((*DECISIONS, *MAINTENANCE_COMMANDS), key=lambda kind: kind.__name__))
_COMMAND_DECODER: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(typing.Union[COMMAND_TYPES])  # noqa: UP007 - built at run time
_OUTCOME_DECODER = msgspec.msgpack.Decoder(_RawOutcome)
_RESULT_DECODERS: Mapping[type[Command[Any]], msgspec.msgpack.Decoder[Any]] = frozendict(
    {
        kind: msgspec.msgpack.Decoder(typing.get_args(typing.cast("Any", kind).__orig_bases__[0])[0])
        for kind in COMMAND_TYPES
    }
)
_ERRORS: Mapping[str, type[CallFSError]] = frozendict(
    {
        kind.code: kind
        for kind in _class_hierarchy(CallFSError)
        if kind.__module__ == errors.__name__
        and "code" in vars(kind)
        # Errors with other constructors carry extra data and are never used to reject a command.
        and kind.__init__ in (CallFSError.__init__, RetryableError.__init__)
    }
)
_encode = msgspec.msgpack.Encoder().encode


def encode_command(command: Command[Any]) -> bytes:
    """
    Encode a command.

    :raises UnknownCommand: the command cannot be replicated. In the log, it would halt every node.
    """
    if type(command) not in _RESULT_DECODERS:
        raise UnknownCommand(f"{type(command).__name__} isn't replicated")
    return _encode(command)


def decode_command(data: bytes) -> Command[Any]:
    """
    Decode a command.

    :raises UnknownCommand: the data is not a known command.
    """
    try:
        command: Command[Any] = _COMMAND_DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UnknownCommand(str(error)) from None
    return command


def encode_result(result: Any) -> bytes:
    """Encode the result of a command."""
    return _encode(_Outcome(None, result))


def encode_error(error: CallFSError) -> bytes:
    """Encode the error that rejected a command."""
    retry = error.retry_after_seconds if isinstance(error, RetryableError) else None
    try:
        return _encode(_Outcome(_EncodedError(error.code, error.message, retry, error.details), None))
    except TypeError, ValueError, OverflowError:
        # The details are only informational, so a failure to encode them must not halt the state machine.
        return _encode(_Outcome(_EncodedError(error.code, error.message, retry, {}), None))


def decode_outcome(command: Command[Any], data: bytes) -> Any:
    """
    Decode the outcome of ``command``.

    :return: the command's result.
    :raises callfs.errors.CallFSError: the error that rejected the command.
    """
    outcome = _OUTCOME_DECODER.decode(data)
    if outcome.refusal is None:
        return _RESULT_DECODERS[type(command)].decode(outcome.result)
    raise _decode_error(outcome.refusal)


def _decode_error(refusal: _EncodedError) -> CallFSError:
    kind = _ERRORS.get(refusal.code, InternalError)
    if issubclass(kind, RetryableError):
        return kind(refusal.message, refusal.retry_after_seconds or 1.0, **refusal.details)
    return kind(refusal.message, **refusal.details)
