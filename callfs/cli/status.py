"""``callfs status``: answers "is my data safe?", on a node or through a saved login."""

from __future__ import annotations

import secrets
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import click
import msgspec

from callfs.backends.localfs.root import DataDirectory, RootUnusable
from callfs.cli.administrator import connected, local_client, server_client, server_options, uses_configuration
from callfs.cli.connect import FAILURE_STATUS, connect
from callfs.cli.files.common import printable
from callfs.cli.files.failures import UsageFailure, report_failures
from callfs.cli.notifications import report_failed_backup, report_failed_daemon, try_notifications
from callfs.cli.options import config_path, load_configuration
from callfs.cli.output import table
from callfs.cli.redundancy.report import optional_size, poll, subject_of
from callfs.cli.running_daemon import running_pid
from callfs.client import AuthenticationFailed, CallFSError, Client, PermissionDenied
from callfs.config.schema import Config
from callfs.jobs.health.backups import check_backups, check_scheduled_backup
from callfs.jobs.health.last_backup import read_backups
from callfs.jobs.health.machine import check_machine
from callfs.jobs.health.redundancy import check_quorum
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.finding_format import identify
from callfs.storage.findings import Assessment, Finding, Verdict

TIMEOUT_SECONDS = 30.0
"""Longer than the daemon's own limit, so that it can report what did not respond."""
PROBE_TIMEOUT_SECONDS = 5.0
_SETTLE_SECONDS = 3


@click.command()
@server_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--test-notification", is_flag=True, help="Send a test message, and call the heartbeat URL.")
@click.option(
    "--backup-failed", is_flag=True, help="Record that this node's backup job failed, and notify at once."
)
@click.option("--daemon-failed", is_flag=True, help="Notify that this node's service failed, at most once a day.")
@click.option("--acknowledge", metavar="ALARM", help="First end this alarm about a past event, such as corruption.")
def status(
    server: str,
    as_json: bool,
    test_notification: bool,
    backup_failed: bool,
    daemon_failed: bool,
    acknowledge: str | None,
) -> None:
    """
    Check whether the data is safe: the nodes, redundancy, RAID arrays, clocks, alarms and the last backup.

    The command uses the server from `callfs login`, which needs an administrator's key, or else this node's
    configuration. With a configuration, it also checks the machine while the daemon is down.

    A store without redundancy passes only if it has a recent backup on another disk. Another partition or volume of
    the same disk does not count, nor does tmpfs or a container's overlay. A cluster needs a cluster backup, or one
    of every node. A failed backup by hand or from cron is noticed only in the directory of a recorded backup.

    Clocks are compared between nodes, not with a time server. Only `callfs doctor` checks the persistence of Redis.

    Exit status: 0 if no action is needed, 1 if there is a problem or the answer is unknown, 2 on a usage or
    configuration error, 3 if there is no such alarm to acknowledge, 4 if the server denies access. With
    --test-notification, --backup-failed or --daemon-failed, 1 means that a receiver was not reached.
    """
    with report_failures("status"):
        if test_notification + backup_failed + daemon_failed + (acknowledge is not None) > 1:
            raise UsageFailure(
                "specify only one of --test-notification, --backup-failed, --daemon-failed and --acknowledge"
            )
        if acknowledge is not None:
            with connected("status", server) as client:
                client.acknowledge_alarm(acknowledge)
        if backup_failed:
            if server:
                raise UsageFailure("--backup-failed works only on the node itself; omit --server")
            report_failed_backup(as_json)
            return
        if daemon_failed:
            if server:
                raise UsageFailure("--daemon-failed works only on the node itself; omit --server")
            report_failed_daemon(as_json)
            return
        if test_notification:
            try_notifications(server, as_json)
            return
        if uses_configuration(server):
            report = _of_node(load_configuration(config_path(), warn=False).config)
        else:
            report = _of_server(server)
        report.setdefault("nodes", None)
        # An older server reports only the verdict.
        report.setdefault("needs_action", report["verdict"] not in (Verdict.SAFE, Verdict.CONTENT_SAFE))
        if as_json:
            click.echo(msgspec.json.format(msgspec.json.encode(report)))
        else:
            click.echo("\n".join(map(printable, _render(report))))
        if report["needs_action"]:
            sys.exit(FAILURE_STATUS)


