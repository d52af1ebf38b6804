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

Only the holder of the database's lock changes the marker. All functions block.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from callfs.config.schema import Config
from callfs.errors import StartupError
from callfs.runtime.durable_files import make_directory, replace_durably, sync_path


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

    def _companion(self, suffix: str) -> Path:
        return self.database.with_name(self.database.name + suffix)

    @property
    def is_saved(self) -> bool:
        """Whether the copy is complete, and no node has become ready since it was made."""
        return os.path.exists(self._saved)

    @property
    def is_restoring(self) -> bool:
        """Whether :meth:`restore` has begun, and :meth:`discard` has not followed."""
        return os.path.exists(self._restoring)

    @property
    def size(self) -> int:
        """The number of bytes that :meth:`save` would copy."""
        total = 0
        for path in self._originals():
            with suppress(FileNotFoundError):  # a stopping node removes its log
                total += path.stat().st_size
        return total

    def _originals(self) -> list[Path]:
        return [each for each in (self.database, self._log, self._identity) if each is not None and each.exists()]

    def _copy_of(self, original: Path) -> Path:
        return self.directory / f"{original.name}.copy"

    def save(self) -> None:
        """Replace the copy durably."""
        self.discard()
        make_directory(str(self.directory))
        for original in self._originals():
            shutil.copy(original, self._copy_of(original))
            sync_path(self._copy_of(original))
        sync_path(self.directory)
        sync_path(self.directory.parent)
        replace_durably(self._saved, b"")

    def restore(self) -> None:
        """Put the files back. This continues an interrupted call, and needs no free space for the database."""
        if not self.is_restoring:
            self._saved.rename(self._restoring)
            sync_path(self.directory)
        if self._copy_of(self.database).exists():
            # SQLite would apply the newer log to the older database.
            self._log.unlink(missing_ok=True)
            self._companion("-shm").unlink(missing_ok=True)
            sync_path(self.database.parent)
        for original in (self.database, self._log):
            if (copy := self._copy_of(original)).exists():
                copy.replace(original)
                sync_path(self.database.parent)
                sync_path(self.directory)
        if self._identity is not None and (copy := self._copy_of(self._identity)).exists():
            content = copy.read_bytes()
            if not self._identity.exists() or self._identity.read_bytes() != content:
                replace_durably(self._identity, content)  # it may be on another disk
            copy.unlink()
            sync_path(self.directory)

    def discard(self) -> None:
        """Make the copy unusable durably, and then delete it."""
        if not os.path.exists(self.directory):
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
            f"up the return to the previous version instead, delete {copy.directory}"
        )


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
