"""
The on-disk layout of one backup: a self-contained directory with all of a node's data.

::

    2026-12-22T231500Z/
        backup.json       identifies the node
        identity.json     the identity of its data directory
        metadata.jsonl    the metadata, in the format of "callfs metadata export"
        blobs/<2>/<id>    the content; unchanged blobs are hard links into the previous backup

While the backup is in progress, the directory is named ``unfinished``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from callfs.backends.localfs.identity import Identity, UnreadableIdentity, parse_identity
from callfs.metadata.export.format import InodeRecord, Record
from callfs.model import BlobRef, LocalPlacement

UNFINISHED = "unfinished"
METADATA = "metadata.jsonl"
IDENTITY = "identity.json"
BLOBS = "blobs"
MANIFEST = "backup.json"

_NAME = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z(-\d+)?")
_VERSION = 1


class NoBackup(Exception):
    """No usable backup exists. The message gives the reason."""


class About(msgspec.Struct, frozen=True, kw_only=True):
    """
    The manifest of a backup.

    :param instance_id: the node that was backed up.
    :param store_id: the identity of its metadata store.
    :param at: the timestamp at which the backup started.
    """

    instance_id: str
    store_id: str
    at: int
    version: int = _VERSION


def generations(directory: Path, instance_id: str | None = None) -> list[Path]:
    """
    Return the completed backups in a directory, oldest first.

    :param instance_id: the node whose backups to return, or ``None`` for all nodes.
    """
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return []
    found = [directory / name for name in sorted(names) if _NAME.fullmatch(name)]
    return found if instance_id is None else [each for each in found if _belongs_to(each, instance_id)]


def _belongs_to(generation: Path, instance_id: str) -> bool:
    try:
        return read_manifest(generation).instance_id == instance_id
    except NoBackup:
        return False


def select_backup(directory: Path, instance_id: str) -> Path:
    """
    Return the backup to restore: the directory itself if it is a backup, or else the newest one in it.

    :param instance_id: the node to restore. If it has no backup, another node's backup is returned.
    :raises NoBackup: there is no backup, or one that may be the newest cannot be read.
    """
    if (directory / MANIFEST).is_file():
        return directory
    found = generations(directory)
    if not found:
        raise NoBackup(f"there is no completed backup in {directory}")
    for generation in reversed(found):
        try:
            if read_manifest(generation).instance_id == instance_id:
                return generation
        except NoBackup as error:
            raise NoBackup(f"{error}. To restore an older backup instead, specify its directory") from error
    return found[-1]


def blobs_of(record: Record, instance_id: str) -> Iterator[BlobRef]:
    """Yield the blobs of a file that are stored on the given node's disk."""
    if isinstance(record, InodeRecord) and record.inode.blob is not None:
        for each in record.inode.blob.stored_blobs():
            if each.placement == LocalPlacement(instance_id):
                yield each


def read_manifest(generation: Path) -> About:
    """
    Read the manifest of a backup.

    :raises NoBackup: the manifest is unreadable or invalid.
    """
    try:
        manifest = msgspec.json.decode((generation / MANIFEST).read_bytes(), type=About)
    except PermissionError as error:
        problem = "belongs to another user; as root, transfer it to the daemon's user with 'chown -R'"
        raise NoBackup(f"{generation} {problem}") from error
    except (OSError, msgspec.DecodeError) as error:
        raise NoBackup(f"{generation} is not a backup: {error}") from error
    if manifest.version != _VERSION:
        raise NoBackup(f"{generation} was created by a newer version of CallFS; upgrade this installation")
    return manifest


def read_identity(generation: Path) -> Identity:
    """
    Read the identity of the data directory that was backed up.

    :raises NoBackup: the identity cannot be read.
    """
    try:
        return parse_identity((generation / IDENTITY).read_bytes())
    except (OSError, UnreadableIdentity) as error:
        raise NoBackup(f"{generation / IDENTITY}: {error}") from error
