"""Clients with few or old algorithms, and the end of a connection."""

import os
import socket
import struct
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from paramiko.message import Message
from twisted.conch.ssh.common import MP

from callfs.client import Client
from callfs.sftp.packets import string
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.acceptance.test_sftp import plain_packet
from tests.support.daemon import Daemon
from tests.support.npm import node_modules
from tests.support.sftp import openssh_options, sftp_address, sftp_settings
from tests.support.waiting import eventually

SETTING = "sftp.legacy_algorithms"
CONTENT = os.urandom(100_000)
GROUP_EXCHANGE = "diffie-hellman-group-exchange-sha256"
DISCONNECT, INIT, GROUP, GROUP_INIT, GROUP_REPLY, GROUP_REQUEST = 1, 30, 31, 32, 33, 34

JSCH = Path("/usr/share/java/jsch.jar")
JSCH_PROGRAM = """
import com.jcraft.jsch.*;

class Upload {
    public static void main(String[] arguments) throws Exception {
        JSch client = new JSch();
        client.setKnownHosts("known_hosts");
        client.addIdentity(arguments[1]);
        Session session = client.getSession("alice", "127.0.0.1", Integer.parseInt(arguments[0]));
        session.connect();
        ChannelSftp channel = (ChannelSftp) session.openChannel("sftp");
        channel.connect();
        channel.put("file", arguments[2]);
        session.disconnect();
    }
}
"""
SSH2_PROGRAM = """
const [port, identity, target] = process.argv.slice(1);
const client = new (require("ssh2").Client)();
client.on("ready", () => client.sftp((_, sftp) => sftp.fastPut("file", target, () => client.end())));
client.connect({host: "127.0.0.1", port, username: "alice", privateKey: require("fs").readFileSync(identity)});
"""


def serving(folder, **sftp):
    with closing(Daemon(folder, {"limits": ROOMY_LIMITS, "sftp": sftp_settings()["sftp"] | sftp})) as daemon:
        yield daemon.start()
        assert not [event for event in daemon.events() if event["level"] in ("error", "critical")]


@pytest.fixture(scope="module")
def default(tmp_path_factory):
    yield from serving(tmp_path_factory.mktemp("default"))


@pytest.fixture(scope="module")
def legacy(tmp_path_factory):
    yield from serving(tmp_path_factory.mktemp("legacy"), legacy_algorithms=True)


def logged(daemon, name):
    return [event for event in daemon.events() if event.get("event") == name]


# Real clients.


@pytest.fixture(scope="module")
def identities(tmp_path_factory, default, legacy):
    """The directory of the keys that Alice has on both servers. Each file is named after its type."""
    folder = tmp_path_factory.mktemp("identities")
    for kind, bits in (("rsa", "2048"), ("ecdsa", "256")):
        subprocess.run(
            ["ssh-keygen", "-q", "-t", kind, "-b", bits, "-m", "PEM", "-N", "", "-f", folder / kind], check=True
        )
        for daemon in (default, legacy):
            with Client(daemon.origin, daemon.keys["alice"]) as client:
                client.create_key(ssh_public_key=(folder / f"{kind}.pub").read_text())
    return folder


@pytest.fixture
def uploads(identities, tmp_path):
    """A function that runs a client's command line, and returns whether it has uploaded a file."""
    (tmp_path / "file").write_bytes(CONTENT)
    (tmp_path / ".ssh").symlink_to(".")

    def run(daemon, command, key="rsa", **variables):
        identity = identities / key
        options, target = openssh_options(daemon, tmp_path, identity), f"/{tmp_path.name}"
        to = SimpleNamespace(port=str(sftp_address(daemon)[1]), options=options, identity=identity, target=target)
        environment = os.environ | {"HOME": str(tmp_path)} | variables
        if subprocess.run(command(to), cwd=tmp_path, env=environment, timeout=60).returncode:
            return False
        with closing(daemon.client("alice")) as client:
            assert client.content(target) == CONTENT
        return True

    return run


def scp(option):
    return lambda to: [
        "scp",
        *to.options,
        f"-o{option}",
        "-oRekeyLimit=64K",
        "file",
        f"alice@127.0.0.1:{to.target}",
    ]


