"""``callfs backup --verify``: checks existing backups against their checksums, without a node or configuration."""

import os
from collections.abc import Callable, Set
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from callfs.backends.localfs.identity import Identity
from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable
from callfs.model import BlobRef
from callfs.offline.backup.schedule import mark_damaged
from callfs.offline.blob_tree import BlobTree, Digest
from callfs.offline.catalog import Inventory, blobs_needed
from callfs.offline.generation import (
    BLOBS,
    CLUSTER,
    IDENTITY,
    MANIFEST,
    METADATA,
    About,
    NoBackup,
    future_date_warnings,
    generations,
    history,
    read_identity,
    read_manifest,
)
from callfs.offline.keys import confirm_backup
from callfs.offline.reporting import SILENT, Reporter, Total
from callfs.offline.saved_settings import settings_digest
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import count_text


def check_origin(generation: Path, manifest: About, inventory: Inventory) -> None:
    """
    Check the manifest and the identity, which have no checksums, against the verified metadata.

    :raises NoBackup: they do not describe the same store and node.
    """
    if inventory.reader.header.store_id != manifest.store_id:
        raise NoBackup(f"{generation / MANIFEST} does not match {METADATA}; one of them is damaged")
    if manifest.instance_id == CLUSTER:
        return
    # The blobs in a diskless node's backup come from the bucket.
    had_disk = any(each.id == manifest.instance_id and each.root_id for each in inventory.instances)
    if not exists(generation / IDENTITY) and not (had_disk and exists(generation / BLOBS)):
        if inventory.has_blobs:
            raise NoBackup(f"{generation} is incomplete: {BLOBS} and {IDENTITY} are missing")
        return
    identity = read_identity(generation)
    if identity.store_id != manifest.store_id or not is_disk_of(manifest.instance_id, identity, inventory):
        raise NoBackup(f"{generation / IDENTITY} does not match {MANIFEST} and {METADATA}; one of them is damaged")


def is_disk_of(instance_id: str, identity: Identity, inventory: Inventory) -> bool:
    """Return whether the registered nodes agree that a data directory belongs to a node."""
    return all(
        (each.id == instance_id) == (each.root_id == identity.root_id)
        for each in inventory.instances
        if each.root_id is not None
    )


def verify_backups(
    directory: Path,
    now: int,
    report: Reporter = SILENT,
    on_intact: Callable[[Path, Inventory], None] = lambda *_: None,
    on_damaged: Callable[[Path], None] = lambda _: None,
    keys: Keyring | None = None,
    is_read_only: bool = False,
) -> bool:
    """
    Verify one backup, or all backups in a directory, and report the results.

    :param on_intact: called for each intact backup.
    :param on_damaged: called for each of the others.
    :param is_read_only: whether to leave damaged backups unmarked.
    :return: whether all of them are intact.
    :raises NoBackup: there is no backup.
    :raises callfs.errors.KeysUnusable: a key of one of the backups is missing or wrong. The others were verified.
    """
    is_single = exists(directory / MANIFEST) or exists(directory / METADATA)
    found = [directory] if is_single else generations(directory)
    if not found:
        raise NoBackup(f"there is no completed backup in {directory}")
    skipped = []
    for generation in found:
        try:
            with suppress(NoBackup):
                confirm_backup(keys, generation)
        except KeysUnusable as error:
            if len(found) == 1:
                raise
            report.warn(f"Skipped: {error}")
            skipped.append(generation)
    for warning in future_date_warnings(directory, now):
        report.warn(warning)
    verifier = _Verifier(report, on_intact, keys, is_read_only)
    damaged = [generation for generation in found if generation not in skipped and not verifier.verify(generation)]
    for generation in damaged:
        on_damaged(generation)
    if skipped:
        names = ", ".join(each.name for each in skipped)
        also = f". Also, damage was found in {count_text(len(damaged), 'backup')}" if damaged else ""
        raise KeysUnusable(f"not verified for lack of the right encryption key: {names}{also}")
    return not damaged


