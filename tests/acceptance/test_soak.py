"""
Mixed load over every transport, with clients that stall, pause and vanish: nothing piles up or fails unexplained.

In the suite the clients pause so much that other tests aren't slowed down; ``make soak`` goes on for as long as it
is told to.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, StartDaemon
from tests.acceptance.test_memory_budget import ADMITTED, SMALLEST, gauge
from tests.support.alongside import Alongside, Work
from tests.support.daemon import Daemon
from tests.support.http import Client, Wire, file_target
from tests.support.waiting import eventually, pace
from tests.support.websocket import WebSocket, websocket_target

pytestmark = pytest.mark.full

MINUTES = float(os.environ.get("SOAK_MINUTES", "0"))
STEPS = 80
PAUSE_SECONDS = 0.5

KIB, MIB = 1024, 1024 * 1024
SMALL, LARGE = os.urandom(20 * KIB), os.urandom(4 * MIB)
VIDEO = LARGE * 2
"""More than the kernel buffers for a connection."""

CROWD_STEPS = 20
"""A crowd comes once in this many steps."""
ABANDON_SECONDS = 1.5
"""More than the second after which a close drops a waiting request."""

MOST_THREADS = 64
"""The pools have 40 threads at most, and Twisted's own has 10. One for each lost client would be over 200."""

MOST_MORE_DESCRIPTORS = 48
"""
Threads that come into use later open the database, with three files each. One for each client that was lost in one
of the three ways would be 80.
"""

MOST_MORE_BYTES = 64 * MIB
"""
Memory that is free isn't always given back, and each thread has some of its own. Lost uploads alone leave 1 MiB
each in the server's hands: kept, that would be 80 MiB.
"""


def user(client: Client, home: str) -> Callable[[int], None]:
    """Somebody who works with files, and looks at each answer."""
    client.made(home)

    def step(number: int) -> None:
        path = f"{home}/{number % 20}"
        client.stored(path, SMALL)
        assert client.content(path) == SMALL
        part = client.get(path, headers={"Range": "bytes=100-199"})
        assert (part.status, part.body) == (206, SMALL[100:200])
        assert client.request("GET", f"/v1/directories{home}").status == 200
        assert client.get(f"{home}/nothing").status == 404
        if number % 3 == 0:
            assert client.delete(path).status == 204

    return step


def talker(client: Client, path: str) -> Callable[[int], None]:
    """Somebody who sends and gets a file over WebSockets."""

    def step(_: int) -> None:
        with WebSocket(client, websocket_target(path, f"mode=upload&size={len(SMALL)}")) as upload:
            upload.send(SMALL)
            assert upload.receive_all()[1] == 1000
        with WebSocket(client, websocket_target(path)) as download:
            frames, code = download.receive_all()
            assert (b"".join(frame.payload for frame in frames), code) == (SMALL, 1000)

    return step


def vanisher(client: Client, large: str) -> Callable[[int], None]:
    """Clients that are gone in the middle: of an upload, a download, a WebSocket."""

    def step(_: int) -> None:
        upload = client.connect()
        upload.send_request("PUT", file_target("/lost"), {**client.authorization(), "Content-Length": str(2 * MIB)})
        upload.send(bytes(MIB))
        download = client.connect()
        download.send_request("GET", file_target(large), client.authorization())
        assert download.read_head().status == 200
        talk = WebSocket(client, websocket_target("/lost", "mode=upload"))
        assert talk.open
        for wire in (upload, download, talk.wire):
            wire.reset()

    return step


class Stallers:
    """Clients that begin something and then do nothing, until the server gives them up."""

    def __init__(self, client: Client, large: str) -> None:
        self._client = client
        self._large = large
        self._wires: list[Wire] = []

    def step(self, number: int) -> None:
        """Begin one more, up to 30."""
        if len(self._wires) >= 30:
            return
        wire = self._client.connect(receive_buffer_bytes=16 * KIB)
        self._wires.append(wire)
        if number % 3 == 0:
            wire.send(b"GET / HTTP/1.1\r\nHost:")
        elif number % 3 == 1:
            wire.send_request("GET", file_target(self._large), self._client.authorization())
        else:
            headers = {**self._client.authorization(), "Content-Length": "1000"}
            wire.send_request("PUT", file_target("/stalled"), headers)

    def close(self) -> None:
        """Let them all go."""
        for wire in self._wires:
            wire.close()


