"""With ``server.workers: auto``, workers start when they are needed, and leave after a rest."""

import contextlib
import os
import select
import signal
import socket
import sqlite3
import sys
from itertools import count
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519

from callfs.cli.tls import self_signed_pair
from tests.acceptance.test_workers import counted, workers
from tests.support.alongside import Alongside
from tests.support.daemon import merged
from tests.support.full_node import gauge, wait_for_gauge
from tests.support.procfs import main_children, open_files
from tests.support.sftp import connect, sftp_address, sftp_settings, start_transport
from tests.support.stalled_uploads import CONTENT, sent
from tests.support.waiting import eventually, stays

WORKERS = "callfs_workers"
SERVER = """
import ctypes, os, sys
from callfs.daemon import process
from callfs.daemon.workers import load, on_demand
process.usable_cores = lambda: 2
{}
from callfs.cli import main
main(['server', *sys.argv[1:]])
"""
ADOPTS = "ctypes.CDLL(None).prctl(36, 1)"
"""Processes whose parent has ended become its children, as those of process 1 do."""
NO_PROCESSES = "sys.executable = '/nowhere'; os.fork = lambda: os.open(sys.executable, 0)"
SHORT_REST = "load.REST_SECONDS = 0.5"
NEVER_BUSY = "load._SUSTAINED_SECONDS = 1000"
SOON_BUSY = "load._BUSY_CORES = load._BUSY_THREADED_CORES = 0.1"
"""The other tests leave a daemon only a part of a core."""
PATIENT = "on_demand._HOLD_SECONDS = 60"
NO_ROOM = {"limits": {"max_connections": 31}}
"""The main process keeps no connection of so few."""


@pytest.fixture
def start(start_daemon):
    """Return a function that starts a node on two cores, after running some statements in its process."""

    def start(*statements, settings=None, **options):
        launcher = sys.executable, "-c", SERVER.format("\n".join((PATIENT, *statements)))
        default = {"server": {"workers": "auto", "enable_quic": False}, "limits": {"memory": "768MiB"}}
        return start_daemon(merged(default, settings or {}), launcher=launcher, **options)

    return start


def events(node, name):
    return [event for event in node.events() if event.get("event") == name]


def wait_for_connections(node, count):
    wait_for_gauge(node, "callfs_http_connections", count + 1)  # the scrape has one too


def connected(node, **options):
    """Return a client whose connection a process has taken."""
    client = node.client(**options)
    assert client.request("GET", "/health").status == 200
    return client


def test_a_load_comes_and_goes(start):
    """No request is lost or counted twice, and a client that keeps polling does not keep its worker."""
    node = start(SOON_BUSY, SHORT_REST, secure=True)
    clients, missing = [connected(node) for _ in range(4)], count()
    assert workers(node) == []

    def work(client, path):
        def write_and_read(ending):
            while not ending.is_set():
                content = os.urandom(8)
                assert client.put(path, content).status in (200, 201)
                assert client.content(path) == content
                assert client.get("/nothing").status == 404
                next(missing)

        return write_and_read

    with Alongside(work(client, f"/{number}") for number, client in enumerate(clients)):
        wait_for_gauge(node, WORKERS, 2)
        eventually(lambda: all(has_client(node, pid) for pid in workers(node)), what="clients in both workers")
    for client in clients[1:]:
        client.close()
    eventually(lambda: clients[0].exists("/0") and not workers(node), what="no workers", is_costly=True)
    assert counted(node) == next(missing)
    assert gauge(node, WORKERS) == 0
    assert len(events(node, "worker_retired")) == len(events(node, "worker_started"))
    assert node.terminate() == 0
    assert [event for event in node.events() if event["level"] in ("error", "critical")] == []


