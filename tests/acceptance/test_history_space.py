"""Purgeable history gives way to writes on full disks, in full metadata stores and under quotas."""

import json
import os
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from prometheus_client.parser import text_string_to_metric_families

from callfs.backends.localfs.backup_hold import hold_deleted_blobs
from callfs.client import Client
from callfs.fs.thumbnails.cache import FILE_NAME
from tests.support import tus
from tests.support.advice import follows_advice
from tests.support.daemon import WITH_HISTORY, callfs, merged
from tests.support.images import plain
from tests.support.mounts import SmallDisk
from tests.support.postgres import PostgresServer
from tests.support.raftcluster import RaftCluster
from tests.support.startup import wait_for_jobs
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

MIB = 1 << 20
SMALL = os.urandom(16_000)
PURGED = "callfs_history_purged_early_bytes_total"
ON_DEMAND = {"server": {"min_free_bytes": "1MiB", "purge_below_bytes": 0}}
"""Only writes start a purge."""
INLINE = {"backend": {"inline_max_size": "16KiB"}}


@pytest.fixture
def disk(tmp_path, request, needs_root):
    (tmp_path / "disk").mkdir()
    small = SmallDisk(tmp_path / "disk", getattr(request, "param", 40) * MIB)
    yield small
    small.close()


def blobs_on(disk):
    return {"backend": {"localfs_root_path": str(disk.folder / "root")}}


def database_on(disk):
    return {"metadata_store": {"sqlite_path": str(disk.folder / "callfs.sqlite3")}}


@pytest.fixture
def start_on_disk(start_daemon, disk):
    """Starts a node that has the default history and sees the small disk."""

    def start(*settings):
        combined = merged(WITH_HISTORY, ON_DEMAND)
        for each in settings:
            combined = merged(combined, each)
        return start_daemon(combined, wrapper=disk.wrapper)

    return start


@pytest.fixture
def start(start_on_disk):
    """Starts such a node, and lets all its history give way."""
    return lambda *settings: make_purgeable(start_on_disk(*settings))


def make_purgeable(node):
    set_history(node, "/", purgeable=True)
    return node


def metric(node, name, /, **labels):
    text = node.client().request("GET", "/metrics").body.decode()
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    return sum(each.value for each in samples if each.name == name and labels.items() <= each.labels.items())


def events(node, name):
    return [event for event in node.events() if event.get("event") == name]


def trash(client):
    """Return the former paths of the items in the history."""
    response = client.request("GET", "/v1/history/?recursive=true")
    assert response.status == 200, response.body
    return sorted(item["path"] for item in response.json()["items"])


def discard(client, path, content=b"x" * MIB, query=""):
    assert client.put(path, content, query).status == 201
    assert client.delete(path).status == 204
    return path


def set_history(node, path, **fields):
    body = json.dumps({"history": fields}).encode()
    assert node.client("carol").request("PATCH", f"/v1/policy{path}", body).status == 200


