"""Runs the scenario on every metadata store."""

import json
import secrets
import shutil
import tempfile
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import msgspec

from callfs.cli.setup.recovery_file import RecoveryFile
from callfs.encryption.keys import Key
from callfs.offline import saved_settings
from tests.releases.bucket import running_bucket
from tests.releases.dumps import dump_files, dump_postgres, dump_redis, remove_own_path, save
from tests.releases.launcher import run
from tests.releases.nodes import SETTINGS, Nodes, RaftNodes, rejecting_server
from tests.releases.scenario import Scenario
from tests.support.daemon import merged
from tests.support.postgres import running
from tests.support.redis import RedisServer
from tests.support.waiting import eventually

ARCHIVED = (
    "node-*/root",
    "node-*/recovery.key",
    "node-*/raft",
    "node-*/callfs.sqlite3*",
    "backups",
    "laptop",
    "*.json*",
    "encryption.keys",
)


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


def back_up(cluster, directory, *options, node_options=()):
    """Back up every node, and the cluster."""
    directory.mkdir(exist_ok=True)
    command = ("backup", "--keep=7", "--keep-monthly=12", "--verify-every=30", *options)
    for node in cluster.nodes:
        run(*command, "--this-node", *node_options, directory / node.folder.name, "-c", node.config_path)
    run(*command, "--cluster", directory / "cluster", "-c", cluster.nodes[0].config_path)


def add_recovery_file(node, path):
    """Write a recovery file and the node's key. ``callfs setup`` does that only on an installed server."""
    key = Key(1, secrets.token_bytes(saved_settings.RECOVERY_KEY_BYTES))
    saved_settings.recovery_key_file(node.config_path).write_bytes(saved_settings.format_recovery_key(key))
    file = RecoveryFile(
        store_id=json.loads((node.root / "identity.json").read_text())["store_id"],
        secret=key.secret,
        fingerprint=key.fingerprint,
        settings=saved_settings.SavedSettings(values={"auth.root_user": SETTINGS["auth"]["root_user"]}),
    )
    path.write_bytes(msgspec.json.encode(file))


def fill(cluster, scenario, directory, is_encrypted):
    """Run the scenario, and write the backups, the export and ``clients.json``."""
    others = cluster.nodes[1:]
    scenario.add_accounts()
    scenario.add_early_purge()
    if is_encrypted:
        scenario.add_encryption(directory / "encryption.keys", cluster.nodes)
    if isinstance(cluster, RaftNodes):
        compact_logs(cluster, scenario)
    scenario.add_files()
    back_up(cluster, directory / "backups")
    scenario.add_policies()
    scenario.add_history()
    scenario.add_links()
    scenario.add_buckets()
    scenario.add_sign_in()
    scenario.add_sftp()
    scenario.add_content(is_encrypted)
    scenario.add_renames()
    scenario.add_public_buckets()
    scenario.add_devices()
    scenario.add_sharing()
    scenario.add_saves()
    scenario.add_unfinished_uploads()
    scenario.add_crcs()
    scenario.add_sync()
    scenario.add_signing_key()
    scenario.add_link_uploads()
    scenario.add_lock_of_a_key()
    scenario.add_authors()
    scenario.add_undone_changes()
    scenario.add_stranded_file()
    scenario.add_two_way_sync(directory / "laptop")
    scenario.add_child_quotas()
    scenario.add_erased_path()
    scenario.add_later_policies()
    scenario.add_supplanted_file()
    scenario.add_bucket_changes()
    scenario.add_ended_access()
    scenario.add_finished_upload()
    scenario.save_responses()
    if not others and not is_encrypted:
        add_recovery_file(scenario.node, directory / "recovery.json")
    node_options = [] if others else ["--include-settings"]
    back_up(cluster, directory / "backups", "--include-s3", "--include-secrets", node_options=node_options)
    # This backup is not archived. It leaves a hold on the objects in the bucket.
    scenario.run("backup", "--exclude-s3", *(["--cluster"] if others else []), directory / "without-bucket")
    # This file needs a copy on every node. The last node is down, so its copy stays queued.
    if others:
        assert others[-1].terminate() == 0
    scenario.admin.mkdir("/late")
    scenario.admin.set_policy("/late", storage={"survive": len(others)})
    scenario.admin.write("/late/queued.bin", b"queued" * 20)
    scenario.saved["cursor"] = scenario.admin.changes().cursor
    scenario.run("metadata", "export", directory / "export.jsonl")
    (directory / "clients.json").write_text(json.dumps(scenario.saved, indent=1, default=str) + "\n")


def record_store(output, kind, nodes, **store):
    """Create the archive of one store in ``output``, which is named ``plain`` or ``encrypted``."""
    print(f"Recording {output.name}/{kind}", flush=True)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-")))
        bucket = stack.enter_context(running_bucket(directory / "bucket"))
        address = stack.enter_context(rejecting_server())
        oidc = {"issuer": f"https://{address}", "client_id": "callfs"}
        settings = merged(SETTINGS, bucket.settings | {"auth": {"oidc": oidc}})
        if kind == "raft":
            cluster = RaftNodes(directory, settings | {"raft": {"snapshot_threshold": 8}}, nodes)
        else:
            server = SimpleNamespace(settings=lambda: {"metadata_store": {"type": kind, **store}})
            cluster = Nodes(directory, server, settings, nodes)
        with closing(cluster):
            cluster.start()
            fill(cluster, Scenario(cluster.nodes[0], f"http://{address}"), directory, output.name == "encrypted")
        bucket.save(directory / "bucket.json")
        remove_own_path(directory)
        if kind == "raft":
            # A power failure has this effect: the log is durable, but the state only as of its last checkpoint.
            shutil.rmtree(directory / "node-2/raft/state")
            (directory / "node-2/earlier-state").rename(directory / "node-2/raft/state")
        save(output / f"{kind}.tar.xz", dump_files(directory, ARCHIVED))


def record_stores(output):
    """Create the archives and dumps of all four stores."""
    output.mkdir()
    record_store(output, "sqlite", 1)
    record_store(output, "raft", 3)
    with running() as postgres:
        postgres.execute("CREATE SCHEMA callfs")
        record_store(output, "postgres", 2, dsn=postgres.dsn(options="-csearch_path=callfs"))
        save(output / "postgres.sql.xz", dump_postgres(postgres))
    redis = RedisServer().start()
    try:
        record_store(output, "redis", 2, redis_addr=redis.address)
        save(output / "redis.json.xz", dump_redis(redis))
    finally:
        redis.stop()
