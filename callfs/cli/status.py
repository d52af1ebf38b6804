"""``callfs status``: answers "is my data safe?", on a node or through a saved login."""

import json
import sys
from typing import Any

import click

from callfs.cli.administrator import connected, server_client, server_options, uses_configuration
from callfs.cli.connect import FAILURE_STATUS
from callfs.cli.files.common import printable
from callfs.cli.files.failures import UsageFailure, report_failures
from callfs.cli.light import require_server
from callfs.cli.notifications import Attempts, print_attempts
from callfs.cli.options import config_path, load_configuration
from callfs.cli.status_report import fetch_report, render, unreachable_report, upgrade_step
from callfs.client import AuthenticationFailed, CallFSError, PermissionDenied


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
    configuration. If both exist and are different stores, choose one with --server or -c. With a configuration, it
    also checks the machine while the daemon is down.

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
        if backup_failed or daemon_failed:
            print_attempts(_report_failure(server, backup_failed), as_json)
            return
        if test_notification:
            print_attempts(_try_notifications(server), as_json)
            return
        report = _of_node() if uses_configuration(server) else _of_server(server)
        report.setdefault("nodes", None)
        if as_json:
            click.echo(json.dumps(report, indent=2, ensure_ascii=False))
        else:
            click.echo("\n".join(map(printable, render(report))))
        if report["needs_action"]:
            sys.exit(FAILURE_STATUS)


def _of_server(server: str) -> dict[str, Any]:
    with server_client(server) as client:
        try:
            return fetch_report(client)
        except AuthenticationFailed, PermissionDenied:
            raise
        except CallFSError as error:
            if (step := upgrade_step(error)) is not None:
                return unreachable_report(str(error), step)
            step = "run callfs status -c FILE on a node, where FILE is usually /etc/callfs/config.yaml"
            return unreachable_report(str(error), step)


def _of_node() -> dict[str, Any]:
    loaded = load_configuration(config_path(), warn=False)
    from callfs.cli.node_status import report_of_node

    return report_of_node(loaded.config, loaded.path)


def _report_failure(server: str, is_backup: bool) -> Attempts:
    option = "--backup-failed" if is_backup else "--daemon-failed"
    if server:
        raise UsageFailure(f"{option} works only on the node itself; omit --server")
    require_server(f"callfs status {option}")
    from callfs.cli.node_notifications import report_failed_backup, report_failed_daemon

    return report_failed_backup() if is_backup else report_failed_daemon()


def _try_notifications(server: str) -> Attempts:
    if uses_configuration(server):
        config = load_configuration(config_path(), warn=False).config
        from callfs.cli.node_notifications import try_notifications

        attempts = try_notifications(config)
    else:
        with server_client(server) as client:
            attempts = client.test_notification()
    if not attempts:
        raise CallFSError(
            "no receiver is configured; set notifications.urls or notifications.heartbeat_url, and run "
            "systemctl reload callfs. A trial notifies nobody"
        )
    return attempts
