"""``callfs cluster init``, ``join`` with a token, ``token`` and ``renew``, with real daemons on loopback."""

import errno
import fcntl
import os
import re
import shutil
import signal
import sqlite3
import ssl
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from json import dumps
from pathlib import Path
from threading import Thread

import pytest
import yaml
from click.testing import CliRunner

from callfs.cli import main
from callfs.cli.cluster import node_files
from callfs.cli.cluster.enrollment import KnownNodes
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.node_files import read_certificate
from callfs.cli.cluster.startup import Daemon
from callfs.cli.connect import administrator_client
from callfs.cli.running_daemon import reload_daemon
from callfs.cluster.join_token import JoinToken
from callfs.config.loader import load
from callfs.config.schema import VALUE_TYPES
from callfs.config.shared import SHARED_KEYS
from tests.support.disk_calls import DiskCalls
from tests.support.forking import begin, child_environment
from tests.support.minimal import PRINTED_INTERNAL
from tests.support.ports import free_port
from tests.support.waiting import eventually

SHARED = {
    "auth": {"api_key_users": {"admin": ["a" * 16, "1e" + "1" * 16], "no": "b" * 16}, "api_keys": ["c" * 16]},
    "limits": {"max_link_expiry": "90m", "download_rate": 0.5},
    "webhooks": {"allowed_networks": ["127.0.0.0/8"]},
    "backend": {"inline_max_size": "4KiB"},
    "s3": {"region": "eu-west-1", "managers_may_lock": True, "default_cors_origins": []},
}
NOBODY = 65534


def callfs(*arguments, **options):
    result = CliRunner().invoke(main, list(map(str, arguments)), **options)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


def files_in(directory):
    return {
        path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and "sqlite3-" not in path.name
    }


class Node:
    """A directory for a node, with its own ports."""

    def __init__(self, directory):
        self.directory = directory
        self.file = directory / "config.yaml"
        self.url = f"https://127.0.0.1:{free_port()}"
        self.options = ["--directory", directory, "--address", self.url[8:], "--raft-port", free_port()]
        self.log = directory.with_suffix(".log")

    @property
    def config(self):
        return load(self.file, {}, self.directory).config

    def token(self):
        return callfs("cluster", "token", "-c", self.file, "--token-file", "-").stdout.strip()

    def configure(self, url, token, *options):
        return callfs(
            "cluster", "join", url, *self.options, "--no-start", *options, env={"CALLFS_JOIN_TOKEN": token}
        )

    @contextmanager
    def running(self, *arguments, until="is ready. The cluster", fresh=False, **variables):
        command = [sys.executable, "-m", "callfs", *map(str, arguments)]
        environment = child_environment({"CALLFS_SERVER__WORKERS": "1", **variables})
        with self.log.open("wb") as log:
            process = begin(command, stdout=log.fileno(), stderr=log.fileno(), environment=environment, fresh=fresh)
        try:
            eventually(lambda: until in self.log.read_text() or process.poll() is not None, within_seconds=60)
            assert until in self.log.read_text()
            yield process
        finally:
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
            process.wait(60)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """The first node of a cluster, which had a single-node configuration with some settings."""
    node = Node(tmp_path_factory.mktemp("cluster") / "first")
    callfs("config", "init", "--directory", node.directory)
    settings = yaml.safe_load(node.file.read_text())
    for section, values in SHARED.items():
        settings.setdefault(section, {}).update(values)
    node.file.write_text(dumps(settings))
    with node.running("cluster", "init", *node.options, "--node-id", "first", CALLFS_SERVER__WORKERS="2"):
        yield node


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path / "node")


@pytest.fixture(scope="module")
def empty_node(tmp_path_factory):
    """The directory of a single node that has run, but has never stored anything."""
    node = Node(tmp_path_factory.mktemp("empty") / "node")
    callfs("config", "init", "--directory", node.directory)
    variables = {"CALLFS_SERVER__LISTEN_ADDR": node.url[8:], "CALLFS_METRICS__LISTEN_ADDR": ""}
    with node.running("server", "-c", node.file, until='"event":"ready"', **variables):
        result = callfs("cluster", "init", *node.options, "--no-start")
        assert (result.exit_code, "in use by another CallFS process" in result.stderr) == (1, True)
    return node.directory


