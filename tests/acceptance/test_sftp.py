"""The SFTP server of a real daemon, through paramiko."""

import io
import json
import os
import signal
import socket
import stat
import struct
import time
from contextlib import ExitStack, closing

import paramiko
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from paramiko import sftp as wire
from paramiko.message import Message

from callfs.client import Client
from callfs.sftp.channels import MAX_CHANNELS
from callfs.sftp.packets import MAX_DATA_BYTES, MAX_PACKET_BYTES, string
from callfs.sftp.requests import MAX_HANDLES
from callfs.sftp.server import MAX_PER_CLIENT
from callfs.sftp.session_memory import MIN_WINDOW_BYTES
from callfs.sftp.sign_in import MAX_ATTEMPTS
from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.support.daemon import Daemon, callfs
from tests.support.sftp import Sftp, connect, sftp_address, sftp_settings, start_transport
from tests.support.ssh_keys import private_text
from tests.support.waiting import eventually

MIB = 1024 * 1024
LARGE = os.urandom(3 * MIB + 5)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sftp")
    settings = {"limits": ROOMY_LIMITS, "log": {"audit_path": str(folder / "audit.log")}, **sftp_settings()}
    with closing(Daemon(folder, settings)) as daemon:
        yield daemon.start()
        assert not [event for event in daemon.events() if event["level"] in ("error", "critical")]
        assert not [secret for secret in daemon.secrets() if secret in daemon.log_text()]


@pytest.fixture
def daemon(shared, request):
    shown_on_failure(request, shared)
    return shared


@pytest.fixture
def sftp(daemon, home):
    with closing(connect(daemon)) as client:
        client.chdir(home)
        yield client


@pytest.fixture
def admin(daemon):
    with Client(daemon.origin, daemon.keys["carol"]) as client:
        yield client


def private_key(kind="ed25519"):
    key, loader = {
        "ed25519": lambda: (ed25519.Ed25519PrivateKey.generate(), paramiko.Ed25519Key),
        "ecdsa": lambda: (ec.generate_private_key(ec.SECP384R1()), paramiko.ECDSAKey),
        "rsa": lambda: (rsa.generate_private_key(65537, 2048), paramiko.RSAKey),
    }[kind]()
    form = serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    return loader.from_private_key(io.StringIO(key.private_bytes(*form).decode()))


def register(admin, key, user="alice", **limits):
    return admin.create_key(user=user, ssh_public_key=f"{key.get_name()} {key.get_base64()}", **limits)


def metric(daemon, name):
    with closing(daemon.client("carol")) as client:
        lines = client.request("GET", "/metrics").body.decode().splitlines()
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(name))


def request_bytes(kind, *fields):
    return string(struct.pack(">BI", kind, 1) + b"".join(fields))


def raw_session(transport):
    channel = transport.open_session()
    channel.settimeout(30)
    channel.invoke_subsystem("sftp")
    channel.sendall(struct.pack(">IBI", 5, wire.CMD_INIT, 3))
    channel.recv(int.from_bytes(channel.recv(4)))
    return channel


def wait_disconnected(transport):
    eventually(lambda: not transport.is_active(), what="a disconnect")


# Signing in.


@pytest.mark.parametrize("kind", ["ed25519", "ecdsa", "rsa"])
def test_a_public_key_signs_in_only_its_user(daemon, admin, kind):
    register(admin, key := private_key(kind))
    with closing(connect(daemon, "alice", key)) as client:
        assert client.normalize(".") == "/"
    for user, offered in (("bob", key), ("alice", private_key()), ("nobody\0\n", key)):
        with pytest.raises(paramiko.AuthenticationException):
            connect(daemon, user, offered)


def test_a_public_key_needs_its_private_key(daemon, admin):
    register(admin, key := private_key())
    key.sign_ssh_data = private_key().sign_ssh_data
    with pytest.raises(paramiko.AuthenticationException):
        connect(daemon, "alice", key)
    eventually(lambda: "the signature is invalid" in daemon.log_text(), what="the log event")