def crowd(daemon: Daemon) -> Callable[[int], None]:
    """Clients that fill a small node: downloads that pause, and uploads that are cut while they wait or run."""
    client = daemon.client()
    video = client.stored("/video", VIDEO)

    def viewer(stack: contextlib.ExitStack) -> Wire:
        wire = stack.enter_context(client.connect(receive_buffer_bytes=64 * KIB))
        wire.send_request("GET", file_target(video), client.authorization())
        assert wire.read_head().status == 200
        assert wire.read_exactly(64 * KIB) == VIDEO[: 64 * KIB]
        return wire

    def uploader(stack: contextlib.ExitStack, path: str, sent_bytes: int) -> Wire:
        wire = stack.enter_context(client.connect())
        wire.send_request("PUT", file_target(path), {**client.authorization(), "Content-Length": str(300 * KIB)})
        wire.send(bytes(sent_bytes))
        return wire

    def wait_for(metric: str, number: int) -> None:
        eventually(lambda: gauge(daemon, metric) == number, within_seconds=60, what=f"{metric} of {number}")

    def step(number: int) -> None:
        if number % CROWD_STEPS:
            return
        with contextlib.ExitStack() as stack:
            # These are more than the node admits at once, so some of them must give up their turns.
            viewers = [viewer(stack) for _ in range(ADMITTED + 12)]
            for wire in viewers[0::3]:
                wire.reset()
            for wire in viewers[1::3]:
                wire.close()
            for wire in viewers[2::3]:
                is_intact = wire.read_exactly(len(VIDEO) - 64 * KIB) == VIDEO[64 * KIB :]
                assert is_intact
        with contextlib.ExitStack() as stack:
            for each in range(ADMITTED):
                uploader(stack, f"/cut-{each}", KIB)
            wait_for("callfs_open_uploads", ADMITTED)  # so no earlier client has left a reservation behind
            waiting = [uploader(stack, f"/abandoned-{each}", 300 * KIB) for each in range(8)]
            wait_for("callfs_waiting_transfers", len(waiting))
            pace(ABANDON_SECONDS)
            for wire in waiting[0::2]:
                wire.reset()
        wait_for("callfs_waiting_transfers", 0)
        wait_for("callfs_open_uploads", 0)
        assert client.names("/") == ["video"]
        client.close()

    return step


def paced(step: Callable[[int], None]) -> Work:
    """A work that takes so many steps, or as many as the time has room for."""

    def work(_ending: threading.Event) -> None:
        until, number = time.monotonic() + MINUTES * 30, 0
        while time.monotonic() < until if MINUTES else number < STEPS:
            step(number)
            number += 1
            pace(PAUSE_SECONDS)

    return work


class Figures:
    """What a daemon at rest takes."""

    def __init__(self, daemon: Daemon) -> None:
        self.descriptors = daemon.open_descriptors()
        self.threads = len(os.listdir(f"/proc/{daemon.pid}/task"))
        self.resident_bytes = daemon.resident_bytes()


def at_rest(daemon: Daemon) -> Figures:
    """Wait until the server is done with all that clients left, then look."""

    def is_quiet() -> bool:
        with_metrics = Client((daemon.host, daemon.metrics_port), None)
        text = with_metrics.request("GET", "/metrics").body.decode()
        with_metrics.close()
        gauges = dict(line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))
        # The one request is this one.
        most = {"callfs_http_requests_in_progress": 1, "callfs_open_uploads": 0, "callfs_open_websockets": 0}
        most["callfs_waiting_transfers"] = 0
        return all(float(gauges[name]) <= number for name, number in most.items())

    eventually(is_quiet, within_seconds=90, what="the end of all requests")
    return Figures(daemon)


@pytest.fixture
def daemons(start_daemon: StartDaemon) -> list[Daemon]:
    """One for plain HTTP, one for TLS, HTTP/2 and HTTP/3."""
    settings = {"limits": ROOMY_LIMITS, "log": {"level": "warn"}}
    return [start_daemon(settings), start_daemon(settings, secure=True)]


@pytest.fixture
def small_daemons(start_daemon: StartDaemon) -> list[Daemon]:
    """Two with little memory, for the crowds: one for plain HTTP, and one for TLS."""
    settings = {**SMALLEST, "log": {"level": "warn"}}
    return [start_daemon(settings), start_daemon(settings, secure=True)]


def loaded(daemons: list[Daemon], small_daemons: list[Daemon], half: str) -> None:
    """Put the load on, and let all clients go."""
    works: list[Work] = [paced(crowd(daemon)) for daemon in small_daemons]
    clients: list[Client] = []
    stallers: list[Stallers] = []
    for daemon in daemons:
        for version in (1, 2, 3) if daemon.secure else (1,):
            clients.append(daemon.client(version=version))
            works.append(paced(user(clients[-1], f"/{half}-{version}")))
        large = daemon.client().stored("/large", LARGE)
        stallers.append(Stallers(daemon.client(), large))
        works += [paced(talker(daemon.client(), f"/{half}-talk")), paced(vanisher(daemon.client(), large))]
        works.append(paced(stallers[-1].step))
    with Alongside(works, end_seconds=MINUTES * 60 + 300):
        pass  # they end by themselves
    for each in (*clients, *stallers):
        each.close()


@pytest.mark.timeout(0 if MINUTES else 900)
def test_soak(daemons: list[Daemon], small_daemons: list[Daemon]) -> None:
    """The second half of the load leaves a node as the first half did."""
    all_daemons = [*daemons, *small_daemons]
    loaded(daemons, small_daemons, "first")
    before = [at_rest(daemon) for daemon in all_daemons]
    loaded(daemons, small_daemons, "second")
    for daemon, first in zip(all_daemons, before, strict=True):
        last = at_rest(daemon)
        assert last.threads <= MOST_THREADS
        assert last.descriptors <= first.descriptors + MOST_MORE_DESCRIPTORS
        assert last.resident_bytes <= first.resident_bytes + MOST_MORE_BYTES
        assert [event for event in daemon.events() if event["level"] in ("error", "critical")] == []
        assert [path for path in Path(daemon.root, "staging").rglob("*") if path.is_file()] == []
