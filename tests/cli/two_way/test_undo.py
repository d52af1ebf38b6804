"""The advice about a mass change undoes all of it, or says what is missing."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.cli.two_way.laptops import HISTORY, advised, numbered


@pytest.fixture
def kept(remote):
    remote.client.set_policy(remote.root, history=HISTORY)


def ruin(laptop, names):
    """Overwrite files in small steps until the sync halts, and then the others. Return the message."""
    for start in range(0, 10, 5):
        for name in names[start : start + 5]:
            (laptop / name).write_text("garbage")
        laptop.sync()
    for name in names[10:]:
        (laptop / name).write_text("garbage")
    return laptop.refusal()


def roll_back(laptop, message):
    commands = [each for each in advised(message) if each[0] == "rollback"]
    for command in commands:
        laptop.run(*command)
    return commands


@pytest.mark.parametrize("has_own_key", [False, True])
def test_a_gradual_ruin_is_undone_by_the_advice(kept, remote, connect, new_laptop, has_own_key):
    key = remote.client.create_key() if has_own_key else None
    laptop = new_laptop(connect(key.key, remote.root) if key else remote)
    laptop.create(*(names := numbered(16)))
    before = laptop.agree()
    message = ruin(laptop, names)
    assert "6 of 16 files would be deleted or overwritten on the server" in message
    assert "and 10 more were already sent" in message
    assert "--resolve merge" not in message
    (command,) = roll_back(laptop, message)
    assert command[2:4] == (["--key", key.id] if key else ["--user", "alice"])
    done = laptop.follow(message, "server")
    assert "has not undone" not in done.stderr
    assert laptop.agree() == before


def test_a_ruin_with_new_names_is_undone(kept, laptop):
    laptop.create(*(names := numbered(16, "d/")))
    before = laptop.agree()
    for name in names[:10]:
        (laptop / name).write_text(f"{name} encrypted")
    laptop.agree()
    for name in names[:10]:
        (laptop / name).rename(laptop / f"{name}.locked")
    laptop.agree()
    for name in names[10:]:
        (laptop / name).write_text("garbage")
    message = laptop.refusal()
    assert "10 more were already sent" in message
    assert "no rollback" not in message
    assert "such as d/file-1" in message
    roll_back(laptop, message)
    laptop.follow(message, "server")
    assert laptop.agree() == before


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_ruin_in_two_steps_is_undone(kept, laptop, is_deleted):
    laptop.create(*(names := numbered(16)))
    before = laptop.agree()
    for name in names[:10]:
        (laptop / name).unlink() if is_deleted else (laptop / name).write_text("")
    laptop.agree()
    message = ruin(laptop, names)
    (command,) = (each for each in advised(message) if each[0] == "rollback")
    laptop.run(*command, "--trash-new")
    laptop.follow(message, "server")
    assert laptop.agree() == before


def test_only_what_may_have_been_sent_counts(admin, laptop, remote, requests):
    def crash():
        raise KeyboardInterrupt

    laptop.create(*(names := numbered(20)))
    laptop.agree()
    admin.set_policy(remote.root, quota={"bytes": 1000})
    for name in names[:8]:
        (laptop / name).write_text("refused" * 200)
    laptop.sync(status=1)
    for name in names[:16]:
        (laptop / name).write_text(name if name in names[:8] else "edit")
    requests.before["PUT"] = crash
    laptop.sync("--jobs=1", status=1)
    for name in names[8:]:
        (laptop / name).write_text(name if name in names[:16] else "edit")
    assert "4 of 20 files would be" in laptop.refusal()


def test_files_from_after_an_ordinary_edit_get_their_own_rollback(kept, laptop):
    laptop.create(*(old := numbered(8, "old/")))
    before = laptop.agree()
    (laptop / old[0]).write_text("garbage")
    laptop.agree()
    laptop.create(*(new := numbered(8, "new/")))
    before |= {path: text for path, text in laptop.agree().items() if path.startswith("new")}
    message = ruin(laptop, [*old[:3], *new, *old[3:]])
    assert len(roll_back(laptop, message)) == 2
    laptop.follow(message, "server")
    assert laptop.agree() == before


def test_a_resolution_says_what_it_has_not_undone(kept, laptop, clock):
    laptop.create(*(names := numbered(22)), "unrelated")
    before = laptop.agree()
    message = ruin(laptop, names)
    laptop.create("work")
    clock.ahead = 3 * 24 * 3600
    *trashed, warning = laptop.follow(message, "server").stderr.splitlines()
    assert len(trashed) == 13
    assert any("version of work is now in the trash" in line for line in trashed)
    assert all((laptop / line.rpartition(", as ")[2]).is_file() for line in trashed)
    assert "has not undone the deletions and overwrites of 10 files" in warning
    roll_back(laptop, warning)
    laptop.follow(warning, "apply")
    assert laptop.agree() == before


def test_what_an_earlier_version_has_sent_is_undone(kept, laptop):
    laptop.create(*(names := numbered(12)))
    before = laptop.agree()
    ruin(laptop, names)
    with closing(sqlite3.connect(laptop / ".callfs-sync/state.db")) as database:
        database.executescript("DROP TABLE sent; DELETE FROM settings WHERE key IN ('asked', 'established')")
        database.executescript("ALTER TABLE base ADD COLUMN inode; PRAGMA user_version = 1")
    roll_back(laptop, message := laptop.refusal())
    laptop.follow(message, "server")
    assert laptop.agree() == before


def test_an_accepted_change_is_not_undone(kept, laptop):
    laptop.create(*(names := numbered(12)))
    laptop.agree()
    for name in names:
        (laptop / name).write_text(f"{name} with tags")
    laptop.follow(laptop.refusal(), "apply")
    tagged = laptop.agree()
    message = ruin(laptop, names)
    roll_back(laptop, message)
    laptop.follow(message, "server")
    assert laptop.agree() == tagged


def test_missing_history_is_named(laptop, remote):
    remote.client.set_policy(remote.root, history={"keep": 3600, "overwrites": False})
    laptop.create(*(names := numbered(12)))
    laptop.agree()
    message = ruin(laptop, names)
    assert "no rollback below restores 10 of them, such as file-0" in message
    assert not roll_back(laptop, message)


def test_earlier_changes_are_mentioned(kept, laptop, clock):
    laptop.create(*(names := numbered(14)))
    laptop.agree()
    (laptop / names.pop()).write_text("garbage")
    laptop.agree()
    clock.ahead = 25 * 3600
    assert "has also deleted or overwritten 1 other file, so use an earlier time" in ruin(laptop, names)


def test_a_mistaken_deletion_keeps_later_work(laptop):
    laptop.create(*numbered(12, "d/"), "report")
    before = laptop.agree()
    shutil.rmtree(laptop / "d")
    (laptop / "report").write_text("finished")
    laptop.create("new")
    message = laptop.refusal()
    assert "keep your later work, which undoes any rollback" in message
    assert [each[-1] for each in advised(message)] == ["--dry-run", "merge", "server", "apply"]
    assert laptop.follow(message, "merge").stderr == ""
    assert (laptop.agree(), laptop.trash()) == (before | {"report": "finished", "new": "new"}, [])


def test_a_rollback_is_not_merged_without_a_warning(laptop, remote):
    laptop.create(*(names := numbered(12)))
    laptop.agree()
    for name in names:
        remote.write(name, "repaired")
    _, accept, merge = laptop.refusal().split(". To ")[1:]
    assert "after a rollback" in accept
    assert "undoes any rollback" in merge