def test_a_signature_with_sha_1_is_refused(daemon, admin):
    from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
    from cryptography.hazmat.primitives.hashes import SHA1

    register(admin, key := private_key("rsa"))
    key.sign_ssh_data = lambda data, _: Message(string("ssh-rsa") + string(key.key.sign(data, PKCS1v15(), SHA1())))
    with pytest.raises(paramiko.AuthenticationException):
        connect(daemon, "alice", key)


def test_the_password_is_an_api_key_of_the_same_user(daemon, admin):
    admin.add_user("dora")
    admin.set_password("dora", "a long password")
    for user, password in (("alice", daemon.keys["bob"]), ("", daemon.keys["bob"]), ("dora", "a long password")):
        with pytest.raises(paramiko.AuthenticationException):
            connect(daemon, user, password)


def test_failures_count_toward_the_limit(start_daemon):
    """Unknown keys count once per connection, and not at all if a later one is right."""
    daemon = start_daemon({"limits": {"auth_failures": 2}, **sftp_settings()})

    def offer_unknown_keys():
        transport = start_transport(sftp_address(daemon))
        for _ in range(3):
            with pytest.raises(paramiko.AuthenticationException):
                transport.auth_publickey("alice", private_key())
        return transport

    with closing(offer_unknown_keys()) as transport:
        transport.auth_password("alice", daemon.keys["alice"])
    offer_unknown_keys().close()
    eventually(lambda: metric(daemon, "callfs_auth_failures_total") == 1, what="the failure")
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        register(admin, forged := private_key())
    forged.sign_ssh_data = private_key().sign_ssh_data
    with pytest.raises(paramiko.AuthenticationException):
        connect(daemon, "alice", forged)
    with closing(start_transport(sftp_address(daemon))) as transport:
        with pytest.raises(paramiko.SSHException):
            transport.auth_password("alice", "wrong")
        wait_disconnected(transport)
    with closing(daemon.client(None)) as client:
        assert client.get("/", headers={"Authorization": "Bearer wrong"}).status == 429
    connect(daemon).close()


def test_attempts_are_limited(daemon):
    with closing(start_transport(sftp_address(daemon))) as transport:
        for _ in range(MAX_ATTEMPTS + 1):
            with pytest.raises(paramiko.SSHException):
                transport.auth_password("alice", "wrong")
        wait_disconnected(transport)


@pytest.mark.parametrize("method", ["public key", "password"])
def test_revocation_ends_sessions(daemon, admin, alice, home, method):
    key = register(admin, credential := private_key()) if method == "public key" else admin.create_key(user="alice")
    alice.stored(f"{home}/old")
    with (
        closing(connect(daemon, "alice", key.key or credential)) as idle,
        closing(connect(daemon, "alice", key.key or credential)) as busy,
    ):
        reader, writer = busy.open(f"{home}/old"), busy.open(f"{home}/new", "w", bufsize=0)
        writer.write(b"content")
        admin.revoke_key(key.id)
        with pytest.raises((paramiko.SSHException, OSError)):
            reader.read()
        wait_disconnected(idle.transport)
    assert alice.names(home) == ["old"]


def test_a_session_ends_if_its_key_passes_to_another_user(start_daemon):
    daemon = start_daemon(sftp_settings())
    with closing(connect(daemon)) as client:
        daemon.write_config({"auth": {"api_key_users": {"alice": daemon.keys["bob"], "bob": daemon.keys["alice"]}}})
        daemon.signal(signal.SIGHUP)
        wait_disconnected(client.transport)


