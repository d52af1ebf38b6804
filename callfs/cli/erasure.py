"""``callfs erasure``: scans erasure-coded files and queues their repair."""

from __future__ import annotations

import sys
import time

import click

from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import show_progress
from callfs.client.daemon import DaemonClient
from callfs.config.schema import Config

PAGE_SIZE = 200


@click.group()
@config_option
def erasure() -> None:
    """Check and repair erasure-coded files (erasure.enabled)."""


@erasure.command("status")
@config_option
@url_option
def status_command(url: str | None) -> None:
    """
    Check the shards on all nodes and report degraded and lost files.

    Prints the number of files with missing shards and the path of each lost file.

    Exit status: 0 if all files are intact, 1 on failure or if shards are missing or nodes with shards do not
    respond, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config
    run_or_exit("erasure status", lambda: _scan(connect(config, url), queue=False))


@erasure.command("repair")
@config_option
@url_option
def repair_command(url: str | None) -> None:
    """
    Check the shards on all nodes and queue missing ones for rebuilding.

    The daemons detect lost shards automatically; use this command to start the repair immediately. 'callfs
    replication status' shows the pending rebuilds. Files that cannot be rebuilt are listed and left unchanged.

    Exit status: 0 if all degraded files are being repaired, 1 on failure or if files are lost, 2 on a usage or
    configuration error.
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
    queued_text = f", {queued} repairs queued" if queue else ""
    click.echo(f"{coded} erasure-coded files, {damaged} with missing shards{queued_text}.")
    if unavailable:
        click.echo(f"{unavailable} other files have shards on nodes that are not responding.")
    for path in lost:
        click.echo(f"lost: {path}: restore it from a backup or remove it")
    if lost or ((damaged or unavailable) and not queue):
        sys.exit(FAILURE_STATUS)