def test_a_new_node_gets_the_shared_settings(member, node):
    result = callfs(
        "cluster", "join", member.url, *node.options, "--no-start", "--token-file", "-", input=member.token()
    )
    assert result.exit_code == 0, result.output
    ours, theirs = dict(node.config.items()), dict(member.config.items())
    assert [key for key in SHARED_KEYS if ours[key] != theirs[key]] == []
    assert ours["auth.key_secret"]
    assert (ours["s3.region"], ours["s3.managers_may_lock"]) == ("eu-west-1", True)
    assert load(node.file, {"CALLFS_BUCKETS": "uploads"}, node.directory).config.s3.default_cors_origins == ()
    assert {key for key in VALUE_TYPES if key.startswith("auth.")} - set(SHARED_KEYS) == {
        "auth.root_user",
        "auth.root_password",
    }


def test_files_are_private_and_durable(node, tmp_path):
    previous = os.umask(0)
    try:
        with DiskCalls(tmp_path) as calls:
            result = callfs("cluster", "init", *node.options, "--no-start", "--token-file", tmp_path / "token")
    finally:
        os.umask(previous)
    assert result.exit_code == 0, result.output
    assert "callfs1." not in result.output
    files = [path for path in (tmp_path / "token", *node.directory.iterdir()) if path.is_file()]
    assert [path.stat().st_mode & 0o777 for path in files] == [0o600] * 6
    synced = {call.path.replace(".pending", "") for call in calls.of("fsync")}
    assert {f"{path.relative_to(tmp_path)}.new" for path in files} <= synced
    assert [call for call in calls.lost_names() if call.kind == "rename"] == []


def test_the_configuration_is_replaced_durably(node):
    with DiskCalls(node.directory) as calls:
        callfs("cluster", "init", *node.options, "--no-start")
    assert [call for call in calls.lost_names() if call.kind == "rename"] == []


def test_new_directories_are_durable(node, tmp_path):
    (tmp_path / "disk").mkdir()
    with DiskCalls(tmp_path) as calls:
        callfs("cluster", "init", *node.options, "--no-start", "--data", tmp_path / "disk" / "a" / "data")
    assert node.config.raft.data_dir == tmp_path / "disk/a/data/raft"
    assert {".", "disk", "disk/a"} <= {call.path for call in calls.of("fsync")}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda token, _: replace(token, signature="0" * 32).reveal(), "not valid for this cluster"),
        (lambda token, _: replace(token, expires_at=token.expires_at + 1).reveal(), "not valid for this cluster"),
        (lambda token, secret: JoinToken.create(secret, 86400, token.ca_fingerprint).reveal(), "expired at 1970"),
        (lambda token, _: token.reveal()[:-1], "malformed or incomplete"),
        (lambda token, _: replace(token, ca_fingerprint="0" * 64).reveal(), "the token was not sent"),
    ],
    ids=["signature", "extended", "expired", "truncated", "other-cluster"],
)
def test_bad_tokens(member, node, change, message):
    token = change(JoinToken.parse(member.token()), member.config.auth.internal_proxy_secret[0].reveal())
    result = node.configure(member.url, token)
    assert (result.exit_code, message in result.stderr) == (1, True), result.output
    assert token not in result.output + member.log.read_text()
    assert not node.directory.exists()


