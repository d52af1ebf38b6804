"""``callfs status --test-notification``, ``--backup-failed`` and ``--daemon-failed``."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import click
import msgspec

from callfs.cli.administrator import local_client, server_client, uses_configuration
from callfs.cli.connect import FAILURE_STATUS, connect
from callfs.cli.files.common import printable
from callfs.cli.options import config_path, exit_if_invalid, load_configuration
from callfs.client import CallFSError, Client, NotFound
from callfs.config.loader import load, load_valid_parts
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.jobs.health.failed_backup import find_or_record_failure
from callfs.jobs.notifications.delivery import Attempt, Outcome, send_test
from callfs.jobs.notifications.without_daemon import report, report_once

_NOBODY = "Nobody is notified, because notifications.urls is not set."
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
    config = _load_for_report()
    problem, is_in_status = find_or_record_failure(config, time.time())
    attempts = None
    if not config.notifications.urls:
        click.echo(_NOBODY, err=True)
    elif is_in_status:
        try:
            reported = connect(config, timeout_seconds=_TIMEOUT_SECONDS).post("/v1/internal/notify", {})
        except CallFSError:
            attempts = report_once(config, problem, time.time())
        else:
            if problem.subject.label in reported["subjects"]:
                attempts = msgspec.convert(reported["attempts"], list[Outcome])
    _print(attempts or report(config, problem), as_json)


def report_failed_daemon(as_json: bool) -> None:
    """Report that the daemon's service has failed, unless the daemon has done so itself."""
    from callfs.jobs.notifications.notifier import startup_problem  # it is slow to import

    config = _load_for_report()
    if not config.notifications.urls:
        click.echo(_NOBODY, err=True)
    text = "its service has failed or cannot start, for example because a disk is not mounted"
    problem = startup_problem(config.instance_discovery.instance_id, text)
    _print(report_once(config, problem, time.time()) or report(config, problem), as_json)


def _load_for_report() -> Config:
    """Tolerate errors in other settings. They may be the failure, or this unit may lack a credential."""
    with exit_if_invalid():
        try:
            return load(config_path(), os.environ, Path.cwd()).config
        except ConfigurationError:
            config = load_valid_parts(config_path(), os.environ, Path.cwd())
            if not config.notifications.urls:
                raise
            return config


def _result_text(attempt: Attempt) -> str:
    if attempt.error:
        return f"failed: {attempt.error}"
    if isinstance(attempt, Outcome) and attempt.already_reported:
        return "already reported"
    return "delivered"


def _print(attempts: Sequence[Attempt], as_json: bool) -> None:
    if as_json:
        click.echo(msgspec.json.format(msgspec.json.encode({"attempts": attempts})))
    else:
        for each in attempts:
            click.echo(printable(f"{each.receiver}: {_result_text(each)}"))
    if any(each.error for each in attempts):
        sys.exit(FAILURE_STATUS)
