"""``callfs backup``: a point-in-time backup of the metadata and content, taken while the daemons run."""

from __future__ import annotations

import os
import secrets
import shutil
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.localfs.backend import LocalBackend
from callfs.backends.localfs.backup_hold import BackupInProgress, hold_deleted_blobs
from callfs.backends.localfs.identity import Identity, format_identity
from callfs.backends.localfs.root import DataDirectory
from callfs.backends.peer.tls import UnusableCertificates
from callfs.cli.backups.blob_tree import BlobTree, is_intact
from callfs.cli.backups.cluster import ClusterBackup
from callfs.cli.backups.generation import (
    BLOBS,
    CLUSTER,
    IDENTITY,
    NoBackup,
    future_date_warnings,
    history,
)
from callfs.cli.backups.inventory import FileBlob, Inventory, Total
from callfs.cli.backups.unfinished import UnfinishedBackup, remove_symlinks
from callfs.cli.backups.verify import is_disk_of, verify_backups
from callfs.cli.connect import connect
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text, os_error_text
from callfs.cli.store_job import FAILURE_STATUS, CommandFailed, run_with_store
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_peer_clients, build_shared_bucket
from callfs.errors import ServiceUnavailable
from callfs.fs.context import StorageContext
from callfs.fs.maintenance.backup_lease import RENEW_SECONDS
from callfs.fs.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.fs.settings import EngineSettings
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import LocalPlacement, Placement
from callfs.runtime.durable_files import sync_directory, sync_path
from callfs.runtime.threads import ThreadRunner
from callfs.telemetry.metrics import Metrics


class BackupBuilder(UnfinishedBackup):
    """
    The builder of one node's backup. Its methods block.

    Call :meth:`prefetch`, export the metadata, and then call :meth:`retain`, :meth:`collect` and :meth:`finish`.

    :param directory: the directory that contains all backups.
    :param root: the data directory, or ``None`` on a node without a local disk.
    :param instance_id: this node's ID.
    :ivar inventory: the files in the exported metadata.
    :ivar saved: the blobs in the backup, all of which were verified.
    :ivar lost: the blobs that are missing or damaged on the node's disk.
    :ivar rescued: the IDs of those blobs that were taken from earlier backups instead.
    :ivar replaced: the paths of files that are damaged in the previous backup, and were copied again.
    """

    def __init__(self, directory: Path, root: Path | None, instance_id: str) -> None:
        super().__init__(directory, root, instance_id)
        self.inventory = Inventory(self.unfinished, instance_id)
        self.saved = Total("blob")
        self.lost: list[FileBlob] = []
        self.rescued: set[str] = set()
        self.replaced: list[str] = []

    def prefetch(self) -> None:
        """
        Link or copy the blobs that exist now. Most will be referenced, which makes the second pass fast.

        :raises BackupInProgress: another process is creating a backup in this directory.
        :raises CommandFailed: the disk for the backups appears not to be mounted.
        """
        self._begin()
        if self._root is None:
            return
        live = BlobTree(self._root / BLOBS)
        previous = self._earlier[:1]
        for blob_id in live.ids():
            self._prefetched.add_unverified(blob_id, [tree.path(blob_id) for tree in (*previous, live)])

    def retain(self, held: Path) -> None:
        """
        Add the referenced blobs that :meth:`prefetch` missed. This is fast, because nothing is verified yet.

        :param held: the directory that retains the blobs deleted since the metadata export.
        :raises NoBackup: the export is damaged.
        """
        assert self._root is not None
        live = BlobTree(self._root / BLOBS)
        for _, blob in Inventory(self.unfinished, self._instance_id).blobs():
            self._prefetched.add_unverified(blob.id, [live.path(blob.id), held / blob.id])

    def collect(self) -> None:
        """
        Verify the exported metadata, and add a verified copy of every blob that it references to the backup.

        :raises NoBackup: the export is damaged.
        :raises CommandFailed: this node has content, but no data directory is configured.
        """
        for each in self.inventory.blobs():
            if self._root is None:
                raise CommandFailed(
                    f"node {self._instance_id} stores content, but backend.localfs_root_path is empty; use the "
                    "daemon's configuration and environment. Nothing was backed up"
                )
            if self._collect_blob(each, BlobTree(self._root / BLOBS)):
                self.saved.add(each.blob.size)

    def _collect_blob(self, entry: FileBlob, live: BlobTree) -> bool:
        """Add one blob, and return whether there was an intact copy."""
        blob = entry.blob
        if self._blobs.adopt(blob, self._prefetched.path(blob.id)):
            return True
        on_node = [live.path(blob.id)]
        earlier = [tree.path(blob.id) for tree in self._earlier]
        if self._blobs.add_verified(blob, on_node):
            if earlier and os.path.lexists(earlier[0]) and not is_intact(earlier[0], blob):
                self.replaced.append(entry.path)
            return True
        self.lost.append(entry)
        # Carry the blob forward. Otherwise it would be lost when the earlier backups are pruned.
        if self._blobs.add_verified(blob, earlier):
            self.rescued.add(blob.id)
            return True
        self._blobs.add_unverified(blob.id, [*on_node, self._prefetched.path(blob.id)], damaged=True)
        return False

    def finish(self, store_id: str, identity: Identity | None, at: int) -> Path:
        """
        Make the backup durable and rename it to its final name.

        :param at: the time at which the backup started.
        :return: the path of the backup.
        :raises CommandFailed: the data directory belongs to another node than the configured one.
        """
        if identity is not None and not is_disk_of(self._instance_id, identity, self.inventory):
            raise CommandFailed(
                f"{self._root} is not the data directory of node {self._instance_id}; use the daemon's "
                "configuration and environment, including instance_discovery.instance_id. Nothing was backed up"
            )
        if identity is not None:
            (self.unfinished / IDENTITY).write_bytes(format_identity(identity))
        return self._publish(store_id, at)