def test_a_server_with_another_certificate_gets_no_token(member, node, tmp_path):
    """A copy of the public CA certificate does not make a server a member."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.command)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(dumps({"certificate": member.config.raft.tls_ca_file.read_text()}).encode())

        def do_POST(self):
            requests.append(self.command)

    callfs("tls", "self-signed", "--directory", tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    with HTTPServer(("127.0.0.1", 0), Handler) as server, ExitStack() as stack:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        result = node.configure(f"https://127.0.0.1:{server.server_port}", member.token())
    assert (result.exit_code, requests) == (1, ["GET"])
    assert "certificate verify failed" in result.stderr


def test_tokens_require_https(member):
    result = callfs("config", "validate", "-c", member.file, env={"CALLFS_SERVER__PROTOCOL": "http"})
    assert (result.exit_code, "raft.tls_ca_key_file: needs HTTPS" in result.stderr) == (2, True)


def test_usage_errors(member, node):
    token = member.token()
    for arguments in (
        ["join"],
        ["join", token],
        ["join", member.url, *node.options],
        ["join", member.url.replace("https", "http"), "--token", token],
        ["join", member.url, "--leader", member.url],
        ["join", "--leader", member.url, "--token", token],
        ["init", *node.options, "--address", "0.0.0.0"],
        ["init", *node.options, "--address", "127.0.0.1:7001", "--raft-port", "7001"],
        ["init", *node.options, "--node-id", "a b"],
        ["init", *node.options, "--expires", "never"],
        ["init", *node.options, "--token-file", "-"],
        ["join", member.url, "--token", token, "--force"],
        ["renew", "-c", member.file, "--name", "a b"],
    ):
        result = callfs("cluster", *arguments)
        assert (result.exit_code, token in result.output) == (2, False), arguments
    assert not node.directory.exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--node-id", "first"], "already running"),
        (["--node-id", "first", "--replace"], "already running"),
        (["--node-id", "unknown", "--replace"], "no node unknown to replace"),
    ],
)
def test_node_ids(member, node, options, message):
    result = node.configure(member.url, member.token(), *options)
    assert (result.exit_code, message in result.stderr) == (1, True), result.output
    assert not node.directory.exists()


def test_a_member_is_never_set_up_again(member, node):
    before = member.file.read_text(), read_certificate(member.config.raft.tls_ca_file)
    callfs("cluster", "init", *node.options, "--no-start")
    assert "belongs to another cluster" in member.configure(node.url, node.token()).stderr
    token_file = node.directory / "token"
    token_file.write_text(node.token())
    result = callfs("cluster", "join", node.url, *member.options, "--token-file", token_file)
    assert (result.exit_code, "belongs to another cluster" in result.stderr) == (1, True)
    assert "options differ" in callfs("cluster", "init", *member.options, "--node-id", "other").stderr
    result = callfs("cluster", "init", *member.options)
    assert "is ready" in result.stdout
    assert "callfs1." not in result.output
    assert (member.file.read_text(), read_certificate(member.config.raft.tls_ca_file)) == before


def test_the_ca_is_compared_without_a_token(member, node):
    callfs("cluster", "init", *node.options, "--no-start")
    assert "token is required" in callfs("cluster", "join", member.url, *node.options, "--no-start").stderr
    result = callfs("cluster", "join", node.url, *member.options)
    assert (result.exit_code, "stays in its current cluster" in result.stderr) == (0, True)
    assert callfs("cluster", "join", node.url, *node.options, "--no-start").exit_code == 1
    with node.running("cluster", "init", *node.options, CALLFS_RAFT__ELECTION_TIMEOUT="300ms"):
        result = callfs("cluster", "join", member.url, *node.options)
    assert (result.exit_code, "belongs to another cluster" in result.stderr) == (1, True)


def test_a_member_rewrites_its_token_file_if_it_can(member, tmp_path):
    result = callfs("cluster", "init", *member.options, "--token-file", tmp_path / "missing" / "token")
    assert (result.exit_code, "Warning: no token was written" in result.stdout) == (0, True)
    callfs("cluster", "init", *member.options, "--token-file", tmp_path / "token")
    assert JoinToken.parse((tmp_path / "token").read_text())


def test_other_options_keep_the_keys(node):
    callfs("cluster", "init", *node.options, "--no-start")
    auth = node.config.auth
    for number in (1, 2):
        before = {name: (node.directory / name).read_text() for name in ("config.yaml", "cluster-ca.key")}
        assert callfs("cluster", "init", *node.options, "--no-start", "--node-id", number).exit_code == 0
        assert (node.config.raft_node_id, node.config.auth) == (str(number), auth)
        assert {name: (node.directory / f"{name}.old-{number}").read_text() for name in before} == before


def test_a_member_without_its_disk_starts_no_other_cluster(member, node, tmp_path):
    shutil.copytree(member.directory, node.directory, ignore=shutil.ignore_patterns("data"))
    other = Node(tmp_path / "other")
    before = files_in(node.directory)
    result = callfs("cluster", "init", *node.options, "--no-start")
    assert (result.exit_code, "of an existing cluster" in result.stderr) == (1, True)
    assert "has been a member" in node.configure(member.url, member.token(), "--node-id", "new").stderr
    assert files_in(node.directory) == before

    callfs("cluster", "init", *other.options, "--no-start")
    shutil.rmtree(other.directory / "data")
    assert "of an existing cluster" in other.configure(member.url, member.token()).stderr


def test_an_unmounted_disk_is_refused(member, node, tmp_path, monkeypatch):
    configured = Node(tmp_path / "configured")
    configured.configure(member.url, member.token(), "--node-id", "new")
    monkeypatch.setattr("callfs.runtime.disk_check.missing_mount", lambda paths: paths[-1])
    for result in (
        callfs("cluster", "init", *node.options, "--no-start"),
        node.configure(member.url, member.token()),
        configured.configure(member.url, member.token(), "--replace"),
    ):
        assert (result.exit_code, "is not mounted" in result.stderr) == (1, True), result.output
    assert not node.directory.exists()


def test_a_failure_after_the_certificates_can_be_repaired(member, node, monkeypatch):
    callfs("cluster", "init", *node.options, "--no-start")
    write = node_files.write_like

    def write_until_full(path, *arguments):
        write(path, *arguments)
        if path.name == "cluster-node.crt":
            raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(node_files, "write_like", write_until_full)
        assert "No space" in node.configure(member.url, member.token()).stderr
    assert node.configure(member.url, member.token()).exit_code == 0
    assert node.config.auth == member.config.auth


@pytest.mark.parametrize("suffix", ["", "__FILE"])
def test_a_supplied_key_is_not_printed(node, tmp_path, suffix):
    key = "supplied-0123456789"
    (tmp_path / "key").write_text(key)
    variables = {f"CALLFS_AUTH__API_KEY_USERS__ADMIN{suffix}": str(tmp_path / "key") if suffix else key}
    result = callfs("cluster", "init", *node.options, "--no-start", env=variables)
    assert (result.exit_code, "API key" in result.output) == (0, False)


@pytest.mark.full
def test_the_token_leaves_the_process_list(tmp_path, node):
    first = Node(tmp_path / "first")
    with first.running("cluster", "init", *first.options):
        token = first.token()
        with node.running("cluster", "join", first.url, *node.options, "--token", token, fresh=True) as process:
            arguments = Path(f"/proc/{process.pid}/cmdline").read_text()
    assert (first.url in arguments, token in arguments) == (True, False)


@pytest.fixture
def shared():
    """A directory of root that other users can enter, with a directory ``data`` of another user."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        Path(name, "data").mkdir()
        os.chown(Path(name, "data"), NOBODY, NOBODY)
        yield Path(name)


