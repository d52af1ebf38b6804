"""Creates, upgrades or validates the tables of the PostgreSQL store. The first node to start does the work."""

from collections.abc import Sequence
from importlib import resources

import msgspec
import psycopg

from callfs.ids import TokenBytes, new_store_id
from callfs.metadata.go_server import GO_TABLES, refuse_go_tables
from callfs.metadata.interfaces import StoreUnusable, WrongStore
from callfs.metadata.postgres import indexes
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.queries import is_empty
from callfs.metadata.upgrade_progress import UpgradeProgress

Scripts = Sequence[tuple[int, str]]

MIN_SERVER_VERSION = 120000
"""PostgreSQL 12, in the format of ``server_version``."""

ENCRYPTED_MARK = 1_000_000
"""The row of ``callfs_migrations`` that makes older versions refuse an encrypted store. It is not a migration."""
FORMAT_MARKS = {5: ENCRYPTED_MARK + 1, 6: ENCRYPTED_MARK + 2, 7: ENCRYPTED_MARK + 3}
"""The same for a store that needs a later format, by its number."""

_MIGRATIONS = (
    "0001_names.sql",
    "0002_import.sql",
    "0003_replication.sql",
    "0004_headers.sql",
    "0005_tree.sql",
    "0006_link_terms.sql",
    "0007_records.sql",
)
_LOCK_CLASS = 0x43414C4D
_PROBED_TABLES = (
    "store",
    "inodes",
    "blobs",
    "links",
    "garbage",
    "condemned",
    "instances",
    "applied_commands",
    "replications",
)
"""Table names that the early migrations use, which must be free before a new store is created."""
_RENAMED_SINCE = 5
"""The migration that gave all tables the ``callfs_`` prefix."""
_OLD_NAMESPACE_LOCK_CLASS = 0x43414C46
_OLD_TABLES = (
    "condemned",
    "inodes",
    "blobs",
    "links",
    "replications",
    "garbage",
    "instances",
    "store",
    "applied_commands",
)
"""The old table names, in the order in which commands of older versions access them."""
_INSUFFICIENT_PRIVILEGE = "42501"


class Opened(msgspec.Struct, frozen=True):
    """
    Information about an open store, which the main process shares with its workers.

    :param schema: the name of the store's schema, from which advisory lock keys are derived. Unlike an OID, it
        survives a dump and restore.
    :param is_whole: whether the store has no unfinished import.
    """

    store_id: str
    was_empty: bool
    schema: str
    is_whole: bool


def migrations() -> Scripts:
    """
    Return all migrations of this version in order, as pairs of schema version and SQL.

    The list is fixed rather than read from the directory. An installation can contain leftover files from other
    versions, and running those would produce a schema that this version refuses.
    """
    directory = resources.files("callfs.metadata.postgres") / "schema"
    return [(int(name.partition("_")[0]), (directory / name).read_text("utf-8")) for name in _MIGRATIONS]


def prepare(
    connection: Connection,
    token_bytes: TokenBytes,
    scripts: Scripts,
    expected_id: str | None = None,
    read_only: bool = False,
) -> Opened:
    """
    Ensure that the tables exist and have the current schema version.

    :param token_bytes: generates the ID of a new store.
    :param scripts: all migrations of this version.
    :param expected_id: the ID that the store must have, or ``None`` to accept any store or create one.
    :param read_only: if true, do not create or upgrade tables.
    :raises StoreUnusable: the store cannot be used. The message gives the reason.
    """
    _check_server(connection)
    version, latest = _version(connection), scripts[-1][0]
    if version == 0:
        tables = _existing_tables(connection, GO_TABLES)
        refuse_go_tables(tables, "the database in metadata_store.dsn", "metadata_store.dsn")
    if version == latest or read_only:
        _check_identity(connection, version, latest, expected_id)
    if version < latest and read_only:
        raise StoreUnusable(
            "there is no metadata store in the database that metadata_store.dsn specifies"
            if version == 0
            else f"the metadata database has the older schema {version}: start the daemon once to upgrade it"
        )
    if version != latest:
        _upgrade(connection, token_bytes, scripts, expected_id)
    if not read_only:
        indexes.add_missing(connection, is_in_use=version != 0)
    store_id, import_id = connection.execute("SELECT id, import_id FROM callfs_store").fetchall()[0]
    (schema,) = connection.execute(
        "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'callfs_tree'::regclass"
    ).fetchall()[0]
    return Opened(store_id, is_empty(connection), schema, import_id is None)


def _check_server(connection: Connection) -> None:
    if connection.info.server_version < MIN_SERVER_VERSION:
        raise StoreUnusable("PostgreSQL 12 or newer is needed")
    (encoding,) = connection.execute("SHOW server_encoding").fetchall()[0]
    if encoding != "UTF8":
        raise StoreUnusable(
            f"the database has the encoding {encoding}, which cannot represent all file names: create one with "
            "CREATE DATABASE ... ENCODING 'UTF8' TEMPLATE template0"
        )
    (schema,) = connection.execute("SELECT current_schema()").fetchall()[0]
    if schema is None:
        raise StoreUnusable("the schema in the search_path of metadata_store.dsn doesn't exist: create it")