def prune_backups(directory: Path, keep: int, instance_id: str) -> int:
    """
    Remove all but the ``keep`` most recently created backups of a node, and return the number removed.

    :raises OSError: a backup could not be removed.
    """
    for leftover in directory.glob("*.going"):
        # It may belong to another node, which may be removing it right now.
        shutil.rmtree(leftover, ignore_errors=True)
    found = list(history(directory, instance_id))
    old, kept = found[:-keep], found[-keep:]
    if old and len(kept) > 1:
        _repair_from(old, kept[0], kept[-1], instance_id)
    for generation in old:
        # Rename first, so that a partly deleted backup is not mistaken for a complete one.
        to_delete = generation.rename(generation.with_name(f"{generation.name}.going"))
        sync_directory(os.path.realpath(directory))
        with suppress(FileNotFoundError):
            shutil.rmtree(to_delete)
    return len(old)


def _repair_from(old: list[Path], oldest_kept: Path, newest: Path, instance_id: str) -> None:
    """Repair a backup from those about to be removed, which may have the last intact copy of a deleted file."""
    tree, verified = BlobTree(oldest_kept / BLOBS), BlobTree(newest / BLOBS)
    remove_symlinks(tree.directory)
    with suppress(NoBackup):
        for _, blob in Inventory(oldest_kept, instance_id).blobs():
            path = tree.path(blob.id)
            if verified.has(blob.id, blob.size) or is_intact(path, blob):
                continue
            if tree.add_verified(blob, [BlobTree(each / BLOBS).path(blob.id) for each in old]):
                for each in (path, *path.parents[:3]):
                    sync_path(each)


