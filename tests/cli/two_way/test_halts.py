"""Each halt changes nothing, and has one message whose commands resolve it."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from callfs.cli.two_way.disk import Disk
from tests.cli.files.conftest import exfat
from tests.cli.files.test_second_site import SHORT_FEED
from tests.cli.two_way.laptops import numbered
from tests.support.daemon import callfs
from tests.support.waiting import eventually

__all__ = ["exfat"]


@pytest.fixture
def synced(laptop):
    laptop.create("a", "d/b")
    return laptop.agree()


@pytest.mark.parametrize("has_mount_point", [False, True])
def test_an_unmounted_directory(laptop, remote, synced, has_mount_point):
    disk = laptop.root.rename(laptop.home / "disk")
    if has_mount_point:
        laptop.root.mkdir()
    message = laptop.refusal()
    assert "may not be mounted" in message
    assert (laptop.root.exists(), list(laptop.root.glob("*")), remote.tree()) == (has_mount_point, [], synced)
    disk.rename(laptop.root)
    laptop.follow(message, "")
    assert laptop.agree() == synced


def test_a_directory_that_is_lost_starts_anew(laptop, synced):
    shutil.rmtree(laptop.root)
    laptop.follow(laptop.refusal(), "merge")
    assert laptop.agree() == synced


@pytest.mark.parametrize("choice", ["merge", "server"])
def test_an_incomplete_copy(laptop, remote, synced, choice):
    laptop.root = shutil.copytree(laptop.root, laptop.home / "copy", ignore=lambda *_: ["b"])
    laptop.create("new")
    message = laptop.refusal()
    assert "is a copy" in message
    assert remote.tree() == synced
    laptop.follow(message, choice)
    assert laptop.agree() == synced | ({"new": "new"} if choice == "merge" else {})
    assert laptop.trash() == ([] if choice == "merge" else ["new"])


def test_a_restored_state_that_has_got_the_same_inode(laptop, remote, synced):
    database = laptop / ".callfs-sync/state.db"
    with closing(sqlite3.connect(database)) as connection, connection:
        query = "UPDATE settings SET value = 'another' WHERE key = 'birth'"
        assert connection.execute(query).rowcount == 1
    (laptop / "a").unlink()
    laptop.follow(laptop.refusal(), "merge")
    assert laptop.agree() == synced


def test_a_renamed_directory_goes_on(laptop, synced):
    laptop.root = laptop.root.rename(laptop.home / "renamed")
    (laptop / "a").unlink()
    assert laptop.agree().keys() == {"d", "d/b"}


def test_a_revoked_share(admin, team, new_laptop):
    laptop = new_laptop(team.ann)
    laptop.create("a")
    laptop.agree()
    admin.set_grants(team.ann.root, {team.ann.subject: None})
    team.ben.create("b")
    message = laptop.refusal()
    assert "no longer shared with you" in message
    assert laptop.tree() == {"a": "a"}
    admin.set_grants(team.ann.root, {team.ann.subject: "write"})
    laptop.follow(message, "")
    assert laptop.tree() == {"a": "a", "b": "b"}


def test_a_moved_root(laptop, remote, synced):
    old, new = remote.root, f"{remote.root} moved"
    remote.client.move(old, new)
    message = laptop.refusal()
    assert "was moved or deleted" in message
    assert (laptop.tree(), remote.client.exists(old)) == (synced, False)
    laptop.follow(message, "--forget")
    remote.root = new
    assert laptop.agree() == synced


def test_a_root_that_was_replaced_by_an_empty_one(laptop, remote):
    laptop.create(*numbered(12))
    synced = laptop.agree()
    remote.client.move(remote.root, f"{remote.root} moved")
    remote.client.mkdir(remote.root)
    laptop.follow(laptop.refusal(), "merge")
    assert laptop.agree() == synced


def test_another_root(laptop, remote, synced):
    old, remote.root = remote.root, f"{remote.root} 2"
    message = laptop.refusal()
    assert f"is synced with {old}" in message
    assert not remote.client.exists(remote.root)
    laptop.follow(message, "--forget")
    assert laptop.agree() == synced


def test_forgetting_keeps_the_files_and_the_trash(laptop, remote, synced):
    remote.client.remove(remote / "a")
    laptop.agree()
    assert "is no longer synced" in laptop.refusal("--forget", status=0)
    assert (laptop.tree().keys(), laptop.trash()) == ({"d", "d/b"}, ["a"])
    assert "no two-way sync" in laptop.refusal("--forget", status=3)
    (laptop / "d/b").unlink()
    assert laptop.agree().keys() == {"d", "d/b"}


@pytest.mark.parametrize("options", [(), ("--watch",)])
def test_a_damaged_state(laptop, remote, synced, options):
    with (laptop / ".callfs-sync/state.db").open("r+b") as file:
        file.write(b"garbage" * 10)
    (laptop / "a").unlink()
    message = laptop.refusal(*options)
    assert "is damaged" in message
    laptop.follow(message, "--forget")
    assert laptop.agree() == synced


@pytest.mark.parametrize("options", [(), ("--watch",)])
def test_the_state_of_a_newer_version(laptop, synced, options):
    with closing(sqlite3.connect(laptop / ".callfs-sync/state.db")) as database:
        database.execute("PRAGMA user_version = 1000")
    assert "does not know; upgrade it" in laptop.refusal(*options)


@pytest.mark.parametrize("choice", ["apply", "server"])
@pytest.mark.parametrize("is_deletion", [False, True])
def test_a_local_mass_change(laptop, remote, choice, is_deletion):
    laptop.create(*numbered(12), "kept")
    before = laptop.agree()
    for name in numbered(12):
        (laptop / name).unlink()
        if not is_deletion:
            (laptop / name).write_text("garbage")
    after = laptop.tree()
    message = laptop.refusal()
    assert "12 of 13 files would be deleted or overwritten on the server" in message
    assert laptop.follow(message, "--dry-run", status=5).stdout.count("file-") == 12
    assert remote.tree() == before
    laptop.follow(message, choice)
    assert laptop.agree() == (after if choice == "apply" else before)


@pytest.mark.parametrize("choice", ["apply", "merge"])
def test_a_mass_deletion_on_the_server(laptop, remote, choice):
    laptop.create(*numbered(12, "d/"))
    before = laptop.agree()
    remote.client.remove(remote / "d", recursive=True)
    message = laptop.refusal()
    assert "12 of 12 files would be deleted or overwritten in this directory" in message
    assert laptop.tree() == before
    laptop.follow(message, choice)
    assert (laptop.agree(), len(laptop.trash())) == (({}, 12) if choice == "apply" else (before, 0))


def test_a_mass_change_is_counted_across_a_day(laptop, remote, clock):
    laptop.create(*(names := numbered(15)))
    laptop.agree()
    for batch, status in ((names[:5], 0), (names[5:10], 0), (names[10:], 5)):
        for name in batch:
            (laptop / name).write_text("garbage")
        laptop.sync(status=status)
    assert list(remote.tree().values()).count("garbage") == 10
    clock.ahead = 25 * 3600
    laptop.agree()


def test_the_advice_keeps_the_exclusions(laptop, remote):
    laptop.create(*numbered(12), "it's secret")
    laptop.sync("--exclude", "it's *")
    for name in numbered(12):
        (laptop / name).unlink()
    laptop.follow(laptop.refusal("--exclude", "it's *"), "apply")
    assert remote.tree() == {}


def back_up(node, target):
    """Run ``callfs backup``, and return the function that restores the stopped node."""
    assert callfs("backup", "-c", str(node.config_path), str(target)).returncode == 0

    def restore():
        shutil.rmtree(node.root)
        assert callfs("restore", "-c", str(node.config_path), str(target)).returncode == 0

    return restore


def snapshot(node, target):
    """Copy the database, and return the function that reverts the stopped node."""
    with closing(sqlite3.connect(node.database)) as database, closing(sqlite3.connect(target)) as copy:
        database.backup(copy)
    return lambda: shutil.copy(target, node.database)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("save", "is_trimmed", "choice"),
    [
        (back_up, False, "server"),
        (snapshot, True, "merge"),
        pytest.param(back_up, True, "merge", marks=pytest.mark.full),
        pytest.param(snapshot, False, "server", marks=pytest.mark.full),
    ],
)
def test_a_restored_server(start_daemon, connect, new_laptop, tmp_path, save, is_trimmed, choice):
    node = start_daemon()
    laptop = new_laptop(remote := connect(node.keys["alice"], "/files", node))
    laptop.create("old")
    laptop.agree()
    go_back = save(node, tmp_path / "saved")
    laptop.create("newer")
    before = laptop.agree()
    node.terminate()
    for path in node.folder.glob("callfs.sqlite3*"):
        path.unlink()
    go_back()
    node.start()
    remote.create(*(later := numbered(5)))
    if is_trimmed:
        node.restart(launcher=SHORT_FEED)
        with closing(sqlite3.connect(node.database)) as database:
            count = "SELECT count(*) FROM records WHERE key LIKE 'change/%'"
            eventually(lambda: database.execute(count).fetchone() == (1,), what="the trimming")
    message = laptop.refusal()
    assert "was restored or replaced" in message
    assert (laptop.refusal(), laptop.tree()) == (message, before)
    laptop.follow(message, choice)
    assert laptop.agree().keys() == {"old", *later, *["newer"] * (choice == "merge")}
    assert laptop.trash() == ["newer"] * (choice == "server")


def test_exfat_is_refused_without_a_trace(laptop, remote, exfat):
    _, _, holder, _, *names = exfat.parts  # /proc/PID/root/...
    laptop.wrapper = ["nsenter", "--target", holder, "--mount"]
    laptop.root, remote.root = Path("/", *names), remote / "new"
    (exfat / "file").touch()
    assert "choose a directory on a local disk" in laptop.refusal(status=2)
    assert (os.listdir(exfat), remote.client.exists(remote.root)) == (["file"], False)
    assert not list(laptop.home.glob("STATE/*/*"))


@pytest.mark.slow
def test_another_server(laptop, synced, start_daemon, connect):
    node = start_daemon()
    laptop.remote = connect(node.keys["alice"], laptop.remote.root, node)
    laptop.remote.create("theirs")
    laptop.environment |= {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["alice"]}
    message = laptop.refusal()
    assert "this login is another one" in message
    assert laptop.refusal("--resolve", "merge") == message
    laptop.follow(message, "--forget")
    laptop.sync()
    assert laptop.agree() == synced | {"theirs": "theirs"}


def test_another_user(daemon, laptop, synced):
    laptop.environment["CALLFS_CLIENT_KEY"] = daemon.keys["bob"]
    message = laptop.refusal()
    assert "synced as alice" in message
    laptop.environment["CALLFS_CLIENT_KEY"] = daemon.keys["alice"]
    laptop.follow(message, "")
    assert laptop.agree() == synced


def test_a_mass_change_on_both_sides_names_both(laptop, remote):
    laptop.create(*numbered(11, "a/"), *numbered(11, "b/"))
    laptop.agree()
    shutil.rmtree(laptop / "a")
    for path in numbered(11, "b/"):
        remote.write(path, "garbage")
    assert laptop.refusal().count("11 of 22 files would be deleted or overwritten") == 2


def test_accepting_a_mass_deletion_does_not_wait_for_a_refused_file(laptop, remote):
    laptop.create(*numbered(11, "d/"))
    laptop.agree()
    shutil.rmtree(laptop / "d")
    laptop.create("back\\slash")
    laptop.follow(laptop.refusal(), "apply", status=1)
    assert remote.names() == set()


def test_a_directory_that_is_renamed_during_a_scan_is_no_mass_change(laptop, monkeypatch):
    def rename_first(disk, path):
        if path == "old":
            (laptop / "old").rename(laptop / "new")
        return read(disk, path)

    laptop.create(*numbered(11, "old/"))
    laptop.agree()
    read = Disk.list
    monkeypatch.setattr(Disk, "list", rename_first)
    assert "1 moved" in laptop.sync().stdout


def test_making_a_directory_private_is_no_mass_change(laptop, remote):
    laptop.create(*numbered(11, "d/"))
    laptop.agree()
    remote.client.change(remote / "d", mode=0o700)
    laptop.sync()
    assert laptop.tree() == {}
