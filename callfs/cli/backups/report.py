"""The output about a new backup."""

from contextlib import suppress
from pathlib import Path

import click

from callfs.cli.json_report import record
from callfs.cli.output import count_text
from callfs.daemon.process import wall_clock
from callfs.encryption.keys import Keyring
from callfs.model import LocalPlacement, Placement
from callfs.offline.backup.cluster import ClusterBackup
from callfs.offline.backup.node import BackupBuilder
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.offline.generation import (
    DAMAGE_MARK,
    NoBackup,
    future_date_warnings,
    generations,
    other_store_warnings,
    read_manifest,
)
from callfs.offline.reporting import Total
from callfs.runtime.file_status import exists


def _report_saved(generation: Path, builder: UnfinishedBackup) -> None:
    inventory, saved, unread = builder.inventory, builder.saved, builder.unread
    record(
        path=str(generation.absolute()),
        files=inventory.files.count,
        bytes=inventory.files.size,
        blobs=saved.count,
        unread_blobs=unread.count,
        omitted_s3_files=0 if builder.includes_s3 else inventory.in_s3,
        removed_backups=0,
    )
    click.echo(f"Backed up to {generation}.")
    verified = Total(saved.noun, saved.count - unread.count, saved.size - unread.size)
    click.echo(f"Saved and verified the metadata of {inventory.files} and {verified}.")
    if unread.count:
        click.echo(f"Also saved {unread}, of which only the size was checked.")
        if exists(generation / DAMAGE_MARK):
            click.echo("Warning: damage was found, so the next backup will read all content.", err=True)
    about = read_manifest(generation)
    if inventory.in_s3 and not about.includes_s3:
        files = count_text(inventory.in_s3, "file")
        click.echo(f"The content of {files} is stored only in S3 and is not in the backup.")
    for path in inventory.damaged:
        click.echo(f"damaged (inline): {path}", err=True)
    others = other_store_warnings(generation.parent, about.store_id)
    for warning in (*future_date_warnings(generation.parent, wall_clock()), *others):
        click.echo(warning, err=True)


def report_node(builder: BackupBuilder, generation: Path) -> None:
    """Report the backup of a node."""
    _report_saved(generation, builder)
    if sum(each.root_id is not None for each in builder.inventory.instances) > 1:
        click.echo(
            "Warning: this is not a backup of the cluster. It has only this node's content, and the backups of "
            "different nodes do not fit together.",
            err=True,
        )
    for path in builder.replaced:
        click.echo(f"Warning: damaged in the previous backup, so it was copied again: {path}", err=True)
    if builder.replaced:
        click.echo("Older backups keep that damage. 'callfs backup --verify' shows which.", err=True)
    for path in sorted(set(builder.inventory.marked) - {each.path for each in builder.lost}):
        click.echo(f"Warning: intact in the backup, but marked as damaged on this node: {path}", err=True)
    tree = builder.keys.blobs(generation)
    for path, blob in builder.lost:
        is_rescued = blob.id in builder.rescued
        state = "intact copy kept from an earlier backup" if is_rescued else tree.describe_loss(blob.id)
        click.echo(f"{_archived(builder, path) or state}: {path}", err=True)


def report_cluster(builder: ClusterBackup, generation: Path) -> None:
    """Report the backup of a cluster."""

    def name(placement: Placement) -> str:
        return f"node {placement.instance_id}" if isinstance(placement, LocalPlacement) else "S3"

    _report_saved(generation, builder)
    for each in sorted(map(name, builder.unreachable)):
        click.echo(f"Warning: some content could not be read from {each}.", err=True)
    if builder.replaced:
        click.echo(f"Warning: the previous backup has {count_text(builder.replaced, 'damaged blob')}.", err=True)
    for path, placement in dict.fromkeys(builder.damaged):
        click.echo(f"Warning: a copy or shard on {name(placement)} is missing or damaged: {path}", err=True)
    for path in sorted(set(builder.lost) - set(builder.inventory.damaged)):
        click.echo(f"{_archived(builder, path) or 'missing'}: {path}", err=True)


def _archived(builder: BackupBuilder | ClusterBackup, path: str) -> str:
    return f"archived in {builder.archived[path]}" if path in builder.archived else ""


def report_exposures(directory: Path, keys: Keyring) -> None:
    """Report what undermines the encryption of the backups in a directory."""
    plaintext = []
    for generation in generations(directory):
        with suppress(NoBackup):
            plaintext += [] if read_manifest(generation).key else [generation.name]
    if plaintext:
        click.echo(
            f"Note: {directory} also has {count_text(len(plaintext), 'unencrypted backup')}, up to "
            f"{plaintext[-1]}. Such backups stay valid and readable until the rotation or you remove them.",
            err=True,
        )
    if keys.path is not None and keys.path.resolve().is_relative_to(directory.resolve()):
        click.echo(f"Warning: the key file {keys.path} is stored with the backups; move it elsewhere.", err=True)
