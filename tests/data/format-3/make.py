"""
Creates the data in this directory with release 0.3.0 (commit 8672942f). Never regenerate it.

The script runs against a checkout of that commit::

    git worktree add --detach /tmp/callfs 8672942f
    PYTHONPATH=/tmp/callfs python tests/data/format-3/make.py

Real daemons serve the same requests on each metadata store, and are then killed. Their only modification is that
links, sessions, WebDAV locks and uploads may last a century. ``<store>.tar.xz`` contains:

``node-N/``
    The data directory with its blob labels, and the SQLite database or ``raft.data_dir``. The Raft logs are
    compacted. ``node-2`` has yet to apply most of its log, and ``node-3`` has installed a snapshot.
``backups/node-N/``, ``backups/cluster/``
    Two backups each. The second is incremental: it has hard links to the first. They all lack ``/late``.
``export.jsonl``
    The output of ``callfs metadata export``.
``clients.json``
    The secrets of the configuration, the credentials and IDs that clients hold, the SHA-256 of each file as it was
    sent, and the release's responses to read-only REST and S3 requests.

``postgres.sql.xz`` and ``redis.json.xz`` hold the metadata of those two stores, as in ``format-1``.
"""

import hashlib
import json
import lzma
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

from callfs.cli.server import run_server
from callfs.client import Client
from callfs.config.schema import VALUE_TYPES
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support import tus
from tests.support.cluster import Cluster
from tests.support.daemon import Daemon, callfs
from tests.support.ports import free_port
from tests.support.postgres import binaries, running
from tests.support.raftcluster import RaftCluster
from tests.support.redis import RedisServer
from tests.support.s3_api import s3_client, s3_settings
from tests.support.waiting import eventually

HERE = Path(__file__).resolve().parent
CENTURY_DAYS = 36_500
CENTURY = CENTURY_DAYS * 86_400
RETAIN_UNTIL = datetime(2120, 1, 1, tzinfo=UTC)
PASSWORD = "correct horse battery staple"
NETWORK = "127.3.0"
"""The stores remember addresses. No test listens on these, so a restored node reaches no other daemon."""
SETTINGS = {
    "auth": {"stored_users": True, "oidc": {"issuer": f"https://{NETWORK}.9", "client_id": "callfs"}},
    "backend": {"inline_max_size": "64B"},
    "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1, "chunk_size": "4KiB"},
    "limits": ROOMY_LIMITS | {"max_retention": CENTURY},
    "metadata_store": {"initial_keep": CENTURY},
    "webhooks": {"allowed_networks": [f"{NETWORK}.9"]},
}
JSON = {"Content-Type": "application/json"}


def serve(config):
    """Run a daemon whose time limits are a century."""
    for name in ("callfs.web.webdav.locks", "callfs.fs.accounts.keys"):
        __import__(name)
    for module in [module for name, module in sys.modules.items() if name.startswith("callfs.")]:
        for limit in vars(module).keys() & {"MAX_LINK_SECONDS", "MAX_LOCK_SECONDS", "SESSION_SECONDS"}:
            setattr(module, limit, CENTURY)
    for setting in ("server.upload_expiry", "limits.max_link_expiry"):
        VALUE_TYPES[setting]._max_seconds = CENTURY
        os.environ["CALLFS_" + setting.upper().replace(".", "__")] = f"{CENTURY_DAYS}d"
    sys.exit(run_server(config))


class Nodes(Cluster):
    """A cluster of daemons that :func:`serve` runs."""

    def _daemon(self, number, folder, settings):
        host, launcher = f"{NETWORK}.{number}", (sys.executable, str(HERE / "make.py"))
        node = Daemon(folder, s3_settings(settings, host), host=host, launcher=launcher, fresh=True)
        node.write_config({"server": {"external_url": node.origin}})
        return node


class RaftNodes(Nodes, RaftCluster):
    """The same with Raft."""

    def _free_address(self, number):
        return f"{NETWORK}.{number}:{free_port()}"


def run(node, *arguments):
    """Run a command with a node's configuration."""
    done = callfs(*map(str, arguments), "-c", str(node.config_path), timeout_seconds=120)
    assert done.returncode == 0, done.stdout + done.stderr


def ok(response):
    """Return a response, which must be successful."""
    assert response.status < 300, response.body
    return response


