"""
Nodes serve everything that release 0.3.0 stored, exported or backed up, on every metadata store.

``tests/data/format-3/make.py`` describes the data. The tests share their nodes, so each changes only its own paths.
"""

import base64
import hashlib
import hmac
import json
import queue
import shutil
import sqlite3
import threading
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import msgspec
import pytest

from callfs.client import AuthenticationFailed, Client, CursorExpired, FileNotFound, PermissionDenied, QuotaExceeded
from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.support import tus
from tests.support.archives import unpack
from tests.support.cluster import Cluster, instance_of
from tests.support.daemon import callfs
from tests.support.postgres import shared_server
from tests.support.raftcluster import RaftCluster
from tests.support.redis import RedisServer
from tests.support.s3_api import refused, s3_client, s3_settings
from tests.support.stored import FORMAT_3, load_postgres, load_redis
from tests.support.waiting import eventually

STORES = ("sqlite", "raft", "postgres", "redis")
SETTINGS = {"limits": ROOMY_LIMITS | {"max_retention": "36500d"}, "erasure": {"enabled": True}}
FALSE_ALARM = "survive 1 needs 2 zones and the cluster has 1; the target is 0 until you add nodes"
"""The release gave this warning on every single node, although nobody had chosen the policy."""


def run(*arguments):
    done = callfs(*map(str, arguments))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def sha256(content):
    return hashlib.sha256(content).hexdigest()


def unpack_release(store, directory):
    """Unpack the archive of a store, and return its ``clients.json``."""
    unpack(FORMAT_3 / f"{store}.tar.xz", directory)
    for file in directory.glob("node-*/root/uploads/*"):
        file.touch()  # A tus upload expires by the age of its files.
    return json.loads((directory / "clients.json").read_text())


class Installation(ExitStack):
    """
    The release's nodes, on new addresses.

    :param origin: the source of the metadata: ``store``, ``export`` or ``backup``.
    :ivar saved: the content of ``clients.json``.
    :ivar node: the node that gets the requests. With Raft, it is the one that has to replay the release's log.
    """

    def __init__(self, directory, store, origin):
        super().__init__()
        self.directory, self.store, self.origin = directory, store, origin
        self.released = directory / "released"
        self.saved = unpack_release(store, self.released)

    def prepare(self):
        """Configure the nodes and give them their data."""
        self.cluster = self.enter_context(closing(self._new_cluster()))
        self.nodes = self.cluster.nodes
        self.node = self.nodes[:2][-1]
        peers = {"peer_endpoints": {instance_of(node): node.origin for node in self.nodes}}
        for node in self.nodes:
            if self.origin != "store":
                node.settings.get("raft", {}).pop("peers", None)
            node.keys = self.saved["auth"]["api_key_users"]
            node.write_config(s3_settings({"auth": self.saved["auth"], "instance_discovery": peers}, node.host))
            old = self.released / instance_of(node)
            if self.origin == "store":
                shutil.copytree(old, node.folder, dirs_exist_ok=True)
            elif self.origin == "export":
                shutil.copytree(old / "root", node.root)
            else:
                backups = self.released / "backups" / ("node-1" if len(self.nodes) == 1 else "cluster")
                run("restore", backups, "-c", node.config_path)
        if self.origin == "export":
            run("metadata", "import", self.released / "export.jsonl", "-c", self.nodes[0].config_path)

    def _new_cluster(self):
        count, in_place = len(list(self.released.glob("node-*"))), self.origin == "store"
        if self.store == "raft":
            return RaftCluster(self.directory, SETTINGS, count)
        store = {"type": self.store}
        if self.store == "postgres":
            store["dsn"] = load_postgres(shared_server(), FORMAT_3) if in_place else shared_server().new_schema()
        elif self.store == "redis":
            redis = RedisServer().start()
            self.callback(redis.stop)
            store["redis_addr"] = redis.address
            if in_place:
                load_redis(redis, FORMAT_3)
        return Cluster(self.directory, SimpleNamespace(settings=lambda: {"metadata_store": store}), SETTINGS, count)

    def start(self):
        """Start the nodes, and wait until they enforce quotas."""
        first, *others = [node.launch() for node in self.nodes]
        assert first.wait_ready(), first.tail()
        for node in others:
            if self.store == "raft" and self.origin != "store":
                self.cluster.wait_listening(node)
                run("cluster", "join", "--leader", first.origin, "-c", node.config_path)
            assert node.wait_ready(), node.tail()
        self.admin = self.client("carol")
        self.s3 = self.enter_context(closing(s3_client(self.node, "carol")))
        eventually(lambda: self.admin.usage().accuracy == "current", within_seconds=60, what="current usage")

    def client(self, name):
        """Return a client with the key or session of that name."""
        keys = self.node.keys | self.saved["keys"] | {"session": self.saved["session"]}
        return self.enter_context(Client(self.node.origin, keys[name]))

    def http(self, user, node=None):
        return self.enter_context(closing((node or self.node).client(user)))

    def read_everything(self):
        """Repeat the saved requests, before any test changes their results."""
        # The release's Raft nodes each have their own state. In all other cases, one source serves every node.
        nodes = self.nodes if (self.store, self.origin) == ("raft", "store") else [self.node]
        self.rest = [
            {target: client.request("GET", target).json() for target in self.saved["rest"]}
            for client in [self.http("carol", node) for node in nodes]
        ]
        responses = [(name, given, getattr(self.s3, name)(**given)) for name, given, _ in self.saved["s3"]]
        self.s3_responses = json.loads(json.dumps(responses, default=str))
        paths = [entry.path for entry in self.admin.list(recursive=True) if not entry.is_directory]
        self.files = {path: sha256(self.admin.read(path)) for path in paths}


