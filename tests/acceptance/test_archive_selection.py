"""``archive=zip&entry=...``: several entries of a directory as one archive."""

import io
import zipfile
from urllib.parse import urlencode

import pytest

from callfs.runtime.portable.windows_rules import check_name


def selection(client, directory, *entries):
    return client.get(directory, urlencode({"archive": "zip", "entry": entries}, doseq=True))


def contents(answer):
    """Return the names and contents of an archive's entries, without the name of the directory."""
    assert answer.status == 200, answer.body
    with zipfile.ZipFile(io.BytesIO(answer.body)) as archive:
        return [(each.filename.partition("/")[2], archive.read(each)) for each in archive.infolist()]


@pytest.fixture
def tree(alice, home):
    for name in ("a, b+c&.txt", "other", "sub.txt", "sub/b", "sub/deep/c", "two/d", "two/e"):
        alice.stored(f"{home}/top/{name}", name.encode())
    return f"{home}/top"


def test_each_selected_entry_appears_once(alice, tree):
    answer = selection(alice, tree, "sub/b", "two/d", "sub/", "a, b+c&.txt", "sub.txt", "./two//d", "sub/deep")
    assert contents(answer) == [
        ("a, b+c&.txt", b"a, b+c&.txt"),
        ("sub/", b""),
        ("sub/b", b"sub/b"),
        ("sub/deep/", b""),
        ("sub/deep/c", b"sub/deep/c"),
        ("sub.txt", b"sub.txt"),
        ("two/d", b"two/d"),
    ]
    assert 'filename="top.zip"' in answer["Content-Disposition"]


def test_an_entry_of_the_root(alice, tree):
    with zipfile.ZipFile(io.BytesIO(selection(alice, "/", f"{tree[1:]}/other").body)) as archive:
        assert archive.namelist() == [f"{tree[1:]}/other"]


def test_a_missing_or_unreadable_entry_fails_the_request(alice, bob, tree):
    alice.stored(f"{tree}/a-large", bytes(1 << 20))
    alice.patch(f"{tree}/sub/b", mode="0600")
    assert selection(bob, tree, "a-large", "sub/b").refused(403, "PERMISSION_DENIED")
    assert selection(bob, tree, "a-large", "sub", "sub/missing").refused(404, "FILE_NOT_FOUND")
    with zipfile.ZipFile(io.BytesIO(selection(bob, tree, "sub", "two").body)) as archive:
        assert "top/sub/b" not in archive.namelist()
        assert archive.comment.endswith(b"left out: 1")


@pytest.mark.parametrize("entry", ["../other", "deep/../../other", "", ".", "a\nb"])
def test_an_entry_must_be_inside_the_directory(alice, tree, entry):
    assert selection(alice, f"{tree}/sub", "b", entry).refused(400, "INVALID_PATH")


def test_an_entry_requires_an_archive_of_a_directory(alice, tree):
    assert alice.get(tree, "entry=other").refused(400, "BAD_REQUEST")
    assert selection(alice, f"{tree}/other", "b").refused(400, "NOT_A_DIRECTORY")


def test_the_url_has_room_for_a_thousand_names(alice, home):
    name = alice.stored(f"{home}/{'n' * 20}").rpartition("/")[2]
    assert len(contents(selection(alice, home, *[name] * 1000))) == 1
    assert selection(alice, home, *[name] * 1100).refused(414, "URI_TOO_LONG")


@pytest.mark.parametrize("entries", [(), ("a/x", "A/x")])
def test_a_windows_browser_gets_names_that_it_can_unpack(alice, home, entries):
    substitutes = {
        "A/x": "A/x",
        "a/x": "a (2)/x",
        "Notes.txt": "Notes.txt",
        "notes (2).txt": "notes (2).txt",
        "notes.txt": "notes (3).txt",
        "aux.c": "aux_.c",
        "end./why?": "end_/why_",
        "end./why|": "end_/why_ (2)",
    }
    for name in substitutes:
        alice.stored(f"{home}/Trip: Rome/{name}", name.encode())

    def files(system):
        query = urlencode({"archive": "zip", "entry": entries}, doseq=True)
        answer = alice.get(f"{home}/Trip: Rome", query, {"User-Agent": f"Mozilla/5.0 ({system})"})
        with zipfile.ZipFile(io.BytesIO(answer.body)) as archive:
            return {archive.read(each).decode(): each.filename for each in archive.infolist() if not each.is_dir()}

    on_windows = files("Windows NT 10.0; Win64; x64")
    assert on_windows == {name: f"Trip_ Rome/{substitutes[name]}" for name in entries or substitutes}
    for name in "/".join(on_windows.values()).split("/"):
        check_name(name)
    assert files("X11; Linux x86_64") == {name: f"Trip: Rome/{name}" for name in entries or substitutes}
