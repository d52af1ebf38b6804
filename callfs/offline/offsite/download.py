"""
Downloads all or part of a snapshot. This needs only read access.

Restic 0.14 cannot resume, and an interrupted restic leaves files that have the right size but not their content. A
download therefore verifies what it finds against the backup's metadata, and asks restic only for the rest.
"""

import fcntl
import hashlib
import json
import os
import shutil
import sqlite3
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path

from callfs import paths
from callfs.encryption.keys import Keyring
from callfs.model import INLINE, BlobRef
from callfs.offline import saved_settings
from callfs.offline.blob_tree import BlobTree, Digest, by_digest
from callfs.offline.catalog import Inventory, index_error
from callfs.offline.durability import sync_tree
from callfs.offline.generation import BLOBS, CLUSTER, IDENTITY, MANIFEST, METADATA, SECRETS, NoBackup, name_for
from callfs.offline.keys import confirm_backup
from callfs.offline.offsite import messages
from callfs.offline.offsite.restic import Restic, ResticFailed
from callfs.offline.offsite.snapshots import Snapshot
from callfs.offline.reporting import SILENT, CommandFailed, Reporter, Total
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.file_status import exists, is_directory, matching
from callfs.runtime.quantities import size_text

_FETCHING = "fetching"
_DESCRIPTION = (MANIFEST, IDENTITY, SECRETS, f"{saved_settings.PREFIX}*")
_PATTERNS_PER_RUN = 2000
"""Restic compares each file with each pattern, and the length of a command line is limited."""
_OLDER_HINT = "Name an older one with --snapshot"


def fetch_description(restic: Restic, snapshot: Snapshot, directory: Path) -> None:
    """Download only a backup's small files, so that a wrong key costs no full download."""
    _restore(restic, snapshot, directory, _DESCRIPTION)
    if not exists(directory / MANIFEST):
        raise NoBackup(f"the manifest of the snapshot {snapshot} is damaged. {_OLDER_HINT}")


def fetch(restic: Restic, snapshot: Snapshot, directory: Path, keys: Keyring, report: Reporter = SILENT) -> Path:
    """
    Download a snapshot into an existing directory, and return the new backup.

    Damaged content is no failure, so the caller must verify the backup.

    :raises CommandFailed: it does not fit or cannot be read. The next call continues with what has arrived.
    :raises NoBackup: its metadata is damaged.
    """
    final = directory / name_for(snapshot.about.at)
    with workspace(restic, directory, report) as (place, descriptor):
        download = Download(restic, snapshot, place, keys, report)
        download.fetch_metadata()
        download.fetch_content()
        sync_tree(download.generation, descriptor)
        download.generation.rename(final)
    sync_directory(os.path.realpath(directory))
    return final


