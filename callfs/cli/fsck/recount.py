"""``callfs fsck --recount``: has the running daemon count the usage of all directories and users again."""

from __future__ import annotations

import time

import click

from callfs.cli.connect import connect, run_or_exit
from callfs.cli.output import count_text, size_text
from callfs.config.schema import Config

_POLL_SECONDS = 1.0


def recount_usage(config: Config) -> None:
    """Start a recount and wait until it has finished. It continues if the command is interrupted."""

    def run() -> None:
        daemon = connect(config)
        daemon.post("/v1/internal/recount", {})
        click.echo("Recounting. Quotas are inactive until this has finished.", err=True)
        while (usage := daemon.get("/v1/usage/"))["accuracy"] != "current":
            time.sleep(_POLL_SECONDS)
        click.echo(f"Counted {count_text(usage['files'], 'file')}, {size_text(usage['bytes'])}.")

    run_or_exit("fsck", run)
