"""Which entries a sync takes for the same one: renames, equal files, spellings, and the litter in directories."""

import os
import shutil
import time
import unicodedata
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from callfs.cli.two_way import identity
from callfs.cli.two_way.disk import FORM_PROBE
from callfs.paths import fold
from tests.cli.two_way.laptops import IDLE
from tests.support.waiting import eventually


def is_transfer_free(done):
    return done.stdout.splitlines()[-1].startswith(IDLE[:-2]) and done.stderr == ""


@pytest.fixture(params=["generation", "birth time", "neither"])
def evidence(request, monkeypatch):
    """What the file system knows about an inode."""
    if request.param != "generation":
        monkeypatch.setattr(identity, "_generation", lambda descriptor: 0)
    if request.param == "neither":
        monkeypatch.setattr(identity, "_birth_time", lambda descriptor: 0)
    return request.param


def test_a_new_directory_inherits_nothing_from_a_deleted_one(team, new_laptop, evidence):
    home, laptop = team.home, new_laptop(team.home)
    laptop.create("Acme/logo", "Acme/prices", "old/file")
    laptop.agree()
    home.client.set_grants(home / "Acme", {team.ben.subject: "read"})
    links = [home.client.share(home / path).url for path in ("Acme", "Acme/logo", "old/file")]
    eventually(lambda: time.time() > (laptop / "old/file").stat().st_ctime + 0.05)  # the clock has ticked
    laptop.agree()
    shutil.rmtree(laptop / "Acme")
    laptop.create("Globex/prices")  # on ext4, it gets the same inode
    (laptop / "Globex/logo").write_text("Acme/logo")
    (laptop / "old").rename(laptop / "new")
    moves = [line.split(None, 1)[1] for line in laptop.sync("-v").stdout.splitlines() if line.startswith("move")]
    assert moves == ["old/file -> new/file" if evidence == "neither" else "old/ -> new/"]
    assert team.ben.subject not in {each.subject for each in home.client.access(home / "Globex/prices").grants}
    for url in links[:2]:
        with pytest.raises(HTTPError) as refusal:
            urlopen(url)
        refusal.value.close()
    with urlopen(links[2]) as response:
        assert response.read() == b"old/file"


def test_a_birth_time_counts_only_after_the_clock_has_ticked(tmp_path, monkeypatch):
    monkeypatch.setattr(identity, "_generation", lambda descriptor: 0)
    before = time.time_ns() - 2 * 10**9
    with (tmp_path / "file").open("w") as file:
        after = time.time_ns() + 1
        assert identity.read_identity(file.fileno(), (before, before)) == 0
        assert identity.read_identity(file.fileno(), (after, after)) > 0


def test_equal_files_keep_their_own_links_when_both_are_renamed(laptop, remote):
    for name in "ab":
        remote.write(name, "equal")
    link = remote.client.share(remote / "a")
    laptop.agree()
    (laptop / "a").rename(laptop / "z")
    (laptop / "b").rename(laptop / "y")
    assert is_transfer_free(laptop.sync())
    remote.write("z", "edited")
    with urlopen(link.url) as response:
        assert response.read() == b"edited"


def test_a_directory_that_was_renamed_elsewhere_is_moved_whole(laptop, remote):
    laptop.create("old/edited", "old/open", "old/sub/file", "old/.git/HEAD", "both/file", "both/.git/HEAD")
    laptop.sync("--exclude", ".git")
    for source, target in (("old", "between"), ("between/sub", "between/part"), ("between", "archive/new")):
        remote.client.move(remote / source, remote / target)
    remote.client.move(remote / "both", remote / "theirs")
    (laptop / "both").rename(laptop / "mine")
    (laptop / "old/edited").write_text("unsent")
    laptop.create("old/added")
    planned = laptop.sync("--exclude", ".git", "--dry-run").stdout.splitlines()[:-1]
    with (laptop / "old/open").open("a") as file:
        done = laptop.sync("--exclude", ".git", "-v")
        file.write(", continued")
    assert (sorted(done.stdout.splitlines()[:-1]), done.stderr) == (sorted(planned), "")
    laptop.sync("--exclude", ".git")
    assert {path: text for path, text in remote.tree().items() if text} == {
        "archive/new/added": "old/added",
        "archive/new/edited": "unsent",
        "archive/new/open": "old/open, continued",
        "archive/new/part/file": "old/sub/file",
        "theirs/file": "both/file",
    }
    assert sorted(os.listdir(laptop.root)) == [".callfs-sync", "archive", "theirs"]
    assert [(laptop / name / ".git/HEAD").exists() for name in ("archive/new", "theirs")] == [True, True]