@pytest.fixture(scope="module", params=STORES)
def store(request):
    return request.param


def differences(before, now, where=""):
    """Yield the differences between two JSON values. Added fields are allowed."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key, value in before.items():
            if key != "instance_id":  # For an inline file, this is the node that responds.
                yield from differences(value, now.get(key, "<missing>"), f"{where} {key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) == len(now):
        for index, pair in enumerate(zip(before, now, strict=True)):
            yield from differences(*pair, f"{where}[{index}]")
    elif before != now and (before, now) != ([FALSE_ALARM], []):
        yield f"{where}: was {before!r}, is {now!r}"


@pytest.fixture(scope="class")
def installation(request, store, tmp_path_factory):
    with Installation(tmp_path_factory.mktemp("format-3"), store, request.cls.origin) as installation:
        installation.prepare()
        installation.start()
        installation.read_everything()
        yield installation


@pytest.fixture
def old(installation, request):
    for node in installation.nodes:
        shown_on_failure(request, node)
    return installation


class Preserved:
    """The promises that hold for stores, exports and backups."""

    def test_content(self, old):
        late = {} if self.origin == "backup" else {"/late/queued.bin": sha256(b"queued" * 20)}
        assert old.files == old.saved["files"] | late

    def test_rest_responses(self, old):
        """Entries, tags, accounts, keys, links, grants, policies, usage and history are the same."""
        for responses in old.rest:
            assert list(differences(old.saved["rest"], responses)) == []

    def test_s3_responses(self, old):
        """Bucket settings, entity tags, checksums, versions, locks and parts are the same."""
        assert list(differences(old.saved["s3"], old.s3_responses)) == []

    def test_headers_and_properties(self, old):
        alice = old.http("alice")
        assert alice.head("/docs/inline.txt")["Cache-Control"] == "max-age=60"
        assert b">green<" in alice.request("PROPFIND", "/dav/docs/blob.bin", None, {"Depth": "0"}).body

    def test_replicas_and_shards(self, old):
        """Every copy and shard that the metadata lists is intact."""
        assert disks_with(old, b"/docs/blob.bin" * 20) == min(2, len(old.nodes))
        manifest = old.http("alice").get("/docs/shards.bin", "manifest=true").json()
        assert len(manifest["shards"]) == 3
        for index, shard in enumerate(manifest["shards"]):
            response = old.http("alice").request("GET", f"/v1/shards/docs/shards.bin/{index}")
            assert sha256(response.body) == shard["checksum"]

    def test_keys(self, old):
        users = {"dana": "dana", "frank": "frank", "rotated": "frank", "configured": "alice"}
        assert {name: old.client(name).me().user for name in users} == users
        for name in ("revoked", "disabled", "removed"):
            with pytest.raises(AuthenticationFailed):
                old.client(name).me()

    def test_limited_key(self, old):
        limited = old.client("read")
        assert limited.read("/team/plan.txt") == b"/team/plan.txt"
        with pytest.raises(PermissionDenied):
            limited.write("/team/refused", b"")
        with pytest.raises(PermissionDenied):
            limited.read("/docs/inline.txt")

    def test_s3_key(self, old):
        with closing(s3_client(old.node, tuple(old.saved["s3_key"]))) as s3:
            assert s3.get_object(Bucket="team", Key="plan.txt")["Body"].read() == b"/team/plan.txt"
            with refused(403, "AccessDenied"):
                s3.put_object(Bucket="team", Key="refused")

    def test_password(self, old):
        body = json.dumps({"user": "dana", "password": old.saved["password"]}).encode()
        response = old.http(None).request("POST", "/v1/login", body, {"Content-Type": "application/json"})
        assert response.json()["user"] == "dana"

    def test_grants(self, old):
        assert old.client("bob").write("/team/by-a-member", b"").created
        assert old.client("erin").read("/team/plan.txt") == b"/team/plan.txt"
        assert old.http(None).request("GET", "/public/site/index.txt").body == b"/site/index.txt"
        for user, path in (("erin", "/team/refused"), ("bob", "/site/refused")):
            with pytest.raises(PermissionDenied):
                old.client(user).write(path, b"")
        assert old.http("bob").get("/docs/private.txt").status == 403
        for user, path in (("erin", "/docs/inline.txt"), ("bob", "/home/erin/a")):
            with pytest.raises(FileNotFound):
                old.client(user).read(path)

    def test_quotas(self, old):
        """The directory and the user have each used 600 of 1,000 bytes."""
        for user, path in (("alice", "/limited/b"), ("erin", "/home/erin/b")):
            with pytest.raises(QuotaExceeded):
                old.client(user).write(path, bytes(401))
            assert old.client(user).write(path, bytes(400)).created

    def test_trash(self, old):
        alice = old.client("alice")
        alice.restore("/history/file.txt")
        alice.restore("/history/tree")
        for path in ("/history/file.txt", "/history/tree/inline.txt"):
            assert alice.read(path) == path.encode()
        assert alice.read("/history/tree/deep/blob.bin") == b"blob" * 100
        assert alice.read("/history/tree/shards.bin") == b"shards" * 2000

    def test_history(self, old):
        for path, contents in {
            "/history/draft.txt": [b"second" * 20, b"first"],
            "/history/replaced.txt": [b"/history/replaced.txt"],
        }.items():
            versions = [item.version for item in old.admin.history(path)]
            assert [old.admin.read(path, version=version) for version in versions] == contents
            old.admin.restore(path, versions[-1], overwrite=True)
            assert old.admin.read(path) == contents[-1]

    def test_firm_history(self, old):
        result = old.admin.purge("/firm", recursive=True)
        assert (result.purged, result.protected) == (0, 1)

    def test_webdav_lock(self, old):
        alice, token = old.http("alice"), {"Lock-Token": old.saved["lock_token"]}
        assert alice.put("/docs/locked/file.txt").status == 423
        assert alice.request("UNLOCK", "/dav/docs/locked", None, token).status == 204
        assert alice.put("/docs/locked/file.txt").status == 200

    def test_links(self, old):
        request = old.http(None).request
        links = {name: f"/download/{token}" for name, token in old.saved["links"].items()}
        assert [request("GET", links["twice"]).status for _ in range(2)] == [200, 410]
        assert request("GET", links["password"]).status == 403
        form = f"password={old.saved['password']}".encode(), {"Content-Type": "application/x-www-form-urlencoded"}
        assert request("POST", links["password"], *form).body == b"/docs/blob.bin" * 20
        assert request("GET", links["directory"] + "/file.bin").body == b"/docs/moved/file.bin" * 10
        assert request("PUT", links["upload"] + "/new", b"new").status == 201
        assert old.admin.read("/inbox/new") == b"new"

    def test_webhook(self, old):
        (hook,), saved = old.admin.webhooks(), old.saved["webhook"]
        assert (hook.id, hook.url, hook.path) == (saved["id"], saved["url"], "/inbox")

    def test_s3_versions(self, old):
        versions = old.saved["versions"]
        for version, content in (("null", b"before versioning"), (versions["noncurrent"], b"noncurrent" * 20)):
            assert old.s3.get_object(Bucket="versioned", Key="object", VersionId=version)["Body"].read() == content
        old.s3.delete_object(Bucket="versioned", Key="deleted", VersionId=versions["marker"])
        assert old.admin.read("/versioned/deleted") == b"behind a marker"

    def test_object_locks(self, old):
        compliance, governance, hold = (
            {"Bucket": "vault", "Key": key, "VersionId": old.saved["versions"][key]}
            for key in ("compliance", "governance", "hold")
        )
        for version, bypass in ((compliance, True), (governance, False), (hold, True)):
            with refused(403, "AccessDenied"):
                old.s3.delete_object(**version, BypassGovernanceRetention=bypass)
        old.s3.delete_object(**governance, BypassGovernanceRetention=True)
        old.s3.put_object_legal_hold(**hold, LegalHold={"Status": "OFF"})
        old.s3.delete_object(**hold)

    def test_multipart_upload(self, old):
        old.s3.complete_multipart_upload(**old.saved["multipart"], MultipartUpload={"Parts": [old.saved["part"]]})
        response = old.s3.get_object(Bucket="plain", Key="unfinished")
        assert (response["Body"].read(), response["Metadata"]) == (b"last part" * 20, {"sent": "in parts"})

    def test_change_cursor(self, old):
        """A cursor continues in its own store, and expires in any other."""
        old.admin.write("/feed", b"")
        if self.origin == "store":
            changes = old.admin.changes("/feed", old.saved["cursor"], wait_seconds=10).changes
            assert [change.kind for change in changes] == ["created"]
        else:
            with pytest.raises(CursorExpired):
                old.admin.changes("/feed", old.saved["cursor"])


class PreservedWithDisks(Preserved):
    """The promises that need the original data directories."""

    def test_tus_upload(self, old):
        alice = old.http("alice")
        assert tus.offset_of(alice, old.saved["tus"]) == 200
        assert tus.add(alice, old.saved["tus"], 200, b"b" * 300).status == 204
        assert alice.content("/docs/resumed.bin") == b"a" * 200 + b"b" * 300

    def test_missing_replica(self, old):
        """The node that was down during a write gets its copy."""
        eventually(lambda: disks_with(old, b"queued" * 20) == len(old.nodes), within_seconds=60, what="the replica")


def disks_with(old, content):
    """Count the nodes that have a blob with this content."""

    def matches(blob):
        try:
            return blob.read_bytes() == content
        except FileNotFoundError:  # The node is collecting the release's garbage.
            return False

    return sum(any(map(matches, node.blobs())) for node in old.nodes)


class TestStore(PreservedWithDisks):
    origin = "store"

    def test_session(self, old):
        assert old.client("session").me().user == "dana"


@pytest.mark.slow
class TestExport(PreservedWithDisks):
    origin = "export"


@pytest.mark.slow
class TestBackup(Preserved):
    origin = "backup"


@pytest.mark.parametrize("made_on", ["sqlite", "raft"])
def test_backups_without_a_node(made_on, tmp_path):
    """Full and incremental backups of nodes and clusters are intact, and yield all files."""
    saved = unpack_release(made_on, tmp_path)
    cluster, first, *others = sorted((tmp_path / "backups").iterdir())
    disks = [f"--data-dir={max(backups.glob('*Z'))}" for backups in others]
    for backups, options in ((cluster, []), (first, disks)):
        assert run("backup", "--verify", backups).count("intact") == 2
        target = tmp_path / f"from-{backups.name}"
        run("restore", backups, "--to", target, *options)
        files = [path for path in target.rglob("*") if path.is_file()]
        assert {f"/{path.relative_to(target)}": sha256(path.read_bytes()) for path in files} == saved["files"]


def test_blob_labels(start_daemon, tmp_path):
    """The labels of blobs and shards suffice to rebuild lost metadata."""
    node = start_daemon(SETTINGS | {"backend": {"inline_max_size": 0}}, start=False)
    unpack(FORMAT_3 / "sqlite.tar.xz", tmp_path, "--xattrs")
    (tmp_path / "node-1/root").rename(node.root)
    run("fsck", "--rebuild-metadata", "-c", node.config_path)
    with closing(node.start().client()) as alice:
        assert alice.content("/docs/blob.bin") == b"/docs/blob.bin" * 20
        assert alice.content("/docs/shards.bin") == b"/docs/shards.bin" * 700


def test_webhook_signature(tmp_path):
    """Delivery resumes, and is signed with the secret that the release gave out."""
    received = queue.Queue()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            received.put((self.headers, self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server, Installation(tmp_path, "sqlite", "store") as old:
        old.prepare()
        # No request changes a webhook's URL, so edit the release's database before the current code opens it.
        with closing(sqlite3.connect(old.node.database)) as database, database:
            key = f"hook/{old.saved['webhook']['id']}"
            (value,) = database.execute("SELECT value FROM records WHERE key = ?", (key,)).fetchone()
            hook = msgspec.msgpack.decode(value) | {"url": f"http://127.0.0.1:{server.server_port}/"}
            database.execute("UPDATE records SET value = ? WHERE key = ?", (msgspec.msgpack.encode(hook), key))
        old.node.write_config({"webhooks": {"allowed_networks": ["127.0.0.1"]}})
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        old.callback(server.shutdown)
        old.start()
        headers, body = received.get(timeout=60)
    change = json.loads(body)["data"]
    # The feed drops changes after a week, which can happen before the delivery.
    assert (change["kind"], change["path"]) in (("created", "/inbox/undelivered.txt"), ("reset", "/inbox"))
    secret = base64.b64decode(old.saved["webhook"]["secret"].removeprefix("whsec_"))
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    assert headers["webhook-signature"] == "v1," + base64.b64encode(hmac.digest(secret, signed, "sha256")).decode()
