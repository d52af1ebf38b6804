"""The secrets of the printed example work only on the server's machine, and for the other nodes."""

import base64
import hmac
import json
import signal
import socket
from contextlib import closing, suppress
from hashlib import sha256

import msgspec
import paramiko
import pytest
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import GCM

from callfs.cluster.interfaces import PeerIdentity
from callfs.cluster.transport.frames import add_length_prefix
from callfs.cluster.transport.handshake import NONCE_BYTES, Dialer, HandshakeRefused
from callfs.config.node_token import node_token
from callfs.config.secret import Secret
from callfs.formats import FORMAT
from callfs.fs.links.tokens import LinkTokens
from tests.support.advice import follows_advice
from tests.support.daemon import WITH_HISTORY, Daemon, callfs, callfs_begun
from tests.support.http import Client
from tests.support.minimal import PRINTED_AUTH, PRINTED_INTERNAL, PRINTED_KEY, PRINTED_LINK_SECRET
from tests.support.namespaces import Network, SpreadRaftCluster
from tests.support.raftcluster import RaftCluster
from tests.support.s3_api import RawS3, s3_address, s3_settings
from tests.support.sftp import Sftp, sftp_address, sftp_settings
from tests.support.waiting import eventually

JSON = {"Content-Type": "application/json"}
WEBSOCKET = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}
STATUS = "/v1/internal/raft/status"


def send(address, key, method, target, body=None, headers=None):
    with closing(Client(address, key)) as client:
        return client.request(method, target, body, headers)


def use_key(node, host, user, key, headers):
    """Return the response of each HTTP protocol to a key. The file ``/bucket/a`` must exist."""
    address = host, node.port
    basic = "Basic " + base64.b64encode(f"{user}:{key}".encode()).decode()
    tus = {"Tus-Resumable": "1.0.0", "Upload-Length": "1", "Upload-Metadata": "path L2I="}
    with Client(address, key).connect() as wire:
        upgrade = WEBSOCKET | headers | {"Authorization": f"Bearer {key}"}
        wire.send_request("GET", "/v1/files/ws/bucket/a?mode=download", upgrade)
        head = wire.read_head()
        websocket = head.status, b"" if head.status == 101 else wire.read_body(head)
    signed = RawS3(node, (user, key)).sign("GET", "/bucket/a") | {"Host": node.settings["s3"]["listen_addr"]}
    answers = {
        "rest": send(address, key, "GET", "/v1/files/bucket/a", None, headers),
        "web ui": send(address, key, "POST", "/v1/session", b"", headers),
        "tus": send(address, key, "POST", "/v1/uploads", b"", tus | headers),
        "webdav": send(address, None, "GET", "/dav/bucket/a", None, {"Authorization": basic} | headers),
        "s3": send((host, s3_address(node)[1]), None, "GET", "/bucket/a", None, signed | headers),
    }
    return {"websocket": websocket} | {name: (each.status, each.body) for name, each in answers.items()}


def assert_accepted(results):
    assert {name: status for name, (status, _) in results.items() if status >= 300} == {}


def assert_refused(results, setting):
    named = {name: (status, setting.encode() in body) for name, (status, body) in results.items()}
    assert named == dict.fromkeys(results, (401, True))


def cookie_of(address, key):
    return {"Cookie": send(address, key, "POST", "/v1/session", b"")["Set-Cookie"].partition(";")[0]}


@pytest.mark.parametrize("trusted", [[], ["127.0.0.1"]], ids=["untrusted", "trusted"])
@pytest.mark.parametrize("workers", [1, 2])
def test_through_a_proxy(start_daemon, trusted, workers):
    server = {"trusted_proxies": trusted, "workers": workers, "basic_over_http": True}
    node = start_daemon(s3_settings({"auth": PRINTED_AUTH, "server": server}))
    node.client().stored("/bucket/a")
    printed_cookie, own_cookie = cookie_of(node.address, PRINTED_KEY), cookie_of(node.address, node.keys["bob"])

    def read(key, headers):
        return send(node.address, key, "GET", "/v1/files/bucket/a", None, headers)

    for proxy in (
        {"X-Forwarded-For": "127.0.0.1"},
        {"Forwarded": "for=192.0.2.1"},
        {"X-Forwarded-Proto": "https"},
        {"X-Real-IP": "192.0.2.1"},
        {"Via": "1.1 proxy"},
    ):
        # The accepted requests fill the caches of the short path.
        assert_accepted(use_key(node, node.host, "api-user-0", PRINTED_KEY, {}))
        assert_refused(use_key(node, node.host, "api-user-0", PRINTED_KEY, proxy), "CALLFS_AUTH__API_KEYS")
        assert_accepted(use_key(node, node.host, "bob", node.keys["bob"], proxy))
        cookies = (printed_cookie, printed_cookie | proxy, own_cookie | proxy)
        assert [read(None, each).status for each in cookies] == [200, 401, 200]
        assert [read(PRINTED_INTERNAL, each).status for each in ({}, proxy)] == [200, 401]