@pytest.mark.root
def test_root_gives_new_files_to_the_owner_of_the_data(shared):
    node = Node(shared / "node")
    assert callfs("cluster", "init", *node.options, "--no-start", "--data", shared / "data").exit_code == 0
    assert {path.stat().st_uid for path in shared.rglob("*")} == {NOBODY}
    assert (os.geteuid(), os.getegid()) == (0, 0)


@pytest.mark.root
@pytest.mark.parametrize("link", ["data/raft", "data/inner"])
def test_root_does_not_write_through_symlinks(shared, link):
    private = shared / "private"
    (private / "state").mkdir(parents=True)
    (private / "state" / "file").write_text("content")
    (shared / link).symlink_to(private)
    os.lchown(shared / link, NOBODY, NOBODY)
    data = shared / link.removesuffix("/raft")
    assert callfs("cluster", "init", *Node(shared / "node").options, "--no-start", "--data", data).exit_code == 1
    assert {path.name: path.stat().st_uid for path in private.rglob("*")} == {"state": 0, "file": 0}


@pytest.mark.root
def test_only_a_process_of_the_owner_is_reloaded(shared, monkeypatch):
    callfs("config", "init", "--directory", shared)
    config, signalled = Node(shared).config, []
    with ExitStack() as stack, (shared / "data" / "lock").open("w") as lock:
        daemon = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, user=NOBODY))
        fcntl.flock(lock, fcntl.LOCK_EX)
        monkeypatch.setattr(os, "kill", lambda pid, _: signalled.append(pid))
        for pid in (-1, 0, 1, 10**30, os.getpid(), daemon.pid):
            (shared / "data" / "lock").write_text(str(pid))
            assert ("is reloading" in reload_daemon(config)) == (pid == daemon.pid)
        assert signalled == [daemon.pid]


def test_an_empty_store_is_replaced(empty_node, node):
    shutil.copytree(empty_node, node.directory)
    before = node.file.read_text()
    assert callfs("cluster", "init", *node.options, "--no-start").exit_code == 0
    assert sorted(os.listdir(node.directory / "data")) == ["lock", "raft"]
    assert (node.directory / "config.yaml.single-node").read_text() == before


def test_the_identity_is_removed_before_the_database(empty_node, node):
    shutil.copytree(empty_node, node.directory)
    with DiskCalls(node.directory / "data") as calls:
        callfs("cluster", "init", *node.options, "--no-start")
    steps = [("unlink", "identity.json"), ("fsync", "."), ("unlink", "callfs.sqlite3")]
    assert [call for call in calls.seen if call in steps][:3] == steps


