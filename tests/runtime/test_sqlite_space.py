"""What keeps SQLite from writing, told from a broken disk."""

import sqlite3
from pathlib import Path

import pytest

from callfs.runtime.sqlite_space import checkpoint_if_possible, diagnose_directory, diagnose_sqlite_error
from tests.support.full_quota import full_quota
from tests.support.mounts import SmallDisk


@pytest.mark.root
def test_what_is_in_the_way_is_named(tmp_path: Path) -> None:
    """A full disk with what is free, or a read-only file system; nothing where there is room."""
    disk = SmallDisk(tmp_path, 4 << 20)
    try:
        assert diagnose_directory(disk.inside) is None
        disk.fill()
        assert diagnose_directory(disk.inside) == f"the disk of {disk.inside} is full (0 B free)"
        disk.free()
        disk.make_read_only()
        assert diagnose_directory(disk.inside) == f"the file system of {disk.inside} is read-only"
    finally:
        disk.close()


def test_a_quota_is_told_from_a_broken_disk(tmp_path: Path) -> None:
    """SQLite has one error for both, and a checkpoint that there is no room for does no harm."""
    connection = sqlite3.connect(tmp_path / "some.sqlite3", isolation_level=None)
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("CREATE TABLE some (value)")
    with full_quota(tmp_path):
        with pytest.raises(sqlite3.OperationalError, match="disk I/O error") as caught:
            connection.execute("INSERT INTO some VALUES (1)")
        assert "a quota is used up" in (diagnose_sqlite_error(caught.value, tmp_path) or "")
        assert checkpoint_if_possible(connection, tmp_path) == 0
    assert diagnose_sqlite_error(caught.value, tmp_path) is None
    connection.execute("INSERT INTO some VALUES (2)")
    assert connection.execute("SELECT value FROM some").fetchall() == [(2,)]
    connection.close()