def test_as_the_root_password(start_daemon):
    node = start_daemon({"auth": {"root_user": "app", "root_password": PRINTED_KEY}})
    body = json.dumps({"user": "app", "password": PRINTED_KEY}).encode()
    assert send(node.address, None, "POST", "/v1/login", body, JSON).status == 201
    refusal = send(node.address, None, "POST", "/v1/login", body, JSON | {"X-Forwarded-For": "192.0.2.1"})
    assert (refusal.status, b"CALLFS_ROOT_PASSWORD" in refusal.body) == (401, True)


@pytest.mark.root
def test_from_another_machine(tmp_path):
    with closing(Network(1)) as network:
        host = network.host(1)
        with network.machines[0].entered():
            settings = {"auth": PRINTED_AUTH, "server": {"basic_over_http": True}, **sftp_settings("0.0.0.0")}
            node = Daemon(tmp_path, s3_settings(settings, "0.0.0.0"), wrapper=network.machines[0].wrapper)
            node.write_config({"server": {"listen_addr": f":{node.port}"}})
        address, sftp_port = (host, node.port), sftp_address(node)[1]
        with closing(node):
            with network.machines[0].entered():
                node.start().client().stored("/bucket/a")
                assert_accepted(use_key(node, "127.0.0.1", "api-user-0", PRINTED_KEY, {}))
                Sftp.connect(("127.0.0.1", sftp_port), "api-user-0", PRINTED_KEY).close()
                cookie = cookie_of(node.address, PRINTED_KEY)

            with network.router.entered():
                assert_refused(use_key(node, host, "api-user-0", PRINTED_KEY, {}), "auth.api_keys")
                assert_accepted(use_key(node, host, "bob", node.keys["bob"], {}))
                assert send(address, None, "GET", "/v1/files/bucket/a", None, cookie).status == 401
                for secret, target in (
                    (PRINTED_INTERNAL, "/v1/files/bucket/a"),
                    (PRINTED_INTERNAL, STATUS),
                    (node_token(Secret(PRINTED_INTERNAL), "node-1"), STATUS),
                ):
                    refusal = send(address, secret, "GET", target)
                    assert (refusal.status, b"auth.internal_proxy_secret" in refusal.body) == (401, True)
                for user, secret in (("api-user-0", PRINTED_KEY), ("internal-proxy", PRINTED_INTERNAL)):
                    with pytest.raises((paramiko.SSHException, EOFError)):
                        Sftp.connect((host, sftp_port), user, secret)
                Sftp.connect((host, sftp_port), "bob", node.keys["bob"]).close()

            with network.machines[0].entered():
                node.write_config({"auth": {"internal_proxy_secret": node.internal_secret}})
                node.restart()
            with network.router.entered():
                assert send(address, node.internal_secret, "GET", "/v1/files/bucket/a").status == 200


@pytest.mark.root
@follows_advice("callfs.jobs.health.printed_secrets", "replace each value")
def test_the_nodes_of_a_cluster_keep_working_with_an_alarm(tmp_path):
    def alarms(node):
        findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
        return {each["severity"] for each in findings if each["code"] == "secret_published"}

    with closing(SpreadRaftCluster(tmp_path, {"auth": {"internal_proxy_secret": PRINTED_INTERNAL}}, 2)) as cluster:
        cluster.start()
        first, second = cluster.nodes
        first.client().stored("/a")
        assert second.client().content("/a") == b"content"
        with cluster.network.machines[1].entered():
            assert send(first.address, PRINTED_INTERNAL, "GET", STATUS).status == 200
            assert send(first.address, PRINTED_INTERNAL, "GET", STATUS, None, {"Via": "1.1 proxy"}).status == 401
        with cluster.network.router.entered():
            assert send(first.address, PRINTED_INTERNAL, "GET", STATUS).status == 401
        assert alarms(first) == {"warning"}

        for node in cluster.nodes:
            node.write_config({"auth": {"internal_proxy_secret": first.link_secret[::-1]}})
            node.signal(signal.SIGHUP)
        eventually(lambda: not alarms(first), within_seconds=60, what="the end of the alarm")


def raft_handshake(address, secret):
    """Return the reason for which a Raft port refuses a node that it has never heard of, or ``None``."""
    identity = PeerIdentity("other", "", "disk", FORMAT, address, "")
    dialer = Dialer(identity, "", [secret.encode()], bytes(NONCE_BYTES), lambda _: None)
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), 10) as connection, connection.makefile("rb") as replies:
        message = dialer.hello()
        try:
            while message is not None:
                connection.sendall(add_length_prefix(message))
                message = dialer.received(replies.read(int.from_bytes(replies.read(4))))
        except HandshakeRefused as error:
            return error.reason
    return None


@pytest.mark.root
def test_the_raft_port(tmp_path):
    other = "a-secret-that-is-not-printed"
    settings = {"auth": {"internal_proxy_secret": [PRINTED_INTERNAL, other]}}
    with closing(SpreadRaftCluster(tmp_path, settings, 2)) as cluster:
        cluster.start()
        address = cluster.raft_address(cluster.nodes[0])
        with cluster.network.router.entered():
            assert [raft_handshake(address, each) for each in (PRINTED_INTERNAL, other)] == ["address", None]
        with cluster.network.machines[1].entered():
            assert raft_handshake(address, PRINTED_INTERNAL) is None
        events = [each.get("event") for each in cluster.nodes[0].events()]
        assert "raft_secret_refused" in events


