"""Disks that are full, read-only or broken, and the reserve that is kept for then, on real small file systems."""

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from twisted.internet.task import Clock

from callfs.runtime import disk_space
from callfs.runtime.disk_space import (
    DiskState,
    FreeSpaceGauge,
    SpaceReserve,
    describe_free_space,
    disk_state,
    free_bytes,
    is_disk_full_error,
)
from tests.support.disk_calls import DiskCalls
from tests.support.mounts import SmallDisk

MIB = 1 << 20


@pytest.fixture
def disk(tmp_path: Path, needs_root: None) -> Iterator[SmallDisk]:
    """A disk of 8 MiB."""
    small = SmallDisk(tmp_path, 8 * MIB)
    yield small
    small.close()


def test_a_full_disk_is_told_from_a_read_only_one(disk: SmallDisk) -> None:
    """The state of a disk is what it does with a small file, and nothing stays behind."""
    assert disk_state(disk.inside) is DiskState.WRITABLE
    disk.fill()
    assert disk_state(disk.inside) is DiskState.FULL
    assert describe_free_space(disk.inside) == "0 B free"
    disk.free()
    disk.make_read_only()
    assert disk_state(disk.inside) is DiskState.READ_ONLY
    assert list(disk.inside.iterdir()) == []


def test_a_missing_folder_is_a_broken_disk(tmp_path: Path) -> None:
    """Whatever isn't about room or a read-only file system is a fault."""
    assert disk_state(tmp_path / "missing") is DiskState.BROKEN


def test_quotas_count_as_a_full_disk(tmp_path: Path) -> None:
    """A full quota is an error of its own, and there is room beside it."""
    assert is_disk_full_error(OSError(errno.EDQUOT, "quota"))
    assert not is_disk_full_error(OSError(errno.EIO, "I/O"))
    assert describe_free_space(tmp_path).endswith("free on the disk, so a quota is used up")


def test_room_is_gauged_once_a_second(disk: SmallDisk) -> None:
    """What is told is a second old at most; a disk that is gone has no room."""
    clock = Clock()
    gauge = FreeSpaceGauge(disk.inside, MIB, clock.seconds)
    assert gauge.has_space()
    disk.fill(leave_bytes=MIB)
    clock.advance(0.9)
    assert gauge.has_space()
    clock.advance(0.1)
    assert not gauge.has_space()
    assert not FreeSpaceGauge(disk.inside / "missing", 0, clock.seconds).has_space()


def test_the_reserve_is_given_back_in_steps(disk: SmallDisk) -> None:
    """On a full disk each step makes room for a step's bytes, until nothing is left; then it is taken again."""
    reserve = SpaceReserve(disk.inside / "reserve", size_bytes=2 * MIB, step_bytes=MIB)
    assert reserve.refill()
    assert reserve.held_bytes == 2 * MIB
    disk.fill()
    assert reserve.release()
    assert free_bytes(disk.inside) == MIB
    assert not reserve.refill()
    assert reserve.release()
    assert not reserve.release()
    assert free_bytes(disk.inside) == 2 * MIB
    disk.free()
    assert reserve.refill()
    assert reserve.held_bytes == 2 * MIB


def test_the_reserve_leaves_room(disk: SmallDisk) -> None:
    """Taking a reserve never fills the disk, unless that is asked for."""
    reserve = SpaceReserve(disk.inside / "reserve", size_bytes=2 * MIB, step_bytes=MIB)
    disk.fill(leave_bytes=MIB)
    assert not reserve.refill()
    assert reserve.held_bytes == 0
    assert not reserve.refill(leave_bytes=0)
    assert reserve.held_bytes == MIB


def test_full_disk_that_fails_only_at_fsync(tmp_path):
    """NFS reports a full disk only when the data is flushed."""
    with mock.patch.object(os, "fsync", side_effect=OSError(errno.ENOSPC, "full")):
        assert disk_state(tmp_path) is DiskState.FULL


def test_written_reserve_is_synced(tmp_path):
    """If preallocation reserves nothing, as on ZFS, the space is taken only when the data reaches the disk."""
    with (
        (tmp_path / "f").open("wb") as file,
        mock.patch.object(os, "posix_fallocate"),
        DiskCalls(tmp_path) as calls,
    ):
        assert disk_space._allocate(file.fileno(), 0, 4096)
    assert calls.seen == [("fsync", "f")]
