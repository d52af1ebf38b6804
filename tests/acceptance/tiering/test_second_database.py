"""Real copies of a metadata store that run on the original's bucket."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tests.support.advice import follows_advice
from tests.support.daemon import merged
from tests.support.postgres import binaries, running
from tests.support.raftcluster import RaftCluster
from tests.support.tiering import EAGER, bucket_settings, findings, objects, run, wait_for, wait_for_end
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.timeout(180)]
WAITING = (
    sys.executable,
    "-c",
    "from callfs import __main__; from callfs.jobs.bucket import claim\n"
    "claim.QUIET_INTERVALS = 99; __main__.main()",
    "server",
)
"""A launcher for a daemon whose wait for a second database outlasts the test."""


@pytest.fixture
def diskless():
    return bucket_settings(default_backend="s3", localfs_root_path="", garbage_delay=0)


def check_both_sides(production, copy):
    """Check that neither side deletes the objects of ``/a`` and ``/b``, until a person says so."""
    shared = objects(production)
    production.client().stored("/after the copy")
    assert copy.start(launcher=EAGER).client().put("/a", b"from the copy").status == 200
    assert str(production.port) in str(wait_for(copy, "second_database"))
    assert str(copy.port) in str(wait_for(production, "second_database"))
    assert production.client().put("/b", b"from production").status == 200
    for node in (copy, production):
        before = collections(node)
        eventually(
            lambda node=node, before=before: collections(node) != before,
            within_seconds=60,
            what="the janitor",
            is_costly=True,
        )
        assert "second database" in run(node, "fsck", 1)
        assert "rewind" not in [each["alarm"] for each in findings(node).values()]
    assert (production.client().content("/a"), copy.client().content("/b")) == (b"a", b"b")

    assert copy.terminate() == 0
    assert "second database" in run(copy, "fsck --adopt-unclaimed", 1)
    assert "--acknowledge second_database" in str(wait_for(production, "second_database"))
    acknowledge = partial(production.client("carol").request, "DELETE", "/v1/status/alarms/second_database")
    eventually(
        lambda: acknowledge().status == 204, within_seconds=60, what="the silence of the copy", is_costly=True
    )
    wait_for_end(production, "second_database")
    eventually(
        lambda: len(shared & objects(production)) == 1,
        within_seconds=30,
        what="the delayed deletion",
        is_costly=True,
    )
    assert production.client().content("/a") == b"a"
    assert "rewind" not in findings(production.restart())
    assert "store_rewound" not in production.log_text()
    assert copy.log_text().count("store_rewound") <= 1  # until the original answers, it may be a restore


def collections(node):
    """Return when the bucket's garbage was last collected."""
    lines = node.client("carol").request("GET", "/metrics").body.decode().splitlines()
    return [line for line in lines if line.startswith("callfs_job_last_finished") and "garbage_s3" in line]


def with_files(node):
    for name in "ab":
        node.client().stored(f"/{name}", name.encode())
    return node


def dump(server):
    """Copy the database to one named ``staging``, and return its DSN."""
    server.execute("CREATE DATABASE staging")
    dsn, script = server.dsn(dbname="staging"), subprocess.check_output([binaries() / "pg_dump", server.dsn()])
    subprocess.run([binaries() / "psql", "-q", dsn], input=script, check=True)
    return dsn


@pytest.mark.postgres
@follows_advice("callfs.jobs.bucket.claim", "stop the nodes of the database that you do not want to keep")
def test_a_dump_of_postgres(start_daemon, diskless):
    with running() as server:
        settings = diskless | {"metadata_store": {"type": "postgres", "dsn": server.dsn()}}
        production = with_files(start_daemon(settings, launcher=EAGER))
        dsn = dump(server)
        check_both_sides(production, start_daemon(merged(settings, {"metadata_store": {"dsn": dsn}}), start=False))


@pytest.mark.postgres
def test_a_rewind_is_reported_during_the_wait(start_daemon, diskless):
    with running() as server:
        node = start_daemon(diskless | {"metadata_store": {"type": "postgres", "dsn": server.dsn()}})
        dsn = dump(server)
        with_files(node).restart().kill()  # the stop advances the witness, and the crash leaves a claim
        node.write_config({"metadata_store": {"dsn": dsn}})
        assert wait_for(node.start(launcher=WAITING), "rewind")["needs_action"]


@pytest.mark.postgres
def test_an_idle_original_notices_a_copy_with_the_same_settings(start_daemon, diskless):
    with running() as server:
        parts = conninfo_to_dict(server.dsn())
        name = parts.pop("dbname")
        settings = diskless | {"metadata_store": {"type": "postgres", "dsn": make_conninfo(**parts)}}
        production = start_daemon(settings, launcher=EAGER, environment={"PGDATABASE": name})
        dump(server)
        copy = start_daemon(settings, launcher=EAGER, environment={"PGDATABASE": "staging"})
        assert str(copy.port) in str(wait_for(production, "second_database"))


@pytest.mark.full
def test_a_copy_of_redis(start_daemon, diskless, redis):
    settings = diskless | {"metadata_store": {"type": "redis", "redis_addr": redis.address}}
    production = with_files(start_daemon(settings, launcher=EAGER))
    redis.command("EVAL", "for _, k in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', k, k, 'DB', 1) end", 0)
    check_both_sides(production, start_daemon(merged(settings, {"metadata_store": {"redis_db": 1}}), start=False))


def test_a_clone_of_sqlite(start_daemon, diskless):
    production, copy = with_files(start_daemon(diskless, launcher=EAGER)), start_daemon(diskless, start=False)
    with closing(sqlite3.connect(production.database)) as source, closing(sqlite3.connect(copy.database)) as target:
        source.backup(target)
    check_both_sides(production, copy)


@pytest.mark.full
def test_an_import_into_raft(diskless, tmp_path, request):
    production, copy = (RaftCluster(tmp_path / name, diskless, nodes=1).nodes[0] for name in ("production", "copy"))
    for node in (production, copy):
        request.addfinalizer(node.close)
    run(with_files(production.start(launcher=EAGER)), f"metadata export {tmp_path}/export")
    run(copy, f"metadata import {tmp_path}/export")
    check_both_sides(production, copy)
