"""``callfs node safe-to-stop``: checks a node before maintenance."""

from __future__ import annotations

import sys

import click

from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.redundancy.report import ROUTES, poll
from callfs.config.schema import Config

RESERVE_SECONDS = 900


@click.command("safe-to-stop")
@config_option
@url_option
@click.argument("instance", metavar="[ID]", required=False)
@click.option("--reserve", is_flag=True, help="Keep other stops from being approved until the node has restarted.")
@click.option(
    "--reserve-for",
    type=click.IntRange(1, 7 * 24 * 3600),
    metavar="SECONDS",
    help=f"Like --reserve, which expires after {RESERVE_SECONDS} seconds, with another expiry.",
)
@click.option("--release", is_flag=True, help="Only release the node's reservation.")
@click.option(
    "--wait", type=click.IntRange(0), default=0, metavar="SECONDS", help="Wait up to this long for exit status 0."
)
def safe_to_stop(
    url: str | None, instance: str | None, reserve: bool, reserve_for: int | None, release: bool, wait: int
) -> None:
    """
    Check that all files stay readable and writes continue if node ID stops now.

    ID defaults to the node of this configuration. The command stops nothing.

    Exit status: 0 if it is safe, 1 on failure or if it is not (the reasons are listed), 2 on a usage or
    configuration error.
    """
    if release and (reserve or reserve_for or wait):
        raise click.UsageError("--release cannot be combined with --reserve, --reserve-for or --wait")
    config: Config = load_configuration(config_path()).config
    node = config.instance_discovery.instance_id if instance is None else instance
    seconds = reserve_for or RESERVE_SECONDS * reserve

    def job() -> None:
        client = connect(config, url)
        if release:
            was_held = client.post(f"{ROUTES}/release", {"instance_id": node})["released"]
            click.echo(f"Released the reservation of {node}." if was_held else f"{node} has no reservation.")
            return
        request = {"instance_id": node, "reserve_seconds": seconds}
        result = poll(lambda: client.post(f"{ROUTES}/stop", request), lambda each: each["safe"], wait)
        if not result["safe"]:
            click.echo(
                "\n".join((f"It is not safe to stop {node}:", *(f"- {each}" for each in result["obstacles"])))
            )
            sys.exit(FAILURE_STATUS)
        reserved = f" The stop is reserved until it restarts, at most for {seconds} s." if seconds else ""
        click.echo(f"It is safe to stop {node}.{reserved}")

    run_or_exit("node safe-to-stop", job)
