"""Disk space reservations of several processes."""

import os
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from callfs.backends.localfs.disk import NO_RECLAIMER, FreeSpace
from callfs.backends.localfs.reservations import SLOT_BYTES, ReservationTable
from callfs.errors import InsufficientStorage
from callfs.runtime.shared_memory import shared_memory


def disk(free_bytes: int) -> SimpleNamespace:
    return SimpleNamespace(f_bavail=free_bytes, f_frsize=1)


@pytest.fixture
def spaces(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[FreeSpace]]:
    """The accounting of two processes that may use 100 bytes together."""
    monkeypatch.setattr(os, "statvfs", lambda _: disk(100))
    memory, spaces = (
        shared_memory("test", 2 * SLOT_BYTES),
        [FreeSpace("/", 0, NO_RECLAIMER), FreeSpace("/", 0, NO_RECLAIMER)],
    )
    for slot, space in enumerate(spaces):
        space.share(ReservationTable(memory, slot))
    yield spaces
    os.close(memory)


def test_written_during_the_measurement(spaces: list[FreeSpace], monkeypatch: pytest.MonkeyPatch) -> None:
    """Space that another process fills and releases just after the measurement is not handed out again."""
    spaces[0].reserve(60)
    monkeypatch.setattr(os, "statvfs", lambda _: spaces[0].release(60) or disk(100))
    with pytest.raises(InsufficientStorage):
        spaces[1].reserve(60)


def test_simultaneous(spaces: list[FreeSpace], monkeypatch: pytest.MonkeyPatch) -> None:
    """Of two processes that both see enough space, one backs off and keeps nothing reserved."""
    reserve = ReservationTable.reserve

    def overtaken(table: ReservationTable, count: int) -> None:
        monkeypatch.setattr(ReservationTable, "reserve", reserve)
        spaces[0].reserve(60)
        reserve(table, count)

    monkeypatch.setattr(ReservationTable, "reserve", overtaken)
    with pytest.raises(InsufficientStorage):
        spaces[1].reserve(60)
    spaces[1].reserve(40)


def test_totals_wrap_around() -> None:
    table = ReservationTable()
    for _ in range(5):
        table.reserve(1 << 62)
        assert table.held_since(table.mark()) == 1 << 62
        table.release(1 << 62)
