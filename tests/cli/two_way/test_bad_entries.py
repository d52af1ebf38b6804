"""An entry that cannot be synced costs only that entry, and is never taken for deleted."""

import os
import secrets
import shutil
from contextlib import closing

import pytest

from callfs.paths import fold
from tests.support.mounts import SmallDisk


def drop_privileges(laptop):
    if os.geteuid() == 0:
        laptop.wrapper = ["setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"]


@pytest.fixture
def only_error(laptop, remote):
    """Return a function that checks that edits and deletions travel despite one error, and returns its message."""
    laptop.create("edited here", "edited there", "deleted here", "deleted there", "d/file")
    laptop.agree()

    def check(status=1):
        laptop.refusal(status=status)
        (laptop / "edited here").write_text("new")
        (laptop / "deleted here").unlink()
        remote.write("edited there", "new")
        remote.client.remove(remote / "deleted there")
        message = laptop.refusal(status=status)
        assert (remote.read("edited here"), (laptop / "edited there").read_text()) == ("new", "new")
        assert not remote.client.exists(remote / "deleted here")
        assert not (laptop / "deleted there").exists()
        assert remote.read("d/file") == "d/file"
        return message

    return check


@pytest.mark.parametrize("name", ["back\\slash", "latin-\udce9", "back\\slash/file", "latin-\udce9/file"])
def test_a_name_that_the_server_cannot_store(laptop, only_error, name):
    laptop.create(name)
    assert name[:4] in only_error()


def test_a_path_that_is_too_long_for_the_disk(laptop, remote, only_error):
    remote.write(path := "/".join(["x" * 250] * 16 + ["y" * 50]), "text")
    assert "is longer than 4095 bytes" in only_error()
    assert remote.read(path) == "text"


def test_a_pipe(laptop, only_error):
    os.mkfifo(laptop / "pipe")
    assert "pipe: not synced, because it is a pipe" in only_error()


def test_a_symlink_to_a_file(laptop, remote, only_error):
    (laptop / "link").symlink_to("d/file")
    assert "link: not synced, because it is a symlink" in only_error()
    assert "link" not in remote.names()


def test_nothing_is_written_through_a_symlink_that_replaces_a_directory(laptop, remote, only_error):
    outside = (laptop / "d").rename(laptop.home / "outside")
    (laptop / "d").symlink_to(outside)
    remote.create("d/new")
    assert "d: not synced, because it is a symlink" in only_error()
    assert os.listdir(outside) == ["file"]


@pytest.mark.tools
@pytest.mark.parametrize("path", ["d", "d/file"])
def test_an_unreadable_entry(laptop, only_error, stack, path):
    drop_privileges(laptop)
    (laptop / path).chmod(0)
    stack.callback((laptop / path).chmod, 0o755)
    assert "Permission denied" in only_error(status=4)


@pytest.mark.root
def test_a_nested_mount(laptop, only_error):
    with closing(SmallDisk(laptop / "d", 2**20)) as disk:
        laptop.wrapper = disk.wrapper
        assert "d: not synced, because another file system is mounted there" in only_error()


def test_a_nested_sync(laptop, only_error):
    laptop.create("d/.callfs-sync/state.db")
    assert "d: not synced, because it has a two-way sync of its own" in only_error()


def test_a_file_that_is_open_for_writing_is_replaced_later(laptop, remote, only_error):
    laptop.create("log")
    laptop.agree()
    remote.write("log", "theirs")
    with (laptop / "log").open("a") as file:
        assert "log: a program has it open for writing" in only_error()
        file.write(" and mine")
    laptop.sync()
    assert {"theirs", "log and mine"} <= set(laptop.agree().values())


def test_names_that_differ_only_in_case(laptop, remote, only_error, monkeypatch):
    monkeypatch.setattr("callfs.cli.two_way.disk._find_name_key", lambda _: fold)
    remote.create("D/other", "new")
    assert laptop.sync(status=1).stderr.count("differs from another only in case") == 2
    assert ((laptop / "new").exists(), (laptop / "D").exists()) == (True, False)
    remote.client.move(remote / "D", remote / "e")
    laptop.agree()


