"""
Converts the entries of an old Raft log to the current format.

Up to format 7, a request carried the *command version* of its cluster: 1 in format 1, 5 in format 2, and then one
more with each format. A converted command must give nobody more access than it did in its own release.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from callfs.cluster.command_envelope import Request, encode_request
from callfs.metadata.raft.execute import METADATA
from callfs.migrations.exports import QueuedTask
from callfs.migrations.stores.replication_queue import DamagedShards, ReplicationTask
from callfs.raft.messages import Entry, EntryKind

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

    :param followed_other_rules: whether its own release may have accepted a command that today's rules refuse.
    :param tasks: the replication tasks that its command queued, each with the ID of its file. That is ``None`` for
        the file in the command's result.
    """

    entry: Entry
    followed_other_rules: bool = False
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
        data = METADATA + msgspec.msgpack.encode(command)
    request = encode_request(Request(old.client, old.sequence, old.lowest, old.at, data))
    return Converted(Entry(entry.index, entry.term, entry.kind, request), old.version < _TODAYS_RULES, tasks)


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
