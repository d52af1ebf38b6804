"""The store that a restore finds on this machine, and the record of a restore that has not finished."""

import secrets
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from callfs.backends.localfs.root import DataDirectory
from callfs.cli.cluster.data_owner import acting_as_owner
from callfs.cli.cluster.unused_store import HAS_ENTRIES
from callfs.cli.setup import checks
from callfs.cli.setup.backups import present_store
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.restore.store_probe import lacks_store
from callfs.cli.setup.systemd import DROP_IN
from callfs.jobs.health.last_backup import read_backups
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.offline.generation import IDENTITY, About
from callfs.offline.reporting import CommandFailed
from callfs.offline.saved_settings import SavedSettings
from callfs.runtime.durable_files import replace_durably, sync_directory
from callfs.runtime.file_status import exists, matching
from callfs.storage.findings import time_text

_BUSY_SECONDS = 10.0
_HAS_USERS = "SELECT 1 FROM records WHERE key GLOB 'user/*' AND key != ? LIMIT 1"
"""Finds a user other than the administrator, whose password an earlier setup may have stored."""


class _Attempt(msgspec.Struct, frozen=True):
    """A restore that has begun. ``source`` is the directory or the repository and snapshot that were named."""

    store_id: str
    at: int
    source: str
    is_bucket_lost: bool = False


