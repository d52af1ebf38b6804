"""``callfs node``: lists, drains and removes nodes, and checks a node before maintenance."""

import sys
import time
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import click
import msgspec

from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.json_report import json_report, record
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import optional_size, show_progress, size_text, table
from callfs.cli.polling import poll
from callfs.cli.quantities import Duration
from callfs.cli.redundancy.report import ROUTES, fetch_status, file_findings
from callfs.cli.verbs import VerbGroup
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config

BATCH_SIZE = 16
"""
The number of copies per request. It is small because progress is shown per batch and a failed batch is repeated.
"""

BATCH_TIMEOUT_SECONDS = 6 * 3600.0
DRAIN_SETTLE_SECONDS = 1.0
"""How long a node may still accept new files after its drain starts."""
MAX_PASSES = 25
_S3 = "s3"

RESERVE_SECONDS = 900


@click.command("safe-to-stop")
@config_option
@url_option
@click.argument("instance", metavar="[ID]", required=False)
@click.option("--reserve", is_flag=True, help="Keep other stops from being approved until the node has restarted.")
@click.option(
    "--reserve-for",
    type=Duration("1s", "7d"),
    help=f"Like --reserve, which expires after {RESERVE_SECONDS} seconds, with another expiry.",
)
@click.option("--release", is_flag=True, help="Only release the node's reservation.")
@click.option("--wait", type=Duration("0", "10000y"), default=0, help="Wait up to this long for exit status 0.")
@json_report()
def safe_to_stop(
    url: str | None, instance: str | None, reserve: bool, reserve_for: int | None, release: bool, wait: int
) -> None:
    """
    Check that all files stay readable and writes continue if node ID stops now.

    ID defaults to the node of this configuration. The command stops nothing.

    It uses the root directory's min-survive, so allow for a higher value in a subdirectory yourself.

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
            record(node=node, released=was_held)
            click.echo(f"Released the reservation of {node}." if was_held else f"{node} has no reservation.")
            return
        request = {"instance_id": node, "reserve_seconds": seconds}
        result = poll(lambda: client.post(f"{ROUTES}/stop", request), lambda each: each["safe"], wait)
        record(node=node, safe=result["safe"], obstacles=result["obstacles"])
        if not result["safe"]:
            click.echo(
                "\n".join((f"It is not safe to stop {node}:", *(f"- {each}" for each in result["obstacles"])))
            )
            sys.exit(FAILURE_STATUS)
        reserved = f" The stop is reserved until it restarts, at most for {seconds} s." if seconds else ""
        click.echo(f"It is safe to stop {node}.{reserved}")

    run_or_exit("node safe-to-stop", job)


@dataclass
class DrainTotals:
    """The copies that were moved off a node, and those that could not be moved."""

    moved: int = 0
    bytes: int = 0
    failed: tuple[tuple[str, str], ...] = ()


@dataclass
class _PassResult:
    """The result of one pass over all copies on the node."""

    moved: int = 0
    skipped: int = 0
    failed: tuple[tuple[str, str], ...] = ()


@click.group(cls=VerbGroup)
@config_option
def node() -> None:
    """List nodes, check one before maintenance, or remove one without losing the data on its disk."""


node.add_command(safe_to_stop)


@node.command("list")
@config_option
@url_option
@click.option("--usage", is_flag=True, help="Also show the usage of each local disk. This can take a while.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_command(url: str | None, usage: bool, as_json: bool) -> None:
    """
    List the nodes that share this metadata store.

    Shows the URL at which the other nodes reach each node, when it was last seen, its zone and its free space.
    A running node sends a heartbeat every 15 seconds. A node that receives no new files is marked "draining".

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url)
        nodes = client.get("/v1/internal/nodes")["nodes"]
        for each in nodes:
            each.pop("takes_token", None)  # only for commands that contact the node
        if usage:
            for each in nodes:
                each |= client.get(f"/v1/internal/nodes/{quote(each['instance_id'], safe='')}/copies")
        if as_json:
            click.echo(msgspec.json.format(msgspec.json.encode(nodes)).decode())
            return
        headers = ("NODE", "URL", "LAST SEEN", *(("COPIES", "SIZE") if usage else ()))
        rows = [
            (each["instance_id"], each["url"], each["last_seen_at"])
            + ((str(each["copies"]), size_text(each["bytes"])) if usage else ())
            for each in nodes
        ]
        right = (3, 4, 6) if usage else (4,)
        headers += ("ZONE", "FREE")
        rows = [(*row, each.get("zone") or "-", _free_space(each)) for row, each in zip(rows, nodes, strict=True)]
        if any(each.get("draining") for each in nodes):
            headers += ("STATE",)
            rows = [(*row, "draining" if each["draining"] else "") for row, each in zip(rows, nodes, strict=True)]
        click.echo("\n".join(table(headers, rows, right)))

    run_or_exit("node list", job)


