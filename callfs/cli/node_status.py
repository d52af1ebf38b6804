"""The status of the local node, also while its daemon is down."""

import secrets
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from callfs.backends.localfs.root import DataDirectory, RootUnusable
from callfs.cli.administrator import local_client
from callfs.cli.connect import connect
from callfs.cli.running_daemon import running_pid
from callfs.cli.status_report import fetch_report, upgrade_step
from callfs.client import CallFSError
from callfs.config.schema import Config
from callfs.jobs.health.backup_presence import BackupPresence
from callfs.jobs.health.backups import check_backups, check_scheduled_backup
from callfs.jobs.health.conversion import check_conversion
from callfs.jobs.health.last_backup import read_backups
from callfs.jobs.health.machine import check_machine
from callfs.jobs.health.redundancy import check_quorum
from callfs.jobs.health.rejected_members import rejected
from callfs.storage.finding_codes import Code, Kind, Verdict, about
from callfs.storage.findings import Assessment, Finding

TIMEOUT_SECONDS = 30.0
"""Longer than the daemon's own limit, so that it can report what did not respond."""
PROBE_TIMEOUT_SECONDS = 5.0


def explain_failure(config: Config, error: CallFSError) -> Finding:
    """Return the reason why the daemon of a configuration did not report its status."""
    if (step := upgrade_step(error)) is not None:
        return Finding(Code.DAEMON_UNREACHABLE, about(Kind.DAEMON), str(error), step, Verdict.UNKNOWN)
    if config.raft_metadata:
        with suppress(CallFSError):  # this route works before the node is ready
            view = connect(config, timeout_seconds=PROBE_TIMEOUT_SECONDS).get("/v1/internal/raft/status")
            voters = [each["node_id"] for each in view["members"] if each["voter"]]
            if found := check_quorum(voters, {view["node_id"], *view["connected"]}, bool(view["leader_id"])):
                return found[0]
            if own := _rejection(config, view):
                return own
    if running_pid(config) is None and config.backend.localfs_root_path is not None:
        step = "run systemctl start callfs and check journalctl -u callfs; callfs doctor checks the database"
        return Finding(
            Code.DAEMON_NOT_RUNNING, about(Kind.DAEMON), "not running on this machine", step, Verdict.UNKNOWN
        )
    return Finding(
        Code.DAEMON_UNREACHABLE,
        about(Kind.DAEMON),
        f"it did not report its status: {error}",
        "check its log",
        Verdict.UNKNOWN,
    )


def _rejection(config: Config, view: Any) -> Finding | None:
    """Ask the leader whether it rejects this node, which the node itself cannot know."""
    urls = {each["node_id"]: each["api_endpoint"] for each in view["members"]}
    if url := urls.get(view["leader_id"]):
        peers = connect(config, url, PROBE_TIMEOUT_SECONDS).get("/v1/internal/raft/status")["peers"]
        if any(each["node_id"] == view["node_id"] and each["other_disk"] for each in peers):
            return rejected(view["node_id"], config.advertise_url)
    return None


def report_of_node(config: Config, config_file: Path | None) -> dict[str, Any]:
    """Return the daemon's report, or else check the machine."""
    try:
        with local_client(config, TIMEOUT_SECONDS) as client:
            return fetch_report(client)
    except CallFSError as error:
        found = [explain_failure(config, error), *check_machine(config, running_pid(config))]
        found += check_scheduled_backup(config) + check_conversion(config_file)
    node, now, root = (
        config.instance_discovery.instance_id,
        time.time_ns() // 1000,
        config.backend.localfs_root_path,
    )
    backup_at = None
    with suppress(RootUnusable):  # check_machine reports an unusable directory
        if root is not None and (identity := DataDirectory(root, secrets.token_bytes).identity()):
            backups = BackupPresence(lambda: now).observe(lambda: read_backups(config, identity.store_id))
            backup, backup_at = check_backups({node: backups}, [node], now, 0, False)
            found.append(msgspec.structs.replace(backup, node=node))
    # The other nodes of a cluster are unknown, so this node's backup may not cover the store.
    return Assessment(node, now, found, backup_at if config.metadata_store.type == "sqlite" else None).as_json()