def test_a_limited_key_starts_in_its_directory(daemon, admin, alice, home):
    register(admin, key := private_key(), path=alice.made(f"{home}/drop"), level="append")
    alice.stored(f"{home}/secret")
    with closing(connect(daemon, "alice", key)) as client:
        with client.opened("order", "w") as file:
            file.write(b"content")
            file.utime((0, 1000))
        assert (client.normalize("."), client.stat("order").st_mtime) == (f"{home}/drop", 1000)
        assert (client.normalize("../../../.."), client.listdir("..")) == ("/", ["drop"])
        for refused in (lambda: client.open("order", "a"), lambda: client.open("../secret")):
            with pytest.raises(PermissionError):
                refused()


def test_a_user_starts_in_their_own_home(daemon, admin):
    with closing(connect(daemon, "erin", admin.add_user("erin").key)) as client:
        assert client.normalize(".") == "/home/erin"
    admin.mkdir("/home/bob")
    with closing(connect(daemon, "bob")) as client:
        assert client.normalize(".") == "/"


# The SSH layer.


def test_no_weak_algorithm_is_offered(daemon):
    with (
        socket.create_connection(sftp_address(daemon), timeout=30) as connection,
        connection.makefile("rb") as file,
    ):
        assert file.readline() == b"SSH-2.0-CallFS\r\n"
        message = Message(file.read(int.from_bytes(file.read(4)))[18:])
    exchanges, host_keys, ciphers, _, macs, _, compression = (message.get_list() for _ in range(7))
    assert set(ciphers) == {"aes128-ctr", "aes192-ctr", "aes256-ctr"}
    assert (set(macs), compression) == ({"hmac-sha2-256", "hmac-sha2-512"}, ["none"])
    assert host_keys == ["ssh-ed25519", "ecdsa-sha2-nistp256", "rsa-sha2-512", "rsa-sha2-256"]
    assert "curve25519-sha256" in exchanges
    assert not [name for name in exchanges if "sha1" in name]


def plain_packet(payload):
    padding = 8 - (len(payload) + 5) % 8 + 8
    return string(bytes([padding]) + payload + bytes(padding))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (plain_packet(b"\x05" + string("ssh-userauth")), b"message 5 is unexpected"),
        (plain_packet(b"\x15"), b"message 21 is unexpected"),
        (plain_packet(b"\x1e" + string(bytes(32))), b"message 30 is unexpected"),
        (plain_packet(b"\x14short"), b"malformed"),
    ],
    ids=["sign-in without encryption", "early new keys", "early exchange", "truncated"],
)
def test_bad_input_before_the_key_exchange(daemon, data, reason):
    with (
        socket.create_connection(sftp_address(daemon), timeout=30) as connection,
        connection.makefile("rb") as file,
    ):
        connection.sendall(b"SSH-2.0-test\r\n" + data)
        file.readline()
        file.read(int.from_bytes(file.read(4)))
        assert reason in file.read(int.from_bytes(file.read(4)))


def test_a_large_packet_ends_the_connection(daemon, sftp):
    with closing(start_transport(sftp_address(daemon))) as anonymous:
        for transport, size in ((anonymous, 150_000), (sftp.transport, 500_000)):
            transport.send_ignore(size)
            wait_disconnected(transport)


def test_channels_need_a_sign_in(daemon):
    with closing(start_transport(sftp_address(daemon))) as transport:
        with pytest.raises(paramiko.AuthenticationException):
            transport.auth_password("alice", "wrong")
        with pytest.raises((paramiko.SSHException, EOFError)):
            transport.open_session()


def test_keys_are_renewed_during_transfers(sftp):
    sftp.transport.packetizer.REKEY_BYTES = MIB
    sftp.putfo(io.BytesIO(LARGE), "file")
    sftp.transport.renegotiate_keys()
    sftp.getfo("file", received := io.BytesIO())
    assert received.getvalue() == LARGE


