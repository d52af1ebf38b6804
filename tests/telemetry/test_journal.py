"""Events in the journal of systemd."""

import os
import socket
from pathlib import Path

from twisted.logger import Logger, LogLevel

from callfs.telemetry.journal import Journal, is_journal_stream
from callfs.telemetry.log import LogObserver


def fields(datagram: bytes) -> dict[str, str]:
    """Decode an entry as the journal does."""
    found = {}
    while datagram:
        line, _, datagram = datagram.partition(b"\n")
        name, plain, value = line.partition(b"=")
        if not plain:
            size = int.from_bytes(datagram[:8], "little")
            value, datagram = datagram[8 : 8 + size], datagram[9 + size :]
        found[name.decode()] = value.decode()
    return found


def test_fields(tmp_path: Path) -> None:
    """An entry has the text, the priority, and each field of the event; secrets are in none of them."""
    address = str(tmp_path / "journal")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(address)
        lines: list[str] = []
        write_fields = Journal(lines.append, address).write
        observer = LogObserver(lines.append, "console", secrets=["sesame-sesame"], write_fields=write_fields)
        log = Logger("callfs.test", observer=observer)
        log.emit(
            LogLevel.warn, "two\nlines", event="tried", reason="a\nb", password="x", count=3, said="sesame-sesame"
        )
        entry = fields(journal.recv(1 << 16))
    assert lines == []
    assert entry["PRIORITY"] == "4"
    assert entry["SYSLOG_IDENTIFIER"] == "callfs"
    assert entry["CALLFS_EVENT"] == "tried"
    assert entry["CALLFS_REASON"] == "a\nb"
    assert entry["CALLFS_COUNT"] == "3"
    assert "two" in entry["MESSAGE"]
    assert "sesame" not in str(entry)


def test_no_room(tmp_path: Path) -> None:
    """What the journal's socket doesn't take goes to the descriptor, with its priority in front."""
    lines: list[str] = []
    Journal(lines.append, str(tmp_path / "nowhere")).write({"level": "error"}, "text\n")
    assert lines == ["<3>text\n"]


def test_only_the_descriptor_that_systemd_named() -> None:
    """A daemon whose output was redirected writes there, although its environment names a journal."""
    reader, writer = os.pipe()
    found = os.fstat(writer)
    assert is_journal_stream(writer, {"JOURNAL_STREAM": f"{found.st_dev}:{found.st_ino}"})
    assert not is_journal_stream(writer, {"JOURNAL_STREAM": f"{found.st_dev}:1"})
    assert not is_journal_stream(writer, {})
    os.close(reader)
    os.close(writer)