@click.command()
@config_option
@click.option("--keep", type=click.IntRange(min=1), default=7, show_default=True, help="Number of backups to keep.")
@click.option(
    "--verify", is_flag=True, help="Verify the backup DIR, or all backups in DIR, instead of creating one."
)
@click.option(
    "--cluster", is_flag=True, help="Back up the content of all nodes. This node's daemon must be running."
)
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def backup(folder: Path, keep: int, verify: bool, cluster: bool) -> None:
    """
    Back up this node, or the whole cluster, to a new directory in DIR while the daemon is running.

    Each backup is self-contained: it has all metadata and the content on this node's disk, verified against their
    SHA-256. Content that the previous backup already has is hard-linked instead of copied. If DIR is on the same
    disk as the data directory, the content is hard-linked from there too; such a backup protects against mistakes,
    but not against the loss of the disk. The parent of DIR must exist.

    With several nodes, use --cluster on one of them. It saves one copy or enough shards of every file, from
    whichever nodes are available, and pauses garbage collection meanwhile. It never hard-links from a data
    directory.

    Content that is only in S3 is not backed up. Run the command as the daemon's user. --verify changes nothing and
    needs no node or configuration.

    Exit status: 0 on success, 1 on failure or if the content of some files is missing or damaged, 2 on a usage or
    configuration error.
    """
    if verify:
        if click.get_current_context().get_parameter_source("keep") is not ParameterSource.DEFAULT:
            raise click.UsageError("--keep cannot be combined with --verify, which removes nothing")
        if cluster:
            raise click.UsageError("--cluster cannot be combined with --verify, which detects the kind of backup")
        sys.exit(_verify(folder))
    config: Config = load_configuration(config_path(), warn=False).config
    if cluster:
        run_with_store(
            "backup", partial(_back_up_cluster, config=config, directory=folder, keep=keep), read_only=True
        )
        return

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
            return await deferToThreadPool(reactor, pool, function, *arguments)

        at = wall_clock()
        root = config.backend.localfs_root_path
        identity = None if root is None else DataDirectory(root, secrets.token_bytes).identity()
        if root is not None and identity is None:
            raise CommandFailed(
                f"{root} is not an initialized data directory; check that its disk is mounted. Nothing was backed "
                "up"
            )
        await store.open(expected_id=None if identity is None else identity.store_id)
        instance_id = config.instance_discovery.instance_id
        builder = BackupBuilder(folder, root, instance_id)
        try:
            await in_thread(builder.prefetch)
            with nullcontext() if root is None else hold_deleted_blobs(root) as held:
                await builder.export(store, wall_clock())
                if held is not None:
                    await in_thread(builder.retain, held)
            # Verification can take hours, during which the node must be able to free space.
            await in_thread(builder.collect)
        except BackupInProgress as error:
            raise CommandFailed(str(error)) from error
        except NoBackup as error:
            raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
        _report(builder, await in_thread(builder.finish, store.store_id, identity, at))
        if pruned := await in_thread(prune_backups, folder, keep, instance_id):
            click.echo(f"Removed {pruned} older backup(s).")
        if builder.lost:
            files = count_text(len({each.path for each in builder.lost}), "file")
            raise CommandFailed(
                f"the content of {files} is missing or damaged on this node's disk, as listed above. Everything "
                "else was backed up"
                + (". 'callfs restore --deep' recovers intact copies" if builder.rescued else "")
            )

    run_with_store("backup", job, read_only=True)


def _report_saved(generation: Path, inventory: Inventory, saved: Total) -> None:
    click.echo(f"Backed up to {generation}.")
    click.echo(f"Saved and verified the metadata of {inventory.files} and {saved}.")
    if inventory.in_s3:
        files = count_text(inventory.in_s3, "file")
        click.echo(f"The content of {files} is stored only in S3 and is not in the backup.")
    for warning in future_date_warnings(generation.parent, wall_clock()):
        click.echo(warning, err=True)


def _report(builder: BackupBuilder, generation: Path) -> None:
    _report_saved(generation, builder.inventory, builder.saved)
    if sum(each.root_id is not None for each in builder.inventory.instances) > 1:
        click.echo(
            "Warning: this is not a backup of the cluster. It has only this node's content, and the backups of "
            "different nodes do not fit together. Use 'callfs backup --cluster'.",
            err=True,
        )
    for path in builder.replaced:
        click.echo(f"Warning: damaged in the previous backup, so it was copied again: {path}", err=True)
    for path in sorted(set(builder.inventory.marked) - {each.path for each in builder.lost}):
        click.echo(f"Warning: intact in the backup, but marked as damaged on this node: {path}", err=True)
    tree = BlobTree(generation / BLOBS)
    for path, blob in builder.lost:
        is_rescued = blob.id in builder.rescued
        state = "intact copy kept from an earlier backup" if is_rescued else tree.describe_loss(blob.id)
        click.echo(f"{state}: {path}", err=True)


