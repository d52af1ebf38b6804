"""``callfs backup --verify``: checks existing backups against their checksums, without a node or configuration."""

from __future__ import annotations

import os
from collections.abc import Set
from contextlib import suppress
from pathlib import Path

import click

from callfs.backends.localfs.identity import Identity
from callfs.cli.backups.blob_tree import BlobTree, Digest, is_intact
from callfs.cli.backups.generation import (
    BLOBS,
    CLUSTER,
    IDENTITY,
    MANIFEST,
    METADATA,
    About,
    NoBackup,
    future_date_warnings,
    generations,
    read_identity,
    read_manifest,
)
from callfs.cli.backups.inventory import Inventory, Total, blobs_needed
from callfs.cli.output import count_text
from callfs.model import BlobRef


def check_origin(generation: Path, manifest: About, inventory: Inventory) -> None:
    """
    Check the manifest and the identity, which have no checksums, against the verified metadata.

    :raises NoBackup: they do not describe the same store and node.
    """
    if inventory.reader.header.store_id != manifest.store_id:
        raise NoBackup(f"{generation / MANIFEST} does not match {METADATA}; one of them is damaged")
    if manifest.instance_id == CLUSTER:
        return
    if not (generation / BLOBS).exists() and not (generation / IDENTITY).exists():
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


def verify_backups(directory: Path, now: int) -> bool:
    """
    Verify one backup, or all backups in a directory, and print the results.

    :return: whether all of them are intact.
    :raises NoBackup: there is no backup.
    """
    is_single = (directory / MANIFEST).exists() or (directory / METADATA).exists()
    found = [directory] if is_single else generations(directory)
    if not found:
        raise NoBackup(f"there is no completed backup in {directory}")
    for warning in future_date_warnings(directory, now):
        click.echo(warning, err=True)
    verifier = _Verifier()
    results = [verifier.verify(generation) for generation in found]
    return all(results)


class _Verifier:
    """A verifier of successive backups. It reads a blob only once if they share it through a hard link."""

    def __init__(self) -> None:
        self._previous: BlobTree | None = None
        self._failed_in_previous: Set[str] = frozenset()

    def verify(self, generation: Path) -> bool:
        """Verify a backup, print the result, and return whether it is intact."""
        tree, intact = BlobTree(generation / BLOBS), Total("blob")
        try:
            manifest = read_manifest(generation)
            inventory = Inventory(generation, manifest.instance_id)
            verify = self._verify_cluster if manifest.instance_id == CLUSTER else self._verify_node
            failed = verify(tree, inventory, intact)
            check_origin(generation, manifest, inventory)
        except NoBackup as error:
            click.echo(error, err=True)
            click.echo(f"{generation} cannot be restored.")
            return False
        self._previous, self._failed_in_previous = tree, failed
        if failed:
            click.echo(f"{generation} has {count_text(len(failed), 'damaged or missing blob')}.")
        else:
            click.echo(f"{generation} is intact: the metadata of {inventory.files} and {intact}.")
        return not failed

    def _verify_node(self, tree: BlobTree, inventory: Inventory, intact: Total) -> set[str]:
        """Count the intact blobs, report the others, and return their IDs."""
        failed = set()
        for path, blob in inventory.blobs():
            if self._is_intact(tree, blob):
                intact.add(blob.size)
            else:
                failed.add(blob.id)
                click.echo(f"{tree.directory.parent}: {tree.describe_loss(blob.id)}: {path}", err=True)
        return failed

    def _verify_cluster(self, tree: BlobTree, inventory: Inventory, intact: Total) -> set[str]:
        """Do the same for a cluster backup, which needs only some of each file's blobs."""
        failed = set()
        for digest in tree.digests():
            if self._is_intact(tree, digest):
                intact.add(tree.path(digest.id).stat().st_size)
            else:
                failed.add(digest.id)
        for file in inventory.on_disks():
            inode = file.inode
            assert inode.blob is not None
            names = [each.sha256.hex() for each in inode.blob.stored_blobs()]
            unusable = [name for name in names if name in failed or not tree.path(name).exists()]
            if shortfall := max(0, blobs_needed(inode.blob) - len(names) + len(unusable)):
                unusable.sort(key=lambda name: name not in failed)
                failed.update(unusable[:shortfall] or [inode.blob.id])
                state = tree.describe_loss((unusable or names)[0])
                click.echo(f"{tree.directory.parent}: {state}: {file.path}", err=True)
        return failed

    def _is_intact(self, tree: BlobTree, blob: BlobRef | Digest) -> bool:
        return self._is_already_verified(tree, blob.id) or is_intact(tree.path(blob.id), blob)

    def _is_already_verified(self, tree: BlobTree, blob_id: str) -> bool:
        if self._previous is not None and blob_id not in self._failed_in_previous:
            with suppress(OSError):
                status = os.lstat(tree.path(blob_id))
                return status.st_nlink > 1 and os.path.samestat(status, os.lstat(self._previous.path(blob_id)))
        return False