@pytest.mark.tools
@pytest.mark.parametrize("method", ["group14-sha256", "group16-sha512", "group-exchange-sha256"])
def test_diffie_hellman_with_sha_2(default, uploads, method):
    assert uploads(default, scp(f"KexAlgorithms=diffie-hellman-{method}"))


@pytest.mark.tools
@pytest.mark.parametrize(
    "option",
    [
        "KexAlgorithms=diffie-hellman-group1-sha1",
        "KexAlgorithms=diffie-hellman-group14-sha1",
        "KexAlgorithms=diffie-hellman-group-exchange-sha1",
        "HostKeyAlgorithms=ssh-rsa",
        "Ciphers=aes128-cbc",
        "MACs=hmac-sha1",
    ],
)
def test_an_old_algorithm_needs_the_setting(default, legacy, uploads, option):
    def reasons():
        return [
            each["reason"]
            for each in logged(default, "sftp_offer_refused")
            if option.split("=")[1] in each["offer"]
        ]

    assert not uploads(default, scp(option))
    eventually(reasons, what="the log event")
    assert SETTING in reasons()[0]
    assert uploads(legacy, scp(option))


def check_rsa_needs_the_setting(default, legacy, uploads, command):
    def key_refusals():
        """The server logs them when the connection ends, after the failure of the password that curl also tries."""
        return [each["reason"] for each in logged(default, "sign_in_failed") if "is registered" in each["reason"]]

    before = len(key_refusals())
    assert not uploads(default, command)
    eventually(lambda: key_refusals()[before:], what="the log event")
    (reason,) = key_refusals()[before:]
    assert SETTING in reason
    assert uploads(legacy, command)
    assert uploads(default, command, key="ecdsa")


@pytest.mark.tools
def test_curl_with_an_rsa_key(default, legacy, uploads):
    def curl(to):
        return [
            "curl",
            "-sS",
            "-u",
            "alice:",
            "--key",
            to.identity,
            "-T",
            "file",
            f"sftp://127.0.0.1:{to.port}{to.target}",
        ]

    if "libssh2/1.10." in subprocess.check_output(["curl", "--version"], text=True):
        check_rsa_needs_the_setting(default, legacy, uploads, curl)
    else:  # later versions sign with SHA-2
        assert uploads(default, curl)


@pytest.mark.tools
@pytest.mark.full
def test_jsch_with_an_rsa_key(default, legacy, uploads, tmp_path):
    assert JSCH.exists(), "JSch is missing: install it with 'apt-get install default-jdk-headless libjsch-java'"
    (tmp_path / "Upload.java").write_text(JSCH_PROGRAM)
    check_rsa_needs_the_setting(
        default, legacy, uploads, lambda to: ["java", "-cp", JSCH, "Upload.java", to.port, to.identity, to.target]
    )


@pytest.mark.tools
def test_ssh2_exits_normally_after_its_upload(default, uploads):
    modules = str(node_modules("2.0.0", "ssh2"))
    assert uploads(
        default, lambda to: ["node", "-e", SSH2_PROGRAM, to.port, to.identity, to.target], NODE_PATH=modules
    )


# Single messages.


class Peer:
    """A connection that has not exchanged keys."""

    def __init__(self, connection, file):
        self.connection, self.file = connection, file

    def send(self, number, payload):
        self.connection.sendall(plain_packet(bytes([number]) + payload))

    def receive(self):
        packet = self.file.read(int.from_bytes(self.file.read(4)))
        return packet[1], Message(packet[2:])

    def ask(self, number, payload):
        self.send(number, payload)
        return self.receive()


@contextmanager
def offering(daemon, method, software=b"test", guesses=False, source="127.0.0.2"):
    with (
        socket.create_connection(sftp_address(daemon), 30, (source, 0)) as connection,
        connection.makefile("rb") as file,
    ):
        peer = Peer(connection, file)
        connection.sendall(b"SSH-2.0-" + software + b"\r\n")
        file.readline()
        peer.offer = peer.receive()[1].asbytes()
        lists = method, "ssh-ed25519", *2 * ["aes128-ctr"], *2 * ["hmac-sha2-256"], "none", "none", "", ""
        peer.send(20, bytes(16) + b"".join(map(string, lists)) + bytes([guesses]) + bytes(4))
        yield peer