@pytest.mark.parametrize("secure", [False, True])
def test_a_load_closes_no_connection(start, secure):
    """These clients ignore ``Connection: close``. Without TLS they get none, and still reach the workers."""
    node = start(SOON_BUSY, secure=secure)
    client, closes = node.client(), []

    def work(path):
        def write(ending):
            with client.connect() as wire:
                while not ending.is_set():
                    wire.send_request("PUT", path, {**client.authorization(), "Content-Length": "1"})
                    wire.send(b"x")
                    answer = wire.read_answer()
                    assert answer.status in (200, 201)
                    closes.append(answer.closes)

        return write

    with Alongside(work(f"/v1/files/{number}") for number in range(4)):
        wait_for_gauge(node, WORKERS, 2)
        if secure:
            eventually(lambda: sum(closes) > 20, what="requests after a close was asked for")
        else:
            eventually(lambda: not has_client(node, node.pid), what="no client in the main process")
            assert all(has_client(node, pid) for pid in workers(node))
    assert any(closes) == secure
    wait_for_connections(node, 0)
    assert node.terminate() == 0
    assert [event for event in node.events() if event["level"] in ("error", "critical")] == []


@pytest.mark.parametrize("secure", [False, True])
def test_pipelined_writes_survive_a_reset(start, secure):
    node = start(NEVER_BUSY, secure=secure)
    client, paths = node.client(), [f"/{number}" for number in range(5)]
    with contextlib.closing(sqlite3.connect(node.database)) as database, client.connect() as wire:
        database.execute("BEGIN IMMEDIATE")
        wire.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for path in paths:
            wire.send_request("PUT", f"/v1/files{path}", {**client.authorization(), "Content-Length": "1"})
            wire.send(b"x")
        wire.reset()
    eventually(lambda: all(map(client.exists, paths)), what="all files")
    client.close()


def test_a_buffered_write_keeps_its_time(start):
    """It waits behind another request, while its client leaves and uploads the file again."""
    node = start(NEVER_BUSY)
    client = node.client()
    headers = {**client.authorization(), "Content-Length": "1"}
    with contextlib.closing(sqlite3.connect(node.database)) as database, client.connect() as old:
        database.execute("BEGIN IMMEDIATE")
        for path in ("/first", "/second", "/third", "/f"):
            old.send_request("PUT", f"/v1/files{path}", headers)
            old.send(b"1")
        old.half_close()
        with sent(client, "PUT", "/v1/files/f", b"2") as new:
            database.rollback()
            assert new.read_answer().status in (200, 201)
        assert [old.read_answer().status for _ in range(3)] == [201] * 3
        old.read_answer()
    assert client.content("/f") == b"2"
    client.close()


def test_writes_that_a_worker_reads_late_keep_their_order(start):
    node = start(NEVER_BUSY, settings={"server": {"workers": 2}})
    client = node.client()
    for number, stopped in enumerate(workers(node)):
        path, wires = f"/v1/files/{number}", [client.connect(), client.connect()]
        eventually(lambda: all(has_client(node, pid) for pid in workers(node)), what="clients in both workers")
        os.kill(stopped, signal.SIGSTOP)
        for content, wire in zip((b"1", b"2"), wires, strict=True):
            wire.send_request("PUT", path, {**client.authorization(), "Content-Length": "1"})
            wire.send(content)
            wire.half_close()
        assert select.select([wire.socket for wire in wires], [], [], 30)[0]
        os.kill(stopped, signal.SIGCONT)
        with wires[0], wires[1]:
            assert wires[0].read_answer().status in (200, 201, 503)
            assert wires[1].read_answer().status in (200, 201)
        with contextlib.closing(node.client()) as reader:
            assert reader.content(f"/{number}") == b"2"
        wait_for_connections(node, 0)


