"""Applies the tail of an old log, which is the entries that the old state lacks, under today's rules."""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

from msgspec.structs import replace
from twisted.logger import Logger

from callfs import paths
from callfs.cluster.applier import UnsupportedEntry, decode_steps
from callfs.cluster.interfaces import Outcome, SnapshotMeta, StateUnusable, Step
from callfs.errors import CallFSError, LinkNotFound
from callfs.ids import TokenBytes, new_inode_id
from callfs.metadata.commands import Command, CreateDirectory, CreateFile, PutFile, WriteRecords
from callfs.metadata.raft.codec import UnknownCommand, decode_command, decode_outcome, encode_command
from callfs.metadata.raft.execute import METADATA, StatePart
from callfs.metadata.raft.writer import StateWriter
from callfs.metadata.refused_changes import REFUSED_CHANGES, RefusedChanges
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.queries import named_blobs
from callfs.metadata.sqlite.transaction import Transaction
from callfs.migrations.raft.commands import Converted, convert, may_have_been_accepted
from callfs.migrations.raft.sharing import SharingPolicies, depends_on_policy
from callfs.migrations.stores.replication_queue import commands_for
from callfs.migrations.stores.superseded_keys import key_changes
from callfs.model import ROOT_INODE_ID, ROOT_USER, Principal
from callfs.raft.messages import Entry
from callfs.runtime.failpoints import no_failpoint

_BUSY_SECONDS = 10.0
_MAX_EXAMPLES = 5
_ROOT = Principal(ROOT_USER, is_admin=True)

_log = Logger()

type _Refusal = tuple[int, Command[Any], CallFSError]
"""The index of an entry, its command, and the reason why it was refused."""


class _Result(NamedTuple):
    """An applied entry, with its metadata command and the result or refusal of that."""

    converted: Converted
    command: Command[Any] | None = None
    value: Any = None
    error: CallFSError | None = None