def test_only_sftp_is_offered(sftp, daemon):
    transport = sftp.transport
    for method, *arguments in (("exec_command", "ls"), ("invoke_shell",), ("invoke_subsystem", "netconf")):
        channel = transport.open_session()
        getattr(channel, method)(*arguments)
        assert b"only SFTP" in channel.makefile_stderr().read()
        assert channel.recv_exit_status() == 1
    with pytest.raises(paramiko.ChannelException, match="prohibited"):
        transport.open_channel("direct-tcpip", daemon.address, ("127.0.0.1", 0))
    with pytest.raises(paramiko.SSHException, match="denied"):
        transport.request_port_forward("127.0.0.1", 0)
    with pytest.raises(OSError, match="no symbolic or hard links"):
        sftp.symlink("target", "link")
    with pytest.raises(OSError, match="not supported"):
        sftp.extended("hardlink", "a", "b")
    with pytest.raises(OSError, match="not a symbolic link"):
        sftp.readlink(".")


def test_host_keys_are_kept_and_shared_by_workers(start_daemon, tmp_path):
    daemon = start_daemon({"server": {"workers": 2}, **sftp_settings()})

    def presented():
        transports = [start_transport(sftp_address(daemon)) for _ in range(2)]
        keys = {
            f"{it.get_remote_server_key().get_name()} {it.get_remote_server_key().get_base64()}"
            for it in transports
        }
        for transport in transports:
            transport.close()
        with Client(daemon.origin, daemon.keys["bob"]) as client:
            assert keys == {client.endpoints()["sftp"]["host_keys"][0]}
        return keys

    generated = presented()
    daemon.restart()
    assert presented() == generated
    (tmp_path / "key").write_text(private_text())
    daemon.write_config({"sftp": {"host_key_files": [str(tmp_path / "key")]}})
    daemon.restart()
    assert presented() != generated
    daemon.terminate()
    (tmp_path / "key").write_text(*generated)
    assert "must be a private Ed25519" in daemon.refuses_to_start()[1]
    assert "FINDING SFTP host keys" in callfs("doctor", "-c", str(daemon.config_path)).stdout


def test_a_connection_waits_for_the_startup(start_daemon):
    daemon = start_daemon({"server": {"workers": 2}, **sftp_settings()}, start=False).launch()
    eventually(lambda: "sftp.listen_addr" in daemon.log_text(), what="the listener")
    connect(daemon).close()


def test_a_refused_client_is_told_why(start_daemon):
    daemon = start_daemon(sftp_settings())
    with ExitStack() as stack:
        for _ in range(MAX_PER_CLIENT + 1):
            connection = stack.enter_context(socket.create_connection(sftp_address(daemon), timeout=30))
            file = stack.enter_context(connection.makefile("rb"))
            file.readline()
        assert b"too many connections" in file.read(int.from_bytes(file.read(4)))


# Bounds.


def test_handles_channels_and_connections_are_limited(start_daemon):
    daemon = start_daemon(sftp_settings())
    clients = [connect(daemon) for _ in range(MAX_PER_CLIENT)]
    with pytest.raises(paramiko.SSHException):
        connect(daemon)
    refused = clients[0].transport.open_session()
    refused.invoke_subsystem("sftp")
    assert f"already has {MAX_PER_CLIENT} SFTP sessions".encode() in refused.makefile_stderr().read()
    for client in clients:
        client.close()
    eventually(lambda: not metric(daemon, "callfs_sftp_sessions"), what="the end of the sessions")
    with closing(connect(daemon)) as client:
        channels = [client.transport.open_session() for _ in range(MAX_CHANNELS - 1)]
        with pytest.raises(paramiko.ChannelException, match="shortage"):
            client.transport.open_session()
        files = [client.open(f"/{number}", "w") for number in range(MAX_HANDLES)]
        with pytest.raises(OSError, match=f"can have {MAX_HANDLES} open"):
            client.listdir("/")
        client.close_file(files[0])
        assert len(client.listdir("/")) == MAX_HANDLES
        assert not any(channel.closed for channel in channels)


