"""The modes of ``callfs fsck`` that recover metadata: ``--salvage``, ``--rebuild-metadata`` and their helpers."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from twisted.internet.threads import blockingCallFromThread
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
from callfs.jobs.maintenance.fsck_hold import release_hold
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.catalog import index_error
from callfs.offline.generation import read_identity
from callfs.offline.keys import confirm_directory, confirm_store
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.salvage.recovered_tree import RECOVERED, RecoveredTree
from callfs.offline.salvage.remains import keep_scratch_beside
from callfs.offline.salvage.run import Salvage
from callfs.offline.salvage.survey import LocalDisk, NodeDisk, locked_disk
from callfs.offline.salvage.unclaimed import adopt_unclaimed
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


def adopt_blobs(config: Config, keys: Keyring, urls: Sequence[str]) -> None:
    """Turn the unclaimed blobs into files, then exit."""

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        environment = job_environment(reactor, pool)
        async with _disks(config, keys, urls, environment) as (own, others):
            await store.open(expected_id=read_identity(own.root.path).store_id)
            await confirm_store(keys, store)
            disks, registered = [own, *others], {(each.id, each.root_id) for each in await store.instances()}
            for disk in disks:
                if (disk.instance.id, disk.instance.root_id) not in registered:
                    raise CommandFailed(
                        f"the store does not know the disk of {disk.instance.id}. Nothing was changed"
                    )
            count, problems = await adopt_unclaimed(
                store, environment, disks, partial(blockingCallFromThread, reactor)
            )
        record(files=count)
        click.echo(f"Adopted {count_text(count, 'file')}. Each is private to the user who wrote it.")
        if problems:
            raise CommandFailed(
                f"{count_text(problems, 'problem')}, as listed above. Shards on other nodes need --node"
            )

    run_with_store("fsck --adopt-unclaimed", job, read_only=False)


def discard_blobs(config: Config, keys: Keyring) -> None:
    """Turn the unclaimed blobs into orphans, then exit."""

    async def job(store: IMetadataStore, _reactor: Any, _pool: ThreadPool) -> None:
        root = config.backend.localfs_root_path
        confirm_directory(keys, root)
        await store.open(expected_id=None if root is None else read_identity(root).store_id)
        await confirm_store(keys, store)
        if await release_hold(store, wall_clock()):
            click.echo("The unclaimed blobs of all nodes and the bucket now count as orphaned, and may be deleted.")
        else:
            click.echo("There are no unclaimed blobs.")

    run_with_store("fsck --discard-unclaimed", job, read_only=False)


@asynccontextmanager
async def _disks(
    config: Config, keys: Keyring, urls: Sequence[str], environment: Environment
) -> AsyncIterator[tuple[LocalDisk, list[NodeDisk]]]:
    """Provide this node's disk and those that other nodes serve. Their servers end if the block succeeds."""
    with locked_disk(config, wall_clock(), keys) as own:
        others: list[NodeDisk] = [await environment.in_thread(RemoteDisk, config, url) for url in urls]
        _check_distinct([own, *others])
        for disk in others:
            keys.confirm(await environment.in_thread(disk.fingerprints), f"the disk of {disk.instance.id}")
        # The index has the names and digests from encrypted labels and backups in the clear, as the database does.
        beside = config.metadata_path if keys.path or config.encryption.key_file else None
        try:
            if beside is not None:
                keep_scratch_beside(beside)
            yield own, others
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
        "Modes and grants were not recovered, so every file is now private to the user who wrote it, and "
        "directories with files of several users are private to root. Share them again with 'callfs chmod'.",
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
