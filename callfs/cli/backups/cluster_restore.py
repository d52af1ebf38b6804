"""``callfs restore`` from a cluster backup."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Container
from itertools import islice
from pathlib import Path
from typing import Any

import click

from callfs.backends.localfs.identity import VERSION, Identity
from callfs.cli.output import count_text
from callfs.cli.running_daemon import running_pid
from callfs.cli.store_job import TERMINAL
from callfs.config.schema import Config
from callfs.errors import Conflict
from callfs.fs.display import former_path
from callfs.metadata.export.format import InodeRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef
from callfs.offline.catalog import File, Inventory, blobs_needed
from callfs.offline.generation import NoBackup
from callfs.offline.reporting import CommandFailed
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.offline.restore.target import PAGE_SIZE, UNRELATED_METADATA, RestoreTarget
from callfs.offline.store_files import has_not_joined, move_stale_wal_aside


class ClusterRestore:
    """
    The restore of one node from a cluster backup.

    If the store has its metadata, it determines which blobs the node needs. Otherwise the backup does.

    :param in_thread: calls a blocking function.
    :param inventory: the completed scan of the backup.
    """

    def __init__(
        self,
        store: IMetadataStore,
        in_thread: Callable[..., Awaitable[Any]],
        config: Config,
        generation: Path,
        inventory: Inventory,
    ) -> None:
        self._store = store
        self._in_thread = in_thread
        self._config = config
        self._generation = generation
        self._inventory = inventory
        self._instance_id = config.instance_discovery.instance_id
        self._content = ClusterContent(generation)
        self._is_live = False

    async def run(self, restore_metadata: Callable[[], Awaitable[bool]], deep: bool) -> None:
        """Restore the node and print the result."""
        config, store_id = self._config, self._inventory.reader.header.store_id
        is_offline = has_not_joined(config)
        if running_pid(config) is not None:
            raise CommandFailed("the daemon is running; stop it first. Nothing was changed")
        if not is_offline:
            move_stale_wal_aside(config, TERMINAL)
            await self._store.open(importing=True)
            self._is_live = self._store.store_id == store_id
        target = await self._target(store_id)
        failed: list[tuple[File, BlobRef]] = []
        forms: dict[bytes, list[InodeRecord]] = {}
        try:
            if target is not None:
                await self._in_thread(target.begin)
            imports = not is_offline and await restore_metadata()
            if target is not None:
                async for page in self._needed_blobs():
                    failed += await self._in_thread(target.restore_from_cluster, page, self._content, deep, {})
                # A file may have been recoded since the backup. Finding its earlier form takes another scan.
                digests = [file.content.sha256 for file, _ in failed]
                forms = await self._in_thread(self._content.forms_of, digests)
                failed = await self._in_thread(target.restore_from_cluster, failed, self._content, deep, forms)
                await self._in_thread(target.finish)
        except Conflict as error:
            if target is not None:
                target.abandon()
            raise CommandFailed(UNRELATED_METADATA) from error
        finally:
            if target is not None:
                target.close()
        if imports:
            click.echo(f"Recovered and verified the metadata of {self._inventory.files}.")
        elif is_offline:
            click.echo(
                "This node gets the metadata when it joins the cluster; start it and run 'callfs cluster join'."
            )
        else:
            click.echo(
                "The metadata store already has its metadata, which is kept. Deleted files were not restored."
            )
        if not (imports or failed or (target is not None and (target.is_new or target.restored.count))):
            hint = "" if deep or target is None else " To also replace damaged content, use --deep."
            click.echo(f"Node {self._instance_id} already has all its content.{hint}")
            return
        if target is not None:
            click.echo(f"Recovered and verified {target.restored}.")
        self._report_failed(failed, forms)
        click.echo(f"Restored node {self._instance_id} from {self._generation}.")

    async def _target(self, store_id: str) -> RestoreTarget | None:
        """Return the data directory with the identity that the store expects, or ``None`` if none is needed."""
        instances = await self._store.instances() if self._is_live else self._inventory.instances
        root_ids = {each.id: each.root_id for each in instances}
        if self._instance_id not in root_ids:
            raise NoBackup(
                f"{self._generation} is a backup of the nodes {', '.join(sorted(root_ids))}, but this node is "
                f"{self._instance_id}; set instance_discovery.instance_id to the node that this one replaces"
            )
        root, root_id = self._config.backend.localfs_root_path, root_ids[self._instance_id]
        if root_id is None:
            return None
        if root is None:
            raise NoBackup(f"node {self._instance_id} had a data directory, but backend.localfs_root_path is empty")
        return RestoreTarget(root, Identity(store_id=store_id, root_id=root_id, version=VERSION))

    async def _needed_blobs(self) -> AsyncIterator[list[tuple[File, BlobRef]]]:
        if not self._is_live:
            entries = self._content.files_on(self._instance_id)
            while page := await self._in_thread(list, islice(entries, PAGE_SIZE)):
                yield page
            return
        after = ""
        while listed := await self._store.list_blobs(after, PAGE_SIZE, self._instance_id):
            files = [(await self._store.get_by_blob(blob.id), blob) for blob, path in listed if path]
            yield [
                (File(inode, await former_path(self._store, inode.path)), blob) for inode, blob in files if inode
            ]
            after = listed[-1][0].id

    def _report_failed(self, failed: list[tuple[File, BlobRef]], backed_up: Container[bytes]) -> None:
        """
        Report the blobs that were not restored.

        :param backed_up: the digests of the files that the backup should have.
        :raises CommandFailed: the backup is damaged, or a file that is newer than the backup is lost.
        """
        failed_ids = {blob.id for _, blob in failed}
        problems, left = {}, 0
        for file, _ in failed:
            inode = file.inode
            assert inode.blob is not None
            usable = {each.id for each in inode.blob.stored_blobs()} - failed_ids - damaged_ids(inode)
            if inode.blob.sha256 in backed_up:
                problems[file.path] = "missing or damaged in the backup"
            elif len(usable) < blobs_needed(inode.blob):
                problems[file.path] = "written after the backup, and lost with the disk"
            else:
                left += 1
        if left:
            click.echo(
                f"Not restored: {count_text(left, 'blob')} written after the backup. The daemons rebuild them from "
                "the other nodes; 'callfs redundancy status' shows the progress."
            )
        for path, problem in problems.items():
            click.echo(f"{problem}: {path}", err=True)
        if problems:
            raise CommandFailed(
                f"the content of {count_text(len(problems), 'file')} was not restored, as listed above. Everything "
                "else was. To take it from another backup, run the command again with that backup's directory"
            )
