"""
The copy of an SQLite store that ``callfs setup`` makes before a new version first opens it.

The copy is a directory beside the database. A marker file in it gives its state:

=============  ====================================================================================================
Marker         State
=============  ====================================================================================================
None           The copy is incomplete or outdated, and is never used.
``saved``      Restoring the copy loses nothing. A node removes this marker before it serves or starts a job, and
               commands that change the store refuse to run.
``restoring``  The files are being put back. No node starts.
=============  ====================================================================================================

The previous program may know nothing of the copy. If somebody runs it by hand, it accepts changes until the new
version has raised the store's *format*. The copy is therefore put back only over a store with a raised format:

- Before each start, the new node updates the copy unless it has already raised the format. It then records the
  copy's format in the file ``opened``.
- A rollback keeps the current files if ``opened`` is missing, or if the format is still the recorded one.

The previous program may also know the copy, and discard it when it becomes ready. A further marker beside the
directory therefore says that the upgrade is unfinished. Its name has the new format, so no other format removes it.
The new node then makes the copy again.

Only the holder of the database's lock changes these files. All functions block.
"""

import filecmp
import json
import os
import shutil
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import quote

from callfs.backends.localfs.identity import ENCRYPTED_VERSION
from callfs.config.schema import Config
from callfs.errors import StartupError
from callfs.formats import FORMAT
from callfs.metadata.sqlite.errors import is_damaged
from callfs.metadata.sqlite.file_lock import FileLock
from callfs.runtime.durable_files import make_directory, replace_durably, sync_path
from callfs.runtime.file_status import exists, matching


class SavedMetadata:
    """
    The copy of a database, of its write-ahead log, and of the data directory's identity, which has its format.

    :param root: the data directory, if the node has one.
    """

    def __init__(self, database: Path, root: Path | None) -> None:
        self.database = Path(os.path.realpath(database))
        self.directory = self._companion("-before-upgrade")
        self._log = self._companion("-wal")
        self._identity = None if root is None else root / "identity.json"
        self._saved, self._restoring = self.directory / "saved", self.directory / "restoring"
        self._opened = self.directory / "opened"
        self._pending = self._companion(f"-upgrade-to-{FORMAT}")

    def _companion(self, suffix: str) -> Path:
        return self.database.with_name(self.database.name + suffix)

    @property
    def is_saved(self) -> bool:
        """Whether a copy was completed, and no node of the new version has become ready since."""
        return exists(self._saved) or (exists(self._pending) and not self.is_restoring)

    @property
    def is_restoring(self) -> bool:
        """Whether :meth:`restore` has begun, and :meth:`discard` has not followed."""
        return exists(self._restoring)

    @property
    def paths(self) -> tuple[Path, Path]:
        """The directory, and the marker beside it."""
        return self.directory, self._pending

    @property
    def size(self) -> int:
        """The number of bytes that :meth:`save` would copy."""
        total = 0
        for path in self._originals():
            with suppress(FileNotFoundError):  # a stopping node removes its log
                total += path.stat().st_size
        return total

    def _originals(self) -> list[Path]:
        return [each for each in (self.database, self._log, self._identity) if each is not None and exists(each)]

    def _copy_of(self, original: Path) -> Path:
        return self.directory / f"{original.name}.copy"

    def _format(self) -> list[int] | None:
        """Return the versions of the database and of the data directory, or ``None`` if either is damaged."""
        # This changes no file, and needs no free space: without locks, SQLite keeps the log's index in memory.
        target = f"file:{quote(str(self.database))}?mode=ro&"
        has_log = exists(self._log) and self._log.stat().st_size > 0
        try:
            with closing(sqlite3.connect(target + ("vfs=unix-none" if has_log else "immutable=1"), uri=True)) as db:
                db.execute("PRAGMA locking_mode = EXCLUSIVE")
                schema = db.execute("PRAGMA user_version").fetchall()[0][0]
        except sqlite3.Error as error:
            if is_damaged(error):
                return None
            raise OSError(f"can't read the database {self.database}: {error}") from error
        layout = ENCRYPTED_VERSION  # the previous program can reach this version too, by enabling encryption
        if self._identity is not None and exists(self._identity):
            try:
                layout = max(layout, json.loads(self._identity.read_bytes())["version"])
            except ValueError, KeyError, TypeError:
                return None
        return [schema, layout]

    def _is_format_raised(self) -> bool:
        """Return whether the new version has made the store unusable for the previous one."""
        return exists(self._opened) and json.loads(self._opened.read_bytes()) != self._format()

    def save(self) -> None:
        """Replace the copy durably."""
        self.discard()
        self._copy_all()
        replace_durably(self._pending, b"")

    def _copy_all(self) -> None:
        self._delete_directory()
        make_directory(str(self.directory))
        self._update_copies()
        sync_path(self.directory.parent)
        replace_durably(self._saved, b"")

    def _update_copies(self) -> None:
        if not exists(self._log):
            self._copy_of(self._log).write_bytes(b"")  # it will replace the newer log
            sync_path(self._copy_of(self._log))
        filecmp.clear_cache()
        for original in self._originals():
            copy = self._copy_of(original)
            if not (exists(copy) and filecmp.cmp(original, copy, shallow=False)):
                shutil.copy(original, copy)
            sync_path(copy)
        sync_path(self.directory)

    def mark_opened(self) -> None:
        """Add any changes of the previous program to the copy. Call this before the new version opens the store."""
        if not exists(self._saved):
            self._copy_all()
        elif self._is_format_raised():
            return
        self._opened.unlink(missing_ok=True)  # a partly updated copy must not be put back
        sync_path(self.directory)
        self._update_copies()
        replace_durably(self._opened, json.dumps(self._format()).encode())

    def restore(self) -> None:
        """
        Make the store usable for the previous version, by putting the files back if that is necessary.

        This continues an interrupted call, and needs no free space for the database.
        """
        if not (self.is_restoring or exists(self._saved)):
            return  # the previous program has discarded the copy, so it can use the store
        if not self.is_restoring:
            if not self._is_format_raised():
                for copy in matching(self.directory, "*.copy"):
                    copy.unlink()
                sync_path(self.directory)
            self._saved.rename(self._restoring)
            sync_path(self.directory)
        # The database is missing until the last step, so that no version can start on a mixture of files.
        if exists(self._copy_of(self.database)):
            self.database.unlink(missing_ok=True)
            self._companion("-shm").unlink(missing_ok=True)
            sync_path(self.database.parent)
        if self._identity is not None and exists(copy := self._copy_of(self._identity)):
            content = copy.read_bytes()
            if not exists(self._identity) or self._identity.read_bytes() != content:
                replace_durably(self._identity, content)  # it may be on another disk
            copy.unlink()
            sync_path(self.directory)
        for original in (self._log, self.database):
            if exists(copy := self._copy_of(original)):
                copy.replace(original)
                sync_path(self.database.parent)
                sync_path(self.directory)

    def discard(self) -> None:
        """Make the copy unusable durably, and then delete it."""
        if exists(self._pending):
            self._pending.unlink()
            sync_path(self._pending.parent)
        self._delete_directory()

    def _delete_directory(self) -> None:
        if not exists(self.directory):
            return
        self._saved.unlink(missing_ok=True)
        self._restoring.unlink(missing_ok=True)
        sync_path(self.directory)
        shutil.rmtree(self.directory, ignore_errors=True)  # the next start tries again


