"""``callfs trash``, ``versions``, ``rollback``, and the hints of ``rm`` and ``sync``."""

import json
import subprocess
from datetime import UTC, datetime

import pytest

from callfs.client import Client, ConnectionFailed
from tests.cli.files.conftest import create


@pytest.fixture
def kept(run, home):
    """Return a directory that keeps deletions and overwrites."""
    run("policy", "set", home, "--keep", "30d", "--overwrites")
    return home


def undo(run, hints):
    """Run the commands in some hints, split into words by a real shell."""
    for line in hints.splitlines():
        script = "printf '%s\\0' " + line.partition(": callfs ")[2]
        words = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.decode()
        run(*words.split("\0")[:-1])


def tree(files, path):
    return {entry.path: entry.is_directory or files.read(entry.path) for entry in files.list(path, recursive=True)}


def objects(ran):
    return [json.loads(line) for line in ran.stdout.splitlines()]


@pytest.mark.parametrize("names", [["it's $a b", "no\u00a0break's", "x/y"], [str(n) for n in range(12)]])
def test_rm_says_how_to_undo(run, files, kept, names):
    for name in names:
        files.write(f"{kept}/{name}", name.encode())
    before = tree(files, kept)
    ran = run("rm", "-r", f"{kept}/*")
    assert (ran.stdout, tree(files, kept), ran.stderr.count("\n")) == ("", {}, 3 if len(names) == 3 else 1)
    undo(run, ran.stderr)
    assert tree(files, kept) == before


def test_rm_is_silent_if_nothing_is_retained(run, files, home):
    for name in "ab":
        files.write(f"{home}/{name}", b"x")
    assert run("rm", f"{home}/a").stderr == ""
    run("policy", "set", home, "--keep", "1h")
    assert run("rm", "--permanent", f"{home}/b").stderr == ""
    assert run("trash", "ls", home).stdout == ""


def test_sync_says_once_how_to_undo(run, files, folder, kept):
    for path in ("stays", "gone", "dir/a", "dir/sub/b"):
        files.write(f"{kept}/{path}", path.encode())
    before = tree(files, kept)
    create(folder / "source", "stays")
    assert run("sync", "--delete", "--dry-run", "source", f":{kept}").stderr == ""
    ran = run("sync", "--delete", "source", f":{kept}")
    assert (ran.stderr.count("\n"), len(tree(files, kept))) == (1, 1)
    undo(run, ran.stderr)
    assert tree(files, kept) == before


def test_uploads_leave_nothing_in_the_history(run, folder, kept):
    create(folder / "source", "public", "private")
    (folder / "source/private").chmod(0o600)
    (folder / "source/large").write_bytes(bytes(17 << 20))
    run("sync", "source", f":{kept}")
    assert objects(run("trash", "ls", "--all", "--json", kept)) == []


def test_trash(run, files, kept):
    for content in (b"first", b"second"):
        files.write(f"{kept}/report/a", content)
    files.write(f"{kept}/report/b", b"b")
    run("rm", "-r", f"{kept}/report")
    [item] = objects(run("trash", "ls", kept, "--json"))
    assert (item["path"], item["kind"], item["retained_by"]) == (f"{kept}/report", "deleted", "alice")
    assert len(objects(run("trash", "ls", kept, "--json", "--all"))) == 2
    assert run("trash", "ls", kept, user="bob").stdout == ""
    inside = objects(run("trash", "ls", item["path"], "--version", item["version"], "--json"))
    assert [each["name"] for each in inside] == ["a", "b"]

    files.write(f"{kept}/report", b"in the way")
    assert "--to" in run("trash", "restore", f"{kept}/report", "--version", item["version"], status=5).stderr
    assert "no" in run("trash", "restore", f"{kept}/never", status=3).stderr
    run("trash", "empty", f"{kept}/report/b", "--version", item["version"], "--yes")
    assert "incomplete" in run("trash", "restore", f"{kept}/report", "--to", f"{kept}/new/", status=1).stderr
    assert tree(files, f"{kept}/new/report") == {f"{kept}/new/report/a": b"second"}

    run("trash", "empty", kept, status=1)
    assert run("trash", "empty", kept, "--yes").stdout == "Permanently deleted 1 item.\n"


def test_restore_selects_what_the_trash_lists(run, files, kept):
    files.write(f"{kept}/dir/file", b"deleted")
    run("rm", f"{kept}/dir/file", f"{kept}/dir")
    assert "still in the trash" in run("trash", "restore", f"{kept}/dir").stderr
    for content in (b"overwritten", b"current"):
        files.write(f"{kept}/dir/file", content)
    ran = run("trash", "restore", f"{kept}/dir/file", "--to", f"{kept}/old")
    assert ran.stderr == f"callfs trash restore: unrestricted users can read {kept}/old\n"
    assert files.read(f"{kept}/old") == b"deleted"


def test_versions(run, files, folder, kept):
    path = f"{kept}/plan"
    run("versions", path, status=3)
    for content in (b"first", b"second", b"third"):
        files.write(path, content)
    second, first = (each["version"] for each in objects(run("versions", path, "--json")))
    assert run("versions", path, "--get", first).stdout == "first"
    run("versions", path, "--get", second, "-o", ".")
    assert (folder / "plan").read_text() == "second"
    assert (folder / "plan").stat().st_mode & 0o077 == 0
    run("versions", path, "--restore", first)
    assert files.read(path) == b"first"
    assert [each["size"] for each in objects(run("versions", path, "--json"))] == [5, 6]


