"""``callfs status --test-notification`` and ``--backup-failed``."""

from __future__ import annotations

import sys
import time

import click
import msgspec

from callfs.cli.administrator import local_client, server_client, uses_configuration
from callfs.cli.connect import FAILURE_STATUS, connect
from callfs.cli.files.common import printable
from callfs.cli.options import config_path, load_configuration
from callfs.client import CallFSError, Client, NotFound
from callfs.config.schema import Config
from callfs.jobs.health.failed_backup import find_or_record_failure
from callfs.jobs.notifications.delivery import Attempt, send_test
from callfs.jobs.notifications.without_daemon import report, report_once

_TIMEOUT_SECONDS = 120.0
"""Enough for a round of the daemon that is in progress, and for another one."""


def try_notifications(server: str, as_json: bool) -> None:
    """Make the server try each of its URLs, and print the results."""
    if not uses_configuration(server):
        with server_client(server) as client:
            attempts = _ask_for_test(client)
    elif _is_serving(config := load_configuration(config_path(), warn=False).config):
        with local_client(config, _TIMEOUT_SECONDS) as client:
            attempts = _ask_for_test(client)
    else:
        click.echo("The daemon is not serving requests, so this command sends the test itself.", err=True)
        attempts = send_test(config.notifications, config.external_url)
    if not attempts:
        raise CallFSError(
            "no receiver is configured; set notifications.urls or notifications.heartbeat_url, and run "
            "systemctl reload callfs"
        )
    _print(attempts, as_json)


def _is_serving(config: Config) -> bool:
    try:
        connect(config).get("/v1/internal/self-report")
    except CallFSError:
        return False
    return True


def _ask_for_test(client: Client) -> list[Attempt]:
    try:
        return msgspec.convert(client.test_notification(), list[Attempt])
    except NotFound:
        raise CallFSError(f"the server at {client.url} is too old to send notifications; upgrade it") from None


def report_failed_backup(as_json: bool) -> None:
    """Record that the backup job has failed, and have that reported at once, but only once."""
    config = load_configuration(config_path(), warn=False).config
    problem, is_in_status = find_or_record_failure(config, time.time())
    attempts = None
    if not config.notifications.urls:
        click.echo("Nobody is notified, because notifications.urls is not set.", err=True)
    elif is_in_status:
        try:
            reported = connect(config, timeout_seconds=_TIMEOUT_SECONDS).post("/v1/internal/notify", {})
        except CallFSError:
            attempts = report_once(config, problem, time.time())
        else:
            if problem.subject in reported["subjects"]:
                attempts = msgspec.convert(reported["attempts"], list[Attempt])
    _print(attempts or report(config, problem), as_json)


def _print(attempts: list[Attempt], as_json: bool) -> None:
    if as_json:
        click.echo(msgspec.json.format(msgspec.json.encode({"attempts": attempts})))
    else:
        for each in attempts:
            click.echo(printable(f"{each.receiver}: {f'failed: {each.error}' if each.error else 'delivered'}"))
    if any(each.error for each in attempts):
        sys.exit(FAILURE_STATUS)