class Scenario:
    """The requests that fill a store. ``saved`` becomes ``clients.json``."""

    def __init__(self, node):
        self.node = node
        self.admin, self.alice = (Client(node.origin, node.keys[user]) for user in ("carol", "alice"))
        auth = {name: value for name, value in node.settings["auth"].items() if name != "oidc"}
        self.saved = {"auth": auth, "password": PASSWORD, "files": {}}

    def content(self, path, repeats=1):
        """Return the final content of a file, which is its path repeated, and save the checksum."""
        content = path.encode() * repeats
        self.saved["files"][path] = hashlib.sha256(content).hexdigest()
        return content

    def put(self, path, repeats=1, user="alice", **options):
        """Write a file that stays."""
        ok(self.node.client(user).put(path, self.content(path, repeats), **options))

    def add_accounts(self):
        """Add users, groups, keys, a password, a session and an identity."""
        admin = self.admin
        users = {
            "dana": {},
            "erin": {"restricted": True, "quota": {"bytes": 1000, "files": 10}},
            "frank": {"admin": True},
            "disabled": {},
            "removed": {},
        }
        keys = {name: admin.add_user(name, **options).key for name, options in users.items()}
        keys["rotated"] = admin.rotate_user("frank")
        keys["read"] = admin.create_key(user="dana", level="read", path="/team", label="CI", expiry_seconds=CENTURY)
        keys["configured"] = admin.create_key(user="alice")
        keys["revoked"] = admin.create_key(user="dana")
        admin.revoke_key(keys["revoked"].id)
        admin.set_user("disabled", disabled=True)
        admin.remove_user("removed")
        admin.add_to_group("team", ["dana", "bob"])
        admin.set_password("dana", PASSWORD)
        admin.set_identity("erin", "subject-of-erin")
        s3_key = admin.create_key(user="dana", level="read", path="/team", s3=True)
        login = json.dumps({"user": "dana", "password": PASSWORD}).encode()
        self.saved |= {
            "keys": {name: getattr(key, "key", key) for name, key in keys.items()},
            "s3_key": [s3_key.access_key_id, s3_key.key],
            "session": ok(self.node.client(None).request("POST", "/v1/login", login, JSON)).json()["key"],
        }

    def add_files(self):
        """Add content in every form, with attributes and a WebDAV lock."""
        headers = {"Cache-Control": "max-age=60", "X-CallFS-Tags": "city=K%C3%B6ln", "X-CallFS-Meta-Order": "4711"}
        self.put("/docs/inline.txt", headers=headers)
        self.put("/docs/empty", 0)
        self.put("/docs/blob.bin", 20)
        self.put("/docs/shards.bin", 700, query="erasure=true")
        self.put("/docs/Grüße 100%.txt", user="bob")
        self.put("/docs/private.txt")
        self.alice.change("/docs/private.txt", mode=0o600, mtime=datetime(2001, 2, 3, tzinfo=UTC))
        self.alice.change("/docs/blob.bin", content_type="image/x-test", tags={"status": "paid"})
        self.alice.write("/docs/before/file.bin", self.content("/docs/moved/file.bin", 10))
        self.alice.move("/docs/before", "/docs/moved")
        ok(self.node.client().request("COPY", "/dav/docs/moved", None, {"Destination": "/dav/docs/copied"}))
        self.saved["files"]["/docs/copied/file.bin"] = self.saved["files"]["/docs/moved/file.bin"]
        source = self.node.folder / "import"
        source.mkdir()
        (source / "file.bin").write_bytes(self.content("/docs/imported/file.bin", 10))
        os.utime(source / "file.bin", (1e9, 1e9))
        run(self.node, "import", source, "/docs/imported", "--owner", "alice")
        dav, xml = self.node.client(), {"Content-Type": "application/xml"}
        color = b'<set><prop><color xmlns="urn:x">green</color></prop></set>'
        update = b'<propertyupdate xmlns="DAV:">%b</propertyupdate>' % color
        ok(dav.request("PROPPATCH", "/dav/docs/blob.bin", update, xml))
        self.put("/docs/locked/file.txt")
        lock = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
        self.saved["lock_token"] = ok(dav.request("LOCK", "/dav/docs/locked", lock, xml))["Lock-Token"]

    def add_policies(self):
        """Add grants, quotas and storage policies."""
        self.alice.mkdir("/team", private=True)
        self.put("/team/plan.txt")
        self.alice.set_grants("/team", {"group:team": "write", "user:erin": "read"})
        for path in ("/limited", "/archive", "/site"):
            self.alice.mkdir(path)
        self.put("/site/index.txt")
        self.admin.set_grants("/site", {"anyone": "read"})
        self.admin.set_others_may_create("/site", False)
        self.admin.set_policy("/limited", quota={"bytes": 1000, "files": 2})
        self.put("/limited/a", 60)
        with Client(self.node.origin, self.saved["keys"]["erin"]) as erin:
            erin.write("/home/erin/a", self.content("/home/erin/a", 50))
        storage = {"survive": 1, "shards": "2+1", "shards_from": 4096}
        self.admin.set_policy("/archive", storage=storage)
        self.put("/archive/large.bin", 500)

    def add_history(self):
        """Add trash, old versions, firm history and garbage."""
        for path in ("/history/file.txt", "/history/tree/inline.txt", "/history/replaced.txt"):
            self.alice.write(path, path.encode())
        self.alice.write("/history/tree/deep/blob.bin", b"blob" * 100)
        ok(self.node.client().put("/history/tree/shards.bin", b"shards" * 2000, "erasure=true"))
        self.alice.remove("/history/file.txt")
        self.alice.remove("/history/tree", recursive=True)
        self.alice.write("/history/new.txt", self.content("/history/replaced.txt", 2))
        self.alice.move("/history/new.txt", "/history/replaced.txt", overwrite=True)
        self.put("/history/restored.txt")
        self.alice.remove("/history/restored.txt")
        self.alice.restore("/history/restored.txt")
        self.admin.set_policy("/history", history={"overwrites": True})
        for content in (b"first", b"second" * 20, self.content("/history/draft.txt")):
            self.alice.write("/history/draft.txt", content)
        self.alice.write("/history/garbage.bin", b"garbage" * 20)
        self.admin.remove("/history/garbage.bin", permanent=True)
        self.alice.mkdir("/firm")
        self.admin.set_policy("/firm", history={"keep": CENTURY, "firm": True})
        self.alice.write("/firm/ledger.txt", b"ledger")
        self.alice.remove("/firm/ledger.txt")
        self.admin.set_policy("/firm", history={"keep": 86_400})  # This stays pending for a century.

    def add_links(self):
        """Add links, a webhook with an undelivered change, and an unfinished tus upload."""
        self.alice.mkdir("/inbox")
        terms = {
            "twice": {"path": "/docs/inline.txt", "max_uses": 2},
            "password": {"path": "/docs/blob.bin", "password": PASSWORD},
            "directory": {"path": "/docs/moved"},
            "upload": {"path": "/inbox", "upload": True},
        }
        links = {name: self.alice.share(seconds=CENTURY, **each).token for name, each in terms.items()}
        ok(self.node.client(None).request("GET", f"/download/{links['twice']}"))
        hook = self.admin.add_webhook(f"http://{NETWORK}.9:10000/hook", "/inbox")
        self.put("/inbox/undelivered.txt")
        upload = tus.begun(self.node.client(), 500, path="/docs/resumed.bin")
        ok(tus.add(self.node.client(), upload, 0, b"a" * 200))
        self.saved |= {
            "links": links,
            "webhook": {"id": hook.id, "url": hook.url, "secret": hook.secret},
            "tus": upload[upload.index("/v1/") :],
        }

    def add_buckets(self):
        """Add bucket settings, multipart uploads, versions, a delete marker and object locks."""
        s3 = s3_client(self.node, "carol")

        def put(bucket, key, content=None, **options):
            content = content or self.content(f"/{bucket}/{key}", 10)
            return s3.put_object(Bucket=bucket, Key=key, Body=content, **options).get("VersionId")

        def upload_part(key, number, content):
            upload = {"Bucket": "plain", "Key": key}
            upload["UploadId"] = s3.create_multipart_upload(**upload, Metadata={"sent": "in parts"})["UploadId"]
            etag = s3.upload_part(**upload, PartNumber=number, Body=content)["ETag"]
            return upload, {"PartNumber": number, "ETag": etag}

        s3.create_bucket(Bucket="plain")
        cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://app.example"]}
        s3.put_bucket_cors(Bucket="plain", CORSConfiguration={"CORSRules": [cors]})
        s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": [{"Key": "team", "Value": "design"}]})
        rule = {"ID": "logs", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}
        s3.put_bucket_lifecycle_configuration(Bucket="plain", LifecycleConfiguration={"Rules": [rule]})
        put("plain", "implicit/object", Tagging="a=b", Metadata={"c": "d"}, ChecksumAlgorithm="SHA256")
        s3.put_object(Bucket="plain", Key="marker/")
        upload, part = upload_part("completed", 1, self.content("/plain/completed", 10))
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        self.saved["multipart"], self.saved["part"] = upload_part("unfinished", 2, b"last part" * 20)

        s3.create_bucket(Bucket="versioned")
        put("versioned", "object", b"before versioning")
        s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        versions = {"noncurrent": put("versioned", "object", b"noncurrent" * 20)}
        put("versioned", "object")
        put("versioned", "deleted", b"behind a marker")
        versions["marker"] = s3.delete_object(Bucket="versioned", Key="deleted")["VersionId"]

        s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        for mode in ("compliance", "governance"):
            versions[mode] = put("vault", mode, ObjectLockMode=mode.upper(), ObjectLockRetainUntilDate=RETAIN_UNTIL)
        versions["hold"] = put("vault", "hold", ObjectLockLegalHoldStatus="ON")
        default = {
            "ObjectLockEnabled": "Enabled",
            "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 90}},
        }
        s3.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=default)
        put("vault", "compliance")  # The locked version becomes noncurrent.
        self.saved["versions"] = versions

    def save_responses(self):
        """Save the responses that describe the store to an administrator."""
        eventually(lambda: self.admin.usage().accuracy == "current", within_seconds=60)
        targets = ["/v1/accounts", "/v1/groups", "/v1/links?all=true", "/v1/shared?user=dana", "/v1/policy/"]
        targets += ["/v1/history/?recursive=true"]
        for user in ("alice", "dana", "erin", "frank"):
            targets += [f"/v1/keys?user={user}", f"/v1/users/{user}/login", f"/v1/users/{user}/usage"]
        for entry in self.admin.list("/"):
            targets += [f"/v1/{route}{entry.path}" for route in ("search", "policy", "grants", "usage")]
        client = self.node.client("carol")
        self.saved["rest"] = {target: ok(client.request("GET", target)).json() for target in targets}
        settings = ("get_bucket_cors", "get_bucket_tagging", "get_bucket_lifecycle_configuration")
        calls = [(name, {"Bucket": "plain"}) for name in (*settings, "list_objects_v2", "list_multipart_uploads")]
        calls += [("list_parts", self.saved["multipart"]), ("get_object_lock_configuration", {"Bucket": "vault"})]
        for bucket in ("versioned", "vault"):
            calls += [(name, {"Bucket": bucket}) for name in ("get_bucket_versioning", "list_object_versions")]
        for path in self.saved["files"]:
            _, bucket, key = path.split("/", 2)
            if bucket in ("plain", "versioned", "vault"):
                calls.append(("head_object", {"Bucket": bucket, "Key": key, "ChecksumMode": "ENABLED"}))
        s3 = s3_client(self.node, "carol")
        self.saved["s3"] = [(name, arguments, getattr(s3, name)(**arguments)) for name, arguments in calls]
        for _, _, response in self.saved["s3"]:
            del response["ResponseMetadata"]


