"""Erasing a customer: ``POST /v1/erase``, ``callfs erase`` and ``Client.erase``. This is not erasure coding."""

import json
import os
import sqlite3
import sys
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import pytest

from callfs.client import Client, Conflict, FileNotFound, PermissionDenied, ResourceLocked
from tests.acceptance.test_crash import SIGKILLED
from tests.acceptance.test_link_chunks import add, begun, new_link
from tests.acceptance.test_permission_matrix import LOCK
from tests.support import http, tus
from tests.support.cluster import running_cluster
from tests.support.daemon import Daemon, callfs, merged
from tests.support.diskless import RecordedBucket
from tests.support.images import photo
from tests.support.manual import block
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3 import end_shared_servers
from tests.support.s3_api import new_bucket, s3_client, s3_settings
from tests.support.sftp import Sftp, sftp_address, sftp_settings
from tests.support.tokens import KEY_SECRET, Holder, sign
from tests.support.waiting import eventually

APP = "/home/app"
EVE, NEIGHBOR = f"{APP}/eve", f"{APP}/eve2"
SETTINGS = {"auth": {"key_secret": KEY_SECRET}, "backend": {"garbage_delay": "0s"}}


def client_of(node, key="carol"):
    return Client(node.origin, node.keys.get(key, key))


class Application:
    """A restricted user with a key for erasing, and one for signing."""

    def __init__(self, node):
        self.admin = admin = client_of(node)
        admin.add_user("app", restricted=True)
        admin.set_policy("/home", history={"keep": 3600, "overwrites": True})
        self.key = admin.create_key(user="app", level="manage", path=APP).key
        self.signing_key = admin.create_key(user="app", level="write", path=APP, signing=True).key
        self.files = client_of(node, self.key)

    def raw(self, node):
        return closing(http.Client(node.address, self.key))


class Customer:
    """Stores every kind of data in a directory, and remembers bytes by which each can be found on a disk."""

    def __init__(self, app, path):
        self.app, self.path, self.markers = app, path, {}

    def content(self, label):
        self.markers[label] = [marker := os.urandom(32)]
        return marker * 100

    def picture(self, name, nodes, path=None):
        """Store a picture, and have some nodes cache its thumbnail."""
        path, data = path or f"{self.path}/{name}", photo(os.urandom(8), (200, 150))
        self.app.files.write(path, data)
        self.markers[f"picture {name} {len(self.markers)}"] = [data[-200:-150]]
        for node in nodes:
            with client_of(node, self.app.key) as client:
                data = client.thumbnail(path, 160).data
        # A page of the cache can end within one of them.
        self.markers[f"thumbnail {name} {len(self.markers)}"] = [data[-200:-150], data[-100:-50]]

    def store_files(self, nodes):
        files, path = self.app.files, self.path
        files.write(f"{path}/private-folder/kept", self.content("old version"))
        files.write(f"{path}/private-folder/kept", self.content("live file"))
        for name, removed in (("deleted", "deleted"), ("tree/inner", "tree")):
            files.write(f"{path}/{name}", self.content(name))
            files.remove(f"{path}/{removed}", recursive=True)
        files.move(f"{path}/private-folder/kept", f"{path}/private-folder/renamed")
        self.picture("avatar", nodes)
        self.picture("avatar", nodes)
        self.picture("destroyed", nodes)
        files.remove(f"{path}/destroyed", permanent=True)
        del self.markers[next(label for label in self.markers if label.startswith("picture destroyed"))]
        incoming = f"{APP}/incoming/{os.urandom(4).hex()}"
        files.write(incoming, self.content("version from before a move"))
        self.picture("moved in", nodes, incoming)
        files.move(incoming, f"{path}/moved-in")
        files.share(f"{path}/avatar")
        return self

    def begin_uploads(self, node):
        holder = Holder(node, sign(self.app.signing_key, f"{self.path}/", max_size=10_000))
        url = tus.begun(holder, 9000, path=f"{self.path}/film")
        assert tus.add(holder, url, 0, self.content(f"tus {node.host}")).status == 204
        self.upload = holder, url
        with self.app.raw(node) as raw, closing(node.client(None)) as visitor:
            url = begun(visitor, new_link(raw, self.path) + "/chunked", 9000)
            assert add(visitor, url, 0, self.content(f"link chunk {node.host}")).status == 200
        return self

    def found_in(self, contents):
        return {label for label, markers in self.markers.items() if any(m in c for m in markers for c in contents)}

    def on_disks(self, *nodes):
        """Return the labels of the data that the data directories of some nodes still have."""
        contents = []
        for path in (path for node in nodes for path in node.root.rglob("*")):
            with suppress(IsADirectoryError, FileNotFoundError):
                contents.append(path.read_bytes())
        return self.found_in(contents)


