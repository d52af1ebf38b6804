"""Scans of only the entries that inotify names, and transfers that overtake each other."""

import math
import os
import shutil
from contextlib import closing
from random import Random

import pytest

from callfs.cli.files.excludes import Excludes
from callfs.cli.two_way.disk import Disk
from callfs.cli.two_way.inotify import Inotify
from callfs.cli.two_way.scan import Scanner
from callfs.cli.two_way.state import Table
from tests.cli.two_way.laptops import converge
from tests.support.waiting import eventually

SLOW_LARGE_TRANSFERS = """
import os
from callfs.cli.two_way.actions import Actions
from callfs.client import calls
perform = Actions.perform
def slowly(actions, operation, premises):
    while operation.size > 2**20 and not os.path.exists(actions._disk.root + '/../go'):
        calls.sleep(0.05)
    return perform(actions, operation, premises)
Actions.perform = slowly
"""
FEW_WATCHES = """
import ctypes, errno
from callfs.cli.two_way.inotify import Inotify
watch = Inotify.watch
def limited(inotify, directory):
    if directory:
        inotify._library.inotify_add_watch = lambda *_: ctypes.set_errno(errno.ENOSPC) * 0 - 1
    watch(inotify, directory)
Inotify.watch = limited
"""


def change(random, root, outside):
    paths = [each for each in sorted(root.rglob("*")) if not each.is_symlink()]
    target = random.choice([root, *(each for each in paths if each.is_dir())]) / random.choice("abcx")
    source, kind = random.choice(paths or [root / "none"]), random.randrange(8)
    try:
        if kind < 2:
            target.write_text(str(random.random()))
        elif kind < 4:
            target.mkdir()
        elif kind == 4:
            source.rename(target)
        elif kind == 5:
            (shutil.rmtree if source.is_dir() else os.unlink)(source)
        elif kind == 6:
            outside.rename(target) if outside.exists() else source.rename(outside)
        else:
            target.symlink_to("/nothing/here")
    except OSError:
        pass


@pytest.mark.parametrize("seed", range(5))
def test_a_partial_scan_finds_what_a_full_one_does(tmp_path, seed):
    (root := tmp_path / "root").mkdir()
    random, entries, excludes = Random(seed), Table(()), Excludes(["x"])
    with closing(Inotify(str(root), lambda *_: False, lambda: None)) as events:
        scanner = Scanner(Disk(str(root)), entries, excludes, events)
        scanner.scan()
        for _ in range(60):
            for _ in range(random.randint(1, 4)):
                change(random, root, tmp_path / "outside")
            partial, full = scanner.scan(), Scanner(Disk(str(root)), expected := Table(()), excludes).scan()
            assert not partial.is_full
            assert {path: each[:2] for path, each in entries.items()} == {
                path: each[:2] for path, each in expected.items()
            }
            assert (partial.excluded, partial.errors.keys()) == (full.excluded, full.errors.keys())


@pytest.mark.slow
def test_a_full_scan_finds_what_inotify_misses(laptop, remote):
    laptop.create("file")
    os.link(laptop / "file", laptop.home / "link")
    laptop.watch(setup="watch._MIN_PASS_INTERVAL = 0.5; watch._IDLE_PER_CHECK = 1")
    laptop.wait_for("downloaded")
    (laptop.home / "link").write_text("edited elsewhere")
    converge({"file": "edited elsewhere"}, laptop)


@pytest.mark.slow
def test_scans_go_on_when_the_watches_run_out(laptop):
    laptop.create("d/")
    laptop.watch(setup=FEW_WATCHES)
    laptop.wait_for("fs.inotify.max_user_watches")
    laptop.create("d/file")
    converge({"d": None, "d/file": "d/file"}, laptop)


@pytest.mark.slow
def test_small_files_overtake_large_ones(laptop, remote):
    remote.create("videos/renamed", "videos/kept", "note")
    process = laptop.watch_and_notify("--jobs", "1", setup=SLOW_LARGE_TRANSFERS)
    (laptop / "videos/renamed").unlink()
    (laptop / "videos/up").write_text("u" * 5 * 2**20)
    remote.write("videos/down", "d" * 5 * 2**20)
    eventually(lambda: laptop.status()["transfers"] == 2, what="both transfers")
    for text in "1234":
        (laptop / "note").write_text(text)
        eventually(lambda text=text: remote.read("note") == text, what="the note")
    remote.write("photo", "p" * 300_000)
    eventually((laptop / "photo").exists, what="the photo")
    assert remote.names() == {"note", "photo", "videos", "videos/kept", "videos/renamed", "videos/down"}
    assert not laptop.status()["ok"]
    (laptop / "videos").rename(laptop / "films")
    (laptop.home / "go").touch()
    eventually(lambda: "films/up" in remote.names(), within_seconds=60, what="the upload")
    laptop.wait_until_well()
    assert remote.names() == {"note", "photo", "films", "films/kept", "films/up", "films/down"}
    assert (laptop.tree() == remote.tree(), process.poll()) == (True, None)


@pytest.mark.slow
def test_an_upload_follows_a_directory_that_is_renamed_elsewhere(laptop, remote):
    remote.create("old/file")
    laptop.watch_and_notify(setup=SLOW_LARGE_TRANSFERS)
    (laptop / "old/large").write_text("l" * 2**21)
    eventually(lambda: laptop.status()["transfers"], what="the transfer")
    remote.client.move(remote / "old", remote / "new")
    eventually((laptop / "new/large").exists, what="the move")
    (laptop.home / "go").touch()
    laptop.wait_until_well()
    assert remote.names() == {"new", "new/file", "new/large"}


@pytest.mark.slow
def test_a_refused_large_file_does_not_hold_up_the_deletion_that_makes_room(admin, laptop, remote):
    admin.set_policy(remote.root, quota={"bytes": 500_000})
    remote.write("old", "o" * 300_000)
    laptop.watch_and_notify()
    (laptop / "new").write_text("n" * 300_000)
    laptop.wait_for("quota")
    (laptop / "old").unlink()
    eventually(lambda: remote.names() == {"new"}, what="the upload")


def test_a_large_file_that_keeps_changing_is_not_read_each_time(tmp_path, monkeypatch):
    monkeypatch.setattr("callfs.cli.two_way.scan._REST_PER_READ", 10**6)
    with closing(Inotify(str(tmp_path), lambda *_: False, lambda: None)) as events:
        scanner = Scanner(Disk(str(tmp_path)), entries := Table(()), Excludes(), events)
        (tmp_path / "video").touch()
        for size, errors in ((2**24, set()), (2**24 + 1, {"video"})):
            os.truncate(tmp_path / "video", size)
            assert scanner.scan().errors.keys() == errors
        monkeypatch.setattr("callfs.cli.two_way.scan._QUIET_SECONDS", 0)
        assert scanner.retry_at < math.inf
        assert (scanner.scan().errors, entries["video"].size) == ({}, 2**24 + 1)