def test_the_server_cannot_write_to_the_state(laptop, remote):
    remote.create(".callfs-sync/state.db", ".CALLFS-SYNC/file", "d/.callfs-sync/state.db", "d/file")
    for _ in range(2):
        assert laptop.sync().stderr == ""
    assert (laptop.tree(), (laptop / "d/.callfs-sync").exists()) == ({"d": None, "d/file": "d/file"}, False)
    assert remote.read(".callfs-sync/state.db") == ".callfs-sync/state.db"


@pytest.mark.parametrize("is_at_once", [False, True])
def test_deleting_a_file_makes_room_in_a_full_quota(admin, laptop, remote, is_at_once):
    admin.set_policy(remote.root, quota={"bytes": 1000})
    (laptop / "old").write_text("o" * 600)
    laptop.agree()
    (laptop / "new").write_text("n" * 600)
    laptop.create("small")
    if is_at_once:  # the new file may be the old one, renamed and edited
        (laptop / "old").unlink()
        message = laptop.sync(status=1).stderr.splitlines()[-1]
        assert remote.names() == {"old", "small"}
        laptop.follow(message, "delete")
    else:
        assert "quota" in laptop.refusal(status=1)
        assert remote.names() == {"old", "small"}
        (laptop / "old").unlink()
        laptop.sync()
    assert remote.names() == {"new", "small"}


@pytest.mark.root
def test_a_full_disk(laptop, remote):
    with closing(SmallDisk(laptop.root, 2**20)) as disk:
        laptop.wrapper = disk.wrapper
        remote.create("file")
        laptop.sync()
        remote.write("file", "x" * 600_000)
        remote.create("small")
        disk.fill(leave_bytes=400_000)
        ballast = ("--exclude", "ballast")
        # A concurrent download of the small file would fail while the large one has filled the disk.
        assert "No space left" in laptop.refusal(*ballast, "--jobs", "1", status=1)
        assert [(disk.inside / name).read_text() for name in ("file", "small")] == ["file", "small"]
        disk.fill()
        assert "state.db" in laptop.refusal(*ballast, status=1)
        disk.free()
        laptop.sync()
        assert (disk.inside / "file").read_text() == remote.read("file") == "x" * 600_000


def test_refused_changes_in_a_read_only_share_stay_in_place(admin, team, new_laptop):
    admin.set_grants(team.ann.root, {team.ann.subject: "read"})
    team.ben.create("edited", "deleted", "renamed")
    laptop = new_laptop(team.ann)
    before = laptop.agree()
    (laptop / "edited").write_text("mine")
    laptop.create("d/new")
    team.ben.create("theirs")
    assert len(laptop.sync(status=4).stderr.splitlines()) == 2
    (laptop / "deleted").unlink()
    shutil.move(laptop / "renamed", laptop / "new name")
    assert len(laptop.sync(status=1).stderr.splitlines()) == 4
    assert (team.ben.tree(), (laptop / "theirs").exists()) == (before | {"theirs": "theirs"}, True)
    admin.set_grants(team.ann.root, {team.ann.subject: "write"})
    assert laptop.agree() == {
        "edited": "mine",
        "d": None,
        "d/new": "d/new",
        "theirs": "theirs",
        "new name": "renamed",
    }


@pytest.mark.parametrize("size", [100_000, 3_000_000])
def test_a_file_that_is_damaged_on_the_server(daemon, laptop, remote, only_error, size):
    remote.write("damaged", text := secrets.token_hex(size // 2))
    with daemon.blob_of(text.encode()).open("r+b") as blob:
        blob.seek(size - 10)
        blob.write(b"?")
    assert "damaged" in only_error()
    assert not (laptop / "damaged").exists()


@pytest.mark.tools
def test_a_directory_that_cannot_be_written(laptop, remote, only_error, stack):
    drop_privileges(laptop)
    remote.create("d/new")
    (laptop / "d").chmod(0o555)
    stack.callback((laptop / "d").chmod, 0o755)
    assert "d/new: Permission denied" in only_error(status=4)


def test_a_forgotten_nested_sync_is_an_ordinary_directory(laptop):
    laptop.create("d/.callfs-sync/trash/old", "d/file")
    assert laptop.agree() == {"d": None, "d/file": "d/file"}
