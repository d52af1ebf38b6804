"""``callfs cluster recover``: forms a new cluster from one surviving node after a permanent loss of quorum."""

import secrets
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import click

from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cluster.interfaces import SnapshotMeta, StateUnusable
from callfs.cluster.log.file import FILE_NAME, LogFile, LogUnusable
from callfs.cluster.log.lost_majority import NothingToRecover, Recovery, Survivor
from callfs.config.schema import Config
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.raft.state_files import STATE_DIRECTORY, StateDirectory, current_state
from callfs.offline.store_files import read_snapshot_meta
from callfs.raft.membership import NO_MEMBERSHIP
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.file_status import exists

FAILURE_STATUS = 1
_BUSY_TIMEOUT_SECONDS = 10.0
_NO_STATE = SnapshotMeta(0, 0, NO_MEMBERSHIP)


@click.command("recover")
@config_option
@click.option(
    "--yes-data-may-be-lost",
    "confirmed",
    is_flag=True,
    help="Perform the recovery. By default the command only reports what it would do and what may be lost.",
)
def recover(confirmed: bool) -> None:
    """
    Make this stopped node the only voter of a new cluster.

    Use this command when so many nodes are permanently lost that the rest cannot form a quorum. Stop all daemons,
    then run it as the daemon's user on the one surviving node with the most recent log. Everything in that node's
    log is kept. Changes that only other nodes acknowledged are lost.

    Never start the other nodes of the old cluster with their existing raft.data_dir. Empty it, start them, and join
    them to the new cluster.

    Exit status: 0 if the node is ready to start, 1 if nothing was changed, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config
    try:
        with preserve_ownership(config.data_paths()):
            done = _recover(config, confirmed)
    except (NothingToRecover, LogUnusable, StateUnusable, StoreUnusable) as error:
        click.echo(f"callfs cluster recover: {error}", err=True)
        done = False
    except (sqlite3.Error, OSError) as error:
        click.echo(f"callfs cluster recover: cannot use {config.raft.data_dir}: {error}", err=True)
        done = False
    if not done:
        sys.exit(FAILURE_STATUS)


def _recover(config: Config, confirmed: bool) -> bool:
    directory = config.raft.data_dir
    _check_stopped(directory, config.raft_node_id)
    with _locked_state(directory) as state:
        recovery = Recovery(directory, config.raft_node_id, state, secrets.token_bytes)
        survivor = recovery.examine()
        click.echo("\n".join(describe_survivor(survivor)))
        if not confirmed:
            click.echo("Nothing was changed. To perform the recovery, pass --yes-data-may-be-lost.", err=True)
            return False
        membership = recovery.execute(raft_address=config.raft_advertise_addr, api_endpoint=config.advertise_url)
    click.echo(
        f"Node {survivor.node_id} is the only voter of the new cluster {membership.cluster_id}. Start its daemon. "
        "Then, on each other node, empty raft.data_dir, start the daemon with raft.bootstrap off, and run "
        "'callfs cluster join'."
    )
    return True


def describe_survivor(survivor: Survivor) -> list[str]:
    """
    Return the lines of the report that the operator must read before a recovery.

    :param survivor: the state of this node.
    """
    others = ", ".join(f"{member.node_id} ({member.raft_address})" for member in survivor.others)
    cluster_id = survivor.membership.cluster_id
    lines = [
        f"Node {survivor.node_id} of cluster {cluster_id}; other members: {others or 'none'}.",
        f"Its log ends with entry {survivor.last_index} of term {survivor.last_term}; entries up to "
        f"{survivor.committed} are known to be committed.",
        "! Changes acknowledged after the end of this log are lost: files written since then will be missing, "
        "and files deleted since then will reappear, possibly without their content. Compare the line above on "
        "all surviving nodes and choose the one with the highest term; if several have it, choose the one with "
        "the highest entry.",
        "! Entries that may never have been committed will take effect. These are changes that were not "
        "acknowledged to any client.",
        "! Never start the other nodes with their existing raft.data_dir, or two clusters will modify the same "
        "files. Empty it first.",
    ]
    if survivor.log_lost:
        lines.append("! This node's log is missing. Only its state remains, which is older than the log was.")
    if survivor.outdated:
        lines.append("! This node's log does not match its state. The state will be kept and the log discarded.")
    if not survivor.is_voter:
        lines.append(
            "! This node is not a voter of that cluster, or was a voter with a different disk. It may be missing "
            "far more than a voter would. Prefer any remaining voter."
        )
    return lines


def _check_stopped(directory: Path, node_id: str) -> None:
    """
    Check that the daemon is stopped by opening the log, which gives a clearer error than opening the state.

    :raises LogUnusable: the daemon is running, or the log is damaged.
    """
    if exists(directory / FILE_NAME):
        log = LogFile(directory, node_id)
        log.open(secrets.token_bytes)
        log.close()


@contextmanager
def _locked_state(directory: Path) -> Iterator[SnapshotMeta]:
    """Lock the state against use by a daemon and yield its snapshot metadata. A missing state is not created."""
    if (path := current_state(directory)) is None:
        yield _NO_STATE
        return
    with closing(StateDirectory(directory / STATE_DIRECTORY, secrets.token_bytes, _BUSY_TIMEOUT_SECONDS)) as state:
        state.lock()
        yield read_snapshot_meta(path)