def _verify(directory: Path) -> int:
    """Run ``--verify``, and return the exit status."""
    try:
        if verify_backups(directory, wall_clock()):
            return 0
        problem = "the problems listed above were found; check the disk, and create a new backup"
    except NoBackup as error:
        problem = str(error)
    except OSError as error:
        problem = os_error_text(error)
    click.echo(f"callfs backup: {problem}", err=True)
    return FAILURE_STATUS


async def _back_up_cluster(
    store: IMetadataStore, reactor: Any, pool: ThreadPool, config: Config, directory: Path, keep: int
) -> None:
    jobs, metrics, root = ThreadRunner(reactor, pool), Metrics(), config.backend.localfs_root_path

    async def set_lease(name: str, is_held: bool) -> None:
        # Only the daemon can write to a Raft store while it runs.
        body = {"name": name, "held": is_held, "at": wall_clock()}
        try:
            await jobs.run(connect(config, timeout_seconds=RENEW_SECONDS).post, "/v1/internal/backup-lease", body)
        except DaemonFailure as failure:
            raise ServiceUnavailable(
                f"cannot pause garbage collection, so nothing was backed up: {failure}"
            ) from None

    await store.open()
    backends: dict[str, IBlobBackend] = {}
    if root is not None:
        backends[LOCAL_BACKEND] = LocalBackend(root, reactor=reactor, pool=pool, now=wall_clock, min_free_bytes=0)
    if (bucket := build_shared_bucket(config, reactor, pool, metrics, wall_clock)) is not None:
        bucket.gate.open_gate()  # the bucket is only read, and everything that is read is verified
        backends[S3_BACKEND] = bucket.blobs
    clients = build_peer_clients(config, reactor, pool, metrics, store.instances)
    context = StorageContext(
        metadata=store,
        backends=backends,
        peers=clients.peers,
        settings=EngineSettings(instance_id=config.instance_discovery.instance_id),
        now=wall_clock,
        clock=reactor,
        token_bytes=secrets.token_bytes,
        metrics=metrics,
        jobs=jobs,
    )
    builder = ClusterBackup(context, directory, set_lease)
    try:
        clients.configure_tls(config)
        generation = await builder.create()
    except (BackupInProgress, UnusableCertificates) as error:
        raise CommandFailed(str(error)) from error
    except NoBackup as error:
        raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
    finally:
        await clients.peers.close()
        for backend in backends.values():
            await backend.close()
    _report_saved(generation, builder.inventory, builder.saved)
    _report_cluster_problems(builder)
    if builder.lost:
        raise CommandFailed(
            f"the content of {count_text(len(builder.lost), 'file')} is not in the backup, as listed above. "
            "Everything else was backed up, and no older backup was removed"
        )
    if pruned := await jobs.run(prune_backups, directory, keep, CLUSTER):
        click.echo(f"Removed {pruned} older backup(s).")


def _report_cluster_problems(builder: ClusterBackup) -> None:
    def name(placement: Placement) -> str:
        return f"node {placement.instance_id}" if isinstance(placement, LocalPlacement) else "S3"

    for each in sorted(map(name, builder.unreachable)):
        click.echo(f"Warning: some content could not be read from {each}.", err=True)
    if builder.replaced:
        click.echo(f"Warning: the previous backup has {count_text(builder.replaced, 'damaged blob')}.", err=True)
    for path, placement in dict.fromkeys(builder.damaged):
        click.echo(f"Warning: a copy or shard on {name(placement)} is missing or damaged: {path}", err=True)
    for path in sorted(builder.lost):
        click.echo(f"missing: {path}", err=True)
