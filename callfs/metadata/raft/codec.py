"""
Serializes commands and their results for the replicated log.

Each entry has a version, and its command follows that version's rules wherever and whenever it is applied:

- Version 1: ``mode`` does not restrict access, files have no additional headers, and content is stored whole on a
  backend. A removed tree is deleted immediately, and a move must not make any path in the tree too long.
- Version 2: ``mode`` is enforced. Headers, inline content, shards and shard repairs are supported. A removed tree
  is detached and later purged by :class:`callfs.metadata.commands.TakeApart`.
- Version 3: adds link terms, WebDAV locks, and moves that replace a tree.
- Version 4: in-progress copies are recorded, and have their source's access restrictions from the start.
- Version 5: nodes can be marked as draining.

Newer command types and fields are omitted unless they are used, because a node that does not know them would halt.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterator, Mapping
from types import MappingProxyType
from typing import Any

import msgspec

from callfs import errors
from callfs.errors import CallFSError, InternalError, RetryableError
from callfs.metadata import commands
from callfs.metadata.commands import (
    ClaimLink,
    Command,
    CreateFile,
    ImportRecords,
    IssueLink,
    LockPath,
    MarkDraining,
    Move,
    NoteCopy,
    PutFile,
    QueueRepair,
    RefreshLock,
    Relocate,
    RevokeLink,
    SettleClaim,
    TakeApart,
    UnlockPath,
)
from callfs.metadata.decisions.instances import DRAINING
from callfs.metadata.export.format import InodeRecord, LinkRecord, Record, ReplicationRecord
from callfs.model import BlobRef, DamagedShards, LocalPlacement, S3Placement
from callfs.raft.membership import OLDEST_VERSION

COMMAND_VERSION = 5
"""The latest version. For a new feature, increment it and update :data:`VERSIONS` or :data:`NEWER_FIELDS`."""

VERSIONS: Mapping[type[Command[Any]], int] = MappingProxyType(
    {
        TakeApart: 2,
        QueueRepair: 2,
        ClaimLink: 3,
        SettleClaim: 3,
        RevokeLink: 3,
        LockPath: 3,
        RefreshLock: 3,
        UnlockPath: 3,
        NoteCopy: 4,
        MarkDraining: 5,
    }
)
"""The minimum version of each command type that was added after version 1."""


def _needs_version_2(blob: BlobRef) -> bool:
    return not isinstance(blob.placement, (LocalPlacement, S3Placement))


def _version_of_write(command: CreateFile | PutFile) -> int:
    return 4 if command.mode is not None else 1 + (command.headers is not None or _needs_version_2(command.blob))


NEWER_FIELDS: Mapping[type[Command[Any]], Callable[[Any], int]] = MappingProxyType(
    {
        CreateFile: _version_of_write,
        PutFile: _version_of_write,
        Move: lambda command: 3 if command.overwrite_tree else 1 + (command.attributes.headers is not None),
        Relocate: lambda command: 1 + _needs_version_2(command.blob),
        IssueLink: lambda command: 1 if command.more is msgspec.UNSET else 3,
        ImportRecords: lambda command: max(map(_version_of_record, command.records), default=1),
    }
)
"""For each older command type, a function that returns the version that its field values require."""


def _version_of_record(record: Record) -> int:
    if isinstance(record, LinkRecord):
        return 1 if record.link.more is msgspec.UNSET else 3
    if isinstance(record, ReplicationRecord):
        return 1 + isinstance(record.replication.order.target, DamagedShards)
    if not isinstance(record, InodeRecord):
        return 1
    if DRAINING in (record.inode.headers or {}):
        return 5
    blob = record.inode.blob
    return 1 + (record.inode.headers is not None or (blob is not None and _needs_version_2(blob)))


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


def _command_types() -> tuple[type[Command[Any]], ...]:
    """Return all command classes."""
    found = [value for value in vars(commands).values() if isinstance(value, type) and Command in value.__bases__]
    return tuple(sorted(found, key=lambda kind: kind.__name__))


def _class_hierarchy(base: type[CallFSError]) -> Iterator[type[CallFSError]]:
    yield base
    for derived in base.__subclasses__():
        yield from _class_hierarchy(derived)


COMMAND_TYPES = _command_types()
_COMMAND_DECODER: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(typing.Union[COMMAND_TYPES])  # noqa: UP007 - built at run time
_OUTCOME_DECODER = msgspec.msgpack.Decoder(_RawOutcome)
_RESULT_DECODERS: Mapping[type[Command[Any]], msgspec.msgpack.Decoder[Any]] = MappingProxyType(
    {
        kind: msgspec.msgpack.Decoder(typing.get_args(typing.cast("Any", kind).__orig_bases__[0])[0])
        for kind in COMMAND_TYPES
    }
)
_ERRORS: Mapping[str, type[CallFSError]] = MappingProxyType(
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


def version_of(command: Command[Any]) -> int:
    """Return the minimum version that a command requires."""
    kind = type(command)
    needed = NEWER_FIELDS.get(kind)
    return VERSIONS.get(kind, OLDEST_VERSION) if needed is None else needed(command)


def rules_of(version: int) -> int:
    """Return the rules version (see :class:`callfs.metadata.decisions.facts.Facts`) for a command version."""
    return 1 if version == OLDEST_VERSION else 2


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
    except (TypeError, ValueError, OverflowError):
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
