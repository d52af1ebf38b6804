"""Builds a new metadata store from the rows of a damaged database, a backup, and the labels of the blobs."""

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import TextIO

from callfs.config.schema import Config
from callfs.errors import Conflict
from callfs.ids import new_store_id
from callfs.metadata.export_format import InstanceRecord, Record
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sql.rows import instance_from_row
from callfs.migrations.exports import converted
from callfs.offline.choice import select_backup
from callfs.offline.generation import read_identity, read_manifest
from callfs.offline.keys import confirm_backup, read_encryption, warn_of_plaintext
from callfs.offline.new_store import NewStore, with_hold
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.salvage.access import salvaged_links, salvaged_records
from callfs.offline.salvage.continuation import continuing
from callfs.offline.salvage.file_content import ContentFinder
from callfs.offline.salvage.original import REPORT, Original
from callfs.offline.salvage.recovered_tree import RecoveredTree
from callfs.offline.salvage.remains import Remains
from callfs.offline.salvage.survey import LocalDisk, NodeDisk
from callfs.offline.salvage.tree import SalvagedTree, recorded_keys
from callfs.offline.salvage.unclaimed import enabled_key_text
from callfs.offline.store_files import log_has_cluster, move_stale_wal_aside
from callfs.runtime.file_status import exists


