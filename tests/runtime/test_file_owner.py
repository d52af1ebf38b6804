"""Root among the files of another user."""

import os
from pathlib import Path

import pytest

from callfs.runtime.file_owner import foreign_owner_warning, preserve_ownership

pytestmark = pytest.mark.root

ROOT, OTHER_USER = 0, 54321


def test_files_of_another_user(tmp_path: Path) -> None:
    """Root is warned, with the folder and the command that mends it; its owner isn't."""
    folder = tmp_path / "data"
    folder.mkdir()
    if os.geteuid() == ROOT:
        os.chown(folder, OTHER_USER, OTHER_USER)
    paths = [tmp_path / "missing", folder]
    warning = foreign_owner_warning(paths, ROOT)
    assert warning is not None
    assert f": {folder}'" in warning
    assert "chown -R" in warning
    assert foreign_owner_warning(paths, folder.stat().st_uid) is None


def test_files_of_its_own(tmp_path: Path) -> None:
    """A process among its own files has nothing to say."""
    assert foreign_owner_warning([tmp_path]) is None


def test_what_root_makes(tmp_path: Path) -> None:
    """It belongs to the user whose folder it is in, and what was beside it stays as it was."""
    home = tmp_path / "home"
    home.mkdir()
    if os.geteuid() == ROOT:
        os.chown(home, OTHER_USER, OTHER_USER)
    (home / "other").touch()
    with preserve_ownership([home / "db", home / "root"]):
        (home / "root" / "blobs").mkdir(parents=True)
        for name in ("db", "db-wal", "root/blobs/b"):
            (home / name).touch()
        (home / "root" / "link").symlink_to(home / "other")
    owners = {path.relative_to(home).as_posix(): path.lstat().st_uid for path in home.rglob("*")}
    assert owners.pop("other") == os.geteuid()
    assert len(owners) == 6
    assert set(owners.values()) == {home.stat().st_uid}


def test_where_links_lead(tmp_path: Path) -> None:
    """The folder can be a link to another disk; folders above it that are made, too, belong to the user as well."""
    home, disk = tmp_path / "home", tmp_path / "disk"
    for folder in (home, disk):
        folder.mkdir()
        if os.geteuid() == ROOT:
            os.chown(folder, OTHER_USER, OTHER_USER)
    (home / "root").symlink_to(disk)
    with preserve_ownership([home / "root", home / "new" / "db"]):
        (home / "root" / "blob").touch()
        (home / "new").mkdir()
        (home / "new" / "db").touch()
    made = (disk / "blob", home / "new", home / "new" / "db")
    assert {path.stat().st_uid for path in made} == {home.stat().st_uid}


def test_nothing_is_made(tmp_path: Path) -> None:
    """A command that is refused ends as it would for any user."""
    if os.geteuid() == ROOT:
        os.chown(tmp_path, OTHER_USER, OTHER_USER)
    with preserve_ownership([tmp_path / "missing" / "db"]):
        pass
    assert list(tmp_path.iterdir()) == []


def users_folder(path: Path) -> Path:
    """Make a folder that belongs to another user, if this one is root."""
    path.mkdir(parents=True)
    if os.geteuid() == ROOT:
        os.chown(path, OTHER_USER, OTHER_USER)
    return path


def test_what_was_beside_it(tmp_path: Path) -> None:
    """A file of root's stays root's although its name begins like that of the data."""
    home = users_folder(tmp_path / "home")
    (home / "callfs.yaml").touch()
    with preserve_ownership([home / "callfs"]):
        pass
    assert (home / "callfs.yaml").stat().st_uid == os.geteuid()


def test_file_in_a_folder_of_all(tmp_path: Path) -> None:
    """Owning one file in a folder gives no claim to what root makes beside it."""
    (tmp_path / "r").touch()
    if os.geteuid() == ROOT:
        os.chown(tmp_path / "r", OTHER_USER, OTHER_USER)
    with preserve_ownership([tmp_path / "r"]):
        (tmp_path / "report").touch()
    assert (tmp_path / "report").stat().st_uid == os.geteuid()


def test_way_is_changed_meanwhile(tmp_path: Path) -> None:
    """The folder that was found at the beginning is handed over, wherever its path leads at the end."""
    data, other = users_folder(tmp_path / "way" / "data"), tmp_path / "other" / "data"
    other.mkdir(parents=True)
    (other / "secret").touch()
    with preserve_ownership([data]):
        (data / "blob").touch()
        moved = data.parent.rename(tmp_path / "moved") / "data"
        data.parent.symlink_to(other.parent)
    assert {path.stat().st_uid for path in (other, other / "secret")} == {os.geteuid()}
    assert (moved / "blob").stat().st_uid == moved.stat().st_uid