def settled(fetch: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Fetch the status. Wait briefly if it is incomplete, which is normal just after a start."""

    def is_complete(report: dict[str, Any]) -> bool:
        return not any(code is Code.ASSESSMENT_INCOMPLETE for code, _ in map(identify, report["findings"]))

    return report if is_complete(report := fetch()) else poll(fetch, is_complete, _SETTLE_SECONDS)


def explain_failure(config: Config, error: CallFSError) -> Finding:
    """Return the reason why the daemon of a configuration did not report its status."""
    if config.raft_metadata:
        with suppress(CallFSError):  # this route works before the node is ready
            view = connect(config, timeout_seconds=PROBE_TIMEOUT_SECONDS).get("/v1/internal/raft/status")
            voters = [each["node_id"] for each in view["members"] if each["voter"]]
            if found := check_quorum(voters, {view["node_id"], *view["connected"]}, bool(view["leader_id"])):
                return found[0]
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


def _fetch(client: Client) -> dict[str, Any]:
    report = settled(client.status)
    kinds = {subject.kind for _, subject in map(identify, report["findings"])}
    if Kind.OTHER_NODES not in kinds:  # the store cannot list them
        with suppress(CallFSError):
            report["nodes"] = client.nodes()
    return report


def _of_server(server: str) -> dict[str, Any]:
    with server_client(server) as client:
        try:
            return _fetch(client)
        except (AuthenticationFailed, PermissionDenied):
            raise
        except CallFSError as error:
            finding = Finding(
                Code.DAEMON_UNREACHABLE,
                about(Kind.SERVER),
                str(error),
                "run callfs status -c FILE on a node, where FILE is usually /etc/callfs/config.yaml",
                Verdict.UNKNOWN,
            )
            return Assessment(None, time.time_ns() // 1000, [finding]).as_json()


def _of_node(config: Config) -> dict[str, Any]:
    try:
        with local_client(config, TIMEOUT_SECONDS) as client:
            return _fetch(client)
    except CallFSError as error:
        found = [explain_failure(config, error), *check_machine(config, running_pid(config))]
        found += check_scheduled_backup(config)
    node, now, root = (
        config.instance_discovery.instance_id,
        time.time_ns() // 1000,
        config.backend.localfs_root_path,
    )
    backup_at = None
    with suppress(RootUnusable):  # check_machine reports an unusable directory
        if root is not None and (identity := DataDirectory(root, secrets.token_bytes).identity()):
            backup, backup_at = check_backups(
                {node: read_backups(config, identity.store_id)}, [node], now, 0, False
            )
            found.append(msgspec.structs.replace(backup, node=node))
    # The other nodes of a cluster are unknown, so this node's backup may not cover the store.
    return Assessment(node, now, found, backup_at if config.metadata_store.type == "sqlite" else None).as_json()


def _render(report: dict[str, Any]) -> Iterator[str]:
    yield from (f"{report['verdict']}: {report['summary']}", "")
    if report["nodes"]:
        names = ("instance_id", "zone", "state", "role", "version")
        rows = [
            [*(each[name] or "-" for name in names), optional_size(each["free_bytes"])] for each in report["nodes"]
        ]
        yield from (*table(("NODE", "ZONE", "STATE", "ROLE", "VERSION", "FREE"), rows, right=(5,)), "")
    for each in report["findings"]:
        if each["severity"] != "ok":
            yield f"{each['severity']:<9}{subject_of(each)}: {each['text']}"
            if each["next_step"]:
                yield f"{'':<9}Next step: {each['next_step']}"
    yield from ("", "Action is needed." if report["needs_action"] else "No action is needed.")