class _Verifier:
    """A verifier of successive backups. It reads a blob only once if they share it through a hard link."""

    def __init__(
        self,
        report: Reporter,
        on_intact: Callable[[Path, Inventory], None],
        keys: Keyring | None,
        is_read_only: bool,
    ) -> None:
        self._is_read_only = is_read_only
        self._keys = keys
        self._report = report
        self._on_intact = on_intact
        self._previous: BlobTree | None = None
        self._failed_in_previous: Set[str] = frozenset()

    def verify(self, generation: Path) -> bool:
        """Verify a backup, report the result, and return whether it is intact."""
        intact, manifest = Total("blob"), None
        try:
            manifest = read_manifest(generation)
            keys = confirm_backup(self._keys, generation)
            tree, inventory = keys.blobs(generation), Inventory(generation, manifest.instance_id, keys)
            verify = self._verify_cluster if manifest.instance_id == CLUSTER else self._verify_node
            failed = verify(tree, inventory, intact, manifest.includes_s3)
            check_origin(generation, manifest, inventory)
        except NoBackup as error:
            self._report.warn(str(error))
            self._report.say(f"{generation} cannot be restored.")
            if manifest is not None:
                self._record_damage(generation, manifest)
            return False
        self._previous, self._failed_in_previous = tree, failed
        if failed or inventory.damaged:
            self._record_damage(generation, manifest)
        for path in inventory.damaged:
            self._report.warn(f"{generation}: damaged (inline): {path}")
        lacks_settings = bool(manifest.settings_sha256) and manifest.settings_sha256 != settings_digest(generation)
        if lacks_settings:
            self._report.say(f"{generation} has damaged or missing settings.")
        if count := len(failed) + len(inventory.damaged):
            self._report.say(f"{generation} has {count_text(count, 'damaged or missing blob')}.")
        elif not lacks_settings:
            self._report.say(f"{generation} is intact: the metadata of {inventory.files} and {intact}.")
            self._on_intact(generation, inventory)
        if inventory.in_s3 and not manifest.includes_s3:
            self._report.say(f"It omits the content of {count_text(inventory.in_s3, 'file')} stored only in S3.")
        return not (count or lacks_settings)

    def _record_damage(self, generation: Path, manifest: About) -> None:
        """Mark a backup and the newer ones, which may share its blobs, so that the next one reads them all."""
        if self._is_read_only:
            return
        try:
            series = list(history(generation.resolve().parent, manifest.instance_id))
            affected = series[series.index(generation.resolve()) :] if generation.resolve() in series else []
            for each in reversed(affected):  # the newest matters most, and an older one may be read-only
                mark_damaged(each)
        except OSError as error:
            self._report.warn(
                f"Warning: cannot record the damage in {generation}: {error.strerror}. Create the next backup "
                "without --verify-every."
            )

    def _verify_node(self, tree: BlobTree, inventory: Inventory, intact: Total, includes_s3: bool) -> set[str]:
        """Count the intact blobs, report the others, and return their IDs."""
        failed = set()
        for file in inventory.blob_files():
            blobs = inventory.own_blobs(file)
            if includes_s3 and inventory.is_only_in_s3(file):
                blobs.append(replace(file.content, id=file.content.sha256.hex()))
            for blob in blobs:
                if self._is_intact(tree, blob):
                    intact.add(blob.size)
                else:
                    failed.add(blob.id)
                    self._report.warn(f"{tree.directory.parent}: {tree.describe_loss(blob.id)}: {file.path}")
        return failed

    def _verify_cluster(self, tree: BlobTree, inventory: Inventory, intact: Total, includes_s3: bool) -> set[str]:
        """Do the same for a cluster backup, which needs only some of each file's blobs."""
        failed = set()
        for digest in tree.digests():
            if self._is_intact(tree, digest):
                intact.add(tree.size(digest.id))
            else:
                failed.add(digest.id)
        for file in inventory.stored_files(includes_s3):
            inode = file.inode
            assert inode.blob is not None
            names = [tree.name_of(each.sha256.hex()) for each in inode.blob.stored_blobs()]
            unusable = [name for name in names if name in failed or not os.path.exists(tree.path(name))]
            if shortfall := max(0, blobs_needed(inode.blob) - len(names) + len(unusable)):
                unusable.sort(key=lambda name: name not in failed)
                failed.update(unusable[:shortfall] or [inode.blob.id])
                state = tree.describe_loss((unusable or names)[0])
                self._report.warn(f"{tree.directory.parent}: {state}: {file.path}")
        return failed

    def _is_intact(self, tree: BlobTree, blob: BlobRef | Digest) -> bool:
        return self._is_already_verified(tree, blob.id) or tree.is_intact(blob)

    def _is_already_verified(self, tree: BlobTree, blob_id: str) -> bool:
        if self._previous is not None and blob_id not in self._failed_in_previous:
            with suppress(OSError):
                status = os.lstat(tree.path(blob_id))
                return status.st_nlink > 1 and os.path.samestat(status, os.lstat(self._previous.path(blob_id)))
        return False
