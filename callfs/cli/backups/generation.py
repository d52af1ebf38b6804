"""
What one backup is on the disk: a folder that has all of a node, and needs no other.

::

    2026-12-22T231500Z/
        backup.json       which node it is of
        identity.json     the mark of its root folder
        metadata.jsonl    the names, as "callfs metadata export" writes them
        blobs/<2>/<id>    the bytes; hard links to those of the backup before, where they are the same

While it is being made the folder is called ``unfinished``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from callfs.backends.localfs.identity import Identity, UnreadableIdentity, parse_identity
from callfs.metadata.export_format import InodeRecord, Record
from callfs.model import BlobRef, LocalPlacement

UNFINISHED = "unfinished"
METADATA = "metadata.jsonl"
IDENTITY = "identity.json"
BLOBS = "blobs"
ABOUT = "backup.json"

_NAME = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z(-\d+)?")
_VERSION = 1


class NoBackup(Exception):
    """There is no backup, or none that can be used; the message says why."""


class About(msgspec.Struct, frozen=True, kw_only=True):
    """
    What a backup says of itself.

    :param instance_id: the node whose files it has.
    :param store_id: the identity of its metadata store.
    :param at: when it was begun, an instant.
    """

    instance_id: str
    store_id: str
    at: int
    version: int = _VERSION


def generations(folder: Path, instance_id: str | None = None) -> list[Path]:
    """
    The finished backups in a folder, the oldest first.

    :param instance_id: the node whose backups are wanted; ``None``: those of all.
    """
    try:
        names = os.listdir(folder)
    except FileNotFoundError:
        return []
    found = [folder / name for name in sorted(names) if _NAME.fullmatch(name)]
    return found if instance_id is None else [each for each in found if _is_of(each, instance_id)]


def _is_of(generation: Path, instance_id: str) -> bool:
    try:
        return about(generation).instance_id == instance_id
    except NoBackup:
        return False


def chosen(folder: Path, instance_id: str) -> Path:
    """
    Find the backup that is meant: the folder itself, or the newest in it.

    :param instance_id: the node to bring back; where it has no backup, that of another one is found.
    :raises NoBackup: there is none, or one that may be the newest can't be read.
    """
    if (folder / ABOUT).is_file():
        return folder
    found = generations(folder)
    if not found:
        raise NoBackup(f"there is no finished backup in {folder}")
    for generation in reversed(found):
        try:
            if about(generation).instance_id == instance_id:
                return generation
        except NoBackup as error:
            raise NoBackup(f"{error}. To restore an older backup instead, name its folder") from error
    return found[-1]


def blobs_of(record: Record, instance_id: str) -> Iterator[BlobRef]:
    """The blobs of a file that are on the disk of a node."""
    if isinstance(record, InodeRecord) and record.inode.blob is not None:
        for each in record.inode.blob.stored():
            if each.placement == LocalPlacement(instance_id):
                yield each


def about(generation: Path) -> About:
    """
    Read what a backup says of itself.

    :raises NoBackup: it can't be understood.
    """
    try:
        found = msgspec.json.decode((generation / ABOUT).read_bytes(), type=About)
    except PermissionError as error:
        whose = "belongs to another user: as root, give it to the daemon's with 'chown -R'"
        raise NoBackup(f"{generation} {whose}") from error
    except (OSError, msgspec.DecodeError) as error:
        raise NoBackup(f"{generation} is no backup: {error}") from error
    if found.version != _VERSION:
        raise NoBackup(f"{generation} was made by a newer CallFS: update this one")
    return found


def marked_as(generation: Path) -> Identity:
    """
    Read the mark of the root folder that was backed up.

    :raises NoBackup: it can't be read.
    """
    try:
        return parse_identity((generation / IDENTITY).read_bytes())
    except (OSError, UnreadableIdentity) as error:
        raise NoBackup(f"{generation / IDENTITY}: {error}") from error
