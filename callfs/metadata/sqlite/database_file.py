"""The database file: its creation and validation, and connections."""

import os
import sqlite3
from contextlib import closing, suppress
from importlib import resources
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from callfs.ids import TokenBytes, new_store_id
from callfs.metadata.go_server import refuse_go_tables
from callfs.metadata.interfaces import StoreUnusable, WrongStore
from callfs.metadata.sqlite.errors import is_contended, is_damaged
from callfs.metadata.sqlite.indexes import add_indexes
from callfs.metadata.sqlite.queries import unfinished_import
from callfs.metadata.sqlite.rows import REMOVED, ROOT
from callfs.metadata.sqlite.statements import ADD_TOP
from callfs.migrations.sqlite.upgrade import USER_VERSION, check_version, upgrade
from callfs.runtime.copy_on_write import set_copy_on_write
from callfs.runtime.durable_files import sync_path
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.file_status import exists, is_directory
from callfs.runtime.sqlite_wal import commits_in_log, first_lost_frame

APPLICATION_ID = 0x43414C46
"""The ASCII bytes ``CALF``, stored in the header of every CallFS database."""

MIN_SQLITE_VERSION = (3, 37, 0)
"""The first version with STRICT tables. JSON functions are built in from 3.38 and optional before that."""

_MAGIC = b"SQLite format 3\0"
_APPLICATION_ID_FIELD = slice(68, 72)
_QUICK_CHECK_MAX_BYTES = 16 * 1024 * 1024
_WRITER_CACHE_KIBIBYTES = 16 * 1024
"""IDs are random, so a transaction with many commands touches pages throughout the ID index."""
_WAL_SIZE_LIMIT_BYTES = 64 * 1024 * 1024


def schema() -> str:
    """Return the SQL that creates all tables in an empty database and marks it as a CallFS database."""
    tables = (resources.files("callfs.metadata.sqlite") / "schema/tables.sql").read_text("utf-8")
    pragmas = f"PRAGMA application_id = {APPLICATION_ID};\nPRAGMA user_version = {USER_VERSION};\n"
    return f"{tables}\n{pragmas}"


class _StateCounters(NamedTuple):
    """The schema version and commit counter that identify a state of the database."""

    schema: int
    settled: int


