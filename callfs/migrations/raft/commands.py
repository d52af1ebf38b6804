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
from callfs.errors import (
    CallFSError,
    ContentMoved,
    FileAlreadyExists,
    FileNotFound,
    PreconditionFailed,
)
from callfs.formats import is_current
from callfs.metadata.commands import Command, SettleClaim
from callfs.metadata.decisions.tree.quotas import NEEDED_ACCOUNTS
from callfs.metadata.raft.execute import METADATA
from callfs.migrations.exports import QueuedTask
from callfs.migrations.stores.replication_queue import DamagedShards, ReplicationTask, commands_for
from callfs.model import Claim
from callfs.raft.messages import Entry, EntryKind

_MODES = 2
"""The lowest command version under which a private directory hid its entries."""
_MOVERS_CHARGED = 7
"""The lowest command version under which a move or a restore counted against the quota of its user."""
_TODAYS_RULES = 10
"""The lowest command version under which, apart from sharing policies, today's rules applied."""

_END_OF_TIME = 2**62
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
    :param after: the commands that complete its work, if it succeeds. They can wait until the end of the log.
    :param task: the replication task for the file in its result.
    :param sharing: the sharing policy that it sets, which is empty if it unsets one.
    """

    entry: Entry
    version: int = 0
    after: Sequence[Command[Any]] = ()
    task: ReplicationTask | None = None
    sharing: str | None = None


def convert(entry: Entry) -> Converted:
    """
    Convert an entry. A membership stays as it is, because decoding ignores the versions of its members.

    :raises msgspec.DecodeError: the entry is malformed.
    """
    if entry.kind is not EntryKind.COMMAND:
        return Converted(entry)
    old = _REQUESTS.decode(entry.data)
    data, after, task, sharing = old.command, [], None, None
    if old.client and data.startswith(METADATA):
        command = msgspec.msgpack.decode(data.removeprefix(METADATA), type=dict[str, Any])
        task = msgspec.convert(command.pop("replicate", None), ReplicationTask | None)
        sharing = (command.pop("sharing") or "") if "sharing" in command else None
        after = _convert_command(command, old.version)
        if command.get("command") in _DROPPED:
            return Converted(Entry(entry.index, entry.term, EntryKind.NOOP, b""), old.version, after)
        data = METADATA + msgspec.msgpack.encode(command)
    request = encode_request(Request(old.client, old.sequence, old.lowest, old.at, data))
    return Converted(Entry(entry.index, entry.term, entry.kind, request), old.version, after, task, sharing)


def _convert_command(command: dict[str, Any], version: int) -> list[Command[Any]]:
    """Convert the fields of a command in place, and return the commands that complete its work."""
    match command:
        case {"blob": _, "succeeds": _}:  # a write in an editor's save, which now fills a vacancy
            if command.pop("succeeds") is not None:
                command.setdefault("save_began", command["at"])
        case {"command": "move" | "restore"}:
            command["records_arrival"] = False
            if version < _MOVERS_CHARGED:
                command["principal"].pop("quota", None)
        case {"command": "register_instance", "initial_keep": _}:
            command["history"] = {"keep": command.pop("initial_keep")}
        case {"command": "set_access"}:
            command["records_time"] = False
        case {"command": "consume_link", "at": at, "token_hash": token_hash}:
            claim = Claim(f"consumed-{at}", "", _END_OF_TIME)
            command |= {"command": "claim_link", "claim": claim}
            return [SettleClaim(at=at, token_hash=token_hash, claim_id=claim.id, used=True)]
        case {"command": "queue_repair", "inode_id": inode_id, "damaged": damaged}:
            return [*commands_for(inode_id, ReplicationTask(DamagedShards(tuple(damaged))))]
        case {"command": "import_records", "records": records}:
            command["records"] = [each for each in records if each["record"] != "replication"]
            queued = [
                msgspec.convert(each, QueuedTask).replication for each in records if each["record"] == "replication"
            ]
            return [each for entry in queued for each in commands_for(entry.inode_id, entry.order)]
    return []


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
