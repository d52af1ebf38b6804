"""``callfs erasure``: scans erasure-coded files and queues their repair."""

import sys
import time
from typing import Any

import click

from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.json_report import json_report, record
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import show_progress
from callfs.cli.polling import POLL_SECONDS
from callfs.cli.redundancy.report import fetch_status, file_findings, gaps
from callfs.client.daemon import DaemonClient
from callfs.config.schema import Config

PAGE_SIZE = 200
STALL_SECONDS = 15.0
"""How long ``repair`` waits for the number of pending files to fall."""


@click.group()
@config_option
def erasure() -> None:
    """Check and repair erasure-coded files (erasure.enabled)."""


@erasure.command("status")
@config_option
@url_option
@json_report()
def status_command(url: str | None) -> None:
    """
    Check the shards on all nodes and report degraded and lost files.

    Prints the number of files with missing shards and the path of each lost file.

    Exit status: 0 if all erasure-coded files are intact and meet their target, 1 on failure, if they do not or if
    nodes with shards do not respond, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config
    run_or_exit("erasure status", lambda: _scan(connect(config, url), queue=False))


@erasure.command("repair")
@config_option
@url_option
@json_report()
def repair_command(url: str | None) -> None:
    """
    Check the shards on all nodes and queue missing ones for rebuilding.

    The daemons detect lost shards automatically; use this command to start the repair immediately. It waits for as
    long as the repairs make progress, and they continue if it is interrupted. Files that cannot be rebuilt are
    listed and left unchanged.

    Exit status: 0 if all erasure-coded files meet their target afterwards, 1 on failure or if they do not, 2 on a
    usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config
    run_or_exit("erasure repair", lambda: _scan(connect(config, url), queue=True))


def _scan(client: DaemonClient, queue: bool) -> None:
    coded = damaged = unavailable = queued = 0
    lost: list[str] = []
    after: str | None = ""
    total = client.get("/v1/internal/replication/files")["files"]
    with show_progress("Scanning files", total, time.monotonic) as progress:
        while after is not None:
            page = client.post("/v1/internal/erasure/scan", {"after": after, "limit": PAGE_SIZE, "queue": queue})
            coded += page["coded"]
            damaged += page["damaged"]
            unavailable += page["away"]
            queued += page["queued"]
            lost += page["lost"]
            after = page["after"]
            progress.step(page["files"], f"{damaged} with missing shards")
    record(files=coded, damaged=damaged, unavailable=unavailable, queued=queued, lost=lost)
    queued_text = f", {queued} repairs queued" if queue else ""
    click.echo(f"{coded} erasure-coded files, {damaged} with missing shards{queued_text}.")
    if unavailable:
        click.echo(f"{unavailable} other files have shards on nodes that are not responding.")
    for path in lost:
        click.echo(f"lost: {path}: restore it from a backup or remove it")
    status = _wait_for_repairs(client) if queue else fetch_status(client)
    findings = [f"Erasure-coded or waiting to be: {line}" for line in file_findings(status["coded_files"], status)]
    findings += gaps(status)
    record(findings=findings)
    for line in findings:
        click.echo(line, err=True)
    if any(status["files"][name] > count for name, count in status["coded_files"].items()):
        click.echo("Files that are not erasure-coded have problems; run 'callfs redundancy status'.", err=True)
    if lost or findings or ((damaged or unavailable) and not queue):
        sys.exit(FAILURE_STATUS)


def _wait_for_repairs(client: DaemonClient) -> Any:
    """Return the status once no repair is pending, or once the repairs have stalled."""
    fewest, deadline = sys.maxsize, 0.0
    while True:
        status = fetch_status(client)
        pending = status["coded_files_pending"] if any(status["coded_files"].values()) else 0
        if pending < fewest:
            fewest, deadline = pending, time.monotonic() + STALL_SECONDS
        if not pending or time.monotonic() >= deadline:
            return status
        time.sleep(POLL_SECONDS)
