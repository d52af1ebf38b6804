"""Creates or validates the tables of the PostgreSQL store. The first node to start does the work."""

from collections.abc import Sequence
from importlib import resources

import msgspec
import psycopg

from callfs.errors import MetadataUnavailable
from callfs.formats import FORMAT, check_format, is_current
from callfs.ids import TokenBytes, new_store_id
from callfs.metadata.go_server import GO_TABLES, refuse_go_tables
from callfs.metadata.interfaces import StoreUnusable, WrongStore
from callfs.metadata.postgres import indexes
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.queries import is_empty
from callfs.metadata.upgrade_progress import log_upgraded
from callfs.migrations.postgres.upgrade import explain_to_older_versions, identity_of, upgrade, version_of
from callfs.migrations.stores.takeover import Takeover

MIN_SERVER_VERSION = 120000
"""PostgreSQL 12, in the format of ``server_version``."""

_LOCK_CLASS = 0x43414C4D
_FOREIGN_TABLES = ("store", "inodes", "blobs", "links", "garbage", "condemned", "instances", "applied_commands")
"""A schema with such a table gets no new store. The names of indexes could collide with the table's."""
_IDENTITY = "SELECT id, import_id FROM callfs_fs_store"
_WHAT = "the metadata database"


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


def prepare(
    connection: Connection,
    token_bytes: TokenBytes,
    takeover: Takeover,
    expected_id: str | None = None,
    read_only: bool = False,
) -> Opened:
    """
    Ensure that the tables exist and have the current format.

    :param token_bytes: generates the ID of a new store.
    :param takeover: decides whether the tables may be upgraded yet.
    :param expected_id: the ID that the store must have, or ``None`` to accept any store or create one.
    :param read_only: if true, do not create or upgrade tables.
    :raises StoreUnusable: the store cannot be used. The message gives the reason.
    :raises callfs.errors.MetadataUnavailable: the tables cannot be upgraded yet.
    """
    _check_server(connection)
    version = _version(connection)
    if version == 0:
        tables = _existing_tables(connection, GO_TABLES)
        refuse_go_tables(tables, "the database in metadata_store.dsn", "metadata_store.dsn")
    if is_current(version) or read_only:
        _check(connection, version, expected_id, read_only)
    else:
        _create_or_upgrade(connection, token_bytes, takeover, expected_id)
    if not read_only:
        indexes.add_missing(connection, is_in_use=version != 0)
    store_id, import_id = connection.execute(_IDENTITY).fetchall()[0]
    (schema,) = connection.execute(
        "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'callfs_fs_tree'::regclass"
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


def _version(connection: Connection) -> int:
    """Return the number by which the tables are marked, or 0 if they do not exist."""
    # Avoid to_regclass: its cache may not yet include a table that another node has just created.
    found = connection.execute(
        "SELECT 1 FROM pg_class WHERE relname = 'callfs_migrations' AND pg_table_is_visible(oid)"
    ).fetchone()
    return 0 if found is None else version_of(connection)


def _check(connection: Connection, version: int, expected_id: str | None, read_only: bool) -> None:
    """Check the store's format and identity."""
    found_id = import_id = None
    if version:
        check_format(version, _WHAT, StoreUnusable, may_upgrade=not read_only)
        found_id, import_id = (
            connection.execute(_IDENTITY).fetchall()[0] if is_current(version) else identity_of(connection, version)
        )
    # A store gets its final ID only when its import finishes.
    if expected_id is not None and found_id != expected_id and import_id is None:
        raise WrongStore(
            expected_id,
            found_id,
            "Correct metadata_store.dsn (the database, and the schema in its search_path), or restore the database "
            "from a backup",
        )
    if read_only and not version:
        raise StoreUnusable("there is no metadata store in the database that metadata_store.dsn specifies")


def _create_or_upgrade(
    connection: Connection, token_bytes: TokenBytes, takeover: Takeover, expected_id: str | None
) -> None:
    """Do all the work in one transaction, under a lock that serializes nodes starting concurrently."""
    while True:
        try:
            with connection.transaction():
                (lock_timeout,) = connection.execute("SHOW lock_timeout").fetchall()[0]
                connection.execute("SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0")
                connection.execute(
                    "SELECT pg_advisory_xact_lock(%s, quote_ident(current_schema())::regnamespace::oid::integer)",
                    (_LOCK_CLASS,),
                )
                # A wait for a table also blocks everybody who comes later.
                connection.execute("SELECT set_config('lock_timeout', %s, true)", (lock_timeout,))
                # Check only after taking the lock, because another node may be renaming the tables.
                version = _version(connection)
                _check(connection, version, expected_id, read_only=False)
                if version == 0:
                    _create(connection, token_bytes)
                elif not is_current(version):
                    upgrade(connection, version, takeover)
            if version and not is_current(version):
                log_upgraded()
            return
        except psycopg.errors.DeadlockDetected:
            # Commands access the tables in any order. The rollback lets the other one finish, so retry.
            continue
        except psycopg.errors.LockNotAvailable:
            raise MetadataUnavailable(
                f"the upgrade of {_WHAT} waits for a long transaction to end, such as that of a backup"
            ) from None
        except psycopg.errors.InsufficientPrivilege:
            raise StoreUnusable(
                "the user in metadata_store.dsn may not create tables in the database, or does not own them: make "
                "it the owner (ALTER DATABASE ... OWNER TO ..., REASSIGN OWNED BY ... TO ...)"
            ) from None


def _create(connection: Connection, token_bytes: TokenBytes) -> None:
    _check_table_names_unused(connection)
    connection.execute((resources.files("callfs.metadata.postgres") / "schema/tables.sql").read_text("utf-8"))
    connection.execute("INSERT INTO callfs_migrations (number) VALUES (%s)", (FORMAT,))
    connection.execute("INSERT INTO callfs_fs_store (id) VALUES (%s)", (new_store_id(token_bytes),))
    explain_to_older_versions(connection)


def _existing_tables(connection: Connection, names: Sequence[str]) -> list[str]:
    rows = connection.execute(
        "SELECT tablename FROM pg_tables WHERE schemaname = current_schema() AND tablename = ANY(%s)",
        (list(names),),
    ).fetchall()
    return [row[0] for row in rows]


def _check_table_names_unused(connection: Connection) -> None:
    if tables := _existing_tables(connection, _FOREIGN_TABLES):
        raise StoreUnusable(
            f"the database has a table {tables[0]!r} that belongs to another program: give CallFS its own "
            "database or schema"
        )