def has_client(node, pid):
    """Return whether a process has a connection to the node's port."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{node.port:04X}") and row[3] == "01"}
    return not sockets.isdisjoint(open_files(pid))


def test_one_busy_connection_stays(start):
    node = start(SOON_BUSY)
    client = connected(node)
    wait_for_connections(node, 1)
    assert stays(lambda: not any(client.get("/nothing").closes for _ in range(100)))
    assert workers(node) == []


def test_a_burst_of_transfers_gets_the_memory_of_all_processes(start):
    """One process admits 132 of them."""
    node = start(NEVER_BUSY)
    client = node.client()
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(client.connect()) for _ in range(200)]
        wait_for_connections(node, len(wires))
        for number, wire in enumerate(wires):
            headers = {**client.authorization(), "Content-Length": str(len(CONTENT))}
            wire.send_request("PUT", f"/v1/files/{number}", headers)
            wire.send(CONTENT[:1000])
        wait_for_gauge(node, "callfs_open_uploads", len(wires))
        assert gauge(node, "callfs_waiting_transfers") == 0


def test_http2_connections_are_spread_from_the_start(start):
    """They never move. The worker for HTTP/3 always runs."""
    node = start(NEVER_BUSY, SHORT_REST, settings={"server": {"enable_quic": True}}, secure=True)
    with contextlib.ExitStack() as stack:
        for version in (1, 1, 1, 2, 2):
            stack.enter_context(contextlib.closing(connected(node, version=version)))
        assert events(node, "worker_started") == []
        assert gauge(node, WORKERS) == 1
        stack.enter_context(contextlib.closing(connected(node, version=2)))
        assert gauge(node, WORKERS) == 2
    wait_for_gauge(node, WORKERS, 1)
    connected(node, version=3).close()


def test_a_trickle_of_connections_keeps_only_one_worker(start):
    node = start(NEVER_BUSY, SHORT_REST, settings=NO_ROOM)
    with node.client().connect(), node.client().connect():
        wait_for_gauge(node, WORKERS, 2)
    eventually(lambda: connected(node).close() or gauge(node, WORKERS) == 1, what="a single worker")


def test_a_worker_stays_for_a_transfer_and_for_work_that_outlives_its_client(start):
    settings = {**NO_ROOM, "server": {"shutdown_timeout": "100ms", "metadata_op_timeout": "60s"}}
    node = start(NEVER_BUSY, "load.REST_SECONDS = 0.2", settings=settings)
    with (
        contextlib.closing(sqlite3.connect(node.database)) as database,
        sent(node.client(), "POST", "/v1/files/f", CONTENT[:-1], length=len(CONTENT)) as upload,
    ):
        wait_for_gauge(node, "callfs_open_uploads", 1)
        wait_for_gauge(node, WORKERS, 1)
        assert stays(lambda: gauge(node, WORKERS) == 1)
        database.execute("BEGIN IMMEDIATE")
        upload.send(CONTENT[-1:])
        eventually(node.blobs, what="the blob")
        upload.reset()
        wait_for_connections(node, 0)
        assert stays(lambda: workers(node), for_seconds=2)
    wait_for_gauge(node, WORKERS, 0)
    assert node.client().content("/f") == CONTENT


def test_a_late_worker_has_the_keys_of_the_main_process(start, tmp_path):
    """It gets the reloaded certificate, not the files of the moment. An SFTP session starts it."""
    host_key = tmp_path / "host_key"
    form = serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    key = ed25519.Ed25519PrivateKey.generate()
    host_key.write_bytes(key.private_bytes(*form))
    settings = merged(sftp_settings(), {"sftp": {"host_key_files": [str(host_key)]}})
    node = start(NEVER_BUSY, settings=settings, secure=True)
    certificate, private_key = self_signed_pair([node.host], 30)
    node.cert_path.write_text(certificate)
    node.key_path.write_text(private_key)
    node.signal(signal.SIGHUP)
    eventually(lambda: events(node, "reloaded"), what="the reload")
    node.key_path.write_text("half written")
    moved = node.key_path.rename(tmp_path / "moved.key")
    node.write_config({"limits": {"download_burst": 77}, "server": {"key_file": str(moved)}})
    node.signal(signal.SIGHUP)
    eventually(lambda: len(events(node, "reloaded")) == 2, what="the reload that keeps the certificate")
    host_key.unlink()
    assert workers(node) == []

    with start_transport(sftp_address(node)) as transport:
        assert transport.get_remote_server_key().asbytes().endswith(key.public_key().public_bytes_raw())
    wait_for_connections(node, 0)
    clients = [connected(node, version=2) for _ in range(3)]
    assert [has_client(node, worker) for worker in workers(node)] == [True]
    for client in clients:
        client.close()


def test_a_late_worker_refuses_another_database(start):
    node = start(settings=NO_ROOM | {"metrics": {"listen_addr": ""}}, start=False)
    node.launch()
    eventually(lambda: events(node, "ready"), what="the start")  # a request would start a worker
    node.database.rename(node.folder / "moved")
    with contextlib.closing(node.client()) as client:
        assert client.get(client.stored("/written")).status == 200
    assert events(node, "workers_unavailable")
    assert "was moved or replaced" in node.log_text()
    assert not node.database.exists()


def test_killed_workers_and_their_fork_server(start):
    """A connection that they never took is served, and they leave nothing to process 1."""
    node = start(ADOPTS, settings=NO_ROOM)
    connected(node).close()
    wait_for_connections(node, 0)
    killed = workers(node)
    for worker in killed:
        os.kill(worker, signal.SIGSTOP)
    with sent(node.client(), "PUT", "/v1/files/f", b"content") as wire:
        wait_for_connections(node, 1)
        for fork_server in main_children(node.pid):
            os.kill(fork_server, signal.SIGKILL)
        assert wire.read_answer().status == 201
    eventually(lambda: not any(Path(f"/proc/{worker}").exists() for worker in killed), what="reaped workers")
    assert len(events(node, "worker_ended")) == len(killed)
    assert workers(node)
    assert node.terminate() == 0


def test_a_worker_that_hangs_at_its_start(start):
    """The main process serves the connection that has waited for it, and can stop."""
    node = start(NEVER_BUSY, "on_demand._HOLD_SECONDS = 0.2", settings=sftp_settings())
    (fork_server,) = main_children(node.pid)
    os.kill(fork_server, signal.SIGSTOP)
    with connect(node) as sftp:
        assert sftp.listdir("/") == []
    assert workers(node) == []
    os.kill(fork_server, signal.SIGCONT)
    assert node.terminate() == 0
    assert events(node, "worker_ended") == events(node, "workers_unavailable") == []


def test_a_stop_serves_the_requests_that_wait_for_a_worker(start):
    node = start(NEVER_BUSY, settings=NO_ROOM | {"metrics": {"listen_addr": ""}}, start=False)
    node.launch()
    eventually(lambda: events(node, "ready"), what="the start")  # a request would start a worker
    (fork_server,) = main_children(node.pid)
    os.kill(fork_server, signal.SIGSTOP)
    with sent(node.client(), "PUT", "/v1/files/f", b"content") as wire:
        eventually(lambda: has_client(node, node.pid), what="the accepted connection")
        node.signal(signal.SIGTERM)
        assert wire.read_answer().status == 201
    os.kill(fork_server, signal.SIGCONT)
    assert node.wait_ended(20) == 0


@pytest.mark.parametrize("has_http3", [False, True])
def test_where_no_process_can_start(start, has_http3):
    """By itself a node then serves everything in one process, and says why; with a number it doesn't start."""
    node = start(NO_PROCESSES, settings={**NO_ROOM, "server": {"enable_quic": has_http3}}, secure=True)
    for version in (1, 2, 3) if has_http3 else (1, 2):
        client = node.client(version=version)
        client.stored(f"/f{version}", b"content")
        client.close()
    assert main_children(node.pid) == []
    (event,) = events(node, "workers_unavailable")
    assert "/nowhere" in event["reason"]
    assert node.terminate() == 0
    if has_http3:
        node.write_config({"server": {"workers": 2}})
        status, said = node.refuses_to_start()
        assert status == 1
        assert "the worker processes can't start: [Errno 2] No such file or directory: '/nowhere'" in said
