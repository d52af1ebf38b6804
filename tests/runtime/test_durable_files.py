"""Folders, and small files that are replaced whole."""

import os
from pathlib import Path

import pytest

from callfs.runtime.durable_files import make_directory, replace_durably, sync_directory
from callfs.runtime.mounts import file_system_type


def test_make_folder(tmp_path: Path) -> None:
    """A new folder is its owner's alone whatever the umask; one that exists stays as it is."""
    before = os.umask(0o777)
    try:
        assert make_directory(str(tmp_path / "new"))
    finally:
        os.umask(before)
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o700
    (tmp_path / "new").chmod(0o750)
    assert not make_directory(str(tmp_path / "new"))
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o750


def test_replace_durably(tmp_path: Path) -> None:
    """A file is replaced whole, readable by its owner alone; a crash's leftover is no obstacle."""
    path = tmp_path / "identity.json"
    (tmp_path / "identity.json.new").write_text("half")
    for data in (b"first", b"second"):
        replace_durably(path, data)
        assert path.read_bytes() == data
        assert path.stat().st_mode & 0o777 == 0o600
    assert [entry.name for entry in tmp_path.iterdir()] == ["identity.json"]


def test_a_file_system_without_fsync_of_folders() -> None:
    """What can't make names durable is named: the operator has to choose another file system."""
    with pytest.raises(OSError, match=r"the file system \(proc\) does not support fsync on directories.*'/proc'"):
        sync_directory("/proc")


def test_file_system_type(tmp_path: Path) -> None:
    """The innermost mount counts."""
    assert file_system_type("/proc/self") == "proc"
    assert file_system_type(str(tmp_path)) not in ("proc", "unknown")
