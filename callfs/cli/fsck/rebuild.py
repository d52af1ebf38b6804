"""The modes of ``callfs fsck`` that recover metadata: ``--salvage``, ``--rebuild-metadata`` and their helpers."""

import sqlite3
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import click
from twisted.python.threadpool import ThreadPool

from callfs.cli.cluster.setup import _write_first_log_entry
from callfs.cli.fsck.remote_disk import RemoteDisk, serve_disk
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import record
from callfs.cli.output import count_text, size_text
from callfs.cli.store_job import job_environment, run_with_store, status_for
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.encryption.keys import Keyring
from callfs.errors import StartupError
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.catalog import index_error
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.salvage.recovered_tree import RECOVERED, RecoveredTree
from callfs.offline.salvage.remains import keep_scratch_beside
from callfs.offline.salvage.run import Salvage
from callfs.offline.salvage.survey import LocalDisk, NodeDisk, locked_disk
from callfs.runtime.file_owner import preserve_ownership


def rebuild(config: Config, keys: Keyring, urls: Sequence[str]) -> None:
    """
    Fill an empty metadata store with entries for the blobs on the disks, then exit.

    :param urls: the other nodes, which serve their disks.
    """

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        environment = job_environment(reactor, pool)
        async with _disks(config, keys, urls, environment) as (own, others):
            operation = Salvage(store, environment, config, own, others)
            tree = await operation.rebuild()
        _report(tree, operation.files, config.inline_max_bytes)

    run_with_store("fsck --rebuild-metadata", job, read_only=False)


def salvage(config: Config, keys: Keyring, urls: Sequence[str], backups: Path | None, force: bool) -> None:
    """Replace a damaged metadata store, then exit."""

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        environment = job_environment(reactor, pool)
        async with _disks(config, keys, urls, environment) as (own, others):
            operation = Salvage(store, environment, config, own, others)
            if not await operation.salvage(backups, force, _write_first_log_entry):
                click.echo("The database is intact, so nothing was changed. 'callfs fsck' checks the content.")
                return
        record(files=operation.files, losses=operation.losses)
        click.echo(f"Salvaged {count_text(operation.files, 'file')}.")
        if operation.losses:
            losses = count_text(operation.losses, "loss", "losses")
            raise CommandFailed(f"{losses}, as listed above. The store is ready for use")
        click.echo("Nothing was lost.")

    run_with_store("fsck --salvage", job, read_only=False)


@asynccontextmanager
async def _disks(
    config: Config, keys: Keyring, urls: Sequence[str], environment: Environment
) -> AsyncIterator[tuple[LocalDisk, list[NodeDisk]]]:
    """Provide this node's disk and those that other nodes serve."""
    with locked_disk(config, wall_clock(), keys) as own:
        own.add_missing_sidecars()
        async with other_disks(config, keys, urls, environment, [own]) as others:
            yield own, others


@asynccontextmanager
async def other_disks(
    config: Config, keys: Keyring, urls: Sequence[str], environment: Environment, own: Sequence[NodeDisk]
) -> AsyncIterator[list[NodeDisk]]:
    """
    Provide the disks that other nodes serve, and a place for the index. Their servers end if the block succeeds.

    :param own: this node's disk, if it has one.
    """
    others: list[NodeDisk] = [await environment.in_thread(RemoteDisk, config, url) for url in urls]
    _check_distinct([*own, *others])
    for disk in others:
        keys.confirm(await environment.in_thread(disk.fingerprints), f"the disk of {disk.instance.id}")
    # The index has the names and digests from encrypted labels and backups in the clear, as the database does.
    beside = config.metadata_path if keys.path or config.encryption.key_file else None
    try:
        if beside is not None:
            keep_scratch_beside(beside)
        yield others
    except sqlite3.OperationalError as error:
        if beside is not None:
            raise OSError(
                f"cannot write a temporary index beside {beside} ({error}); check its disk and permissions"
            ) from error
        raise index_error(error) from error
    for disk in others:
        # The node needs nothing more, so its operator can simply interrupt the server.
        with suppress(CommandFailed):
            await environment.in_thread(disk.finish)


def serve(config: Config, keys: Keyring) -> None:
    """Serve this node's disk to a rebuild on another node. Exit if that fails."""
    exit_on_signals("fsck --serve-disk")
    try:
        with preserve_ownership(config.data_paths()), locked_disk(config, wall_clock(), keys) as disk:
            disk.add_missing_sidecars()
            serve_disk(config, disk)
    except (CommandFailed, StartupError) as error:
        click.echo(f"callfs fsck --serve-disk: {error}", err=True)
        sys.exit(status_for(error))
    click.echo("The metadata was rebuilt. This node's data directory now belongs to the new store.")


def _check_distinct(disks: Sequence[NodeDisk]) -> None:
    names = [disk.instance.id for disk in disks]
    if len(set(names)) < len(names) or len({disk.instance.root_id for disk in disks}) < len(names):
        raise CommandFailed(
            f"the disks of {', '.join(names)} include one twice; pass --node once for each other node, and check "
            "their instance_discovery.instance_id. Nothing was changed"
        )


def _report(tree: RecoveredTree, count: int, inline_max_bytes: int) -> None:
    note = f" {tree.unknown} of them are in {RECOVERED} because their original paths are unknown or taken."
    record(files=count)
    click.echo(f"Rebuilt the metadata of {count_text(count, 'file')}.{note if tree.unknown else ''}")
    click.echo(
        "Modes and grants were not recovered, so every file is now private to the user who wrote it. A "
        "directory is shared among the users who wrote into it; 'callfs access' lists them. Share the files again "
        "with 'callfs chmod'.",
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