@pytest.mark.parametrize(
    "data",
    [
        (MAX_PACKET_BYTES + 1).to_bytes(4),
        request_bytes(wire.CMD_WRITE, string("0"), bytes(8), b"\xff" * 4),
        bytes(4),
    ],
    ids=["large", "truncated", "empty"],
)
def test_a_malformed_request_ends_its_session(sftp, alice, home, data):
    channel = raw_session(sftp.transport)
    opening = request_bytes(wire.CMD_OPEN, string(f"{home}/file"), (0x1A).to_bytes(4), bytes(4))
    channel.sendall(opening + data + request_bytes(wire.CMD_CLOSE, string("0")))
    assert b"Invalid SFTP packet" in channel.makefile_stderr().read()
    assert (channel.recv_exit_status(), sftp.listdir()) == (1, [])


def test_a_client_that_does_not_read_is_slowed_down(start_daemon):
    """The server neither buffers the replies nor accepts further requests."""
    daemon = start_daemon(sftp_settings())
    with closing(connect(daemon)) as client:
        client.write_file("/file", LARGE)
        before, channel = daemon.resident_bytes(), raw_session(client.transport)
        channel.sendall(request_bytes(wire.CMD_OPEN, string("/file"), (1).to_bytes(4), bytes(4)))
        reads = 1000 * request_bytes(wire.CMD_READ, string("0"), bytes(8), MAX_DATA_BYTES.to_bytes(4))
        sent = 0
        while channel.send_ready():
            sent += channel.send(reads[sent % len(reads) :])
            client.stat("/")  # a round trip, in which the server would open the window
            assert sent <= MIN_WINDOW_BYTES
        assert daemon.resident_bytes() < before + 20 * MIB


# Files.


def test_names_and_listings(sftp, alice, home):
    names = ["a b", "é", "e\u0301", "%41#?*", "x" * 255, *map(str, range(230))]
    for name in names:
        alice.stored(f"{home}/{name}", b"12345")
    sftp.mkdir("directory")
    listed = {entry.filename: entry for entry in sftp.listdir_attr()}
    assert sorted(sftp.listdir()) == sorted([*names, "directory"])
    assert listed["a b"].longname.split()[:5] == ["-rw-r--r--", "1", "alice", "alice", "5"]
    assert listed["a b"].longname.split()[7] == time.strftime("%H:%M", time.gmtime(listed["a b"].st_mtime))
    assert stat.S_ISDIR(listed["directory"].st_mode)
    for name, problem in ((b"\xff", "UTF-8"), ("a\nb", "forbidden character"), ("x" * 256, "255 bytes")):
        with pytest.raises(OSError, match=problem):
            sftp.open(name, "w")
    with pytest.raises(OSError, match="already exists"):
        sftp.mkdir("directory")
    with pytest.raises(FileNotFoundError):
        sftp.stat("missing")


def test_attributes(sftp, alice, home):
    sftp.write_file("file", b"content")
    sftp.chmod("file", 0o600)
    sftp.utime("file", (1, 2**32 - 1))
    sftp.chown("file", 2**32 - 1, 1000)
    found = sftp.stat("file")
    assert (found.st_mode, found.st_mtime) == (0o100600, 2**32 - 1)
    with pytest.raises(PermissionError, match="callfs chown"):
        sftp.chown("file", 0, 0)
    sftp.truncate("file", 4)
    assert alice.content(f"{home}/file") == b"cont"
    sftp.mkdir("directory", 0o700)
    assert sftp.stat("directory").st_mode == 0o40755
    sftp.chmod("directory", 0o700)
    assert sftp.stat("directory").st_mode == 0o40700


