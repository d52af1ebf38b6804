"""Diskless nodes on a database server and a bucket come and go, and share their maintenance."""

import secrets
import sys
from collections import Counter
from contextlib import closing
from urllib.parse import urlsplit

import psycopg
import pytest

from callfs.backends.sidecars import CHUNK_BYTES
from callfs.jobs.maintenance_lease import POLL_SECONDS
from callfs.web.credentials import cookie_name
from tests.acceptance.test_metrics import metrics_of, samples, value
from tests.support.cluster import Cluster, instance_of, metadata_server, running_cluster
from tests.support.counting_proxies import BucketProxy
from tests.support.daemon import ADMINS, callfs, merged
from tests.support.encryption import enable
from tests.support.images import decoded, plain
from tests.support.s3 import shared_server
from tests.support.sftp import connect
from tests.support.startup import wait_for_jobs
from tests.support.waiting import eventually, pace

pytestmark = [pytest.mark.postgres, pytest.mark.moto]


@pytest.fixture
def settings(needs_moto):
    server = shared_server()
    backend = {
        "localfs_root_path": "",
        "default_backend": "s3",
        "s3_bucket_name": server.bucket,
        "s3_key_prefix": f"diskless/{secrets.token_hex(4)}/",
        "s3_endpoint": server.endpoint,
        "s3_addressing": "path",
        "s3_access_key": server.access_key,
        "s3_secret_key": server.secret_key,
        "inline_max_size": 0,
        "garbage_delay": "1s",
    }
    return {"backend": backend}


def run(node, *arguments):
    done = callfs(*map(str, arguments), "-c", str(node.config_path))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def with_constant(module, name, number):
    """Return the command of a daemon in which a constant of a job is smaller."""
    change = f"import callfs.jobs.{module} as module; module.{name} = {number}"
    serve = "from callfs.cli.server import run_server; sys.exit(run_server(pathlib.Path(sys.argv[-1])))"
    return [sys.executable, "-c", f"import pathlib, sys; {change}; {serve}"]


def registered(node):
    return [line.split()[0] for line in run(node, "node", "list").splitlines()[1:]]


def put(node, name, data=b"content"):
    with closing(node.client()) as client:
        assert client.request("PUT", f"/v1/files/{name}", body=data).status in (200, 201)


@pytest.mark.parametrize("kind", ["postgres", pytest.param("redis", marks=[pytest.mark.redis, pytest.mark.full])])
def test_a_rollout_leaves_nothing_behind(tmp_path, settings, kind):
    with running_cluster(tmp_path, kind, settings=settings, nodes=2) as cluster:
        put(cluster.nodes[0], "file")
        run(cluster.nodes[0], "backup", "--exclude-s3", tmp_path / "backups")
        for old in list(cluster.nodes):
            cluster.add_node().start()
            assert old.terminate() == 0
        new = cluster.nodes[2:]
        assert registered(new[0]) == ["node-3", "node-4"]
        assert "the last verified backup is less than an hour old" in run(new[0], "status", "--json")
        enable(tmp_path / "saved.keys", *new)


@pytest.mark.full
@pytest.mark.parametrize("options", [(), ("--cluster",)])
def test_a_backup_is_restored_under_another_name(tmp_path, settings, options):
    with running_cluster(tmp_path / "old", "postgres", settings=settings, nodes=1) as cluster:
        put(cluster.nodes[0], "file")
        run(cluster.nodes[0], "backup", *options, tmp_path / "backups")
    with closing(metadata_server("postgres")) as server:
        server.start()
        with closing(Cluster(tmp_path / "new", server, settings, nodes=2)) as cluster:
            run(cluster.nodes[1], "restore", tmp_path / "backups")
            with closing(cluster.nodes[1].start().client()) as client:
                assert client.request("GET", "/v1/files/file").body == b"content"


def test_sftp_sessions_thumbnails_and_imports_need_no_disk(tmp_path, settings):
    (source := tmp_path / "source").mkdir()
    (source / "note").write_bytes(b"imported")
    with running_cluster(tmp_path, "postgres", settings=settings | {"sftp": {}}, nodes=2) as cluster:
        one, other = cluster.nodes
        run(one, "import", source, "/imported")
        with closing(connect(one)) as first, closing(connect(other)) as second:
            assert first.transport.get_remote_server_key() == second.transport.get_remote_server_key()
            first.write_file("/picture.jpg", plain())
            first.write_file("/edited", b"content")
            second.write_file("/edited", b"C", "r+b")
            assert first.read_file("/edited") == b"Content"
        with closing(one.client()) as client:
            session = client.request("POST", "/v1/session")["Set-Cookie"].partition(";")[0].partition("=")[2]
        # The name has the port, which a load balancer would make the same.
        cookie = {"Cookie": f"{cookie_name(urlsplit(other.origin).netloc, False)}={session}"}
        assert one.terminate() == 0
        with closing(other.client(None)) as browser, closing(other.client(ADMINS[0])) as admin:
            thumbnail = browser.get("/picture.jpg", "thumbnail=160", cookie)
            assert thumbnail.status == 200, thumbnail.body
            assert decoded(thumbnail.body).width < 800
            assert admin.get("/imported/note").body == b"imported"


@pytest.mark.full
def test_a_holder_that_loses_the_bucket_hands_over(tmp_path, settings):
    with running_cluster(tmp_path, "postgres", settings=settings, nodes=0) as cluster:
        with closing(BucketProxy(urlsplit(shared_server().endpoint).port)) as proxy:
            holder = cluster.add_node({"backend": {"s3_endpoint": proxy.endpoint}}).start()
            other = cluster.add_node().start()
        eventually(lambda: holder.health().status == 503, within_seconds=30)
        for data in (b"old", b"new"):
            put(other, "file", data)
        eventually(lambda: value(other, "callfs_garbage_deleted_total") == 1, within_seconds=60)


