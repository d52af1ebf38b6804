"""HTTPS as users and operators meet it."""

import signal
import socket
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from callfs.cli.tls import self_signed_pair
from tests.acceptance.conftest import StartDaemon
from tests.support.cluster import Cluster, metadata_server
from tests.support.daemon import START_SECONDS, Daemon, callfs
from tests.support.http import Client, Wire
from tests.support.http2 import HTTP2Wire
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

CONTENT = bytes(range(256)) * 8000


def serial_number(daemon: Daemon) -> str:
    """Of the certificate that a new client is shown."""
    context = ssl.create_default_context(cafile=str(daemon.cert_path))
    with (
        socket.create_connection(daemon.address, 10) as plain,
        context.wrap_socket(plain, server_hostname=daemon.host) as secure,
    ):
        return str((secure.getpeercert() or {})["serialNumber"])


def test_new_certificate(start_daemon: StartDaemon) -> None:
    """SIGHUP brings a new certificate for new connections; open ones go on, and a bad file changes nothing."""
    daemon = start_daemon(secure=True)
    alice = daemon.client()
    before = serial_number(daemon)
    with alice.connect() as wire:
        wire.send_request("PUT", "/v1/files/f", {**alice.authorization(), "Content-Length": "6"})
        wire.send(b"one")
        certificate, key = self_signed_pair([daemon.host], 20)
        daemon.key_path.write_text("nonsense")
        daemon.signal(signal.SIGHUP)
        eventually(lambda: "reload_failed" in daemon.log_text(), what="a complaint")
        assert "has no usable private key" in daemon.log_text()
        assert serial_number(daemon) == before
        daemon.cert_path.write_text(certificate)
        daemon.key_path.write_text(key)
        daemon.signal(signal.SIGHUP)
        eventually(lambda: serial_number(daemon) != before, what="the new certificate")
        wire.send(b"two")
        assert wire.read_answer("PUT").status == 201
    assert daemon.client().content("/f") == b"onetwo"
    assert daemon.client(version=3).content("/f") == b"onetwo"
    assert any(event.get("event") == "certificate_expires" for event in daemon.events())


def test_wrong_scheme(start_daemon: StartDaemon) -> None:
    """Who speaks plain HTTP to HTTPS, or HTTPS to plain HTTP, is told so, and the log has a line for each."""
    daemon = start_daemon(secure=True)
    with Wire(daemon.address) as wire:
        wire.send_request("GET", "/health")
        answer = wire.read_answer()
        answer.refused(400, "BAD_REQUEST")
        assert "https://" in answer.json()["message"]
        assert wire.ends()
    with Wire((daemon.host, daemon.metrics_port)) as wire:
        hello = ssl.create_default_context()
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = hello.wrap_bio(incoming, outgoing, server_hostname="localhost")
        try:
            client.do_handshake()
        except ssl.SSLWantReadError:
            wire.send(outgoing.read())
        answer = wire.read_answer()
        answer.refused(400, "BAD_REQUEST")
        assert "http://" in answer.json()["message"]
    assert len([event for event in daemon.events() if event.get("event") == "wrong_scheme"]) == 2


def test_websocket(start_daemon: StartDaemon) -> None:
    """Files go over WebSockets with TLS, both ways, on the port where others speak HTTP/2."""
    daemon = start_daemon(secure=True)
    alice = daemon.client()
    with WebSocket(alice, websocket_target("/f", f"mode=upload&size={len(CONTENT)}")) as connection:
        for start in range(0, len(CONTENT), 1 << 16):
            connection.send(CONTENT[start : start + (1 << 16)])
        assert connection.receive().payload == f"ok:{len(CONTENT)}".encode()
        connection.receive_all()
    with WebSocket(alice, websocket_target("/f")) as connection:
        frames, code = connection.receive_all()
    assert (b"".join(received.payload for received in frames), code) == (CONTENT, 1000)
    with HTTP2Wire(daemon.address, ssl.create_default_context(cafile=str(daemon.cert_path))) as wire:
        assert wire.request("GET", "/v1/files/f", alice.authorization(), None).body == CONTENT


