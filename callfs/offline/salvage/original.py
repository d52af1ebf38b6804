"""
The files of the damaged store, which a salvage sets aside and never deletes. Methods block.

They move to a directory whose name ends in ``salvaging``. A marker in it says that all have arrived, so that any
database at the configured path is the new one. The directory gets its final name when the new store is complete.
"""

import os
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TextIO

import msgspec

from callfs.cluster.command_envelope import decode_request
from callfs.cluster.log.file import LogFile, LogUnusable
from callfs.config.schema import Config
from callfs.metadata.commands import (
    CreateDirectory,
    CreateFile,
    DropGarbage,
    ForgetCondemned,
    PurgeLinks,
    PutFile,
    RegisterInstance,
    TakeApart,
    WriteRecords,
)
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.raft.codec import decode_command
from callfs.metadata.raft.execute import METADATA as METADATA_PREFIX
from callfs.metadata.raft.state_files import STATE_DIRECTORY, current_state
from callfs.metadata.records import SetRecord
from callfs.metadata.sqlite import queries
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.migrations.raft.commands import current_entries
from callfs.migrations.sqlite.salvage import can_export
from callfs.offline.generation import name_for
from callfs.offline.salvage.remains import Remains, is_exported
from callfs.raft.membership import Membership
from callfs.raft.messages import Entry, EntryKind
from callfs.runtime.durable_files import make_directories, replace_durably, sync_path
from callfs.runtime.file_status import exists, is_file, matching
from callfs.runtime.sqlite_wal import first_lost_frame

REPORT = "salvage-report.txt"
_MARKER = "complete"
_BUSY_SECONDS = 10.0


class Original:
    """
    The local files of a SQLite or Raft store.

    :param path: the configuration's ``metadata_path``.
    :ivar aside: the directory that has the files during the salvage.
    """

    def __init__(self, config: Config, path: Path) -> None:
        self._config = config
        self._path = path = Path(os.path.realpath(path))
        self._home, self._prefix = (path, "") if config.raft_metadata else (path.parent, f"{path.name}.")
        self.aside = self._home / f"{self._prefix}salvaging"

    def _database(self, directory: Path) -> Path | None:
        path = current_state(directory) if self._config.raft_metadata else directory / self._path.name
        return path if path is not None and is_file(path) else None

    @property
    def database(self) -> Path | None:
        """The original database, wherever it is now."""
        return self._database(self.aside if exists(self.aside) else self._home)

    def intact_store_id(self) -> str | None:
        """Return the ID of the database at the configured path, or ``None`` if it is missing or damaged."""
        if (path := self._database(self._home)) is None:
            return None
        if not self._config.raft_metadata and first_lost_frame(path) is not None:
            return None
        file = DatabaseFile(path, read_only=True, busy_seconds=_BUSY_SECONDS)
        try:
            file.check_location()
            with closing(file.reader(may_wait=True)) as connection:
                if queries.verify(connection):
                    return None
                if can_export(connection):
                    queries.export(connection, lambda _records: None)
                return str(connection.execute("SELECT id FROM store").fetchall()[0][0])
        except sqlite3.Error, StoreUnusable, ValueError, LookupError, TypeError, msgspec.DecodeError:
            return None

    def set_aside(self) -> None:
        """Move the remaining files aside. The database goes first, so that it is never used without its log."""
        if exists(self.aside / _MARKER):
            return
        names = [f"{self._path.name}{suffix}" for suffix in ("", "-wal", "-shm")]
        if self._config.raft_metadata:
            names = [
                STATE_DIRECTORY,
                "snapshots",
                *(each.name for each in matching(self._home, "log.sqlite3*")),
            ]
        make_directories(self.aside)
        for name in names:
            if exists(self._home / name):
                # A daemon that was started after an interruption may have created the file again.
                taken = exists(self.aside / name)
                (self._home / name).rename(self.aside / (f"{name}.{secrets.token_hex(4)}" if taken else name))
        sync_path(self._home)
        replace_durably(self.aside / _MARKER, b"")

    @contextmanager
    def report(self) -> Iterator[TextIO]:
        """Open the list of losses. It is durable after the block."""
        with open(self.aside / REPORT, "w", encoding="utf-8") as file:
            yield file
        for path in (self.aside / REPORT, self.aside):
            sync_path(path)

    def keep(self, now: int) -> Path:
        """Give the directory its final name, and return it."""
        kept = self.aside.rename(self._home / f"{self._prefix}damaged-{name_for(now)}-{secrets.token_hex(2)}")
        sync_path(self._home)
        return kept

    def members(self, remains: Remains) -> int:
        """Return the number of Raft nodes that have a copy of the database."""
        for row in remains.rows("raft_state"):
            with suppress(ValueError, msgspec.DecodeError):
                return len(msgspec.msgpack.decode(row[3], type=Membership).members)
        return len(list(remains.rows("instances")))

    def check_raft_log(self, remains: Remains, lose: Callable[[str], None]) -> None:
        """Name the writes in the log that the database lacks. Doubt its rows if it may lack other changes."""
        log = LogFile(self.aside, self._config.raft_node_id)
        applied = next((row[1] for row in remains.rows("raft_state")), None)
        doubt, remains.doubt = remains.doubt, "the database may lack changes that are only in the Raft log"
        if applied is None or not exists(log.path):
            return
        with suppress(LogUnusable), closing(log):
            stored = log.open(secrets.token_bytes)
            saved = stored.saved
            are_harmless = [_is_harmless(each, lose) for each in current_entries(stored) if each.index > applied]
            if all(are_harmless) and saved.point.index <= applied:
                remains.doubt = doubt


def _is_harmless(entry: Entry, lose: Callable[[str], None]) -> bool:
    """Return whether a log entry cannot have taken access away. Report what it wrote."""
    request = decode_request(entry.data) if entry.kind is EntryKind.COMMAND else None
    if request is None or not request.client or not request.command.startswith(METADATA_PREFIX):
        return True
    command = decode_command(request.command[1:])
    if isinstance(command, CreateFile | PutFile | CreateDirectory):
        lose(f"latest write lost: {command.path}")
        return True
    if isinstance(command, WriteRecords):
        keys = [each.key if isinstance(each, SetRecord) else each.start for each in command.writes]
        return not any(is_exported(key, key) for key in keys)
    return isinstance(command, RegisterInstance | DropGarbage | PurgeLinks | ForgetCondemned | TakeApart)
