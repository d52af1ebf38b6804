"""With ``--watch --notify``, a mass change does not end the sync."""

import shutil
import sqlite3
import time
from contextlib import closing

import pytest

from tests.cli.two_way.laptops import HISTORY, advised, converge, numbered
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

DAY = 24 * 3600
SMALL_DISK = """
from callfs.cli.two_way.disk import Disk
Disk.space = lambda disk: (int(open(disk.root + '/../free').read() or 0), 2**20)
"""
STUCK_PASS = """
from callfs.client import calls
run = engine.Pass.run
engine.Pass.run = lambda sync: calls.sleep(3600 * sync._context.disk.status('stuck').size) or run(sync)
"""


@pytest.fixture
def pair(remote, connect, new_laptop):
    remote.client.set_policy(remote.root, history=HISTORY)
    return [new_laptop(connect(remote.client.create_key().key, remote.root)) for _ in range(2)]


def overwrite(laptop, names, text):
    for name in names:
        (laptop / name).write_text(f"{name} {text}")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("unpacked", "photos"), [(14, 12), pytest.param(690, 540, marks=pytest.mark.full)], ids=["small", "real"]
)
def test_a_demanding_week(pair, remote, unpacked, photos):
    ann, ben = pair
    remote.create(*(names := numbered(photos, "photos/")), *numbered(photos, "node_modules/"), "report")
    processes = [each.watch_and_notify() for each in pair]
    asked, told = [], []

    def confirm():
        told.append("received")
        converge(ann.tree(), ben)
        message = ben.wait_until_told(*told)
        assert [each["kind"] for each in ben.status()["waiting"]] == ["received"]
        ben.follow(message, "apply")
        ben.wait_until_well()

    def answer():
        asked.append("mass_change")
        message = ann.wait_until_told(*asked)
        ann.create(here := f"new here {len(asked)}")
        ben.create(there := f"new there {len(asked)}")
        eventually(lambda: (ben / here).exists() and (ann / there).exists(), within_seconds=60, what="new files")
        assert ann.tree() != remote.tree()
        ann.follow(message, "apply")
        confirm()

    ann.create(*numbered(unpacked, "archive/"))
    converge(ann.tree(), ben)
    shutil.rmtree(ann / "archive")
    confirm()
    shutil.rmtree(ann / "node_modules")
    answer()
    overwrite(ann, names, "with tags")
    answer()
    ann.wait_until_well()
    assert [each.poll() for each in processes] == [None, None]
    assert (len(ann.told()), len(ben.told())) == (2, 3)


def test_a_gradual_ruin_is_undone_while_both_run(pair, remote):
    ann, ben = pair
    remote.create(*(names := numbered(24)))
    before = remote.tree()
    for each in pair:
        each.watch_and_notify()
    overwrite(ann, names[:10], "garbage")
    converge(ann.tree(), ben)
    overwrite(ann, names[10:], "garbage")
    message = ann.wait_until_told("mass_change")
    lines = ann.run("sync", "--status", str(ann.root), status=1).stdout.splitlines()
    assert [command for line in lines for command in advised(line)] == advised(message)
    (rollback,) = (each for each in advised(message) if each[0] == "rollback")
    ann.run(*rollback)
    assert "file-23 is now in the trash" in ann.follow(message, "server").stderr
    converge(before, ann, ben)
    for each in pair:
        each.wait_until_well()


def test_a_question_outlasts_a_restart_and_a_day(laptop, remote):
    remote.create(*(names := numbered(12, "d/")), "old/file")
    (laptop / "secret").write_text("excluded")
    process = laptop.watch_and_notify("--exclude", "secret")
    for batch in (names[:8], names[8:]):
        for name in batch:
            (laptop / name).unlink()
        eventually(lambda: len(remote.names()) == 7, what="the first deletions")
    laptop.wait_until_told("mass_change")
    eventually(lambda: "mass_change:" in (laptop / ".callfs-sync/status.json").read_text(), what="the record")
    process.kill()
    process.wait(10)
    laptop.watch_and_notify(
        "--exclude", "secret", setup=f"import time; now = time.time; time.time = lambda: now() + {DAY}"
    )
    (laptop / "old").rename(laptop / "new")  # a round that moves a directory plans no deletions
    eventually(lambda: "new" in remote.names(), what="the move")
    laptop.create("later")
    eventually(lambda: "later" in remote.names(), what="the new file")
    assert len(remote.names()) == 8
    laptop.sync("--resolve", "merge")
    assert laptop.tree().keys() == {"d", *names[8:], "new", "new/file", "later", "secret"}
    assert "secret" not in remote.names()
    assert len(laptop.told()) == 1