def test_unusable_key(start_daemon: StartDaemon) -> None:
    """A key of another certificate ends the start with a message that names both files."""
    daemon = start_daemon(secure=True, start=False)
    daemon.key_path.write_text(self_signed_pair(["localhost"], 1)[1])
    daemon.launch()
    assert daemon.wait_ended() == 1
    for name in (daemon.key_path, daemon.cert_path):
        assert str(name) in daemon.log_text()


def test_commands(start_daemon: StartDaemon) -> None:
    """Commands on the node's own machine know its certificate, whoever signed it and whatever name it is for."""
    daemon = start_daemon(secure=True, start=False)
    for path, content in zip(
        (daemon.cert_path, daemon.key_path), self_signed_pair(["files.example.org"], 30), strict=True
    ):
        path.write_text(content)
    daemon.launch()
    eventually(lambda: "is ready at" in daemon.log_text(), within_seconds=START_SECONDS, what="a ready daemon")
    listed = callfs("node", "list", "-c", str(daemon.config_path))
    assert (listed.returncode, "node-1" in listed.stdout) == (0, True), listed.stderr
    daemon.cert_path.write_text(self_signed_pair(["files.example.org"], 30)[0])
    refused = callfs("node", "list", "-c", str(daemon.config_path))
    assert refused.returncode == 1
    assert "certificate" in refused.stderr


class SecureCluster(Cluster):
    """Nodes that speak TLS, each with a certificate of its own."""

    def _daemon(self, number: int, folder: Path, settings: Mapping[str, Any]) -> Daemon:
        return Daemon(folder, settings, host=f"127.0.0.{number}", secure=True)


@pytest.mark.redis
def test_nodes(tmp_path: Path) -> None:
    """A node gives files of another whose certificate it trusts, and shows the secret to no other."""
    server = metadata_server("redis")
    server.start()
    try:
        cluster = SecureCluster(tmp_path, server, nodes=3)
        trusted = tmp_path / "trusted.pem"
        trusted.write_text("".join(node.cert_path.read_text() for node in cluster.nodes[:2]))
        for node in cluster.nodes:
            node.write_config({"backend": {"internal_proxy_ca_file": str(trusted)}})
        try:
            cluster.start()
            cluster.nodes[0].keep_single_copies()
            first, second, third = cluster.clients()
            first.stored("/first", CONTENT)
            third.stored("/third", CONTENT)
            assert second.content("/first") == CONTENT
            second.get("/third").refused(503, "PEER_UNAVAILABLE")
            assert not [event for event in cluster.nodes[2].access_events() if "internal" in event["route"]]
        finally:
            cluster.close()
    finally:
        server.close()


@pytest.mark.parametrize("version", [1, 2])
def test_stop_with_idle_clients(start_daemon: StartDaemon, version: int) -> None:
    """A client that keeps its connection for later, and doesn't look at it, doesn't hold up the end."""
    daemon = start_daemon({"server": {"shutdown_timeout": "1h", "write_timeout": "1h"}}, secure=True)
    daemon.http_version = version
    client = daemon.client()
    assert client.get("/").status == 200
    assert daemon.terminate() == 0


def test_one_client_for_all(start_daemon: StartDaemon) -> None:
    """A key that is wrong too often gets 429; the right one is let in from the same address."""
    daemon = start_daemon({"limits": {"auth_failures": 3}})
    wrong = Client(daemon.address, "wrong-wrong-wrong-wrong")
    assert [wrong.get("/").status for _ in range(5)] == [401, 401, 401, 429, 429]
    assert daemon.client().get("/").status == 200
    assert [daemon.client(None).get("/").status for _ in range(5)] == [401] * 5
