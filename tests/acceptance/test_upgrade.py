"""A node serves everything that a released version stored, exported or backed up, on every kind of store."""

import json

import pytest

from tests import tiers
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support import tus
from tests.support.archives import unpack
from tests.support.daemon import callfs
from tests.support.ports import free_port
from tests.support.postgres import shared_server
from tests.support.raftcluster import NoServer
from tests.support.stored import FILES, FORMAT_1, FORMAT_2, LOCK_TOKENS, load_postgres, load_redis
from tests.support.waiting import eventually

CLIENTS = json.loads((FORMAT_2 / "clients.json").read_text())
SETTINGS = {"limits": ROOMY_LIMITS, "auth": {"single_use_link_secret": CLIENTS["link_secret"]}}
IN_PLACE = ("sqlite", "postgres", "redis")
"""The nodes in a stored Raft log have no usable addresses. ``tests/metadata/test_stored_formats.py`` opens them."""
STORES = (*IN_PLACE, "raft")


@pytest.fixture
def old_node(start_daemon, request):
    """Return a function that prepares a stopped node from a released version's store, export or backup."""

    def prepare(source, origin, kind):
        daemon = start_daemon(SETTINGS, start=False)
        folder, in_place = daemon.folder, origin == "store"
        store = {"type": kind}
        if kind == "postgres":
            store["dsn"] = load_postgres(shared_server(), source) if in_place else shared_server().new_schema()
        elif kind == "redis":
            redis = request.getfixturevalue("redis")
            store["redis_addr"] = redis.address
            if in_place:
                load_redis(redis, source)
        elif kind == "raft":
            raft = {"bootstrap": True, "bind_addr": f"127.0.0.1:{free_port()}", "data_dir": str(folder / "raft")}
            daemon.write_config({"raft": raft | NoServer().settings()["raft"]})
        daemon.write_config({"metadata_store": store | {"initial_keep": "7d"}})
        if origin == "backup":
            unpack(source / "backup.tar.xz", folder / "backups")
            run(daemon, "restore", folder / "backups")
            return daemon
        for name in ("sqlite.tar.xz", "root.tar.xz"):
            if (source / name).exists():
                unpack(source / name, folder)
        if (origin, kind) != ("store", "sqlite"):
            for file in folder.glob("callfs.sqlite3*"):
                file.unlink()
        for file in daemon.root.glob("uploads/*"):
            file.touch()  # An upload expires by the age of its files.
        if origin == "export":
            run(daemon, "metadata", "import", source / "export.jsonl")
        return daemon

    return prepare


def run(daemon, *arguments):
    done = callfs(*map(str, arguments), "-c", str(daemon.config_path))
    assert done.returncode == 0, done.stdout + done.stderr


def check_files(daemon, source):
    client = daemon.client()
    listed = client.directory("/", recursive="true", limit=1000).json()["items"]
    files = [entry for entry in listed if entry["type"] == "file"]
    assert {each["path"]: (each["owner"], client.content(each["path"])) for each in files} == FILES[source]
    history = client.request("GET", "/v1/policy/").json()["history"]
    assert history == {"keep": 7 * 86_400, "overwrites": True, "purgeable": True}


def check_attributes(daemon):
    client = daemon.client()
    assert client.head("/docs/inline.txt")["Cache-Control"] == "max-age=60"
    assert b">green<" in client.request("PROPFIND", "/dav/docs/blob.bin", None, {"Depth": "0"}).body
    peer = {"Authorization": f"Bearer {daemon.internal_secret}"}
    nodes = daemon.client(None).request("GET", "/v1/internal/nodes", None, peer).json()["nodes"]
    assert [node["instance_id"] for node in nodes if node["draining"]] == ["node-2"]


def check_locks(daemon):
    client = daemon.client()
    for path in ("/locked/file.txt", "/locked/tree/inner.txt", "/locked/tree/new.txt"):
        assert client.put(path, b"x").status == 423
    assert client.delete("/locked", "recursive=true").status == 423
    assert client.put("/locked/replaced.txt", b"x").status == 200
    for path, token in LOCK_TOKENS.items():
        assert token.encode() in client.request("PROPFIND", f"/dav{path}", None, {"Depth": "0"}).body
        assert client.request("UNLOCK", f"/dav{path}", None, {"Lock-Token": f"<{token}>"}).status == 204
    assert client.delete("/locked", "recursive=true").status == 204


def check_links(daemon):
    def statuses(name, count):
        target = f"/download/{CLIENTS['links'][name]}"
        return [daemon.client(None).request("GET", target).status for _ in range(count)]

    assert statuses("once", 2) == statuses("twice", 2) == [200, 410]
    assert statuses("removed", 1) == [404]
    assert statuses("password", 1) == [403]
    form = (b"password=open+sesame", {"Content-Type": "application/x-www-form-urlencoded"})
    assert daemon.client(None).request("POST", f"/download/{CLIENTS['links']['password']}", *form).status == 200
    assert daemon.client(None).request("PUT", f"/download/{CLIENTS['links']['upload']}/new", b"new").status == 201
    assert daemon.client().content("/inbox/new") == b"new"


def check_upload(daemon):
    client = daemon.client()
    assert tus.offset_of(client, CLIENTS["upload"]) == 256
    assert tus.add(client, CLIENTS["upload"], 256, b"x" * 768).status == 204
    assert client.content("/docs/resumed.bin") == bytes(range(256)) + b"x" * 768


@pytest.mark.parametrize(
    ("origin", "kind"),
    [
        *(("store", kind) for kind in IN_PLACE),
        *(("export", kind) for kind in tiers.sized(["postgres", "raft"], STORES)),
        *(("backup", kind) for kind in tiers.sized(["sqlite", "redis"], STORES)),
    ],
)
def test_format_2(old_node, origin, kind):
    daemon = old_node(FORMAT_2, origin, kind).start()
    check_files(daemon, FORMAT_2)
    removed = bytes(range(256)) * 4

    def has_removed_content(blob):
        try:
            return blob.read_bytes() == removed
        except FileNotFoundError:  # the janitor has deleted it since it was listed
            return False

    eventually(lambda: not any(map(has_removed_content, daemon.blobs())), what="the removed tree's purge")
    check_attributes(daemon)
    check_locks(daemon)
    check_links(daemon)
    if origin != "backup":  # A backup has no unfinished uploads.
        check_upload(daemon)


@pytest.mark.parametrize(
    ("origin", "kind"),
    [
        *(("store", kind) for kind in tiers.sized(["sqlite"], IN_PLACE)),
        *(("export", kind) for kind in tiers.sized(["redis"], STORES)),
    ],
)
def test_format_1(old_node, origin, kind):
    """That release had no backups."""
    check_files(old_node(FORMAT_1, origin, kind).start(), FORMAT_1)