def assert_gone(app, path):
    with pytest.raises(FileNotFound):
        app.admin.stat(path)
    assert not list(app.admin.history(path, recursive=True))
    assert not app.admin.links(all_users=True, path=path)


def records_with(node, text):
    """Return the keys of the records that contain some text, except those of the change feed."""
    with closing(sqlite3.connect(f"file:{node.database}?mode=ro", uri=True)) as database:
        rows = database.execute("SELECT CAST(key AS BLOB), value FROM records").fetchall()
    return [key for key, value in rows if text.encode() in key + value and not key.startswith(b"change/")]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node with workers and all protocols."""
    folder = tmp_path_factory.mktemp("erase")
    own = {"server": {"workers": 2}, "log": {"audit_path": str(folder / "audit.log")}}
    with closing(Daemon(folder, s3_settings(merged(SETTINGS, own | sftp_settings())))) as daemon:
        yield daemon.start()


@pytest.fixture(scope="module")
def app(node):
    return Application(node)


@pytest.fixture
def path(request):
    return f"{APP}/{request.node.name}"


def test_nothing_of_the_customer_stays_on_the_disk(node, app):
    customers = eve, neighbor = [
        Customer(app, each).store_files([node]).begin_uploads(node) for each in (EVE, NEIGHBOR)
    ]
    s3_key = app.admin.create_key(user="app", s3=True)
    s3 = s3_client(node, (s3_key.access_key_id, s3_key.key))
    for each in customers:
        place = {"Bucket": "home", "Key": each.path.removeprefix("/home/") + "/large"}
        upload_id = s3.create_multipart_upload(**place)["UploadId"]
        s3.upload_part(**place, UploadId=upload_id, PartNumber=1, Body=each.content("S3 part"))
        with closing(Sftp.connect(sftp_address(node), "app", app.key)) as sftp:
            (file := sftp.open(f"{each.path}/cut", "wb", bufsize=0)).write(each.content("SFTP"))
        eventually(lambda: list(app.files.history(f"{each.path}/cut.unfinished")))  # noqa: B023
        del file
    assert eve.on_disks(node) == set(eve.markers)
    assert records_with(node, "eve/private-folder")

    result = app.files.erase(EVE)

    assert (result.files, result.history_items, result.pending) == (3, 6, ())
    assert eve.on_disks(node) == set()
    # The thumbnails of the neighbor's earlier avatar and destroyed picture are outdated too.
    assert set(neighbor.markers) - neighbor.on_disks(node) == {"thumbnail avatar 5", "thumbnail destroyed 9"}
    assert_gone(app, EVE)
    assert not records_with(node, f"{EVE}/")
    assert not records_with(node, "job/erase/")
    assert [tus.look(*each.upload).status for each in customers] == [404, 200]
    assert len(list(app.files.history(NEIGHBOR, recursive=True))) == 6
    assert app.files.erase(EVE).pending == ()

    def audited():
        lines = map(json.loads, (node.folder / "audit.log").read_text().splitlines())
        return [(each["user"], each["path"], each["status"]) for each in lines if "erase" in each["route"]]

    eventually(lambda: audited().count(("app", EVE, 200)) == 2)


@pytest.mark.parametrize("removal", ["trash", "parent", "permanent", "renamed", "renamed, then parent"])
def test_the_history_of_a_directory_that_has_left(node, app, path, removal):
    first = f"{path}/former" if removal.startswith("renamed") else f"{path}/eve"
    eve = Customer(app, first).store_files([node])
    app.files.write(f"{path}/other", b"other")
    if removal.startswith("renamed"):
        app.files.move(first, f"{path}/eve")
    app.files.remove(
        path if removal.endswith("parent") else f"{path}/eve", recursive=True, permanent=removal == "permanent"
    )
    if removal == "permanent":  # this version is in the history of its own directory again
        del eve.markers["version from before a move"]
    assert app.files.erase(f"{path}/eve").pending == ()
    assert eve.on_disks(node) == set()
    assert not [key for key in records_with(node, "private-folder") if path.encode() in key]
    if removal.endswith("parent"):
        assert app.files.restore(path).is_partial
    assert app.files.read(f"{path}/other") == b"other"


@pytest.mark.parametrize("arrival", ["move", "copy"])
def test_the_thumbnail_of_a_file_that_came_from_elsewhere_and_was_destroyed(node, app, path, arrival):
    eve = Customer(app, f"{path}/eve")
    eve.picture("avatar", [node], f"{path}/incoming")
    getattr(app.files, arrival)(f"{path}/incoming", f"{path}/eve/avatar")
    app.files.remove(f"{path}/eve/avatar" if arrival == "move" else f"{path}/incoming", permanent=True)
    assert "thumbnail avatar 1" in eve.on_disks(node)
    assert (app.files.erase(eve.path).pending, eve.on_disks(node)) == ((), set())


def test_what_was_moved_out_keeps_its_history(app, path):
    files = app.files
    for content in (b"older", b"old"):
        files.write(f"{path}/incoming/passing", content)
    files.move(f"{path}/incoming/passing", f"{path}/eve/directory/passing")
    for name in ("file", "directory/file", "deleted-later"):
        files.write(f"{path}/eve/{name}", b"old")
        files.write(f"{path}/eve/{name}", b"new")
        files.move(f"{path}/eve/{name.partition('/')[0]}", f"{path}/bob/{name.partition('/')[0]}")
    files.remove(f"{path}/bob/deleted-later")
    before = {(each.entry.path, each.version) for each in files.history(f"{path}/bob", recursive=True)}
    assert files.erase(f"{path}/eve").history_items == 0
    assert {(each.entry.path, each.version) for each in files.history(f"{path}/bob", recursive=True)} == before
    assert (len(before), files.read(f"{path}/bob/directory/file")) == (5, b"new")


def test_the_source_of_a_move_keeps_a_trace_that_does_not_name_the_customer(node, app, path):
    app.files.write(f"{path}/incoming", b"content")
    before = datetime.now(UTC)
    app.files.move(f"{path}/incoming", f"{path}/customer-zoe/file")
    app.files.erase(f"{path}/customer-zoe")
    assert not records_with(node, "customer-zoe")
    [step] = app.files.rollback(f"{path}/incoming", before, dry_run=True).steps
    assert "moved, and then destroyed" in step.problem


def test_an_upload_that_is_being_received_ends(node, app, path):
    eve = Customer(app, path)
    with app.raw(node) as raw, raw.connect() as wire:
        url = tus.begun(raw, 3 << 20, path=f"{path}/film")
        headers = {**raw.authorization(), **tus.VERSION, **tus.BYTES, "Upload-Offset": "0"}
        wire.send_request("PATCH", urlsplit(url).path, headers | {"Content-Length": str(3 << 20)})
        wire.send(eve.content("film") * 700)
        eventually(lambda: eve.on_disks(node))
        assert app.files.erase(path).pending == ()
        assert (eve.on_disks(node), tus.look(raw, url).status) == (set(), 404)


def test_who_may_erase(node, app, path):
    app.files.write(f"{path}/file", b"content")
    for key in (app.signing_key, app.admin.create_key(user="app", level="write").key, "bob"):
        with pytest.raises(PermissionDenied):
            client_of(node, key).erase(path)
    app.files.write(f"{path}/file", b"content")
    for outside in (APP, "/home/other"):
        with pytest.raises(PermissionDenied):
            app.files.erase(outside)
    for in_url in (False, True):
        assert (
            Holder(node, sign(app.signing_key, f"{APP}/"), in_url).request("POST", f"/v1/erase{path}").status == 403
        )
    with closing(node.client("carol")) as admin:
        for target, body in (("/", None), (f"{path}?dry_run=true", None), (path, b'{"dry_run": true}')):
            assert admin.request("POST", f"/v1/erase{target}", body).status == 400
    assert (app.files.read(f"{path}/file"), len(list(app.files.history(f"{path}/file")))) == (b"content", 1)


def test_an_owner_cannot_erase_what_belongs_to_others(node, app):
    alice, bob = client_of(node, "alice"), client_of(node, "bob")
    alice.write("/open/own/file", b"hers")
    app.admin.set_policy("/open", history={"keep": 3600})
    bob.write("/open/own/his", b"his")
    with pytest.raises(PermissionDenied, match="needs manage"):
        alice.erase("/open/own")
    bob.remove("/open/own/his")
    with pytest.raises(PermissionDenied, match="has history"):
        alice.erase("/open/own")
    bob.write("/open/vault/file", b"his")
    bob.change("/open/vault", mode=0o700)
    app.admin.set_grants("/open", {"user:alice": "manage"})
    with pytest.raises(PermissionDenied):
        alice.erase("/open/vault/file")
    app.admin.set_grants("/open", {"user:alice": "write"})
    with pytest.raises(PermissionDenied, match="has history"):
        alice.erase("/open/own")
    app.admin.set_grants("/open", {"user:alice": None})
    # The answer for a name in his trash is the same as for an unused one.
    assert alice.erase("/open/own/his").history_items == 0
    assert (alice.read("/open/own/file"), bob.restore("/open/own/his").entry.size) == (b"hers", 3)
    with closing(node.client("bob")) as raw:
        url = tus.begun(raw, 10, path="/open/new/file")
        alice.erase("/open/new")
        assert tus.look(raw, url).status == 200
        app.admin.erase("/open/new")
        assert tus.look(raw, url).status == 404


def test_a_grant_on_the_directory_itself_lasts_for_the_operation(node, app, path):
    eve = Customer(app, f"{path}/eve").store_files([node])
    app.admin.add_user("manager", restricted=True)
    app.admin.set_grants(APP, {"user:manager": "write"})
    for each in (eve.path, f"{APP}/incoming"):
        app.admin.set_grants(each, {"user:manager": "manage"})
    manager = client_of(node, app.admin.create_key(user="manager", level="manage").key)
    assert (manager.erase(eve.path).pending, eve.on_disks(node)) == ((), set())


def test_firm_retention_and_locks_refuse_it_before_anything_is_destroyed(node, app, path):
    admin = app.admin
    admin.write("/firm/eve/file", b"content")
    admin.set_policy("/firm", history={"keep": 3600, "firm": True})
    admin.write(f"{path}/deleted", b"content")
    admin.remove(f"{path}/deleted")
    with closing(node.client("carol")) as raw:
        url = tus.begun(raw, 10, path="/firm/eve/upload")
        with pytest.raises(Conflict, match="firm retention"):
            admin.erase("/firm/eve")
        admin.remove("/firm/eve", recursive=True)
        with pytest.raises(Conflict, match="firm retention"):
            admin.erase("/firm/eve")
        assert tus.look(raw, url).status == 200
        assert raw.request("LOCK", f"/dav{path}/locked", LOCK % b"me").status == 201
    with pytest.raises(ResourceLocked):
        admin.erase(path)
    assert len(list(admin.history(path, recursive=True))) == 1


@pytest.mark.parametrize("version", [0, 1], ids=["noncurrent", "live"])
def test_object_lock_refuses_it_and_other_versions_go(node, app, version):
    s3 = s3_client(node, "carol")
    bucket = new_bucket(s3, ObjectLockEnabledForBucket=True)
    eve = Customer(app, f"/{bucket}/eve")

    def put(key, body):
        return s3.put_object(Bucket=bucket, Key=key, Body=body)["VersionId"]

    def keys():
        listing = s3.list_object_versions(Bucket=bucket)
        return sorted(each["Key"] for each in listing.get("Versions", []) + listing.get("DeleteMarkers", []))

    ids = [put("eve/deep/file", eve.content(label)) for label in ("noncurrent", "live")]
    put("eve/a-deleted", eve.content("deleted"))
    s3.delete_object(Bucket=bucket, Key="eve/a-deleted")
    put("eve2/file", b"other")
    locked, before = {"Bucket": bucket, "Key": "eve/deep/file", "VersionId": ids[version]}, keys()
    s3.put_object_legal_hold(**locked, LegalHold={"Status": "ON"})
    with pytest.raises(Conflict, match="legal hold"):
        app.admin.erase(eve.path)
    s3.put_object_legal_hold(**locked, LegalHold={"Status": "OFF"})
    period = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
    s3.put_object_retention(**locked, Retention=period)
    with pytest.raises(Conflict, match="object lock"):
        app.admin.erase(eve.path)
    app.admin.change(f"/{bucket}", mode=0o755)
    app.admin.set_grants(f"/{bucket}", {"user:alice": "write"})
    with pytest.raises(PermissionDenied, match="has history"):
        client_of(node, "alice").erase(f"{eve.path}/a-deleted")
    assert keys() == before
    s3.put_object_retention(**locked, Retention={}, BypassGovernanceRetention=True)
    assert app.admin.erase(eve.path).pending == ()
    assert (keys(), eve.on_disks(node)) == (["eve2/file"], set())
    assert_gone(app, eve.path)


def erase_command(node, key, *arguments):
    return callfs("erase", *arguments, environment={"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": key})


def test_an_empty_name_does_not_erase_the_parent(node, path):
    admin = node.client("carol")
    admin.stored(f"{path}/f")
    for name in ("", ".", "x/..", "%2F"):
        assert admin.request("POST", f"/v1/erase{path}/{name}").status == 400, name
    assert admin.names(path) == ["f"]


def test_the_command(node, app):
    _, _, path = block("erase", "callfs erase").split()
    app.files.write(f"{path}/file", b"content")
    assert erase_command(node, app.key, path).returncode == 1  # nobody confirms
    done = erase_command(node, app.key, path, "--yes")
    assert (done.returncode, done.stdout) == (0, f"Erased 1 file and 0 history items at {path}.\n")
    again = json.loads(erase_command(node, app.key, path, "--yes", "--json").stdout)
    assert again == {"path": path, "files": 0, "history_items": 0, "pending": []}
    assert erase_command(node, app.key, path, "--yes").stdout.startswith("Found no files")


def test_it_can_be_repeated_after_a_crash(start_daemon):
    node = start_daemon(SETTINGS)
    app = Application(node)
    eve = Customer(app, EVE).store_files([node]).begin_uploads(node)
    node.terminate()
    for step in ("erase_ordered", "erase_order_done", "erase_history_purged", "erase_removed"):
        launcher = (sys.executable, "-m", "tests.support.failing_daemon", step, "1")
        node.launch(launcher=launcher)
        if node.wait_ready():  # an order from the previous run can end this one at its start
            with app.raw(node) as raw, suppress(OSError, AssertionError, EOFError):
                raw.request("POST", f"/v1/erase{EVE}")
        assert node.wait_ended() == SIGKILLED
    node.start()
    assert app.files.erase(EVE).pending == ()
    assert eve.on_disks(node) == set()
    assert not records_with(node, f"{EVE}/")


@pytest.mark.parametrize("kind", ["postgres", "redis", "raft"])
def test_a_node_that_was_down_erases_its_part(tmp_path, kind):
    options = {"settings": SETTINGS}
    running = (
        running_raft_cluster(tmp_path, **options) if kind == "raft" else running_cluster(tmp_path, kind, **options)
    )
    with running as cluster:
        nodes = cluster.nodes
        absent = cluster.followers()[0] if kind == "raft" else nodes[2]
        first, second = (each for each in nodes if each is not absent)
        app = Application(first)
        eve, neighbor = Customer(app, EVE).store_files([second, absent]), Customer(app, NEIGHBOR)
        neighbor.picture("avatar", [absent])
        for each in (second, absent):
            eve.begin_uploads(each)
        neighbor.begin_uploads(absent)
        assert eve.on_disks(*nodes) == set(eve.markers)
        absent.kill()

        result = erase_command(first, app.key, EVE, "--yes")

        name = absent.settings["instance_discovery"]["instance_id"]
        assert (result.returncode, result.stderr) == (
            1,
            f"callfs erase: pending: node {name} has not erased its part yet\n",
        )
        assert eve.on_disks(first, second) == set()
        assert eve.on_disks(absent)
        assert_gone(app, EVE)
        successor = Customer(app, EVE)
        app.files.write(f"{EVE}/new", successor.content("file"))
        absent.start()
        successor.begin_uploads(absent)
        eventually(lambda: not eve.on_disks(absent), within_seconds=20)
        for each in (successor, neighbor):
            assert each.on_disks(*nodes) == set(each.markers)
        eventually(lambda: not app.files.erase(EVE).pending, within_seconds=20)


@pytest.mark.usefixtures("needs_redis")
def test_a_hung_node_erases_its_shards_and_cannot_finish_an_upload(tmp_path):
    erasure = {"erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1}}
    with running_cluster(tmp_path, "redis", settings=merged(SETTINGS, erasure)) as cluster:
        first, _, hung = cluster.nodes
        app = Application(first)
        eve = Customer(app, EVE)
        with app.raw(first) as raw:
            assert raw.put(f"{EVE}/coded", eve.content("shards") * 100, "erasure=true").status == 201
        assert [len(each.blobs()) for each in cluster.nodes] == [1, 1, 1]
        holder, url = eve.begin_uploads(hung).upload
        hung.stop()
        try:
            assert [(each.kind, each.node) for each in app.files.erase(EVE).pending] == [("node", "node-3")]
        finally:
            hung.cont()
        assert tus.add(holder, url, 3200, bytes(5800)).status == 404
        eventually(lambda: not any(each.blobs() for each in cluster.nodes) and not eve.on_disks(*cluster.nodes))
        assert_gone(app, EVE)


@pytest.mark.usefixtures("needs_redis", "needs_moto")
def test_nothing_stays_in_the_bucket_of_diskless_nodes(tmp_path, request):
    request.addfinalizer(end_shared_servers)
    with (
        closing(RecordedBucket()) as bucket,
        running_cluster(tmp_path, "redis", settings=merged(SETTINGS, bucket.settings()), nodes=2) as cluster,
    ):
        first, second = cluster.nodes
        app = Application(first)
        eve = Customer(app, EVE).store_files([second]).begin_uploads(second)
        neighbor = Customer(app, NEIGHBOR)
        app.files.mkdir(NEIGHBOR)
        neighbor.begin_uploads(second)
        assert {"live file", f"link chunk {second.host}"} <= eve.found_in(bucket.contents())
        assert app.files.erase(EVE).pending == ()
        objects = bucket.contents()
        assert (eve.found_in(objects), neighbor.found_in(objects)) == (set(), set(neighbor.markers))
