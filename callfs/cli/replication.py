"""``callfs replication``: shows the pending repairs and queues missing replicas."""

import sys
import time
from typing import Any

import click
import msgspec

from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.json_report import json_report, record
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text, show_progress, table
from callfs.cli.redundancy.report import file_findings, gaps
from callfs.client.daemon import DaemonClient
from callfs.config.schema import Config

PAGE_SIZE = 1000


@click.group()
@config_option
def replication() -> None:
    """Show pending replicas, and add those that ha.replica_backend asks for."""


@replication.command("status")
@config_option
@url_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def status_command(url: str | None, as_json: bool) -> None:
    """
    Show the files that wait for a replica or a repair, grouped by the node that does the work.

    A failed replica is retried at least every 10 minutes. Repairs leave a tenth of each disk, at most 20 GiB, free
    for uploads.

    Exit status: 0 if every file has its replicas, 1 on failure, if a repair is failing (it will be retried) or if
    files lack redundancy, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        status = connect(config, url).get("/v1/internal/replication")
        text = (
            msgspec.json.format(msgspec.json.encode(status)).decode()
            if as_json
            else "\n".join((*_format_status(status), *_findings(status)))
        )
        click.echo(text)
        if any(each["failing"] for each in status["backlog"]) or _findings(status):
            sys.exit(FAILURE_STATUS)

    run_or_exit("replication status", job)


@replication.command("queue-missing")
@config_option
@url_option
@click.option("--dry-run", is_flag=True, help="Only count the files that have no replica.")
@json_report()
def queue_command(url: str | None, dry_run: bool) -> None:
    """
    Scan all files and queue the creation of missing replicas.

    Use this command for files written before replication was enabled. The daemons create the replicas in the
    background; 'callfs replication status' shows their progress. If the command is interrupted, run it again.

    Exit status: 0 if all files were scanned, 1 on failure or if --dry-run finds a missing replica, 2 on a usage or
    configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url)
        files, missing, queued = _scan(client, queue=not dry_run)
        record(files=files, missing=missing, queued=queued)
        click.echo(f"{count_text(files, 'file')}, {missing} without a replica, {queued} newly queued.")
        if dry_run and missing:
            sys.exit(FAILURE_STATUS)

    run_or_exit("replication queue-missing", job)


def _scan(client: DaemonClient, queue: bool) -> tuple[int, int, int]:
    files = missing = queued = 0
    after: str | None = ""
    total = client.get("/v1/internal/replication/files")["files"]
    with show_progress("Scanning files", total, time.monotonic) as progress:
        while after is not None:
            request = {"after": after, "limit": PAGE_SIZE, "queue": queue}
            page = client.post("/v1/internal/replication/scan", request)
            files += page["files"]
            missing += page["lacking"]
            queued += page["queued"]
            after = page["after"]
            progress.step(page["files"], f"{missing} without a replica")
    return files, missing, queued


def _findings(status: Any) -> list[str]:
    redundancy = status["redundancy"]
    return [*file_findings(redundancy["files"], redundancy), *gaps(redundancy)]


def _format_status(status: Any) -> list[str]:
    backend = status["replica_backend"]
    head = (
        f"Replicas are stored in {backend}."
        if backend
        else "Replication is not enabled in this node's configuration."
    )
    rows = [
        (each["instance_id"], str(each["waiting"]), str(each["failing"]), each["oldest_queued_at"])
        for each in status["backlog"]
    ]
    if not rows:
        return [head, "The queue is empty."]
    lines = [head, *table(("NODE", "WAITING", "FAILING", "OLDEST"), rows, right=(1, 2))]
    for each in status.get("failures", ()):
        reason = each["reason"] or f"see the log of {each['instance_id']} (event replica_failed)"
        lines.append(
            f"{each['path']}: {reason}; tried {count_text(each['attempts'], 'time')}, "
            f"next attempt at {each['next_try_at']}"
        )
    return lines
