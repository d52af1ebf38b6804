"""``callfs metadata export`` on a node that keeps its metadata with others."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from callfs.cluster.interfaces import SnapshotMeta
from callfs.metadata.raft.state_files import STATE_DIRECTORY, current_state
from callfs.raft.membership import NO_MEMBERSHIP
from tests.cli.test_cluster import as_node
from tests.cli.test_cluster_recover import OLD, write_state
from tests.support.forking import run


def exported(folder: Path, data_dir: Path, *to: str) -> subprocess.CompletedProcess[str]:
    """Export what a node has."""
    config = as_node(folder, data_dir=str(data_dir))
    return run([sys.executable, "-m", "callfs", "metadata", "export", "-c", str(config), *to])


def test_it_says_how_far_the_copy_goes(tmp_path: Path) -> None:
    """What a node hasn't heard of yet isn't in its copy: one that is behind mustn't be taken for the cluster."""
    write_state(tmp_path / "raft", SnapshotMeta(12, 2, OLD))
    export = tmp_path / "all.jsonl"
    done = exported(tmp_path, tmp_path / "raft", str(export))
    assert done.returncode == 0
    assert "node n3's local copy of the metadata, up to entry 12 of the cluster's log" in done.stderr
    assert "Exported 1 file or directory" in done.stderr
    assert export.exists()


def test_after_a_power_failure(tmp_path: Path) -> None:
    """The copy may lack any of its last changes then: the log of the cluster has them, and nothing is damaged."""
    write_state(tmp_path / "raft", SnapshotMeta(12, 2, OLD))
    path = current_state(tmp_path / "raft")
    assert path is not None
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        for _ in range(6):
            connection.execute("UPDATE raft_state SET applied_index = applied_index + 1")
        shutil.copytree(tmp_path / "raft", tmp_path / "left")
    log = tmp_path / "left" / STATE_DIRECTORY / f"{path.name}-wal"
    content = bytearray(log.read_bytes())
    content[len(content) // 2] ^= 4
    log.write_bytes(content)
    done = exported(tmp_path, tmp_path / "left", str(tmp_path / "all.jsonl"))
    assert (done.returncode, "up to entry 14" in done.stderr) == (0, True), done.stderr


def test_a_node_that_was_never_in_a_cluster_is_refused(tmp_path: Path) -> None:
    """Its empty copy isn't the metadata of anybody."""
    write_state(tmp_path / "raft", SnapshotMeta(0, 0, NO_MEMBERSHIP))
    export = tmp_path / "all.jsonl"
    done = exported(tmp_path, tmp_path / "raft", str(export))
    assert (done.returncode, done.stdout) == (1, "")
    assert "node n3 has no cluster metadata" in done.stderr
    assert not export.exists()


def test_a_node_without_a_copy_is_refused(tmp_path: Path) -> None:
    """Nothing is made up, and no folder is made."""
    done = exported(tmp_path, tmp_path / "none")
    assert (done.returncode, "there is no copy of the metadata" in done.stderr) == (1, True)
    assert not (tmp_path / "none").exists()