class Salvage:
    """
    One salvage or rebuild. Every step can be interrupted and repeated.

    :param store: the configured store, not yet open.
    :param others: the disks of the other nodes that take part. The keys of all disks are confirmed.
    :ivar losses: the number of losses that were reported.
    :ivar files: the number of files in the new store.
    """

    def __init__(
        self,
        store: IMetadataStore,
        environment: Environment,
        config: Config,
        own: LocalDisk,
        others: Sequence[NodeDisk],
    ) -> None:
        self.losses = self.files = 0
        self._store = store
        self._environment = environment
        self._config = config
        self._own = own
        self._disks: list[NodeDisk] = [own, *others]
        self._keys = own.blobs.keys
        self._remains = Remains()
        self._report_file: TextIO | None = None

    async def rebuild(self) -> RecoveredTree:
        """Fill an empty store from the labels alone, and return what they described."""
        new = await self._begin("callfs fsck --rebuild-metadata")
        labeled = await self._fill(new, None, keeps_writers=True)
        # Use a new store ID. Blobs on omitted nodes and in the bucket are unreferenced here, so under the old ID
        # they would be collected as garbage. Under an unknown ID, those nodes and the bucket reject the store.
        await self._finish(new, new_store_id(secrets.token_bytes))
        return labeled

    async def salvage(self, backups: Path | None, force: bool, found_cluster: Callable[[Config], None]) -> bool:
        """
        Replace the damaged or missing store by one with the same ID. Return false if the store is intact.

        :param backups: a backup, or a directory of backups.
        :param force: whether to salvage the database of a Raft node although other nodes have copies.
        :param found_cluster: makes this node the only member of a new Raft cluster.
        """
        config, (in_thread, now, report) = self._config, self._environment
        store_id = read_identity(self._own.root.path).store_id
        original = None if config.metadata_path is None else Original(config, config.metadata_path)
        if original is not None:
            if is_resumed := exists(original.aside):
                original.set_aside()
            intact_id = await in_thread(original.intact_store_id)
            if intact_id == store_id:
                if not is_resumed:
                    return False
                raise CommandFailed(
                    f"the salvage had finished; its losses are listed in {original.keep(now()) / REPORT}"
                )
            if original.database is None or (intact_id is not None and not is_resumed):
                original = None  # there is nothing to keep, and the import refuses a store that is not empty
        backup = await in_thread(self._read_sources, original, backups, store_id, force)
        with ExitStack() as stack:
            if original is not None:
                original.set_aside()
                self._report_file = stack.enter_context(original.report())
                if config.raft_metadata:
                    await in_thread(original.check_raft_log, self._remains, self._lose)
                    if original.members(self._remains) != 1:
                        self._lose("possibly lost: changes that this node had not received, including revocations")
            if config.raft_metadata and not log_has_cluster(config):
                found_cluster(config)
            new = await self._begin("callfs fsck --salvage")
            await self._fill(new, backup, keeps_writers=False)
        await self._finish(new, store_id)
        await in_thread(warn_of_plaintext, await read_encryption(self._store), self._own.root.path, report)
        if original is not None:
            report.say(f"The damaged database and {REPORT} are in {original.keep(now())}.")
        return True

    def _read_sources(
        self, original: Original | None, backups: Path | None, store_id: str, force: bool
    ) -> Path | None:
        """Read the database and the backup, check that they belong to the data directory, and return the backup."""
        remains, backup, config, report = self._remains, None, self._config, self._environment.report
        if backups is not None:
            backup = select_backup(backups, self._own.instance.id, self._environment.now(), store_id, report)
            if read_manifest(backup).store_id != store_id:
                raise CommandFailed(f"{backup} is a backup of another metadata store. Nothing was changed")
            remains.read_backup(backup, confirm_backup(self._keys, backup))
            self._environment.report.say(f"Using the backup {backup}.")
        if original is not None and original.database is not None:
            remains.read_database(original.database)
            if any(row[0] != store_id for row in remains.rows("store")):
                raise CommandFailed(f"{original.database} belongs to another data directory. Nothing was changed")
            self._keys.confirm(recorded_keys(remains))
        known = {instance_from_row(row).root_id for row in remains.rows("instances")}
        for disk in () if "instances" in remains.incomplete else self._disks[1:]:
            if disk.instance.root_id not in known:
                raise CommandFailed(f"the store does not know the disk of {disk.instance.id}. Nothing was changed")
        if config.raft_metadata and not force and (original is None or original.members(remains) != 1):
            raise CommandFailed(
                "other nodes may have the metadata intact, so nothing was changed. If one has, move raft.data_dir "
                "away and run 'callfs cluster join URL --replace'. Otherwise, stop all nodes and pass --force on "
                "the one that ran last, which then forms a new cluster"
            )
        return backup

    async def _begin(self, command: str) -> NewStore:
        move_stale_wal_aside(self._config, self._environment.report)
        await self._store.open(importing=True)
        new = NewStore(self._store, self._environment, command)
        try:
            await new.begin()
        except Conflict as error:
            raise CommandFailed("the metadata store is not empty; nothing was changed") from error
        return new

    async def _fill(self, new: NewStore, backup: Path | None, keeps_writers: bool) -> RecoveredTree:
        remains, now = self._remains, self._environment.now()
        finder = ContentFinder(remains, self._own, self._disks, backup)
        tree = SalvagedTree(remains, finder, now, self._lose)
        default_keep = self._config.default_keep_seconds
        fingerprints = {number: key.fingerprint for number, key in self._keys.confirmed.items()}
        await self._environment.in_thread(tree.build, default_keep, keeps_writers, fingerprints)
        nodes = (
            *(remains.backup_nodes if "instances" in remains.incomplete else ()),
            *map(instance_from_row, remains.rows("instances")),
            *(disk.instance for disk in self._disks),
        )
        records: Iterator[Record] = chain(
            tree.records(),
            salvaged_links(remains, tree, self._lose),
            {each.id: InstanceRecord(instance=each) for each in nodes}.values(),
            salvaged_records(remains, tree, self._lose),
        )
        if remains.needs_conversion:
            records = converted(records)
        if not keeps_writers:  # a rebuilt store has a new ID
            records = continuing(records, remains)
        await new.fill(with_hold(records, now, self._own.root.path))
        self.files = tree.files
        if tree.enabled_key:
            self._environment.report.warn(enabled_key_text(tree.enabled_key))
        for message in (*finder.labeled.warnings, *finder.labeled.problems):
            self._lose(message)
        if not keeps_writers:
            self._report_gaps(tree)
        return finder.labeled

    def _report_gaps(self, tree: SalvagedTree) -> None:
        """Report the losses that have left no name."""
        remains = self._remains
        if remains.doubt:
            self._lose(f"lost: all permissions, keys, links, webhooks and bucket settings, because {remains.doubt}")
        if tree.has_gaps:
            self._lose("possibly lost: entries that left no trace, such as inline files and files only in S3")
        if "links" in remains.incomplete:
            self._lose("possibly lost: links")
        if "records" in remains.incomplete:
            self._lose("possibly lost: users, groups, keys, webhooks, bucket settings and delete markers")

    def _lose(self, message: str) -> None:
        self.losses += 1
        self._environment.report.warn(message)
        if self._report_file is not None:
            self._report_file.write(f"{message}\n")

    async def _finish(self, new: NewStore, store_id: str) -> None:
        for disk in self._disks:
            await self._environment.in_thread(disk.adopt, store_id)
        await new.finish(store_id)