def apply_tail(
    state: DatabaseFile, tail: Sequence[Entry], parts: Mapping[bytes, StatePart], token_bytes: TokenBytes
) -> SnapshotMeta:
    """
    Apply old entries to a migrated state, followed by an empty one. Return the state's new position.

    The empty entry puts this state ahead of every old one, so that Raft cannot mistake an old state for it.

    :raises StateUnusable: an entry is malformed.
    """
    converted = [convert(entry) for entry in tail]
    try:
        steps = decode_steps([each.entry for each in converted])
    except UnsupportedEntry as error:
        raise StateUnusable(str(error)) from error
    connection = state.writer(_BUSY_SECONDS)
    writer = StateWriter(
        connection,
        directory=state.path.parent,
        busy_seconds=_BUSY_SECONDS,
        parts=parts,
        on_failure=lambda: _log.failure("a command of the old raft log failed"),
        failpoint=no_failpoint,
    )
    with closing(writer):
        applied = list(_apply(writer, connection, converted, steps))
        writer.apply([Step(writer.meta.index + 1, writer.meta.term)])
    results = [_result(each, *result) for each, result in zip(converted, applied, strict=True)]
    with closing(state.writer(_BUSY_SECONDS)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        transaction = Transaction(connection)
        for command in _remaining_work(results):
            with suppress(LinkNotFound):  # a later entry has removed it
                transaction.apply(command)
        for change in key_changes():
            transaction.write(change(transaction.facts))
        transaction.flush()
        if refusals := _new_refusals(results):
            _report(connection, refusals, f"/refused-in-upgrade-{writer.meta.index}", token_bytes)
        connection.execute("COMMIT")
    return writer.meta


def _apply(
    writer: StateWriter, connection: sqlite3.Connection, converted: Sequence[Converted], steps: Sequence[Step]
) -> Iterator[tuple[Step, Outcome]]:
    """Apply steps in batches. A batch ends before a command whose conversion must read the current state."""
    policies, batch = SharingPolicies(), list[Step]()
    for each, step in zip(converted, steps, strict=True):
        if step.request is not None and (command := _command_of(step)) is not None and depends_on_policy(command):
            yield from zip(batch, writer.apply(batch) if batch else (), strict=True)
            command = policies.convert(command, each.sharing, Transaction(connection).facts)
            data = METADATA + encode_command(command)
            batch = [replace(step, request=replace(step.request, command=data))]
        else:
            batch.append(step)
    yield from zip(batch, writer.apply(batch) if batch else (), strict=True)


def _command_of(step: Step) -> Command[Any] | None:
    request = step.request
    if request is None or not request.client or not request.command.startswith(METADATA):
        return None
    with suppress(UnknownCommand):  # the writer reports it
        return decode_command(request.command.removeprefix(METADATA))
    return None


def _result(converted: Converted, step: Step, outcome: Outcome) -> _Result:
    if (command := _command_of(step)) is None:
        return _Result(converted)
    if not isinstance(outcome, bytes):
        return _Result(Converted(converted.entry))  # its session had expired, under any rules
    try:
        return _Result(converted, command, decode_outcome(command, outcome))
    except CallFSError as error:
        return _Result(converted, command, error=error)


def _remaining_work(results: Sequence[_Result]) -> Iterator[Command[Any]]:
    for converted, _, value, error in results:
        if error is None:
            yield from converted.after
            yield from () if converted.task is None else commands_for(value.inode.id, converted.task)


def _new_refusals(results: Sequence[_Result]) -> list[_Refusal]:
    """Return the users' commands that today's rules have refused, and that their own release may have accepted."""
    refusals: list[_Refusal] = []
    for converted, command, _, error in results:
        if command is None or error is None or not hasattr(command, "principal"):
            continue
        # After the first such refusal, the tree differs from the one that the old version had.
        if refusals or may_have_been_accepted(converted.version, error):
            refusals.append((converted.entry.index, command, error))
    return refusals


def _report(
    connection: sqlite3.Connection, refusals: Sequence[_Refusal], directory: str, token_bytes: TokenBytes
) -> None:
    """Log the refused commands, keep the content of the refused writes, and store the record for an alarm."""
    transaction, examples, kept = Transaction(connection), [], 0
    for index, command, error in refusals:
        path = getattr(command, "path", None) or getattr(command, "source", "")
        change = f"{command.__struct_config__.tag} {path}".strip()
        examples.append(f"{change} ({error.code})")
        _log.warn(
            "the upgrade has refused a change of the old version: {change}: {reason}",
            event="raft_takeover_refused",
            change=change,
            reason=error.message,
        )
        # A client may have repeated the write with the same content.
        if isinstance(command, CreateFile | PutFile) and not named_blobs(connection, command.blob.ids()):
            kept += _keep_content(transaction, command, directory, index, token_bytes)
            transaction.flush()
    changes = RefusedChanges(len(refusals), tuple(examples[:_MAX_EXAMPLES]), directory if kept else None)
    write = REFUSED_CHANGES.create(paths.name(directory), changes)
    transaction.apply(WriteRecords(at=refusals[-1][1].at, lock="refused changes", writes=(write,)))
    transaction.flush()


def _keep_content(
    transaction: Transaction, write: CreateFile | PutFile, directory: str, index: int, token_bytes: TokenBytes
) -> bool:
    """Publish the content of a refused write where only administrators can read it. Return whether that worked."""
    at = write.at
    path = paths.join(directory, f"{index}-{paths.name(write.path)[-50:]}")
    try:
        transaction.apply(
            CreateDirectory(
                at=at,
                principal=_ROOT,
                path=directory,
                inode_id=new_inode_id(at, token_bytes),
                parent_ids=(),
                mode=0o700,
            )
        )
        transaction.apply(
            CreateFile(
                at=at,
                principal=_ROOT,
                path=path,
                inode_id=new_inode_id(at, token_bytes),
                content_id=write.content_id,
                blob=write.blob,
                content=write.content,
                content_type=write.content_type,
                parent_ids=(),
                mode=0o600,
                usage={ROOT_INODE_ID: None},  # exempt from a quota on the root
            )
        )
    except CallFSError as error:
        _log.error(
            "the content of {path} can't be kept: {reason}",
            event="raft_takeover_refused",
            path=write.path,
            reason=error.message,
        )
        return False
    return True
