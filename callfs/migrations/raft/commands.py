"""
Converts the entries of an old Raft log to the current format.

Up to format 7, a request carried the *command version* of its cluster: 1 in format 1, 5 in format 2, and then one
more with each format. A converted command must give nobody more access than it did in its own release.
"""

from typing import Any

import msgspec

from callfs.cluster.command_envelope import Request, encode_request
from callfs.metadata.raft.execute import METADATA
from callfs.raft.messages import Entry, EntryKind

_TODAYS_RULES = 10
"""The lowest command version under which every command was accepted or refused as it is today."""

_DROPPED = frozenset(("activate", "postpone_replication", "queue_repair"))
"""The commands whose work the migration of the state, or the inventory after it, does."""


class _OldRequest(msgspec.Struct, frozen=True, array_like=True):
    client: int
    sequence: int
    lowest: int
    at: int
    version: int
    command: bytes


_REQUESTS = msgspec.msgpack.Decoder(_OldRequest)


def convert_entry(entry: Entry) -> Entry:
    """
    Return an entry in the current format. A membership needs no conversion: decoding ignores its members' versions.

    :raises msgspec.DecodeError: the entry is malformed.
    """
    if entry.kind is not EntryKind.COMMAND:
        return entry
    old = _REQUESTS.decode(entry.data)
    data = old.command
    if old.client and data.startswith(METADATA):
        command = msgspec.msgpack.decode(data.removeprefix(METADATA), type=dict[str, Any])
        if command.get("command") in _DROPPED:
            return Entry(entry.index, entry.term, EntryKind.NOOP, b"")
        data = METADATA + msgspec.msgpack.encode(_convert_command(command))
    request = Request(old.client, old.sequence, old.lowest, old.at, data)
    return Entry(entry.index, entry.term, entry.kind, encode_request(request))


def followed_other_rules(entry: Entry) -> bool:
    """Return whether the release that wrote a command may have accepted it, although today's rules refuse it."""
    return _REQUESTS.decode(entry.data).version < _TODAYS_RULES


def _convert_command(command: dict[str, Any]) -> dict[str, Any]:
    return command
