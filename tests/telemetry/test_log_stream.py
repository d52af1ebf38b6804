"""Log lines on their way out: whole, and never waited for."""

import json
import os
import signal
import socket
import sys
import tty
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from callfs.telemetry.log_stream import LogStream, standard_output
from tests.support.waiting import eventually

LINE = json.dumps({"x": "y" * 997}) + "\n"


class TestTogether:
    @pytest.fixture(autouse=True)
    def output(self) -> Iterator[None]:
        """An output that keeps writes apart."""
        ours, self.theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours, self.theirs:
            self.theirs.setblocking(False)
            self.stream = LogStream(ours.fileno())
            yield

    def writes(self) -> list[bytes]:
        return list(_pieces(self.theirs.fileno()))

    def test_one_turn(self) -> None:
        """The lines of a turn share writes, each of which a pipe would take whole."""
        for _ in range(6):
            self.stream.hold(LINE)
        assert self.writes() == []
        self.stream.write(LINE)
        assert self.writes() == [count * LINE.encode() for count in (3, 3, 1)]

    def test_order(self) -> None:
        """An event that can't wait takes those before it along."""
        self.stream.hold("first\n")
        self.stream.write("second\n")
        assert self.writes() == [b"first\nsecond\n"]

    def test_no_room(self) -> None:
        """Each event is written or counted as lost."""
        for _ in range(2999):
            self.stream.hold(LINE)
        self.stream.write(LINE)
        written = self.writes()
        self.stream.write("last\n")
        assert self.stream.lost_events() > 0
        assert b"".join(written + self.writes()).count(LINE.encode()) + self.stream.lost_events() == 3000


class TestStream:
    def test_lines(self, tmp_path: Path) -> None:
        """Lines are written as they are, in UTF-8."""
        with open(tmp_path / "log", "wb") as file:
            LogStream(file.fileno()).write("ä\ud800\n")
        assert (tmp_path / "log").read_bytes() == b"\xc3\xa4\\ud800\n"

    def test_reader_gone(self) -> None:
        """A pipe without a reader ends nothing."""
        reader, writer = os.pipe()
        os.close(reader)
        stream = LogStream(writer)
        stream.write("one\n")
        stream.write("two\n")
        os.close(writer)
        stream.write("three\n")

    def test_a_handler_that_logs(self, tmp_path: Path) -> None:
        """What a signal's handler logs in the middle of a write neither waits for it nor comes into its line."""
        with open(tmp_path / "log", "wb") as file:
            stream = LogStream(file.fileno())
            before = signal.signal(signal.SIGALRM, lambda _number, _frame: stream.write("inner\n"))
            signal.setitimer(signal.ITIMER_REAL, 0.0001, 0.0001)
            try:
                for _ in range(20_000):
                    stream.write("outer line\n")
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
                signal.signal(signal.SIGALRM, before)
        lines = (tmp_path / "log").read_text().splitlines()
        assert set(lines) == {"inner", "outer line"}
        assert lines.count("outer line") == 20_000

    @pytest.mark.parametrize("kind", ["pipe", "named_pipe", "socket", "terminal", "pipe_of_another"])
    def test_nothing_reads(self, kind: str, tmp_path: Path) -> None:
        """What isn't read holds nothing up; later, lines are whole, and a line says how many are missing."""
        stream, reader = _OUTPUTS[kind](tmp_path)
        for _ in range(1000):
            stream.write(LINE)
        lost = stream.lost_events()
        assert lost > 0
        received = bytearray()

        def events() -> list[dict[str, Any]]:
            received.extend(b"".join(_pieces(reader)))
            return [json.loads(text) for text in received[: received.rfind(b"\n") + 1].decode().splitlines()]

        def is_taken_again() -> bool:
            events()
            before = stream.lost_events()
            stream.write(LINE)
            return stream.lost_events() == before

        eventually(is_taken_again, what="room for a line")
        eventually(lambda: events()[-1] == json.loads(LINE) and _told(events()) == stream.lost_events() >= lost)
        os.close(reader)

    def test_flags_of_a_shared_descriptor(self) -> None:
        """The descriptor stays as it was: the shell that it came from reads and writes the same terminal."""
        reader, writer = os.pipe()
        LogStream(writer).write(LINE)
        assert os.get_blocking(writer)
        assert os.read(reader, 1 << 16) == LINE.encode()
        os.close(reader)
        os.close(writer)

    def test_without_standard_output(
        self, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
    ) -> None:
        """A process that was started without standard output logs nowhere: that descriptor is another file's."""
        standard_output()({"log_format": "seen"})
        assert "seen" in capfd.readouterr().out
        monkeypatch.setattr(sys, "stdout", None)
        standard_output()({"log_format": "unseen"})
        assert capfd.readouterr().out == ""

    def test_full_disk(self) -> None:
        """On a full disk lines are dropped and counted."""
        with open("/dev/full", "wb") as file:
            stream = LogStream(file.fileno())
            stream.write(LINE)
            stream.write(LINE)
        assert stream.lost_events() == 1


def _pipe(_folder: Path) -> tuple[LogStream, int]:
    reader, writer = os.pipe()
    return LogStream(writer), reader


def _named_pipe(folder: Path) -> tuple[LogStream, int]:
    os.mkfifo(folder / "log")
    reader = os.open(folder / "log", os.O_RDONLY | os.O_NONBLOCK)
    return LogStream(os.open(folder / "log", os.O_WRONLY)), reader


def _socket(_folder: Path) -> tuple[LogStream, int]:
    ours, theirs = socket.socketpair()
    return LogStream(ours.detach()), theirs.detach()


def _terminal(_folder: Path) -> tuple[LogStream, int]:
    reader, writer = os.openpty()
    tty.setraw(writer)
    return LogStream(writer), reader


def _pipe_of_another(_folder: Path) -> tuple[LogStream, int]:
    """A pipe that can't be opened a second time: here for want of a reader, elsewhere for want of rights."""
    reader, writer = os.pipe()
    os.close(reader)
    stream = LogStream(writer)
    return stream, os.open(f"/proc/self/fd/{writer}", os.O_RDONLY | os.O_NONBLOCK)


_OUTPUTS: dict[str, Callable[[Path], tuple[LogStream, int]]] = {
    "pipe": _pipe,
    "named_pipe": _named_pipe,
    "socket": _socket,
    "terminal": _terminal,
    "pipe_of_another": _pipe_of_another,
}


def _told(events: list[dict[str, Any]]) -> int:
    """How many events the lines say are missing."""
    missing = [event for event in events if "lost" in event]
    assert {event["event"] for event in missing} == {"log_events_lost"}
    return sum(event["lost"] for event in missing)


def _pieces(reader: int) -> Iterator[bytes]:
    """All that can be read at once."""
    os.set_blocking(reader, False)
    while True:
        try:
            piece = os.read(reader, 1 << 20)
        except BlockingIOError:
            return
        if not piece:
            return
        yield piece
