"""``callfs rebalance``: shows and starts the moves that even out disk usage."""

from typing import Any

import click

from callfs.cli.connect import connect, run_or_exit, url_option
from callfs.cli.json_report import json_report, record
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import optional_size, size_text, table
from callfs.cli.redundancy.each_node import post_to_nodes
from callfs.cli.redundancy.report import ROUTES
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config


@click.command()
@config_option
@url_option
@click.option("--dry-run", is_flag=True, help="Only show how much would move.")
@json_report()
def rebalance(url: str | None, dry_run: bool) -> None:
    """
    Move content off disks that are more than ten percentage points fuller than the cluster.

    Nodes do this automatically, with pauses; the command starts it now and does not wait. Pinned files and files
    without a policy stay where they are, so less may move than shown.

    A disk is done once it is within five points. Rebalancing runs about hourly, pauses while a node is down, and
    never lowers a file's redundancy.

    Exit status: 0 on success, 1 on failure or if a node is down, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url)
        nodes = client.get(f"{ROUTES}/balance")["nodes"]
        record(nodes=nodes)
        headers = ("NODE", "STATE", "USED", "FREE", "TO MOVE")
        click.echo("\n".join(table(headers, [_row(node) for node in nodes], right=(2, 3, 4))))
        if down := [node["instance_id"] for node in nodes if node["state"] == "down"]:
            raise DaemonFailure(f"rebalancing is paused while a node is down: {', '.join(down)}")
        overfull = [node["instance_id"] for node in nodes if node["bytes_to_move"]]
        if not overfull:
            click.echo("No disk is more than ten percentage points above the mean; nothing needs to move.")
        elif not dry_run:
            post_to_nodes(config, client, f"{ROUTES}/rebalance", "rebalancing", overfull)

    run_or_exit("rebalance", job)


def _row(node: Any) -> tuple[str, ...]:
    used, free = node["used_bytes"], node["free_bytes"]
    usage = f"{used / (used + free):.0%}" if used or free else "-"
    return node["instance_id"], node["state"], usage, optional_size(free), size_text(node["bytes_to_move"])