def compact_logs(cluster, scenario):
    """Make node 3 install a snapshot, save the state of node 2, and turn compaction off."""
    _, second, third = cluster.nodes
    assert third.terminate() == 0
    cluster.leader()
    for number in range(40):
        scenario.admin.change("/home/dana", mtime=datetime(1980 + number, 1, 1, tzinfo=UTC))
    third.start()
    eventually(lambda: "raft_snapshot_installed" in third.log_text())
    for node in cluster.nodes:
        assert node.terminate() == 0
        node.write_config({"raft": {"snapshot_threshold": 100_000, "snapshot_interval": "24h"}})
    shutil.copytree(second.folder / "raft/state", second.folder / "earlier-state")
    cluster.whole()


def back_up(cluster, directory):
    """Back up every node, and the cluster."""
    directory.mkdir(exist_ok=True)
    for node in cluster.nodes:
        run(node, "backup", directory / node.folder.name)
    run(cluster.nodes[0], "backup", "--cluster", directory / "cluster")


def fill(cluster, directory):
    """Run the scenario, and write the backups, the export and ``clients.json``."""
    cluster.start()
    first, *others = cluster.nodes
    scenario = Scenario(first)
    scenario.add_accounts()
    if isinstance(cluster, RaftNodes):
        compact_logs(cluster, scenario)
    scenario.add_files()
    back_up(cluster, directory / "backups")
    scenario.add_policies()
    scenario.add_history()
    scenario.add_links()
    scenario.add_buckets()
    scenario.save_responses()
    back_up(cluster, directory / "backups")
    # This file needs a copy on every node. The last node is down, so its copy stays queued.
    if others:
        assert others[-1].terminate() == 0
    scenario.admin.mkdir("/late")
    scenario.admin.set_policy("/late", storage={"survive": len(others)})
    scenario.admin.write("/late/queued.bin", b"queued" * 20)
    scenario.saved["cursor"] = scenario.admin.changes().cursor
    run(first, "metadata", "export", directory / "export.jsonl")
    (directory / "clients.json").write_text(json.dumps(scenario.saved, indent=1, default=str) + "\n")