def test_a_rename_elsewhere_does_not_end_an_exclusion(laptop, remote):
    laptop.create("old/file", "old/secret")
    laptop.sync("--exclude", "/old/secret")
    remote.client.move(remote / "old", remote / "new")
    laptop.sync("--exclude", "/old/secret")
    assert remote.names() == {"new", "new/file"}
    assert laptop.tree().keys() == {"new", "new/file", "old", "old/secret"}


def test_a_directory_that_replaces_a_deleted_one_elsewhere_is_moved_whole(laptop, remote):
    laptop.create("draft/file", "draft/.git/HEAD", "final/file")
    laptop.sync("--exclude", ".git")
    remote.client.remove(remote / "final", recursive=True)
    remote.client.move(remote / "draft", remote / "final")
    assert is_transfer_free(laptop.sync("--exclude", ".git"))
    assert laptop.tree().keys() == {"final", "final/file", "final/.git", "final/.git/HEAD"}
    assert laptop.trash() == ["final/file"]


@pytest.mark.parametrize("side", ["here", "there"])
def test_a_rename_that_changes_only_the_spelling(laptop, remote, monkeypatch, side):
    monkeypatch.setattr("callfs.cli.two_way.disk._find_name_key", lambda _: fold)
    renames = {"photos": "Photos", "readme": "README", "empty": "Empty", "é": unicodedata.normalize("NFD", "é")}
    laptop.create("photos/one", "readme", "empty/", "é")
    laptop.agree()
    (laptop / "readme").write_text("edited here")
    remote.write("photos/one", "edited there")
    for old, new in renames.items():
        if side == "here":
            (laptop / old).rename(laptop / new)
        else:
            remote.client.move(remote / old, remote / new)
    assert laptop.sync("--dry-run").stderr == ""
    expected = {"Photos": None, "Photos/one": "edited there", "README": "edited here", "Empty": None}
    assert laptop.agree() == expected | {renames["é"]: "é"}


@pytest.mark.parametrize("ignores_form", [False, True])
def test_a_disk_may_ignore_the_unicode_form_but_not_the_case(laptop, remote, ignores_form):
    laptop.agree()
    if ignores_form:
        assert (laptop / FORM_PROBE).is_dir()
        (laptop / unicodedata.normalize("NFD", FORM_PROBE)).mkdir()
    forms = {"é", unicodedata.normalize("NFD", "é")}
    remote.create("a", "A", *forms)
    done = laptop.sync(status=int(ignores_form))
    assert done.stderr.count("only in case or Unicode form") == 2 * ignores_form
    assert laptop.tree().keys() == {"a", "A"} | (set() if ignores_form else forms)


def test_editing_two_equal_files_on_two_laptops_is_no_conflict(laptop, new_laptop, remote):
    other = new_laptop(remote)
    for name in "ab":
        remote.write(name, "template")
    assert laptop.agree() == other.agree()
    (laptop / "a").write_text("one")
    (other / "saved").write_text("two")
    (other / "saved").rename(other / "b")
    laptop.agree()
    assert other.agree() == laptop.agree() == {"a": "one", "b": "two"}


def test_litter_is_not_synced_and_goes_with_its_directory(laptop, remote):
    litter = [".DS_Store", "._file", "Thumbs.db", "Desktop.ini", ".directory", "Icon\r"]
    volume = [".Trash-1000/files/old", ".Spotlight-V100/store", "$RECYCLE.BIN/old"]
    directories = ["there/1", "there/2", "there/3"]  # with enough litter for a mass change, if it counted
    names = [f"{directory}/{name}" for directory in directories for name in litter]
    laptop.create("here/file", "moved/file", "moved/.DS_Store", "moved/Icon\r", *names, *volume)
    laptop.sync()
    assert remote.names() == {"here", "here/file", "moved", "moved/file", "there", *directories}
    remote.create("here/.DS_Store", "there/1/Thumbs.db", "moved/Thumbs.db")  # as version 0.6.0 would
    assert laptop.sync().stdout == IDLE
    shutil.rmtree(laptop / "here")
    remote.client.remove(remote / "there", recursive=True)
    (laptop / "moved").rename(laptop / "new")
    assert is_transfer_free(laptop.sync())
    assert remote.names() == {"new", "new/file", "new/Thumbs.db"}
    assert (laptop.trash(), (laptop / "there").exists()) == (sorted(names), False)