def test_open_files_count_against_quotas(sftp, daemon, admin, home):
    admin.set_policy(home, quota={"bytes": 4 * MIB})
    sftp.write_file("file", LARGE)
    block_bytes, _, blocks, free = struct.unpack(">4Q", sftp.extended("statvfs", home).get_bytes(32))
    assert (blocks * block_bytes, free) == (4 * MIB, (4 * MIB - len(LARGE)) // block_bytes)
    with pytest.raises(OSError, match="quota"):
        sftp.open("file", "r+", bufsize=0).truncate(5 * MIB)
    streamed = sftp.open("file", "r+", bufsize=0)
    streamed.write(LARGE)
    streamed.seek(0)
    with pytest.raises(OSError, match="quota"):
        streamed.read(1)
    staged = sftp.open("file", "r+", bufsize=0)
    staged.seek(1)
    with pytest.raises(OSError, match="quota"):
        staged.write(LARGE[: 2 * MIB])
    with closing(connect(daemon)) as other:
        unfinished = other.open(f"{home}/unfinished", "w", bufsize=0)
        unfinished.write(LARGE[: MIB // 2])
        with pytest.raises(OSError, match="quota"):
            sftp.open("second", "w", bufsize=0).write(LARGE[: MIB // 2])
    assert sftp.read_file("file") == LARGE


def test_a_dropped_connection_leaves_the_last_published_content(sftp, daemon, alice, home):
    synced, new = sftp.open("synced", "w", bufsize=0), sftp.open("new", "w", bufsize=0)
    synced.write(b"first")
    sftp.fsync(synced)
    for file in (synced, new):
        file.write(LARGE)
    sftp.close()
    eventually(lambda: not metric(daemon, "callfs_sftp_sessions"), what="the end of the session")
    eventually(lambda: not list((daemon.root / "staging").iterdir()), what="the removal of the staged blob")
    assert (alice.names(home), alice.content(f"{home}/synced")) == (["synced"], b"first")


def test_a_close_that_has_arrived_survives_the_disconnect(sftp, alice, home):
    channel = raw_session(sftp.transport)
    for number in range(30):
        handle = string(str(number))
        channel.sendall(
            request_bytes(wire.CMD_OPEN, string(f"{home}/{number}"), (0x1A).to_bytes(4), bytes(4))
            + request_bytes(wire.CMD_WRITE, handle, bytes(8), string("content"))
            + request_bytes(wire.CMD_CLOSE, handle)
        )
    sftp.transport.sock.shutdown(socket.SHUT_WR)
    eventually(lambda: len(alice.names(home)) == 30, what="the files")


def test_a_close_that_is_handled_late_spares_a_later_upload(sftp, daemon, alice, home):
    channel = raw_session(sftp.transport)
    channel.sendall(request_bytes(wire.CMD_OPEN, string(f"{home}/f"), (0x1A).to_bytes(4), bytes(4)))
    channel.recv(int.from_bytes(channel.recv(4)))
    sftp.write_file("large", LARGE)
    # The session stalls until the client reads these replies, which exceed its window.
    stall = request_bytes(wire.CMD_OPEN, string(f"{home}/large"), (1).to_bytes(4), bytes(4))
    stall += 40 * request_bytes(wire.CMD_READ, string("1"), bytes(8), MAX_DATA_BYTES.to_bytes(4))
    write = request_bytes(wire.CMD_WRITE, string("0"), bytes(8), string("stale"))
    channel.sendall(stall + write + request_bytes(wire.CMD_CLOSE, string("0")))
    sftp.stat("large")  # a round trip, after which the server has received those requests
    with closing(connect(daemon)) as second:
        second.write_file(f"{home}/f", b"later")
    sftp.close()
    eventually(lambda: not metric(daemon, "callfs_sftp_sessions"), what="the end of the sessions")
    assert (alice.names(home), alice.content(f"{home}/f")) == (["f", "large"], b"later")


def test_closed_and_synced_files_survive_a_crash(start_daemon):
    daemon = start_daemon(sftp_settings())
    with closing(connect(daemon)) as client:
        client.write_file("/closed", LARGE)
        synced, unfinished = client.open("/synced", "w", bufsize=0), client.open("/closed", "w", bufsize=0)
        synced.write(b"first")
        client.fsync(synced)
        for file in (synced, unfinished):
            file.write(LARGE[::-1])
        daemon.kill()
    with closing(connect(daemon.start())) as client:
        assert (client.read_file("/closed"), client.read_file("/synced")) == (LARGE, b"first")
        with pytest.raises(OSError, match="instead of resuming"):
            client.write_file("/closed", b"rest", "ab")
    assert not list((daemon.root / "staging").iterdir())


def test_shutdown_waits_for_open_files(start_daemon):
    daemon = start_daemon({"server": {"workers": 2}, **sftp_settings()})
    with closing(connect(daemon)) as idle, closing(connect(daemon)) as busy:
        with busy.opened("/file", "w") as file:
            file.write(b"before")
            daemon.signal(signal.SIGTERM)
            wait_disconnected(idle.transport)
            file.write(b" and after")
        assert daemon.wait_ended() == 0
    assert "stop_cut" not in daemon.log_text()
    with closing(connect(daemon.start())) as client:
        assert client.read_file("/file") == b"before and after"


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.full_if(workers=1)
def test_shutdown_leaves_time_to_keep_files_that_stay_open(start_daemon, caplog, workers):
    caplog.set_level("INFO", "paramiko")
    daemon = start_daemon({"server": {"workers": workers, "shutdown_timeout": "12s"}, **sftp_settings()})
    with closing(connect(daemon)) as client:
        streamed, staged = client.open("/streamed", "w", bufsize=0), client.open("/staged", "w", bufsize=0)
        streamed.write(LARGE)
        staged.seek(1)
        staged.write(LARGE)
        daemon.signal(signal.SIGTERM)
        assert daemon.wait_ended() == 0
        # At the deadline, a connection is aborted without a reason. A thread of paramiko logs it.
        eventually(lambda: "the server is stopping" in caplog.text)
    daemon.start()
    with Client(daemon.origin, daemon.keys["alice"]) as owner, closing(connect(daemon)) as client:
        for path, content in (("/streamed.unfinished", LARGE), ("/staged.unfinished", b"\0" + LARGE)):
            owner.restore(path)
            assert client.read_file(path) == content


def test_changes_reach_the_audit_log_and_the_feed(daemon, admin, home):
    key, cursor = admin.create_key(user="alice", path=home), admin.changes().cursor
    with closing(Sftp.connect(sftp_address(daemon), "alice", key.key)) as client:
        client.mkdir("d")
        client.write_file("d/a", b"content")
        client.read_file("d/a")
        client.listdir("d")
        client.posix_rename("d/a", "d/b")
        client.chmod("d/b", 0o600)
        client.remove("d/b")
        client.rmdir("d")
        with pytest.raises(PermissionError):
            client.open("/outside", "w")
        unfinished = client.open("unfinished", "w")

    def audited():
        lines = [json.loads(line) for line in (daemon.folder / "audit.log").read_text().splitlines()]
        own = [line for line in lines if line.get("key_id") == key.id and line["route"] == "sftp"]
        return [(line["method"], line["path"].removeprefix(home), line["status"]) for line in own]

    eventually(lambda: ("WRITE", "/unfinished", 499) in audited(), what=f"the event for {unfinished}")
    assert audited()[:-1] == [
        ("MKDIR", "/d", 200),
        ("WRITE", "/d/a", 200),
        ("RENAME", "/d/a", 200),
        ("SETSTAT", "/d/b", 200),
        ("REMOVE", "/d/b", 200),
        ("RMDIR", "/d", 200),
        ("WRITE", "/outside", 403),
    ]
    assert len(admin.changes(cursor=cursor).changes) == 6
    assert metric(daemon, 'callfs_sftp_operations_total{method="READ",status_code="200"}')
