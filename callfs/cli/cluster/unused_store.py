"""Removes the store of a node that has never held data, such as the one that the Debian package starts."""

import secrets
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from callfs.backends.localfs.root import DataDirectory
from callfs.cli.cluster.data_owner import acting_as_owner
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.store_job import is_member
from callfs.cluster.log.file import LogFile
from callfs.config.schema import Config
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.raft.state_files import current_state
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.runtime.disk_check import DiskNotMounted, require_disk
from callfs.runtime.durable_files import sync_path
from callfs.runtime.file_status import exists, matching

_BUSY_SECONDS = 10.0
HAS_ENTRIES = """
    SELECT 1 FROM inodes WHERE hex(id) != hex(zeroblob(16)) AND hex(id) NOT LIKE 'FFFFFFFFFFFFFFFFFFFFFFFFFFFFFF__'
    LIMIT 1
"""
"""Finds an entry other than the root and the hidden directories."""
_HAS_RECORDS = """
    SELECT 1 FROM records
    WHERE substr(key, 1, instr(key, '/'))
        NOT IN ('job/', 'node/', 'usage/', 'change/', 'walk/', 'tiering/', 'configured-user/')
    LIMIT 1
"""
"""Finds a record that is not the daemon's own."""


def has_joined(config: Config) -> bool:
    """Return whether ``raft.data_dir`` has a cluster's metadata. An unreadable copy counts as one."""
    try:
        with acting_as_owner(*config.data_paths()):
            return is_member(config.raft.data_dir)
    except StoreUnusable:
        return True


def is_unstarted_cluster(config: Config) -> bool:
    """Return whether the Raft log has the cluster that ``init`` created, and the node has not run with it."""
    log = LogFile(config.raft.data_dir, config.raft_node_id)
    with acting_as_owner(*config.data_paths()):
        return not has_joined(config) and _has_rows(log.path, "SELECT 1 FROM facts WHERE name = 'cluster'", False)


def has_registered(config: Config) -> bool:
    """
    Return whether a stopped node has recorded its present URL in the Raft metadata, or may have.

    A node does so before it serves a request or runs a job. Until then, it has changed no content.
    """
    with acting_as_owner(*config.data_paths()):
        state, query = current_state(config.raft.data_dir), "SELECT 1 FROM instances WHERE api_endpoint = ?"
        return state is not None and _has_rows(state, query, True, config.advertise_url)


def is_unadopted(config: Config) -> bool:
    """Return whether the data directory is new, and has not been accepted in place of a lost one."""
    assert config.backend.localfs_root_path is not None
    root = DataDirectory(config.backend.localfs_root_path, secrets.token_bytes)
    with acting_as_owner(root.path):
        return root.identity() is None and not exists(root.adoption_marker)


def require_mounted(config: Config) -> None:
    """
    Check that the node's disk is mounted. The daemon cannot detect this once the setup has created files.

    :raises SetupFailed: it is not.
    """
    try:
        for path in config.data_paths():
            require_disk(path)
    except DiskNotMounted as error:
        raise SetupFailed(f"{error}. Nothing was changed") from None


def require_unused(*configs: Config) -> None:
    """
    Check that the stores of some configurations have no files, history, users or webhooks.

    :raises SetupFailed: one has some, or may have some.
    """
    roots_with_database = {config.backend.localfs_root_path for config in configs if _has_database(config)}
    for config in configs:
        require_mounted(config)
        with acting_as_owner(*config.data_paths()):
            location = _find_metadata(config) or _find_content(config, roots_with_database)
        if location:
            raise SetupFailed(
                f"{location} holds data, so nothing was changed. To keep the data in a new cluster, run "
                "'callfs cluster init --convert'. To discard it, stop the node and "
                "empty its data directory. To leave it alone, pass --directory with a new directory"
            )


def _has_database(config: Config) -> bool:
    return not config.raft_metadata and exists(config.metadata_store.sqlite_path)


def _find_metadata(config: Config) -> Path | str | None:
    store = config.metadata_store
    if store.type in ("postgres", "redis"):
        return f"the configured {store.type} store probably"
    if config.raft_metadata and has_joined(config):
        return config.raft.data_dir
    if _has_database(config) and config.backend.s3_bucket_name is not None:
        return f"the bucket {config.backend.s3_bucket_name} probably"
    queries = HAS_ENTRIES, _HAS_RECORDS
    if _has_database(config) and any(_has_rows(store.sqlite_path, each, True) for each in queries):
        return store.sqlite_path
    return None


def _find_content(config: Config, roots_with_database: set[Path | None]) -> Path | None:
    if (root := config.backend.localfs_root_path) is None:
        return None
    directory = DataDirectory(root, secrets.token_bytes)
    has_unknown_store = directory.identity() is not None and root not in roots_with_database
    return root if directory.has_blobs() or has_unknown_store else None


def _has_rows(path: Path, query: str, if_unreadable: bool, *parameters: str) -> bool:
    try:
        with closing(
            DatabaseFile(path, read_only=True, busy_seconds=_BUSY_SECONDS).reader(may_wait=True)
        ) as reader:
            return bool(reader.execute(query, parameters).fetchall())
    except sqlite3.Error, StoreUnusable:
        return if_unreadable


def remove_unused(*configs: Config) -> None:
    """
    Remove the stores of a stopped node, so that its data directory can belong to a cluster.

    :raises SetupFailed: see :func:`require_unused`.
    """
    require_unused(*configs)
    for config in configs:
        with acting_as_owner(*config.data_paths()):
            _remove_store(config)


def _remove_store(config: Config) -> None:
    if (root := config.backend.localfs_root_path) is not None and exists(root):
        # The identity goes first, because an identity without a database counts as data.
        for name in ("identity.json", "scrubbed", "adopt"):
            if exists(root / name):
                (root / name).unlink()
        sync_path(root)
    if config.raft_metadata:
        if exists(config.raft.data_dir):
            _remove_raft_files(config.raft.data_dir)
    elif _has_database(config):
        database = config.metadata_store.sqlite_path
        for suffix in ("-wal", "-shm", "-lock", "-reserve", ""):
            Path(f"{database}{suffix}").unlink(missing_ok=True)


def remove_unjoined_log(config: Config) -> None:
    """Remove the Raft files of a stopped node that has run without ever receiving a cluster's metadata."""
    if current_state(config.raft.data_dir) is not None and not has_joined(config):
        _remove_raft_files(config.raft.data_dir)


def _remove_raft_files(directory: Path) -> None:
    for path in matching(directory, "log.sqlite3*"):
        path.unlink()
    for name in ("state", "snapshots"):
        if exists(directory / name):
            shutil.rmtree(directory / name)