def test_slow_statistics_leave_the_node_ready(tmp_path, settings):
    settings["metadata_store"] = {"pool_size": 1}
    with running_cluster(tmp_path, "postgres", settings=settings, nodes=1) as cluster:
        (node,) = cluster.nodes
        put(node, "file")
        node.terminate()
        with psycopg.connect(node.settings["metadata_store"]["dsn"], autocommit=True) as database:
            # Only the statistics add up the sizes. The schema's own function matches before the built-in one.
            database.execute(
                """CREATE FUNCTION slow_add(bigint, bigint) RETURNS bigint LANGUAGE plpgsql AS
                'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN coalesce($1, 0) + coalesce($2, 0); END';
                CREATE AGGREGATE sum(bigint) (sfunc = slow_add, stype = bigint); SELECT pg_advisory_lock(7)"""
            )
            (schema,) = database.execute("SELECT current_schema()").fetchone()
            dsn = psycopg.conninfo.make_conninfo(
                node.settings["metadata_store"]["dsn"], options=f"-csearch_path={schema},pg_catalog"
            )
            node.write_config({"metadata_store": {"dsn": dsn}})
            node.start()
            waiting = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted"
            eventually(lambda: database.execute(waiting).fetchall())
            assert node.health().status == 200
            assert database.execute(waiting).fetchall()
        eventually(lambda: value(node, "callfs_file_bytes") == len(b"content"))


@pytest.mark.full
@pytest.mark.timeout(400)
def test_a_crashed_holder_is_forgotten(tmp_path, settings):
    with running_cluster(tmp_path, "postgres", settings=settings, nodes=1) as cluster:
        survivor = cluster.add_node().start(launcher=with_constant("departures", "SILENCE_SECONDS", 1))
        cluster.nodes[0].kill()
        eventually(lambda: "node_departed" in survivor.log_text(), within_seconds=60)
        assert registered(survivor) == [instance_of(survivor)]
        run(survivor, "status")


@pytest.mark.full
@pytest.mark.parametrize("kind", ["postgres", pytest.param("redis", marks=pytest.mark.redis)])
def test_an_inventory_in_ranges_finds_a_missing_object(tmp_path, settings, kind):
    with running_cluster(tmp_path, kind, settings=settings, nodes=1) as cluster:
        (node,), server = cluster.nodes, shared_server()
        for number in range(10):
            put(node, number)
        node.terminate()
        keys = server.keys(settings["backend"]["s3_key_prefix"] + "blobs/")
        server.client().delete_object(Bucket=server.bucket, Key=max(keys, key=lambda key: key[-26:]))
        node.start(launcher=with_constant("maintenance.bucket_ranges", "RANGE_BLOBS", 4))
        eventually(lambda: operations(node)["mark_damaged"] == 1)
        assert operations(node)["list"] >= 3  # at least one per range; a plain listing takes two


def operations(node):
    found = Counter()
    for name, labels, number in samples(metrics_of(node)):
        if name in ("callfs_metadata_db_queries_total", "callfs_backend_ops_total"):
            found[labels["operation"]] += number
    return found


@pytest.mark.full
@pytest.mark.timeout(400)
def test_eight_nodes_need_as_much_maintenance_as_one(tmp_path, settings):
    """A minute's requests are counted, without each node's polls of the lease, its peers and the store."""
    alone = merged(settings, {"backend": {"s3_key_prefix": f"alone/{secrets.token_hex(4)}/"}})
    with (
        running_cluster(tmp_path / "one", "postgres", settings=alone, nodes=1) as one,
        running_cluster(tmp_path / "eight", "postgres", settings=settings, nodes=1) as eight,
    ):
        for node in [eight.add_node().launch() for _ in range(7)]:
            assert node.wait_ready()
        for node in (*one.nodes, *eight.nodes):
            wait_for_jobs(node, "clock", "redundancy", "replication")  # their first runs are not counted
        for cluster in (one, eight):
            run(cluster.nodes[0], "status")
        before = {node: operations(node) for node in (*one.nodes, *eight.nodes)}
        pace(60)
        counts = [operations(node) - earlier for node, earlier in before.items()]
    own = Counter(register_instance=4, instances=12, check=12)
    single, holder, *others = [each - own for each in counts]
    others = [each - Counter(records=60 / POLL_SECONDS) for each in others]
    total = holder.total() + sum(each.total() for each in others)
    assert total <= 1.2 * single.total(), counts


def test_each_replaced_file_costs_one_delete(tmp_path, settings):
    with closing(BucketProxy(urlsplit(shared_server().endpoint).port)) as proxy:
        settings["backend"]["s3_endpoint"] = proxy.endpoint
        with running_cluster(tmp_path, "postgres", settings=settings) as cluster, proxy.recording() as requests:
            for number in range(31):
                put(cluster.nodes[number % 3], "file", b"%d" % number)
            for data in (bytes(CHUNK_BYTES + 1), b"small"):
                put(cluster.nodes[0], "with-sidecar", data)
            eventually(
                lambda: sum(value(node, "callfs_garbage_deleted_total") for node in cluster.nodes) >= 31,
                within_seconds=30,
                is_costly=True,
            )
    assert sum(each.method == "DELETE" and each.is_for_content for each in requests) == 30 + 2
    assert shared_server().keys(settings["backend"]["s3_key_prefix"] + "sums/") == []