def test_a_disconnect_is_not_answered_with_a_reset(default):
    with offering(default, GROUP_EXCHANGE) as peer:
        peer.send(DISCONNECT, (11).to_bytes(4) + 2 * string(""))
        assert peer.file.read() == b""


def test_no_algorithm_is_open_to_terrapin(legacy):
    with offering(legacy, GROUP_EXCHANGE) as peer:
        assert b"aes128-cbc" in peer.offer
        assert not [name for name in (b"-etm@", b"chacha20") if name in peer.offer]


def test_refused_offers_are_logged_as_short_text_and_not_too_often(default):
    def events(address):
        return [each for each in logged(default, "sftp_offer_refused") if each["client_address"] == address]

    for source in 30 * ["127.0.0.3"] + ["127.0.0.4"]:
        with offering(default, b"{x}\n\x1b\xff" + 3000 * b"a", b"{scanner}\x1b\xff", source=source) as peer:
            assert b"no key exchange in common" in peer.receive()[1].asbytes()
    eventually(lambda: events("127.0.0.4"), what="the last event")
    first, *others = events("127.0.0.3")
    assert len(others) < 15
    assert (first["client"], first["offer"][:21]) == ("SSH-2.0-{scanner}??", "key exchange: {x}???a")
    assert len(first["offer"]) < 1000
    assert SETTING not in first["reason"]


@pytest.mark.parametrize(
    ("server", "sizes", "bits"),
    [
        ("default", (1024, 1024, 8192), 2048),
        ("default", (2048, 3000, 8192), 3072),
        ("default", (2048, 8192, 8192), 4096),
        ("default", (2048,), 2048),
        ("default", (1024, 1024, 1024), None),
        ("legacy", (1024, 1024, 1024), 1024),
        ("legacy", (1024, 1024, 2048), 2048),
        ("legacy", (8192, 8192, 8192), None),
    ],
)
def test_the_size_of_an_exchanged_group(request, server, sizes, bits):
    with offering(request.getfixturevalue(server), GROUP_EXCHANGE) as peer:
        number, reply = peer.ask(GROUP_REQUEST if len(sizes) == 3 else INIT, struct.pack(f">{len(sizes)}I", *sizes))
        if bits is None:
            assert number == DISCONNECT
        else:
            assert (number, reply.get_mpint().bit_length()) == (GROUP, bits)
            assert peer.ask(GROUP_INIT, MP(2**1000))[0] == GROUP_REPLY


def test_a_wrongly_guessed_message_is_ignored(default):
    with offering(default, f"unknown,{GROUP_EXCHANGE}", guesses=True) as peer:
        peer.send(INIT, string("a guess"))
        assert peer.ask(INIT, (2048).to_bytes(4))[0] == GROUP


def test_bad_exchanges_end_the_connection(default, legacy):
    request = struct.pack(">3I", 2048, 2048, 2048)
    with offering(legacy, "diffie-hellman-group1-sha1") as peer:
        assert peer.ask(INIT, MP(1))[0] == DISCONNECT
    for value in (lambda _: 0, lambda _: 1, lambda prime: prime - 1, lambda prime: prime + 4):
        with offering(default, GROUP_EXCHANGE) as peer:
            prime = peer.ask(GROUP_REQUEST, request)[1].get_mpint()
            assert peer.ask(GROUP_INIT, MP(value(prime)))[0] == DISCONNECT
    for method, messages in (
        (GROUP_EXCHANGE, [(GROUP_INIT, MP(4))]),
        (GROUP_EXCHANGE, 2 * [(GROUP_REQUEST, request)]),
        ("diffie-hellman-group14-sha256", [(GROUP_REQUEST, request)]),
        ("curve25519-sha256", [(GROUP_REQUEST, request)]),
    ):
        with offering(default, method) as peer:
            replies = [peer.ask(*message) for message in messages]
            assert b"is unexpected" in replies[-1][1].asbytes()
