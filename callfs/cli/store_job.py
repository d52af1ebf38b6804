"""Runs a command against the configured metadata store, and reports its failure."""

import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.cli.files.common import printable
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import record_error, record_item
from callfs.cli.options import USAGE_STATUS, config_path, load_configuration
from callfs.cli.output import os_error_text
from callfs.client.errors import is_local_error
from callfs.config.schema import Config
from callfs.daemon.metadata import tool_store
from callfs.daemon.process import wall_clock
from callfs.errors import CallFSError, KeysUnusable, KeyUnavailable, StartupError
from callfs.metadata.export.copy_store import ImportMismatch
from callfs.metadata.export.reader import ExportUnreadable
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable
from callfs.metadata.raft.state_files import current_state
from callfs.offline.generation import NoBackup
from callfs.offline.reporting import CommandFailed as CommandFailed
from callfs.offline.reporting import Environment, Reporter
from callfs.offline.saved_metadata import refuse_during_upgrade
from callfs.offline.store_files import is_member as is_member
from callfs.offline.store_files import read_snapshot_meta
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.imports import frozen_imports
from callfs.runtime.threads import ResilientThreadPool

FAILURE_STATUS = 1
_THREADS = 2


def describe_local_copy(data_dir: Path, node_id: str) -> str:
    """
    Describe the log position of this node's copy of the replicated metadata, which may lack recent changes.

    :param data_dir: the value of ``raft.data_dir``.
    :raises StoreUnusable: there is no copy, or the node has never been a member of a cluster.
    """
    path = current_state(data_dir)
    if path is None:
        raise StoreUnusable(f"there is no copy of the metadata in {data_dir}; start the daemon once")
    meta = read_snapshot_meta(path)
    if not meta.membership.members:
        raise StoreUnusable(
            f"node {node_id} has no cluster metadata in {data_dir}; export on a node that 'callfs cluster status' "
            "lists as a member"
        )
    return (
        f"Using node {node_id}'s local copy of the metadata, up to entry {meta.index} of the cluster's log. "
        "Later changes are not included; 'callfs cluster status' shows the leader's applied index."
    )


Job = Callable[[IMetadataStore, Any, ThreadPool], Coroutine[Deferred[Any], Any, None]]
"""The body of a command. It receives the store, the reactor and a thread pool."""


class _Terminal(Reporter):
    def say(self, message: str) -> None:
        click.echo(printable(message))

    def warn(self, message: str) -> None:
        click.echo(printable(message), err=True)

    @contextmanager
    def progress(self, label: str, total: int | None) -> Iterator[Callable[[int], None]]:
        hidden = not total or not sys.stderr.isatty()
        with click.progressbar(
            length=total or 0, label=label, file=sys.stderr, show_pos=True, hidden=hidden
        ) as bar:
            yield bar.update


class _RecordedWarnings(_Terminal):
    def warn(self, message: str) -> None:
        super().warn(message)
        record_item("warnings", message=message)


TERMINAL = _Terminal()
RECORDED_WARNINGS = _RecordedWarnings()
"""The terminal, for warnings that also belong in the JSON report."""


def job_environment(reactor: Any, pool: ThreadPool) -> Environment:
    """Return the environment for an offline operation that a job runs."""
    return Environment(partial(deferToThreadPool, reactor, pool), wall_clock, TERMINAL)


def run_with_store(command: str, job: Job, read_only: bool, needs_store: bool = True) -> None:
    """
    Run a command's job with the configured store, then exit with its status. The job must open the store.

    :param command: the command as the user types it, without ``callfs``.
    :param read_only: whether the job changes nothing, so that the daemon may keep running.
    :param needs_store: whether the job is pointless without the store.
    """
    with frozen_imports():  # the collector would otherwise scan all modules after every few pages of records
        config: Config = load_configuration(config_path()).config
    exit_on_signals(command)
    with preserve_ownership(() if read_only else config.data_paths()):
        react(
            lambda reactor: Deferred.fromCoroutine(_run_job(command, reactor, config, job, read_only, needs_store))
        )


async def _run_job(
    command: str, reactor: Any, config: Config, job: Job, read_only: bool, needs_store: bool
) -> None:
    pool = ResilientThreadPool(_THREADS, "callfs-metadata")
    store = None
    try:
        store = tool_store(config, reactor, pool, read_only=read_only)
        pool.start()
        for path in () if read_only else config.data_paths():
            require_disk(path)
        # A backup would record a state that the store may yet lose, in a format that the old version cannot read.
        if not read_only or (command == "backup" and needs_store):
            refuse_during_upgrade(config)
        if config.raft_metadata and read_only and needs_store:
            click.echo(describe_local_copy(config.raft.data_dir, config.raft_node_id), err=True)
        await job(store, reactor, pool)
    except (CallFSError, StartupError, ExportUnreadable, ImportMismatch, CommandFailed, NoBackup, OSError) as error:
        click.echo(f"callfs {command}: {format_error(error)}", err=True)
        record_error(format_error(error))
        sys.exit(status_for(error))
    finally:
        if store is not None:
            await store.close()
        pool.stop()


def status_for(error: Exception) -> int:
    """Return the exit status for a job's error."""
    return USAGE_STATUS if isinstance(error, KeysUnusable | KeyUnavailable) else FAILURE_STATUS


def format_error(error: Exception) -> str:
    """Return the message for a job's error."""
    if is_local_error(error) and isinstance(error, FileExistsError):
        return f"{error.filename} already exists and was left unchanged"
    if is_local_error(error) and error.strerror:
        return os_error_text(error)
    if isinstance(error, ExportUnreadable):
        return f"cannot import this file: {error}"
    return str(error)
