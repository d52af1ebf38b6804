"""
``callfs fsck --rebuild-metadata``: rebuilds the metadata from the labels stored with the blobs.

It is the last resort after the metadata and all its backups have been lost.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

import click
from twisted.python.threadpool import ThreadPool

from callfs.cli.fsck.remote_disk import RemoteDisk, serve_disk
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.output import count_text, size_text
from callfs.cli.store_job import FAILURE_STATUS, TERMINAL, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import Conflict, StartupError
from callfs.ids import new_store_id
from callfs.metadata.export.copy_store import Import
from callfs.metadata.export.format import InstanceRecord, Tally, batch_records
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.reporting import CommandFailed
from callfs.offline.salvage.recovered_tree import RECOVERED, RecoveredTree
from callfs.offline.salvage.survey import NodeDisk, locked_disk
from callfs.offline.store_files import move_stale_wal_aside
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.threads import ThreadRunner


def rebuild(config: Config, urls: Sequence[str]) -> None:
    """
    Fill an empty metadata store with entries for the blobs on the disks, then exit.

    :param urls: the other nodes, which serve their disks.
    """

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        jobs = ThreadRunner(reactor, pool)
        with locked_disk(config, wall_clock()) as own:
            disks: list[NodeDisk] = [own, *[await jobs.run(RemoteDisk, config, url) for url in urls]]
            _check_distinct(disks)
            move_stale_wal_aside(config, TERMINAL)
            await store.open(importing=True)
            importer = Import(store, now=wall_clock, token_bytes=secrets.token_bytes)
            try:
                await importer.begin(again=True)
            except Conflict as error:
                raise CommandFailed("the metadata store is not empty; nothing was changed") from error
            tree = RecoveredTree(disks)
            count = await jobs.run(tree.scan)
            await _fill(importer, tree, disks, jobs)
        _report(tree, count, config.inline_max_bytes)

    run_with_store("fsck --rebuild-metadata", job, read_only=False)


def serve(config: Config) -> None:
    """Serve this node's disk to a rebuild on another node. Exit if that fails."""
    exit_on_signals("fsck --serve-disk")
    try:
        with preserve_ownership(config.data_paths()), locked_disk(config, wall_clock()) as disk:
            serve_disk(config, disk)
    except (CommandFailed, StartupError) as error:
        click.echo(f"callfs fsck --serve-disk: {error}", err=True)
        sys.exit(FAILURE_STATUS)
    click.echo("The metadata was rebuilt. This node's data directory now belongs to the new store.")


def _check_distinct(disks: Sequence[NodeDisk]) -> None:
    names = [disk.instance.id for disk in disks]
    if len(set(names)) < len(names) or len({disk.instance.root_id for disk in disks}) < len(names):
        raise CommandFailed(
            f"the disks of {', '.join(names)} include one twice; pass --node once for each other node, and check "
            "their instance_discovery.instance_id. Nothing was changed"
        )


async def _fill(importer: Import, tree: RecoveredTree, disks: Sequence[NodeDisk], jobs: ThreadRunner) -> None:
    tally = Tally()
    instances = [InstanceRecord(instance=disk.instance) for disk in disks]
    for batch in batch_records(chain(tree.records(wall_clock()), instances)):
        tally.add(batch)
        await importer.add(batch)
    await importer.check(tally, lambda _count: None)
    # Use a new store ID. Blobs on omitted nodes and in the bucket are unreferenced here, so under the old ID they
    # would be collected as garbage. Under an unknown ID, those nodes and the bucket reject the store instead.
    store_id = new_store_id(secrets.token_bytes)
    for disk in disks:
        await jobs.run(disk.adopt, store_id)
    await importer.finish(store_id)
    for disk in disks:
        # The node needs nothing more, so its operator can simply interrupt the server.
        with suppress(CommandFailed):
            await jobs.run(disk.finish)


def _report(tree: RecoveredTree, count: int, inline_max_bytes: int) -> None:
    note = f" {tree.unknown} of them are in {RECOVERED} because their original paths are unknown or taken."
    click.echo(f"Rebuilt the metadata of {count_text(count, 'file')}.{note if tree.unknown else ''}")
    for message in (*tree.warnings, *tree.problems):
        click.echo(message, err=True)
    click.echo(
        "Modes and grants were not recovered, so private files are now readable by other users. "
        "Make them private again with 'callfs chmod' before you let those users connect.",
        err=True,
    )
    losses = []
    if tree.problems:
        losses.append(
            f"the content of {count_text(len(tree.problems), 'file')} is damaged or incomplete, as listed above. "
            f"Shards that were not reassembled are in {RECOVERED}"
        )
    if inline_max_bytes:
        losses.append(
            f"files of up to {size_text(inline_max_bytes)} were stored inline in the lost metadata "
            "(backend.inline_max_size), and were NOT recovered. Only a backup can restore them"
        )
    else:
        click.echo("If backend.inline_max_size was ever set, the inline files were not recovered.", err=True)
    if losses:
        raise CommandFailed(f"{'. Also, '.join(losses)}. The store is ready for use")
