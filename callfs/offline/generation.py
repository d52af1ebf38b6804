"""
The on-disk layout of one backup: a self-contained directory with all data of a node or cluster.

::

    2026-12-22T231500Z/
        backup.json       identifies the node, and numbers its backups
        identity.json     the identity of its data directory
        metadata.jsonl    the metadata, in the format of "callfs metadata export"
        secrets.json      the secrets that links and, optionally, S3 keys depend on
        settings-<key>    optionally, the encrypted settings with all secrets
        source.json       in a downloaded backup, the positions of the repository's newest snapshots
        damage-found      exists if the next backup must read all content
        blobs/<2>/<id>    the content; unchanged blobs are hard links into the previous backup

A cluster backup has no ``identity.json``, and its blobs are named by their SHA-256 in hex.
A backup of a store with an active key encrypts the metadata, the secrets and all blobs, which changes their names;
see :meth:`callfs.offline.blob_tree.BlobTree.name_of`.

While the backup is in progress, the directory is named ``unfinished``.
"""

import os
import re
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from callfs.backends.localfs.identity import Identity, UnreadableIdentity, parse_identity
from callfs.fs.changes.position import Position
from callfs.metadata.export_format import End, Header
from callfs.migrations.backups import creation_order
from callfs.offline.claims import Claim
from callfs.runtime.quantities import count_text

UNFINISHED = "unfinished"
METADATA = "metadata.jsonl"
IDENTITY = "identity.json"
BLOBS = "blobs"
SECRETS = "secrets.json"
MANIFEST = "backup.json"
SOURCE = "source.json"
DAMAGE_MARK = "damage-found"

_NAME = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z(-\d+)?")
CLUSTER = "*"
"""The node ID in the manifest of a cluster backup."""
NODE_VERSION = 1
CLUSTER_VERSION = 2
ENCRYPTED_VERSION = 3
"""The version of a node's or cluster's backup that needs keys."""
OLDER_BACKUP_HINT = "To restore an older backup instead, specify its directory or its --snapshot"


class NoBackup(Exception):
    """No usable backup exists. The message gives the reason."""


class Periods(msgspec.Struct, frozen=True, omit_defaults=True):
    """The numbers of days, weeks and months of which the last backup is kept."""

    daily: int = 0
    weekly: int = 0
    monthly: int = 0

    def extended(self, other: Periods) -> Periods:
        """Return the rules that also keep what some others keep."""
        return Periods(
            max(self.daily, other.daily), max(self.weekly, other.weekly), max(self.monthly, other.monthly)
        )


class BackupEncryption(msgspec.Struct, frozen=True):
    """
    The part of a manifest that describes the keys.

    :param fingerprints: the fingerprints of all keys that the store had used.
    :param key: the number of the key that was active, or 0 if encryption had been disabled.
    :param entries: the number of files and directories, by which backups are compared without their keys.
    """

    fingerprints: dict[int, str]
    key: int
    entries: int


