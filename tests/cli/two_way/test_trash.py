"""The bounds of the local trash."""

import os
import sqlite3
from contextlib import closing

import pytest

from callfs.cli.two_way.disk import Disk
from tests.cli.two_way.laptops import numbered

DAY = 24 * 3600


@pytest.fixture
def shrink(monkeypatch):
    """Return a function that gives the disk a size, of which the directory's files use their own."""

    def set_size(total):
        def space(disk):
            files = (os.path.join(top, name) for top, _, names in os.walk(disk.root) for name in names)
            return total - sum(os.path.getsize(each) for each in files if "/state.db" not in each), total

        monkeypatch.setattr(Disk, "space", space)

    return set_size


def test_repeated_versions_are_thinned(laptop, remote, clock):
    for version in range(10):
        clock.ahead = DAY * (version > 3)
        remote.write("d/file", str(version))
        laptop.agree()
    assert laptop.trash() == ["0", "3", "6", "7", "8"]
    assert all(names or directories for _, directories, names in os.walk(laptop / ".callfs-sync/trash"))


def test_the_oldest_files_give_way_on_a_low_disk(laptop, remote, shrink):
    for name in "abc":
        remote.write(name, name * 10_000)
    laptop.agree()
    for name in "abc":
        remote.client.remove(remote / name)
        laptop.agree()
    shrink(50_000)
    remote.write("large", "l" * 15_000)
    assert "the disk is low" in laptop.sync().stderr
    assert [text[0] for text in laptop.trash()] == ["b", "c"]


def test_a_file_that_cannot_fit_costs_neither_the_trash_nor_the_disk(laptop, remote, shrink, requests):
    remote.create("old")
    laptop.agree()
    remote.client.remove(remote / "old")
    laptop.agree()
    shrink(2**20)
    remote.write("huge", "h" * 2**22)
    requests.all.clear()
    assert "No space left" in laptop.refusal(status=1)
    assert laptop.trash() == ["old"]
    assert not [each for each in requests.all if each.method == "GET" and each.target.endswith("/huge")]


def test_content_that_may_exist_nowhere_else_never_gives_way(laptop, remote, shrink):
    laptop.create("edited", "uploaded", "changed in the trash", "from an old version")
    laptop.agree()
    for name in ("uploaded", "changed in the trash", "from an old version"):
        remote.client.remove(remote / name)
    laptop.agree()
    (laptop / "edited").write_text("unsent edit")
    laptop.create("unsent")
    laptop.sync("--resolve", "server")
    (changed,) = laptop.root.glob(".callfs-sync/trash/*/changed*")
    changed.write_text("notes")
    with closing(sqlite3.connect(laptop / ".callfs-sync/state.db")) as database, database:
        assert database.execute("DELETE FROM trashed WHERE path = 'from an old version'").rowcount == 1
    shrink(1)
    laptop.sync()
    assert laptop.trash() == ["from an old version", "notes", "unsent", "unsent edit"]


def test_an_accepted_mass_change_can_be_larger_than_the_free_space(laptop, remote, shrink, monkeypatch):
    def check_room(disk, *arguments, **options):
        assert disk.space()[0] >= 0
        seal(disk, *arguments, **options)

    seal = Disk.seal
    for version in "12":
        for name in numbered(12):
            remote.write(name, version * 10_000)
        if version == "1":
            laptop.agree()
    shrink(160_000)
    monkeypatch.setattr(Disk, "seal", check_room)
    laptop.follow(laptop.refusal(), "apply")
    assert laptop.tree() == remote.tree()
