"""``callfs where``: shows which nodes store a file's content, and which file owns a blob."""

from typing import Any

import click
from msgspec.structs import replace
from twisted.python.threadpool import ThreadPool

from callfs.cli.json_report import json_report, record, record_item
from callfs.cli.options import config_option
from callfs.cli.output import size_text, table
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.ids import is_blob_id
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.layout import ANY_ZONES, UNREADABLE, Layout
from callfs.metadata.storage.policy import policy_of
from callfs.metadata.storage.stored import COPIES, S3, Goal, Stored, damaged_ids, recorded, stored_of
from callfs.metadata.storage.topology import Topology, topology_of
from callfs.model import INLINE, BlobRef, Inode, LocalPlacement
from callfs.paths import ROOT, canonical
from callfs.storage.display import display_path
from callfs.storage.placement.rules import backend_of


@click.command()
@config_option
@click.argument("name", metavar="PATH|BLOB")
@json_report("blobs")
def where(name: str) -> None:
    """
    Show where the file PATH is stored, or the file that owns the blob BLOB.

    Also shows the file's goal, its damage marks and the number of zones that it can lose. BLOB is the blob_id of a
    log event. The command contacts no node, and can run while the daemon is running.

    Exit status: 0 on success, 1 on failure or if the file does not exist, 2 on a usage or configuration error.
    """

    async def job(store: IMetadataStore, _reactor: Any, _pool: ThreadPool) -> None:
        await store.open()
        inode = await _inode(store, name)
        if inode.blob is None:
            raise CommandFailed(f"{inode.path} is a directory; only files have content")
        urls = {instance.id: instance.api_endpoint for instance in await store.instances()}
        path = await display_path(store, inode.path)
        record(path=path, size=inode.blob.size, owner=inode.owner, inline=inode.blob.placement == INLINE)
        click.echo(f"{path}: {size_text(inode.blob.size)}, owned by {inode.owner}")
        chain = await store.get_chain(inode.path if inode.path.startswith(ROOT) else ROOT)
        topology, damaged = topology_of(chain[0]), damaged_ids(inode)
        rows = [
            (copy.id, *_location(copy, urls, topology), "damaged" if copy.id in damaged else "")
            for copy in inode.blob.stored_blobs() or inode.blob.copies()
        ]
        for blob, backend, node, url, zone, mark in rows:
            place = {"node": None if node == "all" and not url else node, "url": url or None, "zone": zone or None}
            record_item("blobs", id=blob, backend=backend, **place, damaged=bool(mark))
        if inode.blob.placement == INLINE:
            click.echo("Stored inline: as safe as the metadata store, regardless of the storage policy")
        else:
            stored = recorded(inode) or Stored(replace(stored_of(inode).goal, survive=policy_of(chain).survive))
            click.echo(_goal_text(stored.goal))
            click.echo(_tolerance_text(Layout.of(inode.blob, damaged), stored.goal, topology))
        click.echo("\n".join(table(("BLOB", "BACKEND", "NODE", "URL", "ZONE", "MARK"), rows)))

    run_with_store("where", job, read_only=True)


async def _inode(store: IMetadataStore, name: str) -> Inode:
    if is_blob_id(name):
        inode, missing = (
            await store.get_by_blob(name),
            f"no file references the blob {name}; it was replaced or removed",
        )
    else:
        path = canonical(name)
        inode, missing = await store.get(path), f"{path} does not exist"
    if inode is None:
        raise CommandFailed(missing)
    return inode


def _location(copy: BlobRef, urls: dict[str, str], topology: Topology) -> tuple[str, str, str, str]:
    node = copy.placement.instance_id if isinstance(copy.placement, LocalPlacement) else ""
    return backend_of(copy.placement), node or "all", urls.get(node, ""), topology.zones.get(node, "")


def _goal_text(goal: Goal) -> str:
    parts = [
        {COPIES: "whole copies", S3: "in the bucket"}.get(goal.form, f"{goal.form} shards"),
        "survive not set" if goal.survive is None else f"survive {goal.survive}",
    ]
    if goal.is_pinned or goal.nodes:
        parts.append(f"pinned to {', '.join(goal.nodes)}" if goal.nodes else "pinned")
    if goal.replica is not None:
        parts.append(f"replica {'in the bucket' if goal.replica == S3 else 'on a disk'}")
    return f"Goal: {', '.join(parts)}"


def _tolerance_text(layout: Layout, goal: Goal, topology: Topology) -> str:
    zones = layout.tolerance(topology.zone_of)
    if zones == UNREADABLE:
        return "Tolerance: none; the file is lost"
    if zones == ANY_ZONES:
        return "Tolerance: all zones"
    return f"Tolerance: {zones} with all nodes up; target {topology.target(goal.survive)}"
