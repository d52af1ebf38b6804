"""The reserve on a raft node's disk: taken whole in the end, by one thread at a time, and no flood of errors."""

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from callfs.cluster.free_space import CHECK_SECONDS, REFILL_SECONDS, FreeSpaceMonitor
from callfs.runtime.disk_space import SpaceReserve
from callfs.telemetry.metrics import Metrics


class Observer(Metrics):
    """Hears of nothing."""

    def raft_disk_full(self, full: bool) -> None:
        """Whether there is room."""


def space(folder: Path, clock: Clock, in_thread: Callable[..., Deferred[Any]] = maybeDeferred) -> FreeSpaceMonitor:
    """The room in a folder, with a reserve."""
    reserve = SpaceReserve(folder / "reserve")
    return FreeSpaceMonitor(folder, reserve, clock=clock, in_thread=in_thread, observer=Observer())


def test_a_quota_that_has_no_room_for_all_of_it(tmp_path: Path) -> None:
    """What is missing of the reserve is taken later, also when the disk was never full."""
    clock = Clock()
    room = space(tmp_path, clock)
    with mock.patch.object(os, "posix_fallocate", side_effect=OSError(errno.EDQUOT, "quota")):
        room.begin()
    assert room.accepts(needs_space=True)
    clock.advance(REFILL_SECONDS)
    room.check()
    assert SpaceReserve(tmp_path / "reserve").held_bytes == 4 << 20


def test_a_snapshot_that_does_not_fit_leaves_the_reserve_alone(tmp_path):
    clock = Clock()
    room = space(tmp_path, clock)
    room.begin()
    room.set_snapshot_obstacle("no space")
    for _ in range(10):
        assert (room.obstacle, room.accepts(needs_space=False)) == ("no space", False)
        clock.advance(CHECK_SECONDS)
        room.check()
    assert SpaceReserve(tmp_path / "reserve").held_bytes == 4 << 20
    room.set_snapshot_obstacle(None)
    assert (room.obstacle, room.accepts(needs_space=True)) == ("", True)


def test_one_thread_at_a_time(tmp_path: Path) -> None:
    """A step is released only after the reserve has been taken, and not meanwhile."""
    begun: list[tuple[Callable[[], Any], Deferred[Any]]] = []

    def in_thread(function: Callable[[], Any]) -> Deferred[Any]:
        begun.append((function, Deferred()))
        return begun[-1][1]

    room = space(tmp_path, Clock(), in_thread)
    room.begin()
    room.set_obstacle("log", "the disk is full")
    assert len(begun) == 1
    for function, done in begun:
        done.callback(function())
    assert len(begun) == 2
    assert SpaceReserve(tmp_path / "reserve").held_bytes == (4 << 20) - (512 << 10)


def test_a_folder_that_is_gone(tmp_path: Path) -> None:
    """It is reported once, not at every look."""
    clock = Clock()
    folder = tmp_path / "raft"
    folder.mkdir()
    room = space(folder, clock)
    room.begin()
    room.set_obstacle("log", "the disk is full")
    shutil.rmtree(folder)
    with capturedLogs() as logged:
        room.set_obstacle("log", None)
        for _ in range(20):
            clock.advance(CHECK_SECONDS)
            room.check()
    assert [event["event"] for event in logged if "event" in event].count("raft_reserve_failed") == 1