def make(kind, nodes, **store):
    """Create the archive of one store."""
    with tempfile.TemporaryDirectory(prefix="callfs-", dir="/tmp") as name:
        directory = Path(name)
        if kind == "raft":
            cluster = RaftNodes(directory, SETTINGS | {"raft": {"snapshot_threshold": 8}}, nodes)
        else:
            server = SimpleNamespace(settings=lambda: {"metadata_store": {"type": kind, **store}})
            cluster = Nodes(directory, server, SETTINGS, nodes)
        with closing(cluster):
            fill(cluster, directory)
        if kind == "raft":
            # A power failure has this effect: the log is durable, but the state only as of its last checkpoint.
            shutil.rmtree(directory / "node-2/raft/state")
            (directory / "node-2/earlier-state").rename(directory / "node-2/raft/state")
        patterns = ("node-*/root", "node-*/raft", "node-*/callfs.sqlite3*", "backups", "*.json*")
        members = sorted(path.relative_to(directory) for each in patterns for path in directory.glob(each))
        options = [
            "--xattrs",
            "--xattrs-include=user.*",
            "--sort=name",
            "--numeric-owner",
            "--owner=0",
            "--group=0",
        ]
        options += ["--pax-option=delete=atime,delete=ctime", "--exclude=*-shm", "--exclude=*lock"]
        archive = subprocess.check_output(["tar", "-c", *options, "--exclude=*reserve", *members], cwd=directory)
        save(f"{kind}.tar.xz", archive)


