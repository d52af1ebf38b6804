"""The log of a running daemon whose reader has stopped reading."""

import fcntl
import json
import os
import select
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.alongside import Alongside
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.waiting import eventually


@pytest.fixture
def unread(tmp_path: Path) -> Iterator[tuple[Daemon, int]]:
    """A daemon that logs into a small pipe, and the pipe's other end."""
    # With workers, a MiB of lines is buffered before any are lost.
    daemon = Daemon(tmp_path, {"server": {"workers": 1}})
    os.mkfifo(daemon.log_path)
    reader = os.open(daemon.log_path, os.O_RDONLY | os.O_NONBLOCK)
    fcntl.fcntl(reader, fcntl.F_SETPIPE_SZ, 4096)
    try:
        yield daemon, reader
    finally:
        daemon.close()
        os.close(reader)


def test_nothing_reads_the_log(unread: tuple[Daemon, int]) -> None:
    """Requests are answered, lost events are counted and named when the log is read again, and SIGTERM works."""
    daemon, reader = unread
    daemon.start()
    client = daemon.client()
    for number in range(100):
        assert client.request("PUT", f"/v1/files/{number}", body=b"content").status == 201
    assert b"\ncallfs_log_events_lost_total 0" not in client.request("GET", "/metrics").body
    os.read(reader, 1 << 16)  # from now on there is room again
    client.request("GET", "/v1/files/1")

    lines: list[bytes] = []

    def notice() -> bytes:
        with suppress(BlockingIOError):
            lines.extend(os.read(reader, 1 << 16).splitlines())
        return next((line for line in lines if b"log_events_lost" in line), b"")

    assert json.loads(eventually(notice, within_seconds=10, what="the number of lost events"))["lost"] > 50
    for _ in range(50):
        client.request("GET", "/v1/files/1")
    daemon.signal(signal.SIGTERM)
    assert daemon.wait_ended() == 0


def test_access_events(tmp_path: Path) -> None:
    """Each request has one event, of a namespace that filters know."""
    daemon = Daemon(tmp_path)
    try:
        daemon.start().client().request("GET", "/v1/files/nothing")

        def event() -> dict[str, Any]:
            return next((each for each in daemon.events() if each.get("route") == "/v1/files/{path}"), {})

        found = eventually(event, what="the access event")
        assert (found["namespace"], found["event"], found["status"]) == ("callfs.access", "request", 404)
    finally:
        daemon.close()


def test_lines_of_several_processes(unread: tuple[Daemon, int]) -> None:
    """The long lines of all workers come whole through a pipe that is often full."""
    daemon, reader = unread
    fcntl.fcntl(reader, fcntl.F_SETPIPE_SZ, 1 << 16)
    daemon.write_config({"server": {"workers": 3}})
    daemon.start()
    path = "/\u00e9" * 1000
    received = bytearray()

    def read(_ending: threading.Event) -> None:
        while select.select([reader], [], [], 30)[0] and (some := os.read(reader, 1 << 16)):
            received.extend(some)

    def ask(client: Client, _ending: threading.Event) -> None:
        for _ in range(10):
            assert client.delete(path).status == 404

    def whole_lines() -> bool:
        """What found no room is written with the next event."""
        daemon.client().request("GET", "/health")
        lines = bytes(received).split(b"\n")[:-1]
        return sum(json.loads(line).get("path") == path for line in lines) == 6 * 10

    with Alongside([read]):
        with Alongside(partial(ask, daemon.client()) for _ in range(6)):
            pass
        eventually(whole_lines, what="all lines")
        daemon.terminate()


def test_logged_before_the_answer(tmp_path: Path) -> None:
    """Small requests that come together have their lines, and no further field, when their answers are there."""
    with closing(Daemon(tmp_path)) as daemon, ExitStack() as stack:
        client = daemon.start().client()
        wires = [stack.enter_context(client.connect()) for _ in range(40)]
        for wire in wires:
            wire.send_request("GET", "/health", {})
        ids = {wire.read_answer()["X-Request-ID"] for wire in wires}
        daemon.kill()
        events = [json.loads(line) for line in daemon.log_text().splitlines()]
    fields = [tuple(event) for event in events if event.get("request_id") in ids]
    assert (len(fields), len(set(fields))) == (len(wires), 1)
