"""
Structured logging to the systemd journal, used when standard output is connected to it.

Entries carry their priority and fields, so that queries such as ``journalctl -u callfs -p warning`` and
``journalctl -u callfs CALLFS_USER=alice`` work. The message of an entry is the line that any other output would
get. See systemd.journal-fields(7) and, for the wire format, systemd's "Native Journal Protocol" page.
"""

import json
import os
import re
import socket
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any

ADDRESS = "/run/systemd/journal/socket"

_PRIORITIES = {"debug": 7, "info": 6, "warn": 4, "error": 3, "critical": 2}
_STANDARD_FIELDS = frozenset(("time", "level", "message"))
_MAX_NAME_LENGTH = 64


def is_journal_stream(fd: int, environ: Mapping[str, str]) -> bool:
    """Return whether ``fd`` is the descriptor that systemd connected to the journal."""
    try:
        found = os.fstat(fd)
    except OSError:
        return False
    return environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


class Journal:
    """
    A writer of events to the journal's native socket.

    :param write: the fallback if the socket is full. It writes to the journal's stream descriptor, which buffers
        more and counts dropped events.
    :param address: the path of the journal's socket.
    """

    def __init__(self, write: Callable[[str], object], address: str = ADDRESS) -> None:
        self._write = write
        self._address = address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)

    def write(self, record: Mapping[str, Any], text: str) -> None:
        """
        Write an event. Never blocks or raises.

        :param record: the event's fields.
        :param text: the event's formatted line or lines.
        """
        try:
            self._socket.sendto(encode_entry(record, text), socket.MSG_DONTWAIT, self._address)
        except OSError:
            self._write(f"<{_priority(record)}>{text}")


def encode_entry(record: Mapping[str, Any], text: str) -> bytes:
    """Encode an event in the native journal protocol."""
    fields = {"MESSAGE": text.rstrip("\n"), "PRIORITY": str(_priority(record)), "SYSLOG_IDENTIFIER": "callfs"}
    for name, value in record.items():
        if name not in _STANDARD_FIELDS and value is not None:
            fields[_field_name(name)] = value if isinstance(value, str) else json.dumps(value)
    return b"".join(_field(name, value.encode("utf-8", "backslashreplace")) for name, value in fields.items())


def _priority(record: Mapping[str, Any]) -> int:
    return _PRIORITIES.get(str(record.get("level")), _PRIORITIES["info"])


def _field(name: str, value: bytes) -> bytes:
    if b"\n" in value:
        return name.encode() + b"\n" + len(value).to_bytes(8, "little") + value + b"\n"
    return name.encode() + b"=" + value + b"\n"


@lru_cache(1000)
def _field_name(name: str) -> str:
    return ("CALLFS_" + re.sub(r"[^A-Z0-9_]", "_", name.upper()))[:_MAX_NAME_LENGTH]
