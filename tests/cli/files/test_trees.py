"""The walk of local and remote trees."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from callfs.cli.files import remote_tree
from callfs.cli.files.copiers import Downloader
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.trees import Item, Kind, walk
from callfs.client import Client
from tests import tiers
from tests.cli.files.conftest import Run, create

PATHS = ("a/b/1", "a/b/2", "a/c/", "a-b/1", "a0", "b/1", "b/2", "b/3", "b/4/1", "c/")


def test_depth_is_unlimited() -> None:
    """The walk is not bound by the recursion limit."""
    depth = 2 * sys.getrecursionlimit()

    def children(item: Item) -> list[Item]:
        return [Item(f"{item.path}d", Kind.DIRECTORY)] if len(item.path) < depth else []

    assert len(list(walk(Item("", Kind.DIRECTORY), children, pytest.fail))) == depth + 1


def test_both_sides_agree(
    run: Run, files: Client, folder: Path, home: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each entry appears once, in bytewise path order, whatever the page size and the depth limit of listings."""
    local = LocalTree(str(create(folder / "t", *PATHS)))
    run("sync", "t", f":{home}")
    expected = sorted(["", *(str(path.relative_to(folder / "t")) for path in (folder / "t").rglob("*"))])
    assert [item.path for item in local.walk(local.stat(""), pytest.fail)] == expected
    for size in range(1, len(expected) + 1):
        monkeypatch.setattr(remote_tree, "PAGE_ENTRIES", size)
        monkeypatch.setattr(remote_tree, "MAX_DEPTH", size % 3)
        monkeypatch.setattr(remote_tree, "_ENTRIES_PER_LEVEL", size % 2 * 2)
        remote = RemoteTree(files, home)
        assert [item.path for item in remote.walk(remote.stat(""), pytest.fail)] == expected


def test_directory_replaced_by_a_symlink(tmp_path: Path, files: Client, home: str) -> None:
    """A symlink that replaces a directory after the listing is neither read nor written through."""
    tree = LocalTree(str(create(tmp_path / "t", "a/", "b")))
    errors: list[str] = []
    items = tree.walk(tree.stat(""), lambda _, path: errors.append(path))
    assert [next(items).path, next(items).path] == ["", "a"]
    (tmp_path / "t" / "a").rmdir()
    (tmp_path / "t" / "a").symlink_to(create(tmp_path / "outside", "secret"))
    assert [item.path for item in items] == ["b"]
    assert errors == [f"{tmp_path}/t/a"]
    files.write(f"{home}/f", b"f")
    with pytest.raises(NotADirectoryError):
        Downloader(RemoteTree(files, home), tree).copy(
            Item("f", Kind.FILE), "a/f", print, intent="keep", is_new=True
        )
    assert os.listdir(tmp_path / "outside") == ["secret"]


@pytest.mark.parametrize("level", [1, 15, 30])
def test_a_symlink_in_a_deep_path_is_not_followed(tmp_path: Path, level: int) -> None:
    deep = "d/" * 30
    tree = LocalTree(str(create(tmp_path / "t", f"{deep}file")))
    assert tree.stat(f"{deep}file").kind is Kind.FILE
    replaced = tmp_path / "t" / ("d/" * level)
    replaced.symlink_to(replaced.rename(tmp_path / "outside"))
    with pytest.raises(NotADirectoryError):
        tree.stat(f"{deep}file")


def test_a_deep_tree_is_not_listed_level_by_level(
    files: Client, home: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for depth in range(1, 31):
        files.write(f"{home}{'/d' * depth}/f", b"")
    listed, list_directory = [], files.list
    monkeypatch.setattr(remote_tree, "PAGE_ENTRIES", 10)
    monkeypatch.setattr(files, "list", lambda path, **more: listed.append(path) or list_directory(path, **more))
    tree = RemoteTree(files, home)
    assert len(list(tree.walk(tree.stat(""), pytest.fail))) == 61
    assert listed == [home]


def test_deep_tree(run: Run, files: Client, folder: Path, home: str) -> None:
    """A deep file is listed and downloaded. In the full tier it is below the server's depth limit for listings."""
    depth = tiers.sized(30, 1010)
    deep = "/".join("d" * depth)
    files.write(f"{home}/{deep}/f", b"f")
    try:
        assert run("tree", home).stdout.endswith(f"{depth} directories, 1 file, 1 B\n")
        run("sync", f":{home}", "back")
        assert (folder / "back" / deep / "f").read_text() == "f"
    finally:
        # Python's rmtree, which pytest cleans up with, is recursive.
        subprocess.run(["rm", "-rf", folder / "back"], check=True)
        files.remove(home, recursive=True)


def test_paths_that_are_too_long(run: Run, files: Client, folder: Path, home: str) -> None:
    """Each command reports the entries past the path limit of either side, and handles the others."""
    half = "/".join(["n" * 250] * 9)
    files.write(f"{home}/other/{half}/f", b"f")
    files.write(f"{home}/t/z", b"z")
    files.move(f"{home}/other", f"{home}/t/{half}")
    for arguments in (
        ("ls", "-r", home),
        ("tree", home),
        ("chmod", "-R", "a+r", home),
        ("cp", "-r", f"{home}/t", f"{home}/copy"),
        ("get", f"{home}/t", "back"),
    ):
        assert "longer than" in run(*arguments, status=1).stderr
    assert files.read(f"{home}/copy/z") == (folder / "back" / "z").read_bytes() == b"z"
    run("rm", "-r", f"{home}/t", f"{home}/copy")
    create(folder / "local", f"{half}/", "z")
    subprocess.run(["mkdir", "-p", half], cwd=folder / "local" / half, check=True)
    assert "longer than" in run("put", "local", home, status=1).stderr
    assert files.read(f"{home}/local/z") == b"z"
    files.remove(home, recursive=True)