@pytest.mark.parametrize("content", ["entry", "user", "blob", "identity", "postgres", "bucket"])
def test_data_is_never_replaced(empty_node, node, content):
    shutil.copytree(empty_node, node.directory)
    data, settings = node.directory / "data", yaml.safe_load(node.file.read_text())
    with closing(sqlite3.connect(data / "callfs.sqlite3", isolation_level=None)) as database:
        if content == "entry":
            database.execute("UPDATE inodes SET id = randomblob(16) WHERE id = ?", (b"\xff" * 16,))
        elif content == "user":
            database.execute("INSERT INTO records VALUES ('user/alice', x'80')")
    if content == "blob":
        (data / "blobs/00").mkdir(parents=True)
        (data / "blobs/00/blob").touch()
    elif content == "identity":
        (data / "callfs.sqlite3").unlink()
    elif content == "postgres":
        settings["metadata_store"] |= {"type": "postgres", "dsn": "postgresql://localhost/callfs"}
        (data / "identity.json").unlink()
    elif content == "bucket":
        settings["backend"]["s3_bucket_name"] = "files"
    node.file.write_text(yaml.safe_dump(settings))
    before = files_in(node.directory)
    result = callfs("cluster", "init", *node.options, "--no-start")
    assert (result.exit_code, "nothing was changed" in result.stderr) == (1, True), result.output
    assert files_in(node.directory) == before


def test_a_member_without_its_configuration_keeps_its_metadata(member, node):
    shutil.copytree(member.directory / "data" / "raft", node.directory / "data" / "raft")
    result = callfs("cluster", "init", *node.options, "--no-start")
    assert (result.exit_code, "raft holds data" in result.stderr) == (1, True), result.output


def test_an_interrupted_init_can_be_repeated(node):
    callfs("cluster", "init", *node.options, "--no-start")
    node.file.unlink()
    with node.running("cluster", "init", *node.options, CALLFS_RAFT__ELECTION_TIMEOUT="300ms"):
        assert "has 1 voter" in node.log.read_text()


def test_inline_files_stay_off_if_the_owner_chose_that(node, tmp_path):
    assert callfs("cluster", "init", *node.options, "--no-start").exit_code == 0
    assert node.config.inline_max_bytes == 4096
    old = Node(tmp_path / "old")
    callfs("config", "init", "--directory", old.directory)
    old.file.write_text(old.file.read_text().replace("backend:\n", "backend:\n  inline_max_size: 0\n"))
    assert callfs("cluster", "init", *old.options, "--no-start").exit_code == 0
    assert old.config.inline_max_bytes == 0


def test_a_failed_join_can_be_repeated(node, tmp_path):
    """Afterwards the same command starts the member, without a token."""
    first = Node(tmp_path / "first")
    join = ["cluster", "join", first.url, *node.options]
    with first.running("cluster", "init", *first.options, "--token-file", tmp_path / "token"):
        with_token = [*join, "--token-file", tmp_path / "token"]
        unreachable = {"CALLFS_RAFT__BIND_ADDR": f"127.0.0.1:{free_port()}"}
        with node.running(*with_token, "--node-id", "typo", until="has not joined", **unreachable) as process:
            assert process.wait(60) == 1
        with node.running(*with_token, "--node-id", "second"), administrator_client(first.config) as client:
            assert "Node second is ready. The cluster has 2 voters" in node.log.read_text()
            client.mkdir("/directory")
        (tmp_path / "token").unlink()
        with node.running(*with_token) as process, administrator_client(node.config) as client:
            client.stat("/directory")
        assert process.returncode == 0