def test_a_confirmation_neither_accepts_nor_hides_local_damage(pair, remote):
    laptop = pair[0]
    remote.create(*(theirs := numbered(12, "theirs/")), *(own := numbered(14, "own/")))
    process = laptop.watch_and_notify()
    for name in theirs:
        remote.write(name, "with tags")
    message = laptop.wait_until_told("received")
    overwrite(laptop, own[:10], "garbage")
    eventually(lambda: all("garbage" in remote.read(name) for name in own[:10]), what="the first damage")
    process.kill()
    process.wait(10)
    overwrite(laptop, own[10:], "garbage")
    assert "10 more were already sent" in laptop.follow(message, "apply", status=5).stderr


def test_files_that_the_first_sync_could_not_upload_count(admin, pair, remote):
    laptop = pair[0]
    laptop.create(*numbered(12, "d/"))
    admin.set_policy(remote.root, quota={"bytes": 1})
    laptop.sync(status=1)
    admin.set_policy(remote.root, quota={"bytes": None})
    laptop.watch_and_notify()
    shutil.rmtree(laptop / "d")
    laptop.wait_until_told("mass_change")


def test_new_files_count_if_the_server_keeps_no_history(laptop, remote):
    remote.client.set_policy(remote.root, history={"keep": 3600, "overwrites": False})
    laptop.watch_and_notify()
    laptop.create(*(names := numbered(12)))
    converge(before := laptop.tree(), laptop)
    overwrite(laptop, names, "garbage")
    assert "12 new files from this laptop would stay" in laptop.wait_until_told("mass_change")
    for name in names:
        (laptop / name).write_text(name)
    laptop.wait_until_well()
    assert remote.tree() == before


def test_damage_from_elsewhere_stays_in_the_trash_until_it_is_confirmed(laptop, remote, clock):
    remote.create(*(names := numbered(14)))
    (free := laptop.home / "free").write_text(str(2**20))
    process = laptop.watch_and_notify(setup=SMALL_DISK)
    for name in names[:5]:
        remote.write(name, "garbage")
    converge(remote.tree(), laptop)
    process.kill()
    process.wait(10)
    for name in names[5:]:
        remote.write(name, "garbage" * 100)
    free.write_text(str(2**20 // 5 + 1))
    laptop.watch_and_notify(setup=SMALL_DISK + "from callfs.cli.two_way import brake; brake._USABLE_ROOM = 0.01")
    assert "do not fit on this disk" in laptop.wait_until_told("no_room")
    remote.create("new")
    eventually((laptop / "new").exists, what="the new file")
    assert laptop.trash() == names[:5]

    free.write_text(str(2**20))
    remote.create("newer")
    message = laptop.wait_until_told("no_room", "received")
    assert "deleted or overwritten 14 files here" in message
    free.write_text("0")
    for text in "123456":
        remote.write(names[0], text)
        converge(remote.tree(), laptop)
    clock.ahead = 40 * DAY
    with closing(sqlite3.connect(laptop / ".callfs-sync/state.db")) as database, database:
        database.execute("UPDATE settings SET value = ? WHERE key = 'server_time'", (time.time() + 40 * DAY,))
    assert "until you confirm it" in laptop.sync("--resolve", "share").stderr
    assert laptop.trash() == sorted(names)
    laptop.follow(message, "apply")
    assert laptop.trash() == []


def test_an_answer_does_not_wait_for_a_stuck_pass(laptop):
    (laptop / "stuck").touch()
    laptop.watch_and_notify(setup=STUCK_PASS)
    (laptop / "stuck").write_text("x")
    eventually(lambda: laptop.status()["syncing"], what="the stuck pass")
    (laptop / "stuck").write_text("")
    laptop.sync("--resolve", "delete")
    assert laptop.status()["ok"]
    for options in ((), ("--forget",), ("--watch", "--notify", "false")):
        assert "another sync" in laptop.refusal(*options)