@node.command("drain")
@config_option
@url_option
@click.argument("instance", metavar="ID")
@click.option(
    "--to",
    "target",
    metavar="INSTANCE|s3",
    help="Destination for all data. By default it is spread evenly over all other nodes.",
)
@click.option("--forget", is_flag=True, help="Forget the node afterwards. It must already be permanently stopped.")
@click.option("--force", is_flag=True, help="Also move files that then have less redundancy than their target.")
@json_report()
def drain_command(url: str | None, instance: str, target: str | None, forget: bool, force: bool) -> None:
    """
    Move all data, including replicas, off the local disk of node ID.

    Files remain readable and writable throughout. Once the drain starts, the node receives no new data as long as
    another node can take it. This lasts until the node is forgotten or you run "callfs node undrain".

    If the command is interrupted, run it again to resume. A node that is down can be drained of all data that has a
    copy elsewhere. Without --force, a file stays if moving it would lower its tolerance below its target.

    Exit status: 0 if the node is empty, 1 on failure or if data remains (it is listed), 2 on a usage or
    configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url, BATCH_TIMEOUT_SECONDS)
        totals = DrainTotals()
        try:
            _drain(client, instance, _destination(target) | ({"force": True} if force else {}), totals)
        except DaemonFailure as failure:
            if not totals.moved:
                raise
            raise DaemonFailure(
                f"{failure}. Relocated {_copies(totals.moved)}; run the drain again to resume"
            ) from failure
        finally:
            failed = [{"path": path, "reason": reason} for path, reason in totals.failed]
            record(node=instance, moved=totals.moved, bytes=totals.bytes, failed=failed)
        click.echo(f"Relocated {_copies(totals.moved)}; {size_text(totals.bytes)} copied.")
        if totals.failed:
            for path, reason in totals.failed:
                click.echo(f"{path}: {reason}")
            raise DaemonFailure(
                f"still on {instance}: {_copies(len(totals.failed))}. Fix the problems listed above and run the "
                "drain again"
            )
        click.echo(f"Nothing is left on {instance}.")
        if forget:
            _forget(client, instance)
        _warn_of_shortfall(client)

    run_or_exit("node drain", job)


@node.command("undrain")
@config_option
@url_option
@click.argument("instance", metavar="ID")
def undrain_command(url: str | None, instance: str) -> None:
    """
    Let a drained node ID receive new files again.

    Data that was already moved stays where it is.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        response = connect(config, url).post("/v1/internal/nodes/undrain", {"instance_id": instance})
        click.echo(
            f"{instance} accepts new files{' again' if response['was_draining'] else '; it was not draining'}."
        )

    run_or_exit("node undrain", job)


@node.command("forget")
@config_option
@url_option
@click.argument("instance", metavar="ID")
@click.option(
    "--force", is_flag=True, help="Forget the node even if it sent a heartbeat recently. It must be stopped."
)
def forget_command(url: str | None, instance: str, force: bool) -> None:
    """
    Forget node ID after it has been drained and permanently stopped.

    Send the command to another node. It is rejected while files still have copies on the node, and for a minute
    after the node's last heartbeat, because a running node would register itself again.

    If an upload during the drain has left a file on the node, start the node and drain it again.

    'callfs erase' no longer reports the read cache of a forgotten node, so delete that cache first.

    Exit status: 0 if the node was forgotten, 1 if the request was rejected or failed, 2 on a usage or configuration
    error.
    """
    config: Config = load_configuration(config_path()).config
    run_or_exit("node forget", lambda: _forget(connect(config, url), instance, force))


def _warn_of_shortfall(client: DaemonClient) -> None:
    try:
        status = fetch_status(client)
    except DaemonFailure as failure:
        click.echo(f"Warning: redundancy could not be assessed: {failure}", err=True)
        return
    for line in file_findings(status["files"], status):
        click.echo(f"Warning: {line}", err=True)


def _copies(count: int) -> str:
    return "1 copy" if count == 1 else f"{count} copies"


def _destination(target: str | None) -> dict[str, Any]:
    if target is None:
        return {}
    return {"to_s3": True} if target == _S3 else {"to_instance": target}


def _drain(client: DaemonClient, instance: str, destination: dict[str, Any], totals: DrainTotals) -> None:
    """Repeat passes until one finds nothing or moves nothing, because files may reach the node in the meantime."""
    for _ in range(MAX_PASSES):
        copy_count = client.get(f"/v1/internal/nodes/{quote(instance, safe='')}/copies")["copies"]
        result = _run_pass(
            client, {"instance_id": instance, "limit": BATCH_SIZE, **destination}, copy_count, totals
        )
        totals.failed = result.failed
        if not result.moved and (result.failed or not result.skipped):
            return
    raise DaemonFailure(f"{instance} is still receiving new files; make sure that no client sends files to it")


def _run_pass(client: DaemonClient, request: dict[str, Any], copy_count: int, totals: DrainTotals) -> _PassResult:
    result = _PassResult()
    after: str | None = ""
    with show_progress("Draining", copy_count, time.monotonic) as progress:
        while after is not None:
            batch = client.post("/v1/internal/nodes/drain", {**request, "after": after})
            failed = tuple((each["path"], each["reason"]) for each in batch["failed"])
            result.moved += batch["moved"]
            result.skipped += batch["skipped"]
            result.failed += failed
            totals.moved += batch["moved"]
            totals.bytes += batch["bytes"]
            after = batch["after"]
            if batch.get("closing"):
                # Wait until no new file can arrive behind the cursor, then restart from the beginning.
                time.sleep(DRAIN_SETTLE_SECONDS)
                after, result.skipped, result.failed = "", 0, ()
            progress.step(
                batch["moved"] + batch["skipped"] + len(failed),
                f"{size_text(totals.bytes)} copied, {len(result.failed)} failed",
            )
    return result


def _forget(client: DaemonClient, instance: str, force: bool = False) -> None:
    response = client.post("/v1/internal/nodes/forget", {"instance_id": instance, "force": force})
    click.echo(
        f"Forgot node {instance}. Blobs that were still queued for deletion on its disk: {response['garbage']}."
    )


def _free_space(node: Any) -> str:
    free, history = optional_size(node.get("free_bytes")), node.get("reclaimable_bytes")
    return f"{free} (+{optional_size(history)} of history)" if history else free
