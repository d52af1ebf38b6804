"""The local files of a SQLite or Raft store."""

import sqlite3
import time
from contextlib import closing, suppress
from pathlib import Path

from callfs.cluster.interfaces import StateUnusable
from callfs.cluster.log.file import LogFile
from callfs.config.schema import Config
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.raft.state_files import current_state, read_meta
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.offline.reporting import Reporter
from callfs.raft.types import SnapshotMeta
from callfs.runtime.file_status import exists

_BUSY_TIMEOUT_SECONDS = 10.0


def move_stale_wal_aside(config: Config, report: Reporter) -> None:
    """
    Rename the write-ahead log of a missing database, so that it is not applied to the new one.

    The log is kept, because it holds the latest changes if the database was merely moved without it.
    """
    database = config.metadata_path
    if config.metadata_store.type != "sqlite" or database is None or exists(database):
        return
    database.with_name(f"{database.name}-shm").unlink(missing_ok=True)
    log = database.with_name(f"{database.name}-wal")
    if exists(log) and log.stat().st_size:
        renamed = log.with_name(f"{log.name}.{time.time_ns()}")
        log.rename(renamed)
        report.warn(f"{log} was left behind by a database that no longer exists. It was renamed to {renamed.name}.")


def is_member(data_dir: Path) -> bool:
    """Return whether a ``raft.data_dir`` has the metadata of a cluster."""
    path = current_state(data_dir)
    return path is not None and bool(read_snapshot_meta(path).membership.members)


def read_snapshot_meta(path: Path) -> SnapshotMeta:
    """Return the log position and the membership of a Raft node's copy of the metadata."""
    file = DatabaseFile(path, read_only=True, busy_seconds=_BUSY_TIMEOUT_SECONDS)
    try:
        connection = file.reader(may_wait=True)
        try:
            return read_meta(connection)
        finally:
            connection.close()
    except (sqlite3.Error, StateUnusable) as error:
        raise StoreUnusable(f"cannot read the metadata copy {path}: {error}") from error


def has_not_joined(config: Config) -> bool:
    """Return whether this is a Raft node that has no metadata and cannot get any before it joins a cluster."""
    raft = config.raft
    return config.raft_metadata and not (raft.bootstrap or is_member(raft.data_dir) or log_has_cluster(config))


def log_has_cluster(config: Config) -> bool:
    """Return whether the Raft log belongs to a cluster, as it does after ``cluster init --no-start``."""
    path = LogFile(config.raft.data_dir, config.raft_node_id).path
    file = DatabaseFile(path, read_only=True, busy_seconds=_BUSY_TIMEOUT_SECONDS)
    with suppress(sqlite3.Error), closing(file.reader(may_wait=True)) as connection:
        return bool(connection.execute("SELECT 1 FROM facts WHERE name = 'cluster'").fetchall())
    return False


def is_made_by_init(config: Config) -> bool:
    """Return whether ``cluster init`` or ``cluster join`` wrote a configuration."""
    return config.raft_metadata and config.raft.tls_ca_key_file is not None
