"""Log lines of several processes reach one output intact."""

import json
import os
import select
import socket
import sys
import tty
from collections import Counter
from fcntl import F_SETPIPE_SZ, fcntl

import pytest

from callfs.runtime.threads import start_thread
from callfs.telemetry.log_relay import MAX_MESSAGE_BYTES
from callfs.telemetry.log_stream import LogStream, observer_on, report_unwritten_lines
from tests.support.forking import begin
from tests.support.waiting import eventually

LONG = 9000
LINES = 9
WRITERS = "abc"

WRITER = f"""
import sys
from callfs.telemetry.log_stream import LogStream
stream = LogStream(1)
for number in range({LINES}):
    stream.write(sys.argv[1] * ({LONG} if number % 3 else 100) + "\\n")
assert not stream.lost_events()
"""


def small_pipe():
    reader, writer = os.pipe()
    fcntl(writer, F_SETPIPE_SZ, 4096)
    return reader, writer


def small_socket():
    reader, writer = socket.socketpair()
    writer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    return reader.detach(), writer.detach()


def terminal():
    reader, writer = os.openpty()
    tty.setraw(writer)
    return reader, writer


class Output:
    """An output that holds less than a long line, with a relay in front of it."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.stream = LogStream(writer)
        self.relay = self.stream.start_relay(start_thread)
        self.sink = self.relay.sink.fileno()
        self.received = bytearray()

    def read(self):
        while select.select([self.reader], [], [], 0.02)[0]:
            self.received += os.read(self.reader, 1 << 16)
        return self.received


@pytest.fixture(params=[small_pipe, small_socket, terminal])
def output(request):
    output = Output(*request.param())
    yield output
    output.read()
    output.relay.close(10)
    os.close(output.reader)
    os.close(output.writer)


def test_lines_of_several_processes_stay_intact(output):
    processes = [begin([sys.executable, "-c", WRITER, letter], stdout=output.sink) for letter in WRITERS]
    assert [process.wait(30) for process in processes] == [0] * len(WRITERS)
    eventually(lambda: output.read().count(b"\n") == len(WRITERS) * LINES, what="all lines")
    counts = ((100, LINES // 3), (LONG, LINES - LINES // 3))
    expected = {letter * size: count for letter in WRITERS for size, count in counts}
    assert Counter(output.received.decode().splitlines()) == expected


def test_a_stalled_reader_makes_workers_drop_and_count_events(output):
    stream = LogStream(output.sink)
    line, written = "x" * LONG, 0
    while not stream.lost_events():
        stream.write(line + "\n")
        written += 1

    def reported():
        nonlocal written
        stream.write("end\n")
        written += 1
        return output.read().endswith(b"end\n")

    eventually(reported, within_seconds=30, what="the last line")
    eventually(
        lambda: output.read().count(b"x\n") + output.received.count(b"end\n") + stream.lost_events() == written
    )
    notices = [each for each in output.received.decode().splitlines() if each not in (line, "end")]
    assert sum(json.loads(notice)["lost"] for notice in notices) == stream.lost_events()


def test_workers_do_not_crowd_out_the_main_process(output):
    worker = LogStream(output.sink)
    for _ in range(1000):
        worker.write("x" * LONG + "\n")
    assert worker.lost_events()
    for _ in range(10):
        output.stream.write("main\n")
    eventually(lambda: output.read().count(b"\nmain") + output.received.startswith(b"main") == 10, what="its lines")


def test_a_line_longer_than_a_message(output):
    line = "x" * (MAX_MESSAGE_BYTES + 1) + "\n"
    LogStream(output.sink).write(line)
    eventually(lambda: output.read() == line.encode(), what="the line")


def test_close_writes_pending_lines(output):
    stream = LogStream(output.sink)
    os.write(output.sink, b"")
    stream.write("last\n")
    output.relay.close(10)
    assert output.read() == b"last\n"


def test_a_regular_file_needs_no_relay(tmp_path):
    with (tmp_path / "log").open("ab") as log:
        assert observer_on(log.fileno()).start_relay is None


def test_close_waits_while_the_reader_makes_progress(output, monkeypatch):
    line = "x" * LONG * 10 + "\n"
    LogStream(output.sink).write(line)
    join = output.relay._thread.join

    def read_during_the_wait(_timeout):
        before = output.stream._written_bytes
        output.received += os.read(output.reader, 1 << 16)
        eventually(lambda: output.stream._written_bytes > before or before == len(line))
        if output.stream._written_bytes == len(line):
            join(10)

    with monkeypatch.context() as patch:
        patch.setattr(output.relay._thread, "join", read_during_the_wait)
        assert output.relay.close(0)
    assert output.read() == line.encode()


def test_close_reports_lines_that_a_stalled_reader_never_got(output, capfd):
    LogStream(output.sink).write("x" * LONG * 10 + "\n")
    assert not output.relay.close(0.01)
    report_unwritten_lines()
    assert json.loads(capfd.readouterr().err)["event"] == "log_events_lost"