def test_every_front_end_frees_only_what_it_needs(start, disk):
    node = start(blobs_on(disk), {"server": {"workers": 2}, "erasure": {"enabled": True}})
    alice, content = node.client(), os.urandom(2 * MIB)
    alice.stored("/live/source", content)
    remaining = [discard(alice, f"/old-{number:02}", bytes(2 * MIB)) for number in range(16)]
    with Client(node.origin, alice.key) as client:
        link = urlsplit(client.share("/live", upload=True).url).path

    def websocket():
        with WebSocket(alice, websocket_target("/live/websocket", "mode=upload")) as connection:
            for start in range(0, len(content), MIB // 2):
                connection.send(content[start : start + MIB // 2])
            connection.close()
            assert connection.receive_all()[1] == 1000

    writes = {
        "put": lambda: alice.put("/live/put", content),
        "chunked": lambda: alice.put("/live/chunked", [content[: MIB + 9], content[MIB + 9 :]]),
        "tus": lambda: tus.create(alice, len(content), body=content, path="/live/tus"),
        "dav": lambda: alice.request("PUT", "/dav/live/dav", content),
        "copy": lambda: alice.request("COPY", "/dav/live/source", headers={"Destination": "/dav/live/copy"}),
        "link": lambda: alice.request("PUT", f"{link}/link", content),
        "websocket": websocket,
        "coded": lambda: alice.put("/live/coded", content, "erasure=true"),
    }
    for name, write in writes.items():
        disk.fill(leave_bytes=MIB + 64 * 1024)
        response = write()
        assert alice.get(f"/live/{name}").body == content, (name, response)
        before, remaining = remaining, trash(alice)
        assert remaining in ([before[1:], before[2:]] if name == "coded" else [before[1:]]), name
    assert metric(node, PURGED, reason="disk") == (16 - len(remaining)) * 2 * MIB
    assert sum(event["files"] for event in events(node, "history_purged_early")) == 16 - len(remaining)


@pytest.mark.full
def test_concurrent_small_writes(start, disk):
    node = start(blobs_on(disk), {"server": {"workers": 2}})
    alice = node.client()
    for number in range(80):
        alice.stored(f"/tree/{number}", SMALL)
    assert alice.delete("/tree", "recursive=true").status == 204
    disk.fill(leave_bytes=MIB)
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda number: node.client().put(f"/{number}", SMALL).status, range(60))) == {201}
    assert trash(alice) == ["/tree"]


def test_a_tree_is_purged_file_by_file(start, disk):
    alice = start(blobs_on(disk)).client()
    for path in ("/tree/a/1", "/tree/a/2", "/tree/b", "/other/only"):
        alice.stored(path, bytes(MIB))
    disk.fill(leave_bytes=MIB + 64 * 1024)
    assert alice.delete("/other", "recursive=true").status == alice.delete("/tree", "recursive=true").status == 204
    alice.stored("/new", bytes(2 * MIB))
    assert trash(alice) == ["/tree"]
    assert alice.request("POST", "/v1/history/tree").json()["partial"]
    assert alice.names("/tree/a") == ["2"]
    assert alice.exists("/tree/b")


def test_a_write_that_cannot_fit_purges_nothing(start, disk):
    node = start(blobs_on(disk))
    alice = node.client()
    alice.made("/firm")
    set_history(node, "/firm", keep=3600, firm=True)
    discard(alice, "/firm/f", bytes(8 * MIB))
    discard(alice, "/restored", bytes(4 * MIB))
    alice.stored("/tree/f", bytes(MIB))
    alice.delete("/tree", "recursive=true")
    disk.fill(leave_bytes=MIB)
    assert tus.create(alice, 6 * MIB, path="/new").refused(507, "INSUFFICIENT_STORAGE")
    assert alice.request("POST", "/v1/history/restored").status == 200
    assert alice.put("/new", bytes(3 * MIB)).refused(507, "INSUFFICIENT_STORAGE")
    assert trash(alice) == ["/firm/f", "/tree"]
    assert alice.delete("/restored").status == 204
    alice.stored("/new", bytes(4 * MIB + MIB // 2))
    assert trash(alice) == ["/firm/f"]


@pytest.mark.full_if(free_bytes=8 * MIB)
@pytest.mark.parametrize("free_bytes", [MIB, 8 * MIB], ids=["full", "margin"])
def test_a_declared_size_purges_nothing(start, disk, free_bytes):
    node = start(blobs_on(disk), {"server": {"workers": 2}})
    paths = [discard(node.client(), f"/{number}") for number in range(8)]
    if free_bytes > MIB:
        node.write_config({"server": {"purge_below_bytes": "4MiB"}})
        node.restart()
        eventually(lambda: metric(node, "callfs_job_last_finished_timestamp_seconds", name="early_purge"))
    disk.fill(leave_bytes=free_bytes + 64 * 1024)
    alice, content = node.client(), os.urandom(6 * MIB)

    assert tus.create(alice, len(content), path="/unsent").status == 201
    address = urlsplit(node.origin)
    with closing(HTTPConnection(address.hostname, address.port)) as connection:
        connection.request(
            "PUT", "/v1/files/new", content[:1], alice.authorization() | {"Content-Length": len(content)}
        )
        eventually(lambda: any((disk.inside / "root/staging").iterdir()), what="the staged file")
        assert trash(alice) == paths
        assert shutil.disk_usage(disk.inside).free >= free_bytes
        connection.send(content[1:])
        assert connection.getresponse().status == 201
    assert alice.content("/new") == content


def test_refused_writes_do_not_repeat_the_scan(start, disk):
    node = start(blobs_on(disk))
    alice = node.client()
    for number in range(10):
        alice.stored(f"/{number}/f", SMALL)
        alice.delete(f"/{number}", "recursive=true")
    disk.fill(leave_bytes=MIB)

    def walks_for(writes):
        before = metric(node, "callfs_metadata_db_queries_total", operation="walk_below")
        assert {tus.create(alice, MIB, path="/new").status for _ in range(writes)} == {507}
        return metric(node, "callfs_metadata_db_queries_total", operation="walk_below") - before

    assert walks_for(30) < 150  # one scan takes 20


@pytest.mark.full
def test_files_that_are_too_deep_for_a_path(start, disk):
    node = start(blobs_on(disk))
    alice, long = node.client(), "/".join(["d" * 200] * 15)
    alice.stored(f"/inner/{long}/f", bytes(2 * MIB))
    alice.made(f"/outer/{long}")
    with Client(node.origin, alice.key) as client:
        client.move("/inner", f"/outer/{long}/inner")
    assert alice.delete("/outer", "recursive=true").status == 204
    disk.fill(leave_bytes=MIB)
    alice.stored("/new", bytes(MIB))
    assert trash(alice) == []


def test_garbage_goes_before_history(start, disk):
    node = start(blobs_on(disk), {"erasure": {"enabled": True}})
    alice = node.client()
    discard(alice, "/kept", bytes(8 * MIB))
    alice.made("/brief")
    set_history(node, "/brief", keep=1)
    assert alice.put("/coded", bytes(2 * MIB), "erasure=true").status == 201
    alice.stored("/tree/a/f", bytes(3 * MIB))
    discard(alice, "/brief/f", bytes(3 * MIB))
    disk.fill(leave_bytes=MIB + 64 * 1024)
    eventually(lambda: trash(alice) == ["/kept"], what="the expiry")
    assert alice.delete("/coded", "permanent=true").status == 204
    assert alice.delete("/tree", "recursive=true&permanent=true").status == 204
    alice.stored("/new", bytes(9 * MIB))
    assert trash(alice) == ["/kept"]
    assert metric(node, PURGED) == 0


def test_a_refused_write_purges_nothing(start, disk):
    node = start(blobs_on(disk), {"server": {"workers": 2}})
    alice = node.client()
    alice.stored("/live", SMALL)
    discard(alice, "/old")
    disk.fill(leave_bytes=MIB)
    assert node.client("bob").put("/live", SMALL).status == 403
    assert trash(alice) == ["/old"]
    assert alice.put("/new", SMALL).status == 201
    assert trash(alice) == []


def test_the_job_keeps_a_margin_free(start, disk):
    node = start(blobs_on(disk))
    paths = [discard(node.client(), f"/{number}") for number in range(8)]
    disk.fill(leave_bytes=5 * MIB + MIB // 2)
    node.write_config({"server": {"min_free_bytes": "4MiB", "purge_below_bytes": None}})
    node.restart()
    (event,) = eventually(lambda: events(node, "history_purged_early"), what="the purge")
    assert event["files"] in (3, 4)  # one more if the scrubber has one of them open
    assert (event["reason"], event["bytes"]) == ("disk", event["files"] * MIB)
    assert trash(node.client()) == paths[event["files"] :]


@follows_advice("callfs.jobs.purge.purge_pause", "a backup is running")
def test_a_backup_pauses_the_purge(start, disk):
    node = start(blobs_on(disk))
    alice = node.client()
    discard(alice, "/old", bytes(2 * MIB))
    disk.fill(leave_bytes=MIB)
    with hold_deleted_blobs(disk.inside / "root"):
        refusal = alice.put("/new", bytes(MIB))
        assert refusal.refused(503, "SERVICE_UNAVAILABLE")
        assert refusal["Retry-After"]
        assert trash(alice) == ["/old"]
        assert metric(node, "callfs_history_purge_paused") == len(events(node, "history_purge_paused")) == 1
    alice.stored("/new", bytes(MIB))
    assert metric(node, "callfs_history_purge_paused") == 0


def test_a_purge_without_effect_stops(start, disk):
    """Open descriptors hold the blobs. Like a ZFS snapshot, they do not show before the purge."""
    node = start(blobs_on(disk), {"server": {"file_op_timeout": "1s"}})
    alice = node.client()
    paths = [discard(alice, f"/{number}", bytes(4 * MIB)) for number in range(6)]
    with ExitStack() as snapshot:
        for blob in (disk.inside / "root/blobs").glob("*/*"):
            snapshot.enter_context(blob.open("rb"))
        disk.fill(leave_bytes=6 * MIB)
        for _ in range(4):
            assert alice.put("/new", bytes(6 * MIB)).refused(503, "SERVICE_UNAVAILABLE")
            eventually(lambda: metric(node, "callfs_history_purge_paused"), within_seconds=20, what="the alert")
        assert trash(alice) == paths[1:]
    alice.stored("/new", bytes(8 * MIB))


def test_history_that_frees_nothing_is_spared(start, disk):
    node = start(blobs_on(disk))
    alice = node.client()
    paths = [discard(alice, f"/{number}", bytes(2 * MIB)) for number in range(4)]
    shutil.copytree(disk.inside / "root/blobs", disk.inside / "snapshot", copy_function=os.link)
    discard(alice, "/newest", bytes(4 * MIB))
    disk.fill(leave_bytes=MIB)
    alice.stored("/new", bytes(3 * MIB))
    assert tus.create(alice, 3 * MIB, path="/more").refused(507, "INSUFFICIENT_STORAGE")
    assert (trash(alice), metric(node, "callfs_history_purge_paused")) == (paths, 1)


@pytest.mark.full_if(min_free_bytes=1)
@pytest.mark.parametrize("min_free_bytes", [1, "1MiB"])
def test_inline_history_on_a_full_disk(start, disk, min_free_bytes):
    node = start(
        blobs_on(disk), database_on(disk), INLINE, {"server": {"min_free_bytes": min_free_bytes, "workers": 2}}
    )
    alice = node.client()
    for number in range(200):
        alice.stored(f"/old/{number:03}", SMALL)
    disk.fill(leave_bytes=0 if min_free_bytes == 1 else MIB)
    next(number for number in range(2000) if alice.put(f"/full/{number}", SMALL).status == 507)
    assert alice.delete("/old", "recursive=true").status == 204
    for number in range(20):
        alice.stored(f"/new/{number}", SMALL)
    assert 0 < metric(node, PURGED, reason="metadata") < 150 * len(SMALL)


@pytest.mark.full
def test_a_disk_full_of_blobs_spares_history_elsewhere(start, disk):
    node = start(blobs_on(disk), database_on(disk))
    discard(node.client(), "/empty", b"")
    discard(node.client(), "/blob")
    node.write_config({"server": {"min_free_bytes": "8MiB", "purge_below_bytes": None}})
    assert node.terminate() == 0
    disk.fill(leave_bytes=8 * MIB)
    node.start()
    eventually(lambda: metric(node, "callfs_job_last_finished_timestamp_seconds", name="early_purge"))
    assert trash(node.client()) == ["/empty"]


def test_redis_at_its_memory_limit(start, redis):
    node = start(INLINE, {"metadata_store": {"type": "redis", "redis_addr": redis.address}})
    alice = node.client()
    for number in range(200):
        alice.stored(f"/old/{number:03}", SMALL)

    def used():
        return int(redis.command("INFO", "memory").split("used_memory:")[1].split()[0])

    limit = used()
    redis.configure(maxmemory=str(limit))
    next(number for number in range(200) if alice.put(f"/full/{number}", SMALL).status == 507)
    assert alice.delete("/old", "recursive=true").status == 204
    for number in range(40):
        alice.stored(f"/new/{number}", SMALL)
    assert 0 < (purged := metric(node, PURGED, reason="metadata")) < 100 * len(SMALL)

    assert node.terminate() == 0
    redis.configure(maxmemory=str(used() + 100_000))
    node.start()
    eventually(lambda: metric(node, PURGED, reason="metadata"), what="the margin")
    assert purged + metric(node, PURGED, reason="metadata") < 180 * len(SMALL)


def test_redis_full_of_the_records_of_renames(start, redis):
    node = start(INLINE, {"metadata_store": {"type": "redis", "redis_addr": redis.address}})
    alice, directory = node.client(), "/loop" + f"/{'d' * 250}" * 8
    discard(alice, "/kept", SMALL)
    alice.stored(f"{directory}/0", b"")
    for number in range(600):
        body = json.dumps({"destination": f"{directory}/{number + 1}"}).encode()
        assert alice.request("PATCH", f"/v1/files{directory}/{number}", body).status == 200
    used = int(redis.command("INFO", "memory").split("used_memory:")[1].split()[0])
    redis.configure(maxmemory=str(used - 100_000))
    for number in range(20):
        alice.stored(f"/new/{number}", SMALL)
    assert events(node, "history_records_merged")
    assert trash(alice) == ["/kept"]


@pytest.mark.full
@pytest.mark.parametrize("disk", [160], indirect=True)
def test_raft_counts_free_pages(tmp_path, disk):
    settings = merged(WITH_HISTORY, INLINE) | {"raft": {"data_dir": str(disk.folder / "raft")}}
    cluster = RaftCluster(tmp_path / "cluster", nodes=1)
    (node,) = cluster.nodes
    node.wrapper = tuple(disk.wrapper)
    node.write_config(merged(settings, {"server": {"min_free_bytes": "4MiB"}}))
    with closing(cluster):
        cluster.start()
        make_purgeable(node)
        paths = [discard(node.client(), f"/{number:03}", SMALL) for number in range(200)]
        disk.fill(leave_bytes=7 * MIB)
        eventually(lambda: events(node, "history_purged_early"), within_seconds=20, what="the purge")
        remaining = trash(node.client())
        assert 0 < len(remaining) < 150
        assert remaining == paths[-len(remaining) :]


@pytest.mark.full
def test_postgres_on_a_full_disk(start_daemon, request):
    folder = Path(tempfile.mkdtemp(prefix="callfs-small-"))
    request.addfinalizer(lambda: shutil.rmtree(folder))
    folder.chmod(0o755)
    request.addfinalizer((disk := SmallDisk(folder, 32 * MIB)).close)
    request.addfinalizer((server := PostgresServer(disk=disk)).close)
    server.start()
    server.execute(f"CREATE TABLESPACE small LOCATION '{folder}'")
    store = {"type": "postgres", "dsn": server.dsn(options="-cdefault_tablespace=small")}
    node = make_purgeable(start_daemon(merged(WITH_HISTORY | INLINE, {"metadata_store": store})))
    alice = node.client()
    for number in range(600):
        alice.stored(f"/old/{number:03}", SMALL)
    assert alice.delete("/old", "recursive=true").status == 204
    # A purge writes rows too. In a store that has run for a while, they fit where older ones were deleted.
    server.execute(
        "INSERT INTO callfs_fs_records SELECT 'z/' || n, repeat('x', 200)::bytea FROM generate_series(1, 3000) n"
    )
    for number in range(900):
        alice.stored(f"/churn/{number}", b"")
    assert alice.delete("/churn", "recursive=true&permanent=true").status == 204
    eventually(lambda: server.execute("SELECT count(*) FROM callfs_fs_contents") == [(600,)], what="the cleanup")
    assert alice.request("GET", "/v1/changes/").status == 200
    for _ in range(2):  # the second vacuum makes the emptied index pages reusable
        server.execute("DELETE FROM callfs_fs_records WHERE key LIKE 'z/%%'")
        server.execute("DELETE FROM callfs_fs_outcomes")
        alice.stored("/tick", b"")
        server.execute("VACUUM (TRUNCATE false)")
    disk.fill(leave_bytes=MIB // 2)
    for number in range(60):
        alice.stored(f"/new/{number}", SMALL)
    assert 0 < metric(node, PURGED, reason="metadata") < 600 * len(SMALL)


def test_a_quota_limits_a_users_history(start_daemon):
    node = make_purgeable(start_daemon(WITH_HISTORY))
    alice, bob = node.client(), node.client("bob")
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_user("alice", quota={"bytes": 4500, "files": 2})
    discard(bob, "/bobs", bytes(1000))
    alice.stored("/live", bytes(1000))
    paths = [discard(alice, f"/{number}", bytes(1000)) for number in range(6)]
    assert metric(node, PURGED, reason="quota") == 3000
    assert trash(node.client("carol")) == [*paths[3:], "/bobs"]
    logged = eventually(lambda: events(node, "history_purged_early"), what="the log event, which comes last")
    assert {event["user"] for event in logged} == {"alice"}


@pytest.fixture
def cluster(tmp_path, disk):
    """Three nodes, of which the last has its blobs on the small disk. Its history fills that disk."""
    nodes = RaftCluster(tmp_path / "cluster", merged(WITH_HISTORY, ON_DEMAND))
    first, _, small = nodes.nodes
    small.wrapper = tuple(disk.wrapper)
    small.write_config(merged(blobs_on(disk), {"server": {"workers": 2}}))
    try:
        nodes.start()
        make_purgeable(first).keep_single_copies()
        discard(first.client(), "/elsewhere", bytes(4 * MIB))
        for number in range(4):
            discard(small.client(), f"/{number}", bytes(4 * MIB), "backend=localfs")  # pinned, so not rebalanced
        wait_for_jobs(small, "scrub")  # its first run creates a file on that disk
        disk.fill(leave_bytes=MIB)
        yield nodes
    finally:
        nodes.close()


def test_a_peer_frees_space_for_a_replica(cluster):
    first, _, small = cluster.nodes
    with Client(first.origin, first.keys["carol"]) as admin:
        admin.set_policy("/", storage={"survive": 2, "min_survive": 2})
    first.client().stored("/new", bytes(3 * MIB))
    assert metric(small, PURGED, reason="disk") >= 4 * MIB
    assert "/0" not in trash(first.client())


@pytest.mark.full
def test_a_peer_frees_space_for_shards(cluster):
    first, _, small = cluster.nodes
    first.write_config({"erasure": {"enabled": True}})
    first.restart()
    content, query = (
        os.urandom(4 * MIB),
        "erasure=true&data_shards=2&parity_shards=1&instances=node-1,node-2,node-3",
    )
    assert (response := first.client().put("/coded", content, query)).status == 201, response.body
    assert metric(small, PURGED, reason="disk") == 4 * MIB
    assert trash(first.client()) == ["/1", "/2", "/3", "/elsewhere"]
    assert small.client().content("/coded") == content


@pytest.mark.full
@pytest.mark.timeout(180)
def test_a_node_that_is_full_of_history_receives_repairs(cluster):
    first, _, small = cluster.nodes
    first.client().stored("/d/f", content := os.urandom(3 * MIB))
    small.restart()  # it now reports a full disk, until it has counted its history

    def reported():
        listing = callfs("node", "list", "-c", str(first.config_path)).stdout
        return any("node-3" in line and "16.0 MiB" in line for line in listing.splitlines())

    eventually(reported, within_seconds=45, what="the history in the free space")
    body = b'<propfind xmlns="DAV:"><prop><quota-available-bytes/></prop></propfind>'
    for _ in range(2):  # each worker
        client = small.client()
        eventually(
            lambda client=client: b">16777216<" in client.request("PROPFIND", "/dav/", body, {"Depth": "0"}).body,
            within_seconds=15,
        )
    with Client(first.origin, first.keys["carol"]) as admin:
        admin.set_policy("/d", storage={"survive": 2})
    eventually(lambda: metric(small, PURGED, reason="disk"), within_seconds=60, what="the third copy")
    assert trash(first.client()) == ["/1", "/2", "/3", "/elsewhere"]
    assert small.client().content("/d/f") == content


@pytest.mark.parametrize("disk", [200], indirect=True)
@pytest.mark.parametrize("purge_below", [0, 20 * MIB], ids=["refused write", "background"])
def test_thumbnails_are_discarded_before_history(start, disk, purge_below):
    node = start(blobs_on(disk), {"server": {"purge_below_bytes": purge_below}})
    alice = node.client()
    deleted = discard(alice, "/deleted", bytes(8 * MIB))
    alice.stored("/picture", plain())
    assert alice.get("/picture", "thumbnail=320").status == 200
    node.terminate()
    # Only the cache's size matters, so it is padded instead of filled with thousands of thumbnails.
    cache = f"{disk.folder}/root/{FILE_NAME}"
    subprocess.run([*disk.wrapper, "fallocate", "--length", str(180 * MIB), cache], check=True)
    node.start()
    if not purge_below:
        node.client().stored("/large", bytes(14 * MIB))
    eventually(lambda: subprocess.run([*disk.wrapper, "test", "-e", cache]).returncode, within_seconds=60)
    assert trash(node.client()) == [deleted]


@follows_advice("callfs.daemon.health", "free up space")
@follows_advice("callfs.jobs.health.machine", "callfs trash empty")
def test_freeing_space_ends_the_findings_of_a_full_disk(start_on_disk, disk):
    def findings():
        return str(node.client("carol").request("GET", "/v1/status").json())

    node = start_on_disk(blobs_on(disk))
    node.client().stored("/large", bytes(4 * MIB))
    disk.fill(leave_bytes=0)
    eventually(lambda: "free up space, or check" in findings() and "callfs trash empty" in findings())
    remote = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}
    for arguments in (("rm", "/large"), ("trash", "empty", "--yes", "/")):
        done = callfs(*arguments, environment=remote)
        assert done.returncode == 0, done.stderr
    eventually(lambda: "free up space" not in findings(), within_seconds=40)
