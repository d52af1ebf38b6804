"""Following the advice of ``callfs status`` ends each finding, on a node with the default history."""

import os
import shutil
import sqlite3
import tempfile
from contextlib import closing, contextmanager

import pytest

from callfs.client import Client
from callfs.jobs.health import webhooks
from tests.acceptance.test_backup import command
from tests.support.advice import follows_advice
from tests.support.daemon import WITH_HISTORY, callfs
from tests.support.damage import flip, sidecar_path
from tests.support.feed import LOOPBACK, Receiver
from tests.support.limited_daemon import limited
from tests.support.waiting import eventually

SETTINGS = {"integrity": {"max_backup_age": 0}}


@pytest.fixture
def node(start_daemon):
    return start_daemon(SETTINGS | WITH_HISTORY)


def steps(node):
    return "\n".join(
        each["next_step"] or "" for each in node.client("carol").request("GET", "/v1/status").json()["findings"]
    )


@contextmanager
def following(node, *pieces):
    """Check that the status gives some advice before the block, and no longer gives it afterwards."""
    for piece in pieces:
        eventually(lambda piece=piece: piece in steps(node), within_seconds=30, what=piece)
    yield
    for piece in pieces:
        eventually(lambda piece=piece: piece not in steps(node), within_seconds=30, what=f"the end of: {piece}")


def run(node, *arguments):
    done = command(node, *map(str, arguments))
    assert done.returncode == 0, done.stdout + done.stderr


@follows_advice("callfs.daemon.health", "correct the configuration", "move them elsewhere")
@follows_advice("callfs.jobs.health.store", "--keep 7d")
def test_the_configuration(start_daemon):
    node = start_daemon({"erasure": {"data_shards": 7}})
    (node.root / "holiday.jpg").write_bytes(b"foreign")
    with following(node, "correct the configuration", "move them elsewhere", "--keep 7d"):
        run(node, "policy", "set", "/", "--keep", "7d")
        shutil.move(node.root / "holiday.jpg", node.folder)
        node.write_config({"erasure": {"data_shards": 4}})
        node.restart()


def test_missing_checksums_of_an_old_version(node):
    eventually(lambda: "scrub_finished" in node.log_text(), what="the first pass, which would add them too")
    node.client().stored("/file", content := os.urandom(600_000))
    node.client().put("/file", b"newer")
    (sidecar := sidecar_path(node.blob_of(content))).unlink()
    run(node, "redundancy", "scrub")
    eventually(sidecar.exists)


@follows_advice("callfs.cli.node_status", "systemctl start callfs", "check its log")
@follows_advice("callfs.cli.status", "-c FILE on a node")
def test_a_daemon_that_does_not_report(node):
    remote = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}
    node.write_config(
        {"auth": {"internal_proxy_secret": "another-secret-0123456789", "api_key_users": {"carol": "x" * 32}}}
    )
    assert "check its log" in command(node, "status").stdout
    node.terminate()
    assert "-c FILE on a node" in callfs("status", environment=remote).stdout
    assert "systemctl start callfs" in command(node, "status").stdout
    node.start()
    eventually(lambda: command(node, "status").returncode == 0, within_seconds=30)


@follows_advice(
    "callfs.jobs.health.encryption",
    "callfs encryption enable",
    "remove that permission",
    "before you stop",
    "on another one",
)
def test_the_key_file(node):
    key_file, saved = node.folder / "keys", node.folder / "saved"
    assert callfs("encryption", "keygen", str(key_file)).returncode == 0
    shutil.copy(key_file, saved)
    node.write_config({"encryption": {"key_file": str(key_file)}})
    with following(node.restart(), "callfs encryption enable"):
        run(node, "encryption", "enable", "--saved-copy", saved)
    key_file.chmod(0o644)
    with following(node, "remove that permission"):
        key_file.chmod(0o600)
    key_file.unlink()
    with following(node, "before you stop"):
        shutil.copy(saved, key_file)
    other = "/var/tmp" if os.stat("/dev/shm").st_dev == saved.stat().st_dev else "/dev/shm"
    with tempfile.TemporaryDirectory(dir=other) as elsewhere, following(node, "on another one"):
        key_file.symlink_to(shutil.move(key_file, elsewhere))


@follows_advice("callfs.daemon.health", "callfs fsck --salvage")
def test_a_damaged_database(node):
    node.client().stored("/file", b"content")
    node.restart()
    with closing(sqlite3.connect(node.database)) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        pages = database.execute(
            "SELECT rootpage FROM sqlite_schema WHERE tbl_name = 'inodes' AND type = 'index'"
        ).fetchall()
    for (page,) in pages:
        flip(node.database, (page - 1) * 4096)
    with following(node, "callfs fsck --salvage"):
        node.terminate()
        node.fsck("--salvage")
        assert node.start().client().content("/file") == b"content"


@follows_advice("callfs.jobs.health.webhooks", "callfs webhook test", "callfs webhook enable")
@pytest.mark.parametrize(("status", "verb"), [(503, "test"), (410, "enable")])
def test_a_webhook_that_does_not_deliver(start_daemon, status, verb):
    settings = {**LOOPBACK, "auth": {"key_secret": "a secret for the webhooks' keys"}}
    node = start_daemon(settings, launcher=limited(webhooks, "MAX_FAILURE_SECONDS", 0))
    login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}
    with closing(Receiver()) as receiver, Client(node.origin, node.keys["carol"]) as admin:
        receiver.status = status
        hook = admin.add_webhook(receiver.url, "/docs")
        admin.write("/docs/file", b"")
        with following(node, f"callfs webhook {verb} {hook.id}"):
            receiver.status = 204
            assert callfs("webhook", verb, hook.id, environment=login).returncode == 0