def test_rollback(run, files, kept):
    for name in "ab":
        files.write(f"{kept}/{name}", b"good")
    time = datetime.now(UTC).isoformat()
    files.write(f"{kept}/a", b"bad")
    files.write(f"{kept}/new", b"new")
    files.remove(f"{kept}/b")
    files.mkdir(f"{kept}/b")
    assert "future" in run("rollback", kept, "--to", "2999-01-01T00:00:00Z", status=1).stderr
    run("rollback", kept, "--to", "yesterday", status=2)
    assert f"restore  {kept}/a\n" in run("rollback", kept, "--to", time, "--dry-run", status=1).stdout
    assert files.read(f"{kept}/a") == b"bad"
    ran = run("rollback", kept, "--to", time, status=1)
    assert ran.stdout == "1 file restored, 1 newer file left in place, 1 problem.\n"
    assert f"{kept}/b" in ran.stderr
    files.remove(f"{kept}/b")
    assert objects(run("rollback", kept, "--to", time, "--json"))[-1]["restored"] == 1
    assert tree(files, kept) == {f"{kept}/a": b"good", f"{kept}/b": b"good", f"{kept}/new": b"new"}


def test_a_rollback_names_renames_or_undoes_them(run, files, kept):
    files.write(f"{kept}/a", b"good")
    before = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    files.move(f"{kept}/a", f"{kept}/b")
    files.write(f"{kept}/a", b"junk")
    result = run("rollback", kept, "--to", before, status=1)
    assert f"{kept}/a: it was moved to {kept}/b; roll back with --renames" in result.stderr
    result = run("rollback", kept, "--to", before, "--renames", "--verbose")
    assert result.stdout == f"move     {kept}/a\n0 files restored, 1 rename undone, 0 newer files left in place.\n"
    assert files.read(f"{kept}/a") == b"good"


def test_a_rollback_names_the_entry_that_it_renames(run, files, kept):
    files.write(f"{kept}/a/f", b"good")
    command = "rollback", kept, "--to", datetime.now(UTC).isoformat(), "--renames"
    files.move(f"{kept}/a", f"{kept}/b")
    files.write(f"{kept}/a/new", b"new")
    assert objects(run(*command, "-n", "--json"))[0]["displaced_to"] == f"{kept}/a.displaced-1"
    for option in ("-n", "-v"):
        lines = run(*command, option).stdout.splitlines()
        assert lines[:2] == [f"rename   {kept}/a -> {kept}/a.displaced-1 (it is in the way)", f"move     {kept}/a/"]
    assert files.read(f"{kept}/a.displaced-1/new") == b"new"


def test_a_rollback_names_what_was_deleted_permanently(run, files, kept):
    for name in ("a", "b"):
        files.write(f"{kept}/{name}/secret", b"content")
    before = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    files.remove(f"{kept}/a/secret", permanent=True)
    files.remove(f"{kept}/b/secret")
    files.purge(f"{kept}/b", recursive=True)
    result = run("rollback", kept, "--to", before, status=1)
    assert all(f"{kept}/{name}: an entry that it had at that time was deleted" in result.stderr for name in "ab")
    assert "secret" not in result.stdout + result.stderr


def test_a_rollback_warns_if_overwrites_were_not_kept(run, files, home):
    run("policy", "set", home, "--keep", "1d", "--no-overwrites")
    files.write(f"{home}/a", b"good")
    time = datetime.now(UTC).isoformat()
    files.write(f"{home}/a", b"bad")
    assert "overwrit" in run("rollback", home, "--to", time, status=1).stderr


def test_firm_retention(run, files, home):
    assert "no effect" in run("policy", "set", home, "--overwrites").stderr
    run("policy", "set", home, "--keep", "90d", "--firm", status=4)
    run("policy", "set", home, "--keep", "90d", "--firm", "--dry-run", user="carol", status=2)
    run("policy", "set", home, "--keep", "90d", "--firm", user="carol")
    files.write(f"{home}/file", b"x")
    run("rm", "--permanent", f"{home}/file", user="carol", status=5)
    run("rm", f"{home}/file")
    assert "firm" in run("trash", "empty", home, "--yes", user="carol", status=4).stderr
    assert "still protected for 90d" in run("policy", "set", home, "--no-firm", user="carol").stdout
    run("policy", "unset", home, "--all", user="carol")
    [shown] = objects(run("policy", "unset", home, "overwrites", "firm", "--json", user="carol"))
    assert (shown["history"], shown["held_until"][-1]) == ({"keep": 90 * 86_400}, "Z")


def test_a_restore_is_not_repeated_after_a_lost_response(files, kept, monkeypatch):
    for content in (b"first", b"second", b"third"):
        files.write(f"{kept}/file", content)
    send = Client._send_once

    def lose_response(client, request):
        send(client, request).read()
        monkeypatch.undo()
        raise ConnectionFailed("the connection was lost", sent=True)

    monkeypatch.setattr(Client, "_send_once", lose_response)
    with pytest.raises(ConnectionFailed):
        files.restore(f"{kept}/file", overwrite=True)
    assert files.read(f"{kept}/file") == b"second"
