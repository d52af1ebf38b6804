"""
A node with an older version of replicated commands: ``python -m tests.support.older_daemon VERSION -c CONFIG``.

It is the ordinary server, but announces that version and stops, as the released one does, at whatever is newer.
"""

import sys
from pathlib import Path
from typing import Any

from callfs.cli.server import run_server
from callfs.metadata.commands import Command
from callfs.metadata.raft import execute
from callfs.metadata.raft.codec import UnknownCommand, decode_command
from callfs.metadata.raft.state_machine import MetadataState

_NEWER_FIELDS = (b"\xa7headers", b"\xa7content", b"\xa6shards")
"""As msgpack writes their names; an older node stops at them, empty or not."""


def decoded(data: bytes) -> Command[Any]:
    """A command without newer fields."""
    if any(name in data for name in _NEWER_FIELDS):
        raise UnknownCommand("a field of a newer version")
    return decode_command(data)


def main() -> None:
    """Run the server."""
    version, flag, config = sys.argv[1:]
    if flag != "-c":
        raise SystemExit("usage: older_daemon VERSION -c CONFIG")
    MetadataState.command_version = int(version)
    if version == "1":
        execute.decode_command = decoded
    sys.exit(run_server(Path(config)))


if __name__ == "__main__":
    main()
