"""The directory ``.callfs-sync``: its durability, its format and its trash."""

import errno
import os
import sqlite3
import time
from contextlib import closing

import pytest

from callfs.cli.two_way.directory import SyncDirectory
from callfs.cli.two_way.disk import Disk
from callfs.cli.two_way.planning.values import ABSENT, Action, BaseEntry, is_same_entry
from callfs.cli.two_way.state import Database, Sent, State
from tests.cli.two_way.laptops import IDLE
from tests.support.disk_calls import DiskCall, DiskCalls
from tests.support.releases import extract_release

DAY = 24 * 3600


@pytest.fixture
def record(laptop, monkeypatch):
    """Return a function that syncs, and returns the disk calls with the renames and the commits of the base."""

    def sync():
        rename, save, calls = Disk._rename_with, Database.save, DiskCalls(laptop.root)

        def renamed(disk, flag, source, target):
            rename(disk, flag, source, target)
            calls.seen.append(DiskCall("rename", target))

        def saved(database, tables):
            calls.seen.extend(DiskCall("commit", path) for path in getattr(tables.get("base"), "changed", ()))
            save(database, tables)

        monkeypatch.setattr(Disk, "_rename_with", renamed)
        monkeypatch.setattr(Database, "save", saved)
        with calls:
            laptop.sync()
        return calls.seen

    return sync


@pytest.mark.parametrize("is_new", [False, True])
def test_a_download_is_flushed_before_it_gets_its_name(laptop, remote, record, is_new):
    laptop.create("d/" if is_new else "d/file")
    laptop.agree()
    remote.write("d/file", "new")
    seen = record()
    before = seen[: seen.index(("rename", "d/file"))]
    assert any(kind == "fsync" and path.startswith(".callfs-sync/incoming/") for kind, path in before)
    assert ("fsync", "d") in seen[len(before) : seen.index(("commit", "d/file"))]


def test_an_uploaded_file_is_flushed_before_the_base_has_it(laptop, record):
    laptop.create("d/file")
    seen = record()
    assert {("fsync", "d/file"), ("fsync", "d")} <= set(seen[: seen.index(("commit", "d/file"))])


def test_a_deletion_is_flushed_before_the_base_has_it(laptop, remote, record):
    laptop.create("d/file")
    laptop.agree()
    remote.client.remove(remote / "d/file")
    seen = record()
    assert ("fsync", "d") in seen[: seen.index(("commit", "d/file"))]


def test_a_new_state_is_flushed_before_its_absence_would_mean_a_halt(laptop):
    with DiskCalls(laptop.home) as calls:
        laptop.sync()
    note = next(index for index, call in enumerate(calls.seen) if "two-way-" in call.path)
    state = f"{laptop.root.name}/.callfs-sync"
    assert {("fsync", state), ("fsync", f"{state}/state.db")} <= set(calls.seen[:note])
    assert calls.seen[note].kind == "fsync"
    assert [each for each in calls.lost_names() if each.path.startswith("STATE")] == []


def test_the_staging_directories_are_flushed_before_they_are_used(laptop):
    with DiskCalls(laptop.home) as calls, SyncDirectory(str(laptop.root)).opened(uses_modes=True):
        assert [each for each in calls.lost_names() if each.kind == "mkdir"] == []


def test_commits_are_synchronous(tmp_path):
    with closing(Database(str(tmp_path / "state.db"))) as database:
        assert database._connection.execute("PRAGMA synchronous").fetchone() == (2,)


@pytest.mark.parametrize(
    ("local_days", "server_days", "is_kept"), [(29, 29, True), (32, 0, True), (0, 32, True), (32, 32, False)]
)
def test_the_trash_expires_only_if_both_clocks_agree(laptop, remote, clock, local_days, server_days, is_kept):
    laptop.create("file")
    laptop.agree()
    remote.client.remove(remote / "file")
    laptop.agree()
    clock.ahead = local_days * DAY
    with closing(sqlite3.connect(laptop / ".callfs-sync/state.db")) as database, database:
        query = "UPDATE settings SET value = ? WHERE key = 'server_time'"
        assert database.execute(query, (time.time() + server_days * DAY,)).rowcount == 1
    laptop.agree()
    assert laptop.trash() == ["file"] * is_kept


def test_the_trash_keeps_every_version_of_a_day(laptop, remote):
    for text in "123":
        remote.write("file", text)
        laptop.agree()
    assert laptop.trash() == ["1", "2"]
    assert os.listdir(laptop / ".callfs-sync/staged") == []