def test_the_raft_port_from_a_loopback_address(tmp_path):
    with closing(RaftCluster(tmp_path, {"auth": {"internal_proxy_secret": PRINTED_INTERNAL}}, 1)) as cluster:
        cluster.start()
        assert raft_handshake(cluster.raft_address(cluster.nodes[0]), PRINTED_INTERNAL) is None


@pytest.mark.root
@pytest.mark.parametrize("is_known", [False, True], ids=["on the member", "on a configured peer"])
def test_a_node_joins_once_it_lists_the_members(tmp_path, is_known):
    def join():
        with machines[1].entered():
            cluster.wait_listening(second)
        if is_known:
            arguments = ["--leader", first.origin, "-c", str(second.config_path)]
        else:
            arguments = ["--leader", f"http://127.0.0.1:{first.port}", "-c", str(first.config_path)]
            arguments += ["--node-id", "node-2", "--raft-addr", peers["node-2"], "--api-endpoint", second.origin]
        with machines[1 if is_known else 0].entered():
            return callfs("cluster", "join", *arguments, fresh=True)

    with closing(SpreadRaftCluster(tmp_path, {"auth": {"internal_proxy_secret": PRINTED_INTERNAL}}, 2)) as cluster:
        (first, second), machines = cluster.nodes, cluster.network.machines
        peers = first.settings["raft"].pop("peers")
        del second.settings["raft"]["peers"]
        known = {"peer_endpoints": {"node-2": second.origin} if is_known else {}}
        first.write_config({"server": {"listen_addr": f":{first.port}"}, "instance_discovery": known})
        second.write_config()
        second.launch()
        first.start()
        refusal = join()
        assert (refusal.returncode, "raft.peers" in refusal.stderr) == (1, True), refusal.stderr

        second.kill()
        second.write_config({"raft": {"peers": peers}})
        second.launch()
        done = join()
        assert done.returncode == 0, done.stderr
        assert second.wait_ready(), second.tail()
        assert second.client().content(first.client().stored("/a")) == b"content"


def test_a_single_node_gets_a_note(start_daemon):
    node = start_daemon({"auth": PRINTED_AUTH})
    done = callfs("doctor", "-c", str(node.config_path))
    (line,) = {each for each in done.stdout.splitlines() if "published example" in each}
    assert (done.returncode, line.startswith("NOTE"), "auth.single_use_link_secret" in line) == (0, True, True)


def test_the_disk_of_a_node_whose_metadata_is_rebuilt(start_daemon):
    def status(headers):
        with suppress(ConnectionRefusedError):
            return send(node.address, PRINTED_INTERNAL, "POST", "/", b"", headers).status

    node = start_daemon({"auth": PRINTED_AUTH})
    node.terminate()
    with callfs_begun("fsck", "--serve-disk", "-c", str(node.config_path)):
        assert eventually(lambda: status({}), what="the listener") == 503
        assert status({"X-Forwarded-For": "192.0.2.1"}) == 401


def test_the_link_secret_does_not_yield_the_cookie_of_a_password(start_daemon):
    node = start_daemon({"auth": PRINTED_AUTH})
    order = json.dumps({"path": node.client().stored("/a"), "expiry_seconds": 600, "password": "a password"})
    token = node.client().request("POST", "/v1/links/generate", order.encode(), JSON).json()["token"]
    random = base64.urlsafe_b64decode(token.partition(".")[0] + "==")
    message = b"the password of a link\0" + random + sha256(random).digest()
    guess = base64.urlsafe_b64encode(hmac.digest(PRINTED_LINK_SECRET.encode(), message, "sha256")).rstrip(b"=")
    cookie = {"Cookie": f"callfs_link={guess.decode()}"}
    assert send(node.address, None, "GET", f"/download/{token}", None, cookie).status == 403


def test_the_link_secret_does_not_decrypt_a_cursor(start_daemon):
    node = start_daemon(WITH_HISTORY | {"auth": PRINTED_AUTH, "server": {"workers": 2}})
    alice, target = node.client(), "/v1/history/?recursive=true&limit=1"
    for path in ("/a", "/b", "/c"):
        assert alice.delete(alice.stored(path)).status == 204
    cursor = alice.request("GET", target).json()["next_cursor"]
    clients = [node.client() for _ in range(4)]  # open connections are spread over the processes
    assert {each.request("GET", f"{target}&cursor={cursor}").status for each in clients} == {200}

    # AES-GCM is a stream cipher, so the key alone reveals the position, even if the tag is not checked.
    key = LinkTokens([PRINTED_LINK_SECRET.encode()]).derived_key(b"history cursors")
    sealed = base64.urlsafe_b64decode(cursor + "==")
    position = Cipher(AES(key), GCM(sealed[:12])).decryptor().update(sealed[12:-16])
    with pytest.raises(msgspec.DecodeError):
        msgspec.msgpack.decode(position, type=list[str])