class Line(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The part of a manifest that tells which backups it continues; see :mod:`callfs.offline.lines`.

    :param serial: the backup's place among all backups of the store in its directory or repository.
    :param number: the serial number of the line's first backup.
    :param changed: that of the line's first backup that had the present tree.
    :param takeover: that of the backup with which the line last took over, or 0.
    :param is_forced: whether that was because of ``--take-over``.
    :param is_diverged: whether another line was the owner when this backup was made.
    :param inherits: the lines from which this one began, each with the serial number of its last such backup.
    :param spared: the ``at`` of each backup with changes that this line lacks, if ``inherits`` does not protect it.
    :param passed: the checksum of each other line's last change to the tree, if the store has gone through it.
    """

    serial: int
    number: int
    changed: int = 0
    takeover: int = 0
    is_forced: bool = False
    is_diverged: bool = False
    inherits: tuple[tuple[int, int], ...] = ()
    spared: tuple[int, ...] = ()
    passed: tuple[str, ...] = ()


class About(msgspec.Struct, frozen=True, kw_only=True):
    """
    The manifest of a backup.

    :param instance_id: the node that was backed up, or :data:`CLUSTER`.
    :param store_id: the identity of its metadata store.
    :param at: the timestamp at which the backup started.
    :param sequence: the position among the node's backups, from 1. It orders them even if the clock was wrong.
        It is 0 if it is unknown.
    :param follows_at: the latest ``at`` of the backups that existed before this one. It places the unnumbered ones.
    :param includes_s3: whether the content that was only in S3 was saved too, named by its SHA-256.
    :param excludes_s3: whether the owner has chosen to omit that content.
    :param undecided: the parts, ``nodes`` and ``s3``, that stay out of this directory's backups until an option
        includes them. Read it with :func:`callfs.migrations.backups.undecided_parts`.
    :param is_stand_in: whether this backup of a node was made because one of the cluster was impossible.
    :param metadata_crc32: the CRC-32 of the metadata, if all of its records and inline files proved to be intact.
        While it matches, they need not be verified again.
    :param keep: the number of newest backups that the rotation after this backup keeps, or 0 if it is unknown.
    :param periods: the calendar rules of that rotation.
    :param settings_sha256: the digest of the encrypted settings, which can thus be verified without their key.
    :param position: the position of the store. It is empty if it is unknown.
    :param line: the backup's line, or ``None`` if it is unknown.
    """

    instance_id: str
    store_id: str
    at: int
    sequence: int = 0
    follows_at: int = 0
    includes_s3: bool = False
    excludes_s3: bool = False
    undecided: tuple[str, ...] | None = None
    is_stand_in: bool = False
    version: int = NODE_VERSION
    metadata_crc32: int | None = None
    keep: int = 0
    periods: Periods = Periods()
    encryption: BackupEncryption | msgspec.UnsetType = msgspec.UNSET
    settings_sha256: str | msgspec.UnsetType = msgspec.UNSET
    position: Position = Position()
    claim: Claim = Claim()
    line: Line | None = None

    @property
    def fingerprints(self) -> dict[int, str]:
        """The fingerprints of the keys that the backup needs."""
        return self.encryption.fingerprints if self.encryption else {}

    @property
    def key(self) -> int:
        """The number of the key that encrypts the backup, or 0."""
        return self.encryption.key if self.encryption else 0


def name_for(at: int) -> str:
    """Return the name of a backup that started at a timestamp."""
    return datetime.fromtimestamp(at // 1_000_000, UTC).strftime("%Y-%m-%dT%H%M%SZ")


def generations(directory: Path) -> list[Path]:
    """Return the completed backups of all nodes in a directory, sorted by name."""
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return []
    return [directory / name for name in sorted(names) if _NAME.fullmatch(name)]


def history(directory: Path, instance_id: str, store_id: str | None = None) -> dict[Path, About]:
    """
    Return a node's backups with their manifests, in order of creation. Unreadable manifests are skipped.

    :param store_id: if given, backups of other metadata stores are skipped too.
    """
    found: dict[Path, About] = {}
    for generation in generations(directory):
        with suppress(NoBackup):
            manifest = read_manifest(generation)
            if manifest.instance_id == instance_id and store_id in (None, manifest.store_id):
                found[generation] = manifest
    return dict(sorted(found.items(), key=lambda item: creation_order(item[1], found.values())))


def backups_of(directory: Path, store_id: str) -> dict[Path, About]:
    """Return the backups of all nodes of one store, with those of each node in order of creation."""
    nodes = set()
    for generation in generations(directory):
        with suppress(NoBackup):
            nodes.add(read_manifest(generation).instance_id)
    return {path: about for node in sorted(nodes) for path, about in history(directory, node, store_id).items()}


def newest_by_store(directory: Path) -> dict[str, Path]:
    """Return the backup with the latest name for each metadata store that has backups in a directory."""
    found = {}
    for generation in generations(directory):
        with suppress(NoBackup):
            found[read_manifest(generation).store_id] = generation
    return found


def other_store_warnings(directory: Path, store_id: str) -> list[str]:
    """Return a warning for each other metadata store that has backups in a directory."""
    return [
        f"Warning: {generation} is a backup of another metadata store, {other} ({describe_size(generation)}), "
        "whose backups are never removed automatically. If this server has lost that data, restore it. Otherwise "
        "move that store's backups away."
        for other, generation in newest_by_store(directory).items()
        if other != store_id
    ]


def larger_predecessor(generation: Path) -> Path | None:
    """Return a backup with more entries from another store of the node, which may have started empty."""
    about = read_manifest(generation)
    newest = {each.store_id: path for path, each in history(generation.parent, about.instance_id).items()}
    own = _entry_count(generation) or 0
    others = (path for store_id, path in newest.items() if store_id != about.store_id)
    return next((path for path in others if (_entry_count(path) or 0) > own), None)


def future_date_warnings(directory: Path, now: int) -> list[str]:
    """Return a warning for each backup in a directory that is dated after ``now``."""
    return [
        f"Warning: {each} is dated in the future; check this machine's clock."
        for each in generations(directory)
        if each.name.partition("Z")[0] > name_for(now)
    ]


def describe_size(generation: Path) -> str:
    """Describe the size of a backup, from the last line of its metadata."""
    try:
        about = read_manifest(generation)
        with open(generation / METADATA, "rb") as export:
            if not about.key and msgspec.json.decode(export.readline(4096), type=Header).store_id != about.store_id:
                return f"{MANIFEST} does not match {METADATA}"
    except OSError, IndexError, ValueError, msgspec.DecodeError:
        return "damaged"
    return "damaged" if (count := _entry_count(generation)) is None else count_text(count, "entry", "entries")


def _entry_count(generation: Path) -> int | None:
    if encryption := read_manifest(generation).encryption:
        return encryption.entries
    with (
        suppress(OSError, IndexError, ValueError, msgspec.DecodeError),
        open(generation / METADATA, "rb") as export,
    ):
        export.seek(max(0, export.seek(0, os.SEEK_END) - 4096))
        return msgspec.json.decode(export.read().splitlines()[-1], type=End).counts.inodes
    return None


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
    if manifest.version not in (version_for(manifest.instance_id, False), ENCRYPTED_VERSION):
        raise NoBackup(f"{generation} has a layout that this CallFS does not know; upgrade this installation")
    keys = manifest.fingerprints
    if manifest.version != version_for(manifest.instance_id, bool(keys)) or manifest.key not in (0, *keys):
        raise NoBackup(f"{generation / MANIFEST} is damaged: its keys do not match its version")
    return manifest


def version_for(instance_id: str, needs_keys: bool) -> int:
    """Return the version of a manifest."""
    return ENCRYPTED_VERSION if needs_keys else CLUSTER_VERSION if instance_id == CLUSTER else NODE_VERSION


def read_identity(generation: Path) -> Identity:
    """
    Read the identity of the data directory that was backed up.

    :raises NoBackup: the identity cannot be read.
    """
    try:
        return parse_identity((generation / IDENTITY).read_bytes())
    except (OSError, UnreadableIdentity) as error:
        raise NoBackup(f"{generation / IDENTITY}: {error}") from error
