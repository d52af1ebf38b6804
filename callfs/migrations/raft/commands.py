"""
Converts the entries of an old Raft log to the current format.

Up to format 7, a request carried the *command version* of its cluster: 1 in format 1, 5 in format 2, and then one
more with each format. A converted command must give nobody more access than it did in its own release.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from callfs.cluster.command_envelope import Request, encode_request
from callfs.cluster.log.file import StoredLog
from callfs.errors import CallFSError, ContentMoved, FileAlreadyExists, FileNotFound, PreconditionFailed
from callfs.formats import is_current
from callfs.metadata.decisions.tree.quotas import NEEDED_ACCOUNTS
from callfs.metadata.raft.execute import METADATA
from callfs.migrations.exports import QueuedTask
from callfs.migrations.stores.replication_queue import DamagedShards, ReplicationTask
from callfs.raft.messages import Entry, EntryKind

_MODES = 2
"""The lowest command version under which a private directory hid its entries."""
_MOVERS_CHARGED = 7
"""The lowest command version under which a move or a restore counted against the quota of its user."""
_TODAYS_RULES = 10
"""The lowest command version under which every command was accepted or refused as it is today."""

_DROPPED = frozenset(("activate", "postpone_replication", "queue_repair"))
"""The commands that no longer exist; see :mod:`callfs.migrations.stores.replication_queue`."""


class _OldRequest(msgspec.Struct, frozen=True, array_like=True):
    client: int
    sequence: int
    lowest: int
    at: int
    version: int
    command: bytes


_REQUESTS = msgspec.msgpack.Decoder(_OldRequest)


class Converted(NamedTuple):
    """
    An entry in the current format.

    :param version: the command version of the old entry.
    :param tasks: the replication tasks that its command queued, each with the ID of its file. That is ``None`` for
        the file in the command's result.
    """

    entry: Entry
    version: int = 0
    tasks: Sequence[tuple[str | None, ReplicationTask]] = ()


def convert(entry: Entry) -> Converted:
    """
    Convert an entry. A membership stays as it is, because decoding ignores the versions of its members.

    :raises msgspec.DecodeError: the entry is malformed.
    """
    if entry.kind is not EntryKind.COMMAND:
        return Converted(entry)
    old = _REQUESTS.decode(entry.data)
    data, tasks = old.command, []
    if old.client and data.startswith(METADATA):
        command = msgspec.msgpack.decode(data.removeprefix(METADATA), type=dict[str, Any])
        tasks = _take_tasks(command)
        if command.get("command") in _DROPPED:
            return Converted(Entry(entry.index, entry.term, EntryKind.NOOP, b""), tasks=tasks)
        if old.version < _MOVERS_CHARGED and command.get("command") in ("move", "restore"):
            command["principal"].pop("quota", None)
        data = METADATA + msgspec.msgpack.encode(command)
    request = encode_request(Request(old.client, old.sequence, old.lowest, old.at, data))
    return Converted(Entry(entry.index, entry.term, entry.kind, request), old.version, tasks)


def current_entries(stored: StoredLog) -> Sequence[Entry]:
    """Return the entries of a log of any format, in the current one."""
    entries = stored.saved.entries
    return entries if is_current(stored.format) else [convert(each).entry for each in entries]


def may_have_been_accepted(version: int, error: CallFSError) -> bool:
    """Return whether a command that is refused today may have succeeded in its own release, on the same tree."""
    if isinstance(error, FileNotFound):
        return version < _MODES
    follows_from_tree = isinstance(error, ContentMoved | FileAlreadyExists | PreconditionFailed)
    return version < _TODAYS_RULES and not follows_from_tree and NEEDED_ACCOUNTS not in error.details


def _take_tasks(command: dict[str, Any]) -> list[tuple[str | None, ReplicationTask]]:
    """Remove the replication tasks from a command, and return them."""
    match command:
        case {"command": "queue_repair", "inode_id": inode_id, "damaged": damaged}:
            return [(inode_id, ReplicationTask(DamagedShards(tuple(damaged))))]
        case {"command": "import_records", "records": records}:
            command["records"] = [each for each in records if each["record"] != "replication"]
            queued = [msgspec.convert(each, QueuedTask) for each in records if each["record"] == "replication"]
            return [(each.replication.inode_id, each.replication.order) for each in queued]
    task = command.pop("replicate", None)
    return [] if task is None else [(None, msgspec.convert(task, ReplicationTask))]
