"""Brings the tables of any older format to format 8, in the caller's transaction. Everything here blocks."""

from importlib import resources

import psycopg

from callfs import paths
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.effects import statements_for
from callfs.metadata.postgres.facts import PostgresFacts
from callfs.metadata.postgres.statements import execute_statements
from callfs.metadata.sql.rows import instance_from_row
from callfs.metadata.upgrade_progress import UpgradeProgress
from callfs.migrations.stores.changes import changes
from callfs.migrations.stores.takeover import SILENT_SECONDS, Takeover

# ruff: noqa: S608 -- statements are built only from constants

SCRIPTS = (
    "0001_names.sql",
    "0002_import.sql",
    "0003_replication.sql",
    "0004_headers.sql",
    "0005_tree.sql",
    "0006_link_terms.sql",
    "0007_records.sql",
    "0008_takeover.sql",
)
"""The migrations in order. The directory is not listed, because it may have leftover files of other versions."""

_FIRST_MARK = 1_000_000
"""The rows of ``callfs_migrations`` from this number on marked the formats 4 to 7. They are not migrations."""
_PREFIXED_SINCE = 5
"""The migration that gave all tables the ``callfs_`` prefix."""
_OUTCOMES_SINCE = 7
_OLD_NAMESPACE_LOCK_CLASS = 0x43414C46
_UNPREFIXED_TABLES = (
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
"""The tables of format 1, in the order in which its commands access them."""

# A node's connections stay open, whereas those of a waiting node last for one attempt. The last statement tells
# them from the sessions of tools and the idle ones of a pooler. It is hidden for other roles.
_NODE_SESSIONS = """SELECT FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid()
    AND has_table_privilege(usesysid, 'callfs_migrations'::regclass, 'INSERT')
    AND (backend_start IS NULL OR backend_start < now() - interval '1 second'
        AND (state = 'disabled' OR query ~ 'callfs_|inodes|FROM store|^COMMIT|^ROLLBACK'))"""

_MAY_UPGRADE = """SELECT has_schema_privilege(current_schema(), 'CREATE') AND pg_has_role(relowner, 'USAGE')
    FROM pg_class WHERE oid = 'callfs_migrations'::regclass"""

# Older versions read the store's ID before its format, and in their health check.
_REFUSAL = """CREATE OR REPLACE FUNCTION callfs_upgraded() RETURNS text LANGUAGE plpgsql AS $$ BEGIN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = 'this store was written by a newer CallFS: reinstall that version';
    END $$;
    CREATE OR REPLACE VIEW callfs_store AS SELECT callfs_upgraded() AS id"""


def script(number: int) -> str:
    """Return the SQL of a migration."""
    return (resources.files("callfs.migrations.postgres") / "schema" / SCRIPTS[number - 1]).read_text("utf-8")


def version_of(connection: Connection) -> int:
    """Return the number of the store's latest migration. From 8 on, that is its format."""
    query = "SELECT coalesce(max(number), 0) FROM callfs_migrations WHERE number < %s"
    return int(connection.execute(query, (_FIRST_MARK,)).fetchall()[0][0])


def identity_of(connection: Connection, version: int) -> tuple[str, str | None]:
    """Return the ID of an older store, and that of its unfinished import."""
    # The first migration had no column for the import.
    query = f"SELECT id, to_jsonb(s) ->> 'import_id' FROM {_table('store', version)} s"
    store_id, import_id = connection.execute(query).fetchall()[0]
    return store_id, import_id


def _table(name: str, version: int) -> str:
    return name if version < _PREFIXED_SINCE else f"callfs_{name}"


def upgrade(connection: Connection, version: int, takeover: Takeover) -> None:
    """
    Upgrade the store. From format 3 on, the work does not depend on the number of files.

    :raises callfs.errors.UpgradeWaiting: older nodes may be running. Nothing was changed.
    :raises psycopg.errors.InsufficientPrivilege: the role may not alter the tables.
    """
    # The operator must learn this while the older nodes still serve.
    if not connection.execute(_MAY_UPGRADE).fetchall()[0][0]:
        raise psycopg.errors.InsufficientPrivilege
    query = f"SELECT id, root_id, api_endpoint, last_seen_at FROM {_table('instances', version)}"
    nodes = [instance_from_row(row) for row in connection.execute(query).fetchall()]
    takeover.check(nodes, _is_in_use(connection, version))
    if version < _PREFIXED_SINCE:
        _lock_unprefixed_tables(connection)
    _run_scripts(connection, version)
    queue = connection.execute("SELECT inode_id, kind FROM callfs_replications ORDER BY blob_id").fetchall()
    for change in changes(PostgresFacts(connection).chain(paths.ROOT)[0], queue):
        facts = PostgresFacts(connection)
        if effects := change(facts):
            execute_statements(connection, tuple(statements_for(effects, facts.counts)))
    connection.execute("DROP TABLE callfs_replications")
    explain_to_older_versions(connection)


def explain_to_older_versions(connection: Connection) -> None:
    """Give older versions a clear error message for a new or upgraded store."""
    connection.execute(_REFUSAL)


def _is_in_use(connection: Connection, version: int) -> bool:
    """Return whether a node may be connected. The sessions could belong to the store in another schema."""
    outcomes = "callfs_outcomes" if version >= _OUTCOMES_SINCE else _table("applied_commands", version)
    recent_commands = f"SELECT FROM {outcomes} WHERE at > now() - interval '{SILENT_SECONDS} seconds'"
    return bool(
        connection.execute(f"SELECT EXISTS ({_NODE_SESSIONS}) AND EXISTS ({recent_commands})").fetchall()[0][0]
    )


def _lock_unprefixed_tables(connection: Connection) -> None:
    """
    Wait for the commands of format 1 that are in flight, and block new ones.

    Those commands hold the namespace lock in shared mode from before their first query. Locking any table before
    taking that lock could deadlock with them.
    """
    connection.execute(
        "SELECT pg_advisory_xact_lock(%s, 'inodes'::regclass::oid::integer)", (_OLD_NAMESPACE_LOCK_CLASS,)
    )
    query = "SELECT tablename FROM pg_tables WHERE schemaname = current_schema()"
    existing = {name for (name,) in connection.execute(query).fetchall()}
    for table in _UNPREFIXED_TABLES:
        if table in existing:
            connection.execute(f"LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE")


def _run_scripts(connection: Connection, version: int) -> None:
    progress = UpgradeProgress()

    def report(notice: psycopg.errors.Diagnostic) -> None:
        """Report the progress that a script sends as server notices."""
        word, _, rest = (notice.message_primary or "").partition(" ")
        if word == "callfs_progress":
            done, total, what = rest.split(" ", 2)
            progress.report(int(done), int(total), what)

    connection.add_notice_handler(report)
    try:
        for number in range(version + 1, len(SCRIPTS) + 1):
            connection.execute(script(number))
            connection.execute("INSERT INTO callfs_migrations (number) VALUES (%s)", (number,))
    finally:
        connection.remove_notice_handler(report)