@contextmanager
def workspace(restic: Restic, directory: Path, report: Reporter) -> Iterator[tuple[Path, int]]:
    """Provide a locked directory for a :class:`Download`, and its descriptor. It stays if the block fails."""
    place = directory.absolute() / _FETCHING
    place.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(place, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            report.say("Waiting for the restic process of an earlier download to end.")
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError:
            pass  # NFS cannot lock a directory
        restic.inherited = (descriptor,)  # restic outlives a command that is killed, and continues to write
        yield place, descriptor
        shutil.rmtree(place)
    finally:
        restic.inherited = ()
        os.close(descriptor)


def damage_mark(restic: Restic, backups: Path) -> Path:
    """Return the file that makes the next backup to a directory check the whole repository."""
    return backups / f".offsite-damaged-{hashlib.sha256(os.fsencode(str(restic.repository))).hexdigest()[:8]}"


@contextmanager
def noting_damage(restic: Restic, backups: Path, report: Reporter) -> Iterator[None]:
    """Report and mark any damage that the block's downloads find. Restic would not upload that content again."""
    try:
        yield
    finally:
        if restic.has_skipped_damage:
            report.warn(
                f"Warning: {restic.repository} is damaged, and new snapshots there would share the damage. After "
                "the restore, repair it with restic, or start a new one with 'callfs setup --offsite REPOSITORY'."
            )
            with suppress(OSError):
                damage_mark(restic, backups).touch(exist_ok=False)  # this follows no symbolic link


class Download:
    """
    The download of one snapshot into a :func:`workspace`.

    :ivar generation: the partial backup.
    """

    def __init__(self, restic: Restic, snapshot: Snapshot, place: Path, keys: Keyring, report: Reporter) -> None:
        self.generation = place / snapshot.id[:16]
        self._restic = restic
        self._snapshot = snapshot
        self._keys = keys
        self._report = report

    def fetch_metadata(self) -> None:
        """Download everything except the blobs, or raise :class:`NoBackup` if the metadata is damaged."""
        self.generation.mkdir(mode=0o700, exist_ok=True)
        self._replace_earlier_download()
        fetch_description(self._restic, self._snapshot, self.generation)
        if self._has_metadata():
            return
        (self.generation / METADATA).unlink(missing_ok=True)
        _restore(self._restic, self._snapshot, self.generation, [METADATA])
        if not self._has_metadata():
            raise NoBackup(f"the metadata of the snapshot {self._snapshot} is damaged. {_OLDER_HINT}")

    def fetch_content(self, path: str | None = None) -> None:
        """Download the missing blobs of the files at or below a path, or else all blobs."""
        tree = confirm_backup(self._keys, self.generation).blobs(self.generation)
        try:
            with closing(sqlite3.connect("")) as index:  # on disk, because there may be millions of names
                index.execute("CREATE TABLE blobs (shard, name, is_here, PRIMARY KEY (shard, name)) WITHOUT ROWID")
                kept = self._keep_intact(tree, index, path)
                if kept.count:
                    self._report.say(f"Continuing an earlier download, which has {kept}.")
                if path is None:
                    self._require_room(kept.size + (self.generation / METADATA).stat().st_size)
                patterns = _missing(index, is_whole=path is None)
                while batch := list(islice(patterns, _PATTERNS_PER_RUN)):
                    _restore(self._restic, self._snapshot, self.generation, batch)
        except sqlite3.Error as error:
            raise index_error(error) from error

    def _replace_earlier_download(self) -> None:
        """Remove an earlier attempt, except for what can be verified. Another snapshot shares most blobs."""
        for other in set(self.generation.parent.iterdir()) - {self.generation}:
            if is_directory(other / BLOBS) and not exists(self.generation / BLOBS):
                (other / BLOBS).rename(self.generation / BLOBS)
            if is_directory(other):
                shutil.rmtree(other)
        for pattern in _DESCRIPTION:
            for file in matching(self.generation, pattern):
                file.unlink()

    def _scan(self) -> Inventory:
        keys = confirm_backup(self._keys, self.generation)
        return Inventory(self.generation, self._snapshot.about.instance_id, keys)

    def _has_metadata(self) -> bool:
        inventory = self._scan()
        with suppress(NoBackup):
            deque(inventory.records(), 0)
            return True
        return False

    def _wanted(self, path: str | None) -> Iterator[BlobRef | Digest]:
        """Yield the blobs that the backup may have for a path. A cluster backup has only some of the shards."""
        about, inventory = self._snapshot.about, self._scan()
        for file in inventory.skim():
            if file.content.placement == INLINE:
                continue
            if path is not None and (paths.is_hidden(file.inode.path) or not _may_be_within(file.inode.path, path)):
                continue
            if about.instance_id == CLUSTER:
                yield from map(by_digest, (file.content, *file.content.stored_blobs()))
                continue
            yield from inventory.own_blobs(file)
            if about.includes_s3 and inventory.is_only_in_s3(file):
                yield by_digest(file.content)

    def _keep_intact(self, tree: BlobTree, index: sqlite3.Connection, path: str | None) -> Total:
        """Index the wanted blobs, count those that have arrived intact, and delete all others."""
        kept, query = Total("blob"), "SELECT is_here FROM blobs WHERE shard = ? AND name = ?"
        for blob in self._wanted(path):
            name = tree.name_of(blob.id)
            if index.execute(query, (name[-2:], name)).fetchone() is None:
                if is_here := tree.is_intact(blob):
                    kept.add(tree.size(blob.id))
                index.execute("INSERT INTO blobs VALUES (?, ?, ?)", (name[-2:], name, is_here))
        for name in tree.names():
            if index.execute(query, (name[-2:], name)).fetchone() != (True,):
                (tree.directory / name[-2:] / name).unlink()
        return kept

    def _require_room(self, present_bytes: int) -> None:
        try:
            statistics = self._restic.run("stats", "--json", "--no-lock", self._snapshot.id)
        except ResticFailed as error:
            if messages.shows_damage(error.errors):
                return  # the other directories can still be restored
            raise
        needed = json.loads(statistics.splitlines()[-1])["total_size"] - present_bytes
        if needed > (free := shutil.disk_usage(self.generation).free):
            raise CommandFailed(
                f"the download needs another {size_text(needed)}, but its disk has only {size_text(free)} free; "
                "make room, or name a backup directory on a larger disk"
            )


def _may_be_within(path: str, top: str) -> bool:
    return paths.is_within(path, top) or not paths.is_reachable(path)


def _missing(index: sqlite3.Connection, is_whole: bool) -> Iterator[str]:
    """Yield the paths to download. One directory stands for its blobs if they are all wanted and missing."""
    for shard, has_some in index.execute("SELECT shard, max(is_here) FROM blobs GROUP BY shard").fetchall():
        if is_whole and not has_some:
            yield f"{BLOBS}/{shard}"
            continue
        for (name,) in index.execute("SELECT name FROM blobs WHERE shard = ? AND NOT is_here", (shard,)):
            yield f"{BLOBS}/{shard}/{name}"


def _restore(restic: Restic, snapshot: Snapshot, directory: Path, patterns: Iterable[str]) -> None:
    """Download some paths. Those that are damaged are missing or incomplete afterwards."""
    options = [f"--include=/{each}" for each in patterns]
    try:
        restic.run("restore", "--quiet", "--no-lock", f"--target={directory}", *options, snapshot.id)
    except ResticFailed as error:
        if messages.skipped_only_damage(error.errors):
            restic.has_skipped_damage = True
            return
        advice = "Correct that, and run the command again to continue the download"
        if "<index/" in error.errors and messages.shows_damage(error.errors):
            advice = "Run 'restic rebuild-index', and then this command again"
        raise CommandFailed(f"{error}. {advice}") from None