def save(name, data):
    """Write a compressed file."""
    (HERE / name).write_bytes(lzma.compress(data, preset=7))


def make_postgres():
    """Create the archive, and dump the schema."""
    with running() as server:
        server.execute("CREATE SCHEMA callfs")
        make("postgres", 2, dsn=server.dsn(options="-csearch_path=callfs"))
        options = ["--inserts", "--no-owner", "--schema=callfs"]
        lines = subprocess.check_output([binaries() / "pg_dump", *options, server.dsn()]).splitlines(keepends=True)
    save("postgres.sql.xz", b"".join(line for line in lines if not line.startswith((b"--", b"\\"))))


def make_redis():
    """Create the archive, and save the commands that create the permanent keys."""
    server = RedisServer().start()
    try:
        make("redis", 2, redis_addr=server.address)
        with socket.create_connection(("127.0.0.1", server.port)) as connection, connection.makefile("rwb") as wire:
            keys = sorted(key for key in ask(wire, b"KEYS", b"*") if ask(wire, b"TTL", key) == b"-1")
            lines = [json.dumps([word.decode("latin-1") for word in recreate(wire, key)]) for key in keys]
    finally:
        server.stop()
    save("redis.json.xz", "\n".join(lines).encode() + b"\n")


def recreate(wire, key):
    """Return the command that creates a key."""
    match ask(wire, b"TYPE", key):
        case b"string":
            return [b"SET", key, ask(wire, b"GET", key)]
        case b"hash":
            return [b"HSET", key, *ask(wire, b"HGETALL", key)]
        case b"set":
            return [b"SADD", key, *ask(wire, b"SMEMBERS", key)]
    return [b"ZADD", key, *reversed(ask(wire, b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"))]


def ask(wire, *words):
    """Send a command to Redis, and return its reply."""
    wire.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
    wire.flush()
    return read_reply(wire)


def read_reply(wire):
    """Read one reply."""
    line = wire.readline().rstrip(b"\r\n")
    if line[:1] == b"*":
        return [read_reply(wire) for _ in range(int(line[1:]))]
    return wire.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" else line[1:]


if __name__ == "__main__":
    if sys.argv[1:2] == ["-c"]:
        serve(Path(sys.argv[2]))
    make("sqlite", 1)
    make("raft", 3)
    make_postgres()
    make_redis()