def saved_metadata_of(config: Config) -> SavedMetadata | None:
    """Return the place of a node's copy, or ``None`` if its store is not a plain SQLite database."""
    if config.raft_metadata or config.metadata_path is None:
        return None
    return SavedMetadata(config.metadata_path, config.backend.localfs_root_path)


def refuse_while_restoring(config: Config) -> None:
    """Raise :class:`StartupError` if the store may consist of the files of two versions."""
    if (copy := saved_metadata_of(config)) is not None and copy.is_restoring:
        raise StartupError("the return to the previous version was interrupted; run 'callfs setup' to finish it")


def refuse_during_upgrade(config: Config) -> None:
    """Raise :class:`StartupError` if a failed upgrade could still undo a change of the store."""
    refuse_while_restoring(config)
    if (copy := saved_metadata_of(config)) is not None and copy.is_saved:
        raise StartupError(
            "an upgrade is unfinished until the node has been ready once; start it, or run 'callfs setup'. To give "
            f"up the return to the previous version instead, delete {' and '.join(map(str, copy.paths))}"
        )


def continue_upgrade(config: Config) -> None:
    """
    Update the copy, if there is one, because the node is about to open the store.

    :raises StartupError: the store is in use, or the copy cannot be updated.
    """
    if (copy := saved_metadata_of(config)) is None or not copy.is_saved:
        return
    lock = FileLock(copy.database)
    lock.acquire()
    try:
        refuse_while_restoring(config)
        if copy.is_saved:
            copy.mark_opened()
    except OSError as error:
        raise StartupError(f"{copy.directory} can't be updated: {error.strerror or error}") from error
    finally:
        lock.release()


def end_upgrade(config: Config) -> None:
    """
    Discard the copy, because the node is about to make changes that must never be undone.

    :raises StartupError: the copy might still be restored.
    """
    refuse_while_restoring(config)
    if (copy := saved_metadata_of(config)) is not None:
        try:
            copy.discard()
        except OSError as error:
            raise StartupError(f"{copy.directory} can't be deleted: {error.strerror}") from error
