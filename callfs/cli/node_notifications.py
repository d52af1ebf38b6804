"""``callfs status --test-notification``, ``--backup-failed`` and ``--daemon-failed`` on the local node."""

import os
import time
from collections.abc import Sequence
from pathlib import Path

import click
import msgspec

from callfs.cli.administrator import local_client
from callfs.cli.connect import connect
from callfs.cli.notifications import Attempts
from callfs.cli.options import config_path, exit_if_invalid
from callfs.client import CallFSError
from callfs.config.loader import load, load_valid_parts
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.jobs.health.failed_backup import find_or_record_failure
from callfs.jobs.notifications.delivery import Attempt, Outcome, send_test
from callfs.jobs.notifications.without_daemon import report, report_once
lazy from callfs.jobs.notifications.notifier import startup_problem

_TIMEOUT_SECONDS = 120.0
"""Enough for a round of the daemon that is in progress, and for another one."""


def try_notifications(config: Config) -> Attempts:
    """Try each of the node's URLs, through its daemon if possible."""
    if _is_serving(config):
        with local_client(config, _TIMEOUT_SECONDS) as client:
            return client.test_notification()
    click.echo("The daemon is not serving requests, so this command sends the test itself.", err=True)
    return _as_json(send_test(config.active_notifications, config.external_url))


def _is_serving(config: Config) -> bool:
    try:
        connect(config).get("/v1/internal/self-report")
    except CallFSError:
        return False
    return True


def report_failed_backup() -> Attempts:
    """Record that the backup job has failed, and have that reported at once, but only once."""
    config = _load_for_report()
    problem, is_in_status = find_or_record_failure(config, time.time())
    attempts = None
    if not config.active_notifications.urls:
        _explain_silence(config)
    elif is_in_status:
        try:
            reported = connect(config, timeout_seconds=_TIMEOUT_SECONDS).post("/v1/internal/notify", {})
        except CallFSError:
            attempts = report_once(config, problem, time.time())
        else:
            if problem.subject.label in reported["subjects"]:
                attempts = msgspec.convert(reported["attempts"], list[Outcome])
    return _as_json(attempts or report(config, problem))


def report_failed_daemon() -> Attempts:
    """Report that the daemon's service has failed, unless the daemon has done so itself."""
    config = _load_for_report()
    if not config.active_notifications.urls:
        _explain_silence(config)
    text = "its service has failed or cannot start, for example because a disk is not mounted"
    problem = startup_problem(config.instance_discovery.instance_id, text)
    return _as_json(report_once(config, problem, time.time()) or report(config, problem))


def _explain_silence(config: Config) -> None:
    reason = "this server is a trial" if config.server.trial else "notifications.urls is not set"
    click.echo(f"Nobody is notified, because {reason}.", err=True)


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


def _as_json(attempts: Sequence[Attempt]) -> Attempts:
    return [msgspec.structs.asdict(each) for each in attempts]
