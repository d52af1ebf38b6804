"""The order of fsync and rename around the replicated state: what is in force after a power failure is whole."""

import secrets
import shutil
from pathlib import Path

from twisted.internet.defer import Deferred

from callfs.metadata.raft.snapshots import SnapshotDirectory
from callfs.metadata.raft.state_files import StateDirectory, read_meta
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.raft.types import SnapshotMeta
from tests.support.disk_calls import DiskCalls


def meta_of(file: DatabaseFile) -> SnapshotMeta:
    """How far a state goes."""
    connection = file.reader(may_wait=True)
    try:
        return read_meta(connection)
    finally:
        connection.close()


def test_a_new_state(tmp_path: Path) -> None:
    """The folder is durable before there is anything in it, and the pointer before anything is applied."""
    folder = StateDirectory(tmp_path / "state", secrets.token_bytes, 1.0)
    with DiskCalls(tmp_path) as calls:
        folder.open()
    folder.close()
    assert calls.seen == [
        ("mkdir", "state"),
        ("fsync", "."),
        ("fsync", "state/current.new"),
        ("rename", "state/current"),
        ("fsync", "state"),
    ]


def test_another_state_is_put_in_place(tmp_path: Path) -> None:
    """It is durable before the pointer names it, and the pointer's content before it takes the old one's name."""
    folder = StateDirectory(tmp_path / "state", secrets.token_bytes, 1.0)
    old = folder.open()
    meta = meta_of(old)
    arrived = tmp_path / "arrived"
    shutil.copy(old.path, arrived)
    with DiskCalls(tmp_path) as calls:
        new = folder.replace(arrived, meta, lambda received: None)
    folder.close()
    assert calls.seen == [
        ("rename", f"state/{new.path.name}"),
        ("fsync", f"state/{new.path.name}"),
        ("fsync", "state/current.new"),
        ("rename", "state/current"),
        ("fsync", "state"),
    ]


def test_a_snapshot(tmp_path: Path) -> None:
    """A copy has its name only when it is whole on the disk."""
    folder = StateDirectory(tmp_path / "state", secrets.token_bytes, 1.0)
    file = folder.open()
    with DiskCalls(tmp_path) as calls:
        snapshot = SnapshotDirectory(tmp_path / "copies", secrets.token_bytes, 2).create(file, lambda _: Deferred())
    snapshot.close()
    folder.close()
    made, parent, unfinished, renamed, named = calls.seen
    assert (made, parent) == (("mkdir", "copies"), ("fsync", "."))
    assert unfinished.kind == "fsync"
    assert unfinished.path.endswith(".part")
    assert (renamed.kind, Path(renamed.path).suffix, named) == ("rename", ".sqlite3", ("fsync", "copies"))
