"""``callfs sync``, and the walks that it compares."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest

from callfs.cli.files.trees import Item, local_items, merge_trees
from callfs.client import Client
from tests.cli.files.conftest import Run
from tests.cli.files.test_commands import a_tree, contents
from tests.support.daemon import Daemon, callfs


@pytest.fixture
def tree(folder: Path) -> Path:
    """A local folder with this and that."""
    a_tree(folder / "tree")
    return folder / "tree"


def test_both_ways(run: Run, folder: Path, tree: Path, home: str) -> None:
    """Changes, new files and deleted ones arrive in both directions; the second run moves nothing."""
    run("sync", "tree", f":{home}/t")
    run("sync", f":{home}/t", "back")
    assert contents(folder / "back") == contents(tree)
    (tree / "a0").write_text("changed")
    (tree / "new").write_text("new")
    shutil.rmtree(tree / "a")
    assert "1 deleted" in run("sync", "--delete", "tree", f":{home}/t").stdout
    run("sync", "--delete", f":{home}/t", "back")
    assert contents(folder / "back") == contents(tree)
    assert run("sync", "--delete", "tree", f":{home}/t").stdout.startswith(
        "0 files copied (0 B), 0 deleted, 5 unchanged"
    )


def test_same_size_and_another_time(run: Run, tree: Path, home: str) -> None:
    """Where only the time is another one, the content decides, and afterwards the time is the same."""
    run("sync", "tree", f":{home}/t")
    os.utime(tree / "a0", (1, 1))
    (tree / "a-b").write_text("b-a")
    assert run("sync", "tree", f":{home}/t").stdout.startswith("1 file copied (3 B)")
    assert run("cat", f"{home}/t/a-b").stdout == "b-a"
    assert run("sync", "tree", f":{home}/t").stdout.startswith("0 files copied")
    assert '"mtime": "1970-01-01T00:00:01Z"' in run("ls", "--json", f"{home}/t/a0").stdout


def test_dry_run(run: Run, tree: Path, home: str) -> None:
    """It says what would be done, and does nothing."""
    run("sync", "tree", f":{home}/t")
    (tree / "a0").write_text("changed")
    shutil.rmtree(tree / "a")
    said = run("sync", "--dry-run", "--delete", "tree", f":{home}/t").stdout.splitlines()
    assert said[:2] == ["copy    a0", "delete  a/"]
    assert run("cat", f"{home}/t/a0", f"{home}/t/a/x").stdout == "a0a/x"


def test_nothing_is_deleted_after_an_error(run: Run, tree: Path, home: str) -> None:
    """What couldn't be read isn't taken for deleted."""
    run("sync", "tree", f":{home}/t")
    (tree / "a0").unlink()
    (tree / "a-b").unlink()
    (tree / "a-b").symlink_to("nowhere")
    assert "nothing was deleted" in run("sync", "--delete", "tree", f":{home}/t", status=1).stderr
    assert run("cat", f"{home}/t/a0").stdout == "a0"
    shutil.rmtree(tree / "a")
    (tree / "a").write_text("file")
    run("sync", "--delete", "tree", f":{home}/t", status=1)
    assert run("cat", f"{home}/t/a/x").stdout == "a/x"


def test_empty_source(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A source without anything, such as a disk that isn't mounted, deletes nothing; nor does one that is gone."""
    run("sync", "tree", f":{home}/t")
    (folder / "nothing").mkdir()
    assert "source is empty" in run("sync", "--delete", "nothing", f":{home}/t", status=2).stderr
    run("sync", "--delete", "missing", f":{home}/t", status=3)
    assert run("cat", f"{home}/t/a0").stdout == "a0"


def test_what_is_left_out_is_not_deleted(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A folder that was moved away, with a link in its place, stays on the server."""
    run("sync", "tree", f":{home}/t")
    (tree / "a").rename(folder / "elsewhere")
    (tree / "a").symlink_to(folder / "elsewhere")
    ran = run("sync", "--delete", "tree", f":{home}/t")
    assert " 0 deleted" in ran.stdout
    assert ran.stderr.startswith("callfs sync: skipped a: symlinks to directories")
    assert run("cat", f"{home}/t/a/x").stdout == "a/x"


def test_names_that_are_not_utf8(run: Run, tree: Path, home: str) -> None:
    """They are told, as programs can read it, and all others are copied."""
    (tree / os.fsdecode(b"\xff")).write_text("odd")
    ran = run("sync", "--json", "tree", f":{home}/t", status=1)
    assert json.loads(ran.stdout.splitlines()[-1])["path"] == "\udcff"
    assert "Traceback" not in ran.stderr
    assert run("cat", f"{home}/t/a0").stdout == "a0"


def test_link_to_a_file(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A link is put under its own name, and not over a file with that of what it leads to."""
    run("put", "tree/a0", f"{home}/")
    (folder / "link").symlink_to("other/a0")
    (folder / "other").mkdir()
    (folder / "other" / "a0").write_text("other")
    run("put", "link", f"{home}/")
    assert run("cat", f"{home}/a0", f"{home}/link").stdout == "a0other"


def test_closed_directory(run: Run, folder: Path, tree: Path, home: str, daemon: Daemon) -> None:
    """A directory that others have closed looks empty in a listing; what there is of it here isn't deleted."""
    run("sync", "tree", f":{home}/t")
    with Client(daemon.origin, daemon.keys["alice"], tls=daemon.trust()) as alice:
        alice.change(f"{home}/t/a", mode=0o700)
    bob = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["bob"]}
    ran = callfs("sync", "--delete", f":{home}/t", "tree", environment=bob, folder=folder)
    assert (ran.returncode, "nothing was deleted" in ran.stderr) == (1, True), ran.stderr
    assert (tree / "a" / "x").read_text() == "a/x"


@pytest.mark.parametrize("upwards", [True, False])
def test_kinds_that_changed(run: Run, folder: Path, tree: Path, home: str, upwards: bool) -> None:
    """A file in the place of a folder, and the other way round, is replaced with --delete alone."""
    source, target = ("tree", f":{home}/t") if upwards else (f":{home}/t", "tree")
    run("sync", "tree", f":{home}/t")
    run("get", f"{home}/t", "other")
    shutil.rmtree(folder / "other" / "a")
    (folder / "other" / "a").write_text("file")
    (folder / "other" / "a0").unlink()
    (folder / "other" / "a0" / "in").mkdir(parents=True)
    if upwards:
        shutil.rmtree(tree)
        (folder / "other").rename(tree)
    else:
        run("sync", "--delete", "other", f":{home}/t")
    assert "use --delete to replace it" in run("sync", source, target, status=5).stderr
    run("sync", "--delete", source, target)
    run("get", f"{home}/t", "now")
    assert contents(folder / "now") == contents(tree)
    assert (tree / "a").read_text() == "file"


def test_order_of_local_walks(tree: Path) -> None:
    """Paths come in the order of their bytes, as a server lists them."""
    paths = [item.path for item in local_items(str(tree), pytest.fail)]
    assert paths == sorted(paths, key=os.fsencode)
    assert set(paths) == set(contents(tree))


def test_side_by_side() -> None:
    """Two ordered walks give each path once."""
    a, b, c, d = (Item(name, False) for name in "abcd")
    assert list(merge_trees(iter([a, c, d]), iter([b, c]))) == [(a, None), (None, b), (c, c), (d, None)]