def _unfinished_import(connection: Connection) -> bool:
    """Return whether an import is unfinished. The store gets its final ID only when the import finishes."""
    return connection.execute("SELECT 1 FROM callfs_store WHERE import_id IS NOT NULL").fetchone() is not None


def _check_identity(connection: Connection, version: int, latest: int, expected_id: str | None) -> None:
    if expected_id is None or (version == latest and _unfinished_import(connection)):
        return
    query = "SELECT id FROM store" if version < _RENAMED_SINCE else "SELECT id FROM callfs_store"
    found_id = connection.execute(query).fetchall()[0][0] if version else None
    if found_id != expected_id:
        raise WrongStore(
            expected_id,
            found_id,
            "Correct metadata_store.dsn (the database, and the schema in its search_path), or restore the database "
            "from a backup",
        )


def _version(connection: Connection) -> int:
    """Return the schema version, or 0 if the tables do not exist."""
    # Avoid to_regclass: its cache may not yet include a table that another node has just created.
    found = connection.execute(
        "SELECT 1 FROM pg_class WHERE relname = 'callfs_migrations' AND pg_table_is_visible(oid)"
    ).fetchone()
    if found is None:
        return 0
    query = "SELECT coalesce(max(number), 0) FROM callfs_migrations WHERE number <> ALL(%s)"
    return int(connection.execute(query, ([ENCRYPTED_MARK, *FORMAT_MARKS.values()],)).fetchall()[0][0])


def _upgrade(connection: Connection, token_bytes: TokenBytes, scripts: Scripts, expected_id: str | None) -> None:
    """Run all pending migrations in one transaction, under a lock that serializes nodes starting concurrently."""
    while True:
        try:
            with connection.transaction():
                connection.execute("SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0")
                connection.execute(
                    "SELECT pg_advisory_xact_lock(%s, quote_ident(current_schema())::regnamespace::oid::integer)",
                    (_LOCK_CLASS,),
                )
                # Check only after taking the lock, because another node may be renaming the tables.
                _check_identity(connection, _version(connection), scripts[-1][0], expected_id)
                _migrate(connection, token_bytes, scripts)
            return
        except psycopg.errors.DeadlockDetected:
            # Link commands take no advisory lock and access the tables in either order. The rollback lets the other
            # command finish, so retry.
            continue
        except psycopg.Error as error:
            if error.sqlstate == _INSUFFICIENT_PRIVILEGE:
                raise StoreUnusable(
                    "the user in metadata_store.dsn may not create tables in the database: make it the owner "
                    "(ALTER DATABASE ... OWNER TO ...)"
                ) from None
            raise


def _migrate(connection: Connection, token_bytes: TokenBytes, scripts: Scripts) -> None:
    version, latest = _version(connection), scripts[-1][0]
    if version > latest:
        raise StoreUnusable(
            f"the metadata database has schema {version}, created by a newer CallFS; this version supports up to "
            f"{latest}: reinstall the newer version"
        )
    if version == 0:
        _check_table_names_unused(connection)
        connection.execute(
            "CREATE TABLE callfs_migrations (number integer PRIMARY KEY, applied_at timestamptz DEFAULT now())"
        )
    elif version < _RENAMED_SINCE:
        _lock_old_tables(connection)
    progress = UpgradeProgress()

    def report(notice: psycopg.errors.Diagnostic) -> None:
        """Report the progress that the script sends as server notices."""
        word, _, rest = (notice.message_primary or "").partition(" ")
        if word == "callfs_progress":
            done, total, what = rest.split(" ", 2)
            progress.report(int(done), int(total), what)

    connection.add_notice_handler(report)
    for number, script in scripts:
        if number > version:
            connection.execute(script)
            connection.execute("INSERT INTO callfs_migrations (number) VALUES (%s)", (number,))
    connection.remove_notice_handler(report)
    if version == 0:
        connection.execute("INSERT INTO callfs_store (id) VALUES (%s)", (new_store_id(token_bytes),))


def _lock_old_tables(connection: Connection) -> None:
    """
    Wait for in-flight commands of older versions to finish, and block new ones.

    Those commands hold the namespace lock in shared mode from before their first query. Locking any table before
    taking that lock could deadlock with them.
    """
    connection.execute(
        "SELECT pg_advisory_xact_lock(%s, 'inodes'::regclass::oid::integer)", (_OLD_NAMESPACE_LOCK_CLASS,)
    )
    existing = _existing_tables(connection, _OLD_TABLES)
    for table in _OLD_TABLES:
        if table in existing:
            connection.execute(f"LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE")


def _existing_tables(connection: Connection, names: Sequence[str]) -> list[str]:
    rows = connection.execute(
        "SELECT tablename FROM pg_tables WHERE schemaname = current_schema() AND tablename = ANY(%s)",
        (list(names),),
    ).fetchall()
    return [row[0] for row in rows]


def _check_table_names_unused(connection: Connection) -> None:
    if tables := _existing_tables(connection, _PROBED_TABLES):
        raise StoreUnusable(
            f"the database has a table {tables[0]!r} that belongs to another program: give CallFS its own "
            "database or schema"
        )
