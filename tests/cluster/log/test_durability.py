"""The order of fsync and rename around the raft log: what a power failure finds, which no killed process shows."""

import secrets
from pathlib import Path

from callfs.cluster.log.file import LogFile
from callfs.cluster.log.lost_majority import Recovery
from callfs.raft.membership import Member, Membership
from callfs.raft.types import SnapshotMeta
from tests.support.disk_calls import DiskCalls


def test_a_new_log_keeps_its_name(tmp_path: Path) -> None:
    """The file, its folder, and those around it, are there after a power failure: votes are in it."""
    with DiskCalls(tmp_path) as calls:
        log = LogFile(tmp_path / "callfs" / "raft", "n1")
        log.open(secrets.token_bytes)
        log.close()
    assert {call.path for call in calls.of("mkdir")} == {"callfs", "callfs/raft"}
    assert calls.lost_names() == []
    assert calls.seen[-1] == ("fsync", "callfs/raft")


def test_a_folder_of_a_killed_process_is_made_durable(tmp_path: Path) -> None:
    """It may be in the memory of the operating system only."""
    (tmp_path / "raft").mkdir()
    with DiskCalls(tmp_path) as calls:
        log = LogFile(tmp_path / "raft", "n1")
        log.open(secrets.token_bytes)
        log.close()
    assert calls.seen == [("fsync", "."), ("fsync", "raft")]


def test_a_recovered_node_keeps_its_new_log(tmp_path: Path) -> None:
    """Where the log was lost, recovery makes another, whose commits are synchronised like any other's."""
    members = tuple(Member(name, f"disk-{name}", f"{name}:1", "", True) for name in ("n1", "n2"))
    state = SnapshotMeta(50, 4, Membership("c" * 32, members))
    with DiskCalls(tmp_path) as calls:
        Recovery(tmp_path / "raft", "n1", state, secrets.token_bytes).execute(raft_address="n1:1", api_endpoint="")
    assert ("fsync", "raft") in calls.seen
    assert calls.lost_names() == []