def test_a_lost_node_is_replaced_only_on_request(tmp_path):
    first, second, lost, new = (Node(tmp_path / name) for name in ("first", "second", "lost", "new"))
    join = ["cluster", "join", first.url, "--token-file", tmp_path / "token"]
    with (
        first.running("cluster", "init", *first.options, "--token-file", tmp_path / "token"),
        second.running(*join, *second.options, "--node-id", "second"),
    ):
        with lost.running(*join, *lost.options, "--node-id", "third"):
            (tmp_path / "token").unlink()
            assert "cluster is complete" in callfs("cluster", "init", *first.options, *join[3:]).stdout
            assert not (tmp_path / "token").exists()
            assert callfs("policy", "set", "/", "--survive", "0", "-c", lost.file).exit_code == 0
            with administrator_client(lost.config) as client:
                client.write("/only-copy", b"x" * 100_000)
        (tmp_path / "token").write_text(token := first.token())
        assert "pass --replace" in new.configure(first.url, token, "--node-id", "third").stderr
        replacing = ["--node-id", "third", "--replace"]
        assert "1 file cannot be read" in new.configure(second.url, token, *replacing).stderr
        assert new.configure(second.url, token, *replacing, "--force").exit_code == 0
        assert "1 file cannot be read" in callfs(*join, *new.options, *replacing).stderr
        assert "third" in callfs("cluster", "status", "-c", first.file).stdout
        with new.running(*join, *new.options, *replacing, "--force"):
            assert "has 3 voters" in new.log.read_text()
            assert "nothing is replaced" in callfs(*join, *new.options, *replacing).stderr

        # The node is a member, but its data directory is not the registered one.
        (new.directory / "data" / "identity.json").unlink()
        with DiskCalls(new.directory) as calls, pytest.MonkeyPatch.context() as patch:
            patch.setattr(Daemon, "start", lambda *_: None)
            assert callfs(*join, *new.options, *replacing, "--force").exit_code == 0
        assert ("fsync", "data/adopt.new") in calls.seen
        with new.running(*join, *new.options):
            assert "has 3 voters" in new.log.read_text()


def test_a_node_that_responds_is_not_replaced(member):
    config = member.config
    secret = config.auth.internal_proxy_secret[0].reveal()
    known = KnownNodes(member.url, read_certificate(config.raft.tls_ca_file), secret)
    known.running.clear()
    with pytest.raises(SetupFailed, match="already running"):
        known.check("first", replace=True)


def test_the_zone(member, node):
    assert node.configure(member.url, member.token(), "--zone", "rack 1").exit_code == 2
    for zone in ("rack-1", "rack-2"):
        assert node.configure(member.url, member.token(), "--zone", zone).exit_code == 0
        assert node.config.instance_discovery.zone == zone
    result = callfs("cluster", "init", *member.options, "--zone", "other", "--no-start")
    assert (result.exit_code, "set instance_discovery.zone" in result.stderr) == (1, True)


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_a_node_from_an_old_snapshot_gets_advice_that_works(tmp_path):
    first, second, third = (Node(tmp_path / name) for name in "abc")
    data, join = third.directory / "data", ("cluster", "join", first.url)
    with (
        first.running("cluster", "init", *first.options, "--node-id", "a"),
        second.running(*join, *second.options, "--node-id", "b", CALLFS_JOIN_TOKEN=first.token()),
    ):
        join = (*join, *third.options, "--node-id", "c")
        with third.running(*join, CALLFS_JOIN_TOKEN=first.token()):
            pass
        shutil.copytree(data, tmp_path / "snapshot")
        with third.running(*join):
            pass
        shutil.rmtree(data)
        (tmp_path / "snapshot").rename(data)
        with third.running(*join, "--replace", until=f"move {data}/raft elsewhere") as process:
            assert process.wait(60) == 1
        (data / "raft").rename(tmp_path / "old")
        with third.running(*join, "--replace"):
            assert "3 voters" in third.log.read_text()


def test_a_root_user_cannot_replace_a_stored_user(node):
    variables = {"CALLFS_METRICS__LISTEN_ADDR": "", "CALLFS_ROOT_PASSWORD": "the-root-password-0123"}
    with node.running("cluster", "init", *node.options, CALLFS_ROOT_USER="app", **variables):
        assert callfs("user", "add", "dora", "-c", node.file).exit_code == 0
    with node.running("server", "-c", node.file, until="is a stored user", CALLFS_ROOT_USER="dora", **variables):
        assert '"event":"ready"' not in node.log.read_text()


def test_a_token_from_the_printed_secret_works_only_locally(node):
    def enroll(headers):
        with closing(HTTPSConnection(node.url[8:], context=unverified)) as member:
            member.request("POST", "/v1/internal/raft/enroll", dumps({"token": node.token()}), headers)
            response = member.getresponse()
            return response.status, b"ca_key" in response.read()

    unverified = ssl.create_default_context()
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    callfs("config", "init", "--directory", node.directory)
    node.file.write_text(re.sub(r"(internal_proxy_secret:).*", rf"\1 {PRINTED_INTERNAL}", node.file.read_text()))
    with node.running("cluster", "init", *node.options):
        assert [enroll(each) for each in ({}, {"X-Forwarded-For": "192.0.2.1"})] == [(200, True), (401, False)]