class Target:
    """
    The data directory and the metadata store. Creating it changes nothing.

    :param is_configured: whether the configuration has the backup's secrets.
    :param is_chosen: whether this very backup was named, rather than the newest in some place.
    :raises CommandFailed: they are in use.
    :ivar is_restored: whether the data is in place, from an earlier attempt or on a disk that has survived.
    :ivar lacks_database: whether the data directory has survived without its database. The restore then imports
        the metadata, and keeps newer blobs as unclaimed.
    :ivar has_unused_store: whether there is a store without files and users, as a new service creates.
    """

    def __init__(
        self, installation: Installation, about: About, source: str, is_configured: bool, is_chosen: bool
    ) -> None:
        self._installation, config = installation, installation.config
        if config.backend.localfs_root_path is None:
            raise CommandFailed(
                "backend.localfs_root_path is empty; use 'callfs restore' for a node without a disk"
            )
        self.root = config.backend.localfs_root_path
        for directory in installation.data_directories:
            checks.check_mounted(directory)
        self._attempt, earlier = _Attempt(about.store_id, about.at, source), None
        with suppress(FileNotFoundError, msgspec.DecodeError):
            earlier = msgspec.json.decode(installation.restore_record.read_bytes(), type=_Attempt)
        self._earlier = earlier
        if config.metadata_path is None and self.is_in_place():
            self._require_server_store()
        self.is_restored = self.has_unused_store = False
        self.lacks_database = self._has_identity() and not self._has_database()
        if earlier is not None and earlier.store_id == about.store_id:
            # The earlier attempt may have added a backup to the same source.
            self.is_restored = self.is_in_place() and (earlier.at == about.at or earlier.source == source)
            if self.is_restored or (earlier.at == about.at and exists(self.root / "restoring")):
                return
        has_survived = self._has_identity() and not self.lacks_database
        if earlier is None and has_survived and not (is_configured or exists(DROP_IN)):
            self._require_newer(about, is_chosen)
            self.is_restored = True  # only the system was lost, and the data is newer than the backup
            return
        try:
            self._require_unused()
        except CommandFailed as error:
            if earlier is not None:
                error.add_note(f"The restore of {earlier.source} is unfinished. To finish it, name that again.")
            elif has_survived:
                error.add_note(
                    f"That store is this server's own, and may be newer than the backup. {self._to_keep()}"
                )
            raise
        self.has_unused_store = any(exists(each) for each in self._store_files())

    def is_in_place(self) -> bool:
        """Return whether the data directory and the database are the backup's store, and no restore is halfway."""
        return self._has_identity() and self._has_database() and not exists(self.root / "restoring")

    def _has_identity(self) -> bool:
        return present_store(self._installation.config) == self._attempt.store_id

    def _has_database(self) -> bool:
        database = self._installation.config.metadata_path
        return database is None or self._may_be_own(database)

    def _require_server_store(self) -> None:
        """Refuse PostgreSQL or Redis without the store. A lost database cannot be told from a wrong address."""
        if lacks_store(self._installation, self._attempt.store_id):
            raise CommandFailed(
                f"{self.root} has this server's content, but the database in metadata_store does not have its "
                "metadata, so nothing was restored. Set metadata_store as it was. If that database is lost, stop "
                "the service, and fill an empty one with 'callfs restore --no-secrets DIR'; see 'Restore a lost "
                "database' in the manual. Then run this command again"
            )

    def _may_be_own(self, database: Path) -> bool:
        """Return whether a database has the backup's store ID. An unreadable one counts, so that it stays."""
        if _is_missing_or_empty(database):
            return False
        try:
            with acting_as_owner(database), _reader(database) as reader:
                return (self._attempt.store_id,) in reader.execute("SELECT id FROM store").fetchall()
        except OSError, sqlite3.Error, StoreUnusable:
            return True

    def refuse_other_database(self, saved: SavedSettings | None) -> None:
        """Refuse to restore the metadata if the newer database may have survived in another place."""
        paths, places = matching(self.root, "*.sqlite3"), []
        if saved is not None:
            paths += map(Path, saved.listed("metadata_store.sqlite_path"))
            places += [each for each in saved.listed("metadata_store.type") if each != "sqlite"]
        places += [str(each) for each in paths if self._may_be_own(each)]
        if places:
            raise CommandFailed(
                f"{self.root} has this server's content, and its database may still be in {places[0]}, so nothing "
                "was restored. Set metadata_store as it was, and run the command again. If that database is lost, "
                "see 'Restore a lost database' in the manual"
            )

    def refuse_own_data(self) -> None:
        """Refuse a trial on data that no restore has put here. The original may be using it."""
        if self._earlier is None and self._has_identity():
            raise CommandFailed(
                f"{self.root} already has this server's data, so nothing was changed. A trial needs an empty data "
                "directory"
            )

    def give_up_bucket(self) -> None:
        """Note that the bucket's content goes to the disk, or refuse that for a store that stays as it is."""
        if self.is_restored and not (self._earlier and self._earlier.is_bucket_lost):
            raise CommandFailed(
                f"--bucket-lost needs an empty store, but {self.root} has this server's data, so nothing was "
                "changed. Stop the service, configure a new bucket, and run 'callfs restore --bucket-lost DIR'. "
                "Then run this command without that option"
            )
        self._attempt = msgspec.structs.replace(self._attempt, is_bucket_lost=True)

    def _require_newer(self, about: About, is_chosen: bool) -> None:
        """Refuse to keep an old copy of the data disk, or data that is newer than the state that was asked for."""
        last = max(read_backups(self._installation.config, about.store_id), key=lambda each: each.at, default=None)
        if last is not None and (last.at == about.at or (last.at > about.at and not is_chosen)):
            return
        state, advice = "no record of this backup", self._to_keep()
        if last is not None:
            state = f"its last backup is that of {time_text(last.at)}, not {time_text(about.at)}"
            advice = "To keep it and restore only the settings, name its last backup."
        raise CommandFailed(
            f"{self.root} has this server's data, but {state}, so nothing was restored. {advice} To replace it, "
            "stop the service, and move its content and its database away"
        )

    def _to_keep(self) -> str:
        user = self._installation.account.pw_name
        return f"To keep it, run 'chown -R {user}: {self.root}', and then 'callfs setup' without --restore."

    def _require_unused(self) -> None:
        if self.lacks_database:
            database = self._installation.config.metadata_store.sqlite_path
            with acting_as_owner(database):
                if self._has_metadata():
                    raise CommandFailed(
                        f"{database} has the files or users of another store than {self.root}, so nothing was "
                        "restored. Set metadata_store.sqlite_path to this server's database, or to a new file"
                    )
            return
        with acting_as_owner(self.root):
            is_used = DataDirectory(self.root, secrets.token_bytes).has_blobs() or self._has_metadata()
        if is_used:
            raise CommandFailed(
                f"the store in {self.root} has files or users, so nothing was restored. To repair it, see 'callfs "
                f"restore --help'. To replace it, stop the service, and move the content of {self.root} and its "
                "database away"
            )

    def _has_metadata(self) -> bool:
        database = self._installation.config.metadata_path
        if database is None:  # "callfs restore" examines a database server
            return exists(self.root / IDENTITY)
        if _is_missing_or_empty(database):
            return False
        try:
            with _reader(database) as reader:
                users = reader.execute(_HAS_USERS, (f"user/{self._installation.administrator}",)).fetchall()
                return bool(users or reader.execute(HAS_ENTRIES).fetchall())
        except sqlite3.Error, StoreUnusable:
            return True

    def _store_files(self) -> list[Path]:
        files = []
        if not self.lacks_database:
            files += [self.root / name for name in (IDENTITY, "scrubbed", "adopt", "witness")]
        if (database := self._installation.config.metadata_path) is not None:
            files += [Path(f"{database}{suffix}") for suffix in ("", "-wal", "-shm")]
        return files

    def set_aside(self) -> None:
        """Move the unused store of the stopped service to a new subdirectory."""
        self._require_unused()  # a file may have arrived since the first check
        directory = DataDirectory(self.root, secrets.token_bytes)
        with acting_as_owner(self.root):
            directory.lock()
            try:
                files = [each for each in self._store_files() if exists(each)]
                for parent in dict.fromkeys(each.parent for each in files):
                    place = Path(tempfile.mkdtemp(prefix=".unused-store-", dir=parent))
                    for file in files:
                        if file.parent == parent:
                            file.rename(place / file.name)
                    sync_directory(str(place))
                    sync_directory(str(parent.resolve()))
            finally:
                directory.unlock()

    def begin(self) -> None:
        """Record the attempt, so that the same command can finish it."""
        replace_durably(self._installation.restore_record, msgspec.json.encode(self._attempt))


def _is_missing_or_empty(database: Path) -> bool:
    return not exists(database) or database.stat().st_size == 0


def _reader(database: Path) -> closing[sqlite3.Connection]:
    return closing(DatabaseFile(database, read_only=True, busy_seconds=_BUSY_SECONDS).reader(may_wait=True))