VERSION_1 = """
PRAGMA user_version = 1;
CREATE TABLE base (key TEXT PRIMARY KEY, digest, is_private, inode) WITHOUT ROWID;
CREATE TABLE local (key TEXT PRIMARY KEY, digest, inode, is_private, size, mtime, ctime) WITHOUT ROWID;
CREATE TABLE remote (key TEXT PRIMARY KEY, digest, etag, size, is_private, is_foreign, is_lost) WITHOUT ROWID;
CREATE TABLE pending (
    key TEXT PRIMARY KEY, action, path, source, new, old, etag, readers, size, result, is_done
) WITHOUT ROWID;
INSERT INTO base VALUES ('a', x'2f', 1, 7);
INSERT INTO local VALUES ('a', x'2f', 7, 1, 2, 3, 4);
INSERT INTO remote VALUES ('a', x'2f', 'tag', 2, 1, 0, 0);
INSERT INTO pending VALUES ('a', 'move-remote', 'a', 'b', x'2f', x'', 'tag', '', 0, '', 1);
"""
"""A state as the first version wrote it. Never change it: a new format gets a new sample."""
PLAIN_TABLES = (
    "settings",
    "stale",
    "measured",
    "shared",
    "withheld",
    "held",
    "born_private",
    "displaced",
    "refused",
    "destroyed",
)


def first_format(directory, changes=""):
    with closing(sqlite3.connect(directory / "state.db")) as database:
        database.executescript(VERSION_1)
        for name in PLAIN_TABLES:
            database.execute(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, value) WITHOUT ROWID")
            database.executescript(f"INSERT INTO {name} VALUES ('a', 1)")
        database.executescript(changes)
    return directory / "state.db"


def load(path, **options):
    with closing(Database(str(path), **options)) as database:
        return State(database, lambda: None)


@pytest.mark.parametrize("is_read_only", [False, True])
def test_the_first_format_stays_readable(tmp_path, is_read_only):
    content = (path := first_format(tmp_path)).read_bytes()
    state = load(path, is_read_only=is_read_only)
    assert (path.read_bytes() == content) == is_read_only
    base, local, remote, pending = (getattr(state, name)["a"] for name in ("base", "local", "remote", "pending"))
    assert base == BaseEntry(b"/", True, identity=0, ctime=0)
    assert (local.inode, local.size, local.mtime, local.ctime) == (7, 2, 3, 4)
    assert (remote.etag, remote.is_private, remote.is_foreign) == ("tag", True, False)
    assert (pending.action, pending.source, pending.is_done) == (Action.MOVE_REMOTE, "b", True)
    assert [getattr(state, name) for name in PLAIN_TABLES] == [{"a": 1}] * len(PLAIN_TABLES)
    for kind in ("mkdir", "move", "conflict", "delete"):
        assert {f"{kind}-local", f"{kind}-remote", "upload", "download", "compare"} <= set(Action)


def test_an_upgrade_identifies_files_and_keeps_the_birth_and_the_counted_deletions(tmp_path):
    digest = f"x'{'ab' * 32}'"
    changes = f"""
        INSERT INTO base VALUES ('same', {digest}, 0, 0), ('edited', x'{"cd" * 32}', 0, 0);
        INSERT INTO local VALUES ('same', {digest}, 8, 0, 2, 3, 4), ('edited', {digest}, 9, 0, 2, 3, 4);
        INSERT INTO settings VALUES ('identity', '5'), ('birth of 4', 'old'), ('birth of 5', 'own');
        INSERT INTO destroyed VALUES ('remote:a', 10), ('remote:b:c', 11), ('local:d', 12);
    """
    state = load(first_format(tmp_path, changes))
    assert [is_same_entry(state.base[name], state.local[name]) for name in ("same", "edited")] == [True, False]
    assert state.settings == {"a": 1, "identity": "5", "birth": "own"}
    assert state.sent == {"a": Sent(b"/", 10), "b:c": Sent(ABSENT, 11)}


def test_a_failed_upgrade_changes_nothing(tmp_path, monkeypatch):
    path = first_format(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("callfs.migrations.sync_state._rename_birth", lambda each: each.execute("DELETE FROM none"))
        with pytest.raises(OSError, match="no such table"):
            load(path)
    assert load(path).base == {"a": BaseEntry(b"/", True)}


@pytest.mark.tools
def test_the_state_of_the_previous_release_continues_and_is_then_closed_to_it(laptop, remote, tmp_path):
    released = ["env", "-C", str(extract_release(tmp_path))]  # "python -m" prefers that directory
    laptop.create("d/file", "renamed")
    laptop.wrapper = released
    laptop.agree()
    laptop.wrapper = []
    for source, target in (("renamed", "first"), ("d", "e")):
        (laptop / source).rename(laptop / target)
        done = laptop.sync()
        assert (done.stdout, done.stderr) == (f"{IDLE[:-2]}, 1 moved.\n", "")
    assert laptop.agree().keys() == {"e", "e/file", "first"}
    laptop.wrapper = released
    assert "newer version" in laptop.refusal()


def test_a_failed_flush_does_not_fail_the_later_ones(laptop, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    disk = Disk(str(laptop.root))
    disk.mkdir("first")
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(OSError, match="No space"):
            disk.flush()
    disk.mkdir("second")
    with DiskCalls(laptop.root) as calls:
        disk.flush()
    assert ("fsync", "second") in calls.seen