class DatabaseFile:
    """
    A database file, with methods to prepare it and to open connections.

    :param path: the path of the database.
    :param read_only: whether to forbid all writes, including checkpoints. The file must then exist.
        :meth:`check_location` forces this mode on a read-only file system.
    :param busy_seconds: the busy timeout of connections that are allowed to wait.
    :ivar is_unwritable: whether the file system is read-only.
    """

    def __init__(self, path: Path, read_only: bool, busy_seconds: float) -> None:
        # Resolve symlinks: SQLite puts the write-ahead log next to the target, and an upgrade replaces the target.
        self.path = Path(os.path.realpath(path))
        self.read_only = read_only
        self.is_unwritable = False
        self._busy_seconds = busy_seconds

    def writer(self, busy_seconds: float) -> sqlite3.Connection:
        """Open the only connection that writes and checkpoints. Each of its commits is durable."""
        connection = self._connect("rw", busy_seconds)
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA foreign_keys = ON")
        connection.execute(f"PRAGMA cache_size = -{_WRITER_CACHE_KIBIBYTES}")
        connection.execute(f"PRAGMA journal_size_limit = {_WAL_SIZE_LIMIT_BYTES}")
        # Some builds zero every freed page, so deleting a small file would write its pages again.
        connection.execute("PRAGMA secure_delete = FAST").fetchall()
        return connection

    def reader(self, may_wait: bool) -> sqlite3.Connection:
        """
        Open a read-only connection. Unless ``may_wait`` is true, it fails immediately if the database is busy.
        """
        connection = self._connect("ro" if self.read_only else "rw", self._busy_seconds if may_wait else 0)
        connection.execute("PRAGMA query_only = ON")
        return connection

    def _connect(self, mode: str, busy_seconds: float) -> sqlite3.Connection:
        """Open a connection with manual transactions. Any thread may use it, but only one at a time."""
        has_log = self.is_unwritable and _size(self.path.with_name(self.path.name + "-wal")) > 0
        if self.is_unwritable:
            # SQLite cannot create its shared-memory file here. Without that file, it reads the write-ahead log only
            # in exclusive locking mode.
            mode += "&vfs=unix-none" if has_log else "&immutable=1"
        connection = sqlite3.connect(
            f"file:{quote(str(self.path.absolute()))}?mode={mode}",
            uri=True,
            timeout=busy_seconds,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=256,
        )
        if has_log:
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        return connection

    def check_expected(self, expected_id: str | None) -> None:
        """
        Check that an expected database exists, before an empty one is created in its place.

        :raises callfs.metadata.interfaces.WrongStore: the database does not exist.
        """
        if expected_id is not None and not exists(self.path):
            raise self._wrong_store(expected_id, None)

    def prepare(
        self,
        token_bytes: TokenBytes,
        expected_id: str | None = None,
        with_indexes: bool = True,
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        """
        Create, upgrade or validate the database so that it has the current schema.

        :param token_bytes: the source of randomness for the ID of a new store.
        :param expected_id: the ID that an existing store must have, or ``None`` to accept any store or create one.
        :param with_indexes: false if the caller adds tables, and then the optional indexes. A salvage expects all
            tables on the first pages.
        :param failpoint: see :func:`callfs.migrations.sqlite.upgrade.upgrade`.
        :raises StoreUnusable: the database cannot be used. The message gives the reason.
        """
        _check_sqlite()
        self.check_location()
        try:
            self._validate(expected_id)
            if not self.read_only:
                upgrade(self.path, lambda: self.writer(self._busy_seconds), schema(), failpoint)
                self._initialize(token_bytes, with_indexes)
        except sqlite3.Error as error:
            raise StoreUnusable(self._describe_error(error)) from error

    def check_location(self) -> None:
        """
        Check the directory and the database file, and create the file if it is missing.

        :raises StoreUnusable: a specific error where SQLite would only report "unable to open database file".
        """
        directory = self.path.absolute().parent
        if not is_directory(directory):
            raise StoreUnusable(f"the database directory {directory} doesn't exist; create it")
        if os.statvfs(directory).f_flag & os.ST_RDONLY:
            self.is_unwritable = self.read_only = True
        if not self.read_only and not exists(self.path):
            set_copy_on_write(directory, False)
        try:
            flags = (os.O_RDONLY if self.read_only else os.O_RDWR | os.O_CREAT) | os.O_CLOEXEC
            descriptor = os.open(self.path, flags, 0o600)
        except FileNotFoundError as error:
            raise StoreUnusable(f"there is no database at {self.path}") from error
        except OSError as error:
            raise StoreUnusable(f"can't open the database {self.path}: {error.strerror}") from error
        with os.fdopen(descriptor, "rb") as file:
            header = file.read(_APPLICATION_ID_FIELD.stop)
        start = header[: len(_MAGIC)]
        if start not in (_MAGIC, b""):
            raise StoreUnusable(f"{self.path} isn't an SQLite database; check metadata_store.sqlite_path")
        if start and int.from_bytes(header[_APPLICATION_ID_FIELD]) != APPLICATION_ID:
            refuse_go_tables(self._peek_tables(), f"the database {self.path}", "metadata_store.sqlite_path")
        if start == b"" and self.read_only:
            raise StoreUnusable(f"the database {self.path} is empty: start the daemon once")
        if not self.read_only and not os.access(directory, os.W_OK):
            raise StoreUnusable(f"the database directory {directory} isn't writable")

    def _peek_tables(self) -> list[str]:
        """Return the names of the tables. Closing a writable connection would checkpoint another program's log."""
        option = "" if _size(self.path.with_name(self.path.name + "-wal")) else "immutable=1"
        with suppress(sqlite3.Error), closing(self._peek(option)) as connection:
            return [name for (name,) in connection.execute("SELECT name FROM sqlite_schema")]
        return []

    def _peek(self, option: str) -> sqlite3.Connection:
        return sqlite3.connect(f"file:{quote(str(self.path.absolute()))}?mode=ro&{option}", uri=True)

    def check_write_ahead_log(self) -> None:
        """
        Check and fsync the write-ahead log. Call this before opening the database.

        The check prevents SQLite from silently dropping durable commits. The fsync makes a commit that a killed
        process left in the page cache durable before it can be read.

        :raises StoreUnusable: the write-ahead log has a corrupt frame that is followed by commits.
        """
        try:
            lost = first_lost_frame(self.path)
            if not self.read_only and _size(log := self.path.with_name(self.path.name + "-wal")):
                sync_path(log)
        except OSError as error:
            raise StoreUnusable(f"can't read the write-ahead log of {self.path}: {error.strerror}") from error
        if lost is not None:
            raise StoreUnusable(
                f"the write-ahead log {self.path}-wal is damaged (frame {lost}), and SQLite would drop the "
                "acknowledged changes after that frame. Keep a copy of both files, then restore a backup of "
                "both. Alternatively, remove the log, which discards all changes in it, and run 'callfs fsck'"
            )

    def check_log_belongs(self) -> None:
        """
        Check that the write-ahead log belongs to this database before it is checkpointed.

        If a backup is copied over the database of a killed daemon, that daemon's log remains and SQLite would merge
        the two. Each commit increments ``store.settled``, and the first commit after a checkpoint includes the
        database header. The counter in the database file must therefore be a value that the log passed through. A
        copy made by VACUUM has a different page layout, and is detected by a schema version newer than the log's.

        :raises StoreUnusable: the log belongs to a different database.
        """
        commits = commits_in_log(self.path)
        if not commits:
            return
        try:
            without_log = self._read_counters("immutable=1")
        except sqlite3.Error:
            # A crash interrupted a checkpoint, or the file is corrupt, which a later check detects.
            return
        try:
            with_log = self._read_counters("")
        except sqlite3.DatabaseError as error:
            if is_damaged(error):
                raise self._mismatched_log_error() from error
            return
        is_in_log_range = with_log.settled - commits <= without_log.settled <= with_log.settled
        if without_log.schema > with_log.schema or not is_in_log_range:
            raise self._mismatched_log_error()

    def _read_counters(self, option: str) -> _StateCounters:
        """Read the counters that identify the database's state, without checkpointing the log."""
        connection = self._peek(option)
        try:
            (schema,) = connection.execute("PRAGMA schema_version").fetchall()[0]
            return _StateCounters(schema, *connection.execute("SELECT settled FROM store").fetchall()[0])
        finally:
            connection.close()

    def _mismatched_log_error(self) -> StoreUnusable:
        log, index = (f"{self.path}{suffix}" for suffix in ("-wal", "-shm"))
        return StoreUnusable(
            f"the write-ahead log {log} doesn't belong to the database {self.path} and would corrupt it. This "
            "happens when a backup is copied over the database. If the database is the right one, remove the "
            f"log: rm -f '{log}' '{index}'"
        )

    def _validate(self, expected_id: str | None) -> None:
        connection = self.reader(may_wait=True) if self.read_only else self.writer(self._busy_seconds)
        try:
            version = self._check_schema_version(connection)
            self._check_integrity(connection)
            self._check_identity(connection, version, expected_id)
        finally:
            connection.close()

    def _check_schema_version(self, connection: sqlite3.Connection) -> int:
        """Validate and return the schema version, which is 0 for an empty file."""
        version = int(connection.execute("PRAGMA user_version").fetchall()[0][0])
        application = connection.execute("PRAGMA application_id").fetchall()[0][0]
        tables = connection.execute("SELECT count(*) FROM sqlite_schema").fetchall()[0][0]
        if application != APPLICATION_ID and (application or version or tables):
            raise StoreUnusable(f"{self.path} is the database of another program")
        check_version(self.path, version, self.read_only)
        return version

    def _check_identity(self, connection: sqlite3.Connection, version: int, expected_id: str | None) -> None:
        if expected_id is not None:
            found_id = connection.execute("SELECT id FROM store").fetchall()[0][0] if version else None
            # A store gets its final ID only when its import finishes.
            is_complete = not version or unfinished_import(connection) is None
            if found_id != expected_id and is_complete:
                raise self._wrong_store(expected_id, found_id)

    def _wrong_store(self, expected_id: str, found_id: str | None) -> WrongStore:
        advice = f"Correct metadata_store.sqlite_path ({self.path}), or restore the database from a backup"
        return WrongStore(expected_id, found_id, advice)

    def _check_integrity(self, connection: sqlite3.Connection) -> None:
        """Run a quick integrity check on small databases. ``fsck`` runs the full check."""
        if self.path.stat().st_size > _QUICK_CHECK_MAX_BYTES:
            return
        finding = connection.execute("PRAGMA quick_check(1)").fetchall()[0][0]
        if finding != "ok":
            raise StoreUnusable(self._corruption_message(finding))

    def _initialize(self, token_bytes: TokenBytes, with_indexes: bool) -> None:
        """Enable the write-ahead log, and create the tables if they do not exist."""
        connection = self.writer(self._busy_seconds)
        try:
            mode = connection.execute("PRAGMA journal_mode = WAL").fetchall()[0][0]
            if mode != "wal":
                raise StoreUnusable(
                    f"the file system of {self.path} doesn't support SQLite's write-ahead log (is it a network "
                    "file system?); put the database on a local disk"
                )
            if connection.execute("PRAGMA user_version").fetchall()[0][0] == 0:
                connection.executescript(f"BEGIN IMMEDIATE;\n{schema()}")
                connection.execute("INSERT INTO store (id) VALUES (?)", (new_store_id(token_bytes),))
                connection.executemany(ADD_TOP, [(ROOT,), (REMOVED,)])
                connection.execute("COMMIT")
            if with_indexes:
                add_indexes(connection)
        finally:
            connection.close()

    def _describe_error(self, error: sqlite3.Error) -> str:
        if is_damaged(error):
            return self._corruption_message(str(error))
        if is_contended(error):
            return f"the database {self.path} is locked by another process: stop what uses it and start again"
        return f"can't use the database {self.path}: {error}"

    def _corruption_message(self, finding: str) -> str:
        return (
            f"the database {self.path} is damaged ({finding}). Stop the daemon and run 'callfs fsck --salvage', "
            "with --backup DIR if you have one, or move the database away and restore a backup"
        )


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _check_sqlite() -> None:
    required = ".".join(map(str, MIN_SQLITE_VERSION))
    if sqlite3.sqlite_version_info < MIN_SQLITE_VERSION:
        raise StoreUnusable(f"SQLite {required} or newer is needed; this Python uses {sqlite3.sqlite_version}")
    connection = sqlite3.connect(":memory:")
    try:
        connection.execute("SELECT json_array()").fetchall()
    except sqlite3.OperationalError as error:
        raise StoreUnusable(
            f"the SQLite {sqlite3.sqlite_version} that this Python uses was built without JSON functions: use 3.38 "
            "or newer, which always has them"
        ) from error
    finally:
        connection.close()
