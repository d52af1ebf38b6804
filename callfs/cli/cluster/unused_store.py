"""Removes the store of a node that has never held data, such as the one that the Debian package starts."""

from __future__ import annotations

import secrets
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from callfs.backends.localfs.root import DataDirectory
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.store_job import is_member
from callfs.config.schema import Config
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.raft.state_files import current_state
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.runtime.durable_files import sync_path

_BUSY_SECONDS = 10.0
_HAS_DATA = """
    SELECT 1 FROM inodes WHERE hex(id) != hex(zeroblob(16)) AND hex(id) NOT LIKE 'FFFFFFFFFFFFFFFFFFFFFFFFFFFFFF__'
    UNION ALL SELECT 1 FROM records
    WHERE substr(key, 1, instr(key, '/')) NOT IN ('job/', 'node/', 'usage/', 'change/', 'walk/', 'tiering/')
    LIMIT 1
"""
"""Finds an entry other than the root and the hidden directories, or a record that is not the daemon's own."""


def has_joined(config: Config) -> bool:
    """Return whether ``raft.data_dir`` has a cluster's metadata. An unreadable copy counts as one."""
    try:
        return is_member(config.raft.data_dir)
    except StoreUnusable:
        return True


def require_unused(config: Config) -> None:
    """
    Check that the node of a configuration has no files, history, users or webhooks.

    :raises SetupFailed: it has some, or may have some.
    """
    if location := _find_data(config):
        raise SetupFailed(
            f"{location} holds data, so nothing was changed. To turn that node into a cluster, follow 'Converting "
            "a node that has data' in the manual's page on Raft. To leave it alone, pass --directory with a new "
            "directory"
        )


def _find_data(config: Config) -> Path | str | None:
    store, root = config.metadata_store, config.backend.localfs_root_path
    if store.type in ("postgres", "redis"):
        return f"the configured {store.type} store probably"
    if has_joined(config):
        return config.raft.data_dir
    has_database = not config.raft_metadata and store.sqlite_path.exists()
    if has_database and config.backend.s3_bucket_name is not None:
        return f"the bucket {config.backend.s3_bucket_name} probably"
    if has_database and _database_has_data(store.sqlite_path):
        return store.sqlite_path
    if root is None:
        return None
    directory = DataDirectory(root, secrets.token_bytes)
    return root if directory.has_blobs() or (directory.identity() is not None and not has_database) else None


def _database_has_data(path: Path) -> bool:
    try:
        with closing(
            DatabaseFile(path, read_only=True, busy_seconds=_BUSY_SECONDS).reader(may_wait=True)
        ) as reader:
            return bool(reader.execute(_HAS_DATA).fetchall())
    except (sqlite3.Error, StoreUnusable):
        return True


def remove_unused(config: Config) -> None:
    """
    Remove the store of a stopped node, so that its data directory can belong to a cluster.

    :raises SetupFailed: see :func:`require_unused`.
    """
    require_unused(config)
    if (root := config.backend.localfs_root_path) is not None and root.exists():
        # The identity goes first, because an identity without a database counts as data.
        for name in ("identity.json", "scrubbed", "adopt"):
            (root / name).unlink(missing_ok=True)
        sync_path(root)
    if config.raft_metadata:
        if config.raft.data_dir.exists():
            _remove_raft_files(config.raft.data_dir)
    else:
        database = config.metadata_store.sqlite_path
        for suffix in ("", "-wal", "-shm", "-lock", "-reserve"):
            Path(f"{database}{suffix}").unlink(missing_ok=True)


def remove_unjoined_log(config: Config) -> None:
    """Remove the Raft files of a stopped node that has run without ever receiving a cluster's metadata."""
    if current_state(config.raft.data_dir) is not None and not has_joined(config):
        _remove_raft_files(config.raft.data_dir)


def _remove_raft_files(directory: Path) -> None:
    for path in directory.glob("log.sqlite3*"):
        path.unlink()
    for name in ("state", "snapshots"):
        if (directory / name).exists():
            shutil.rmtree(directory / name)
