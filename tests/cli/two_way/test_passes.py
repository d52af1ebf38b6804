"""Single passes: what they transfer, print and refuse."""

import json
import os
import secrets
import shutil
from dataclasses import replace
from urllib.request import urlopen

import pytest

from callfs.cli.two_way.disk import Disk
from callfs.cli.two_way.server import Server
from callfs.client import ConnectionFailed, ContentLost, resumed_uploads
from tests.cli.two_way.laptops import IDLE, numbered
from tests.support.s3_api import s3_client, s3_settings
from tests.support.waiting import eventually


def actions(done):
    return [tuple(line.split(None, 1)) for line in done.stdout.splitlines()[:-1]]


def test_a_first_sync_merges_both_sides(laptop, remote):
    laptop.create("equal", "here/file", "empty/")
    remote.create("equal", "there/file")
    assert laptop.sync().stdout == "1 file uploaded (9 B), 1 downloaded (10 B).\n"
    assert laptop.agree().keys() == {"equal", "here", "here/file", "empty", "there", "there/file"}


def test_a_missing_side_is_created(laptop, new_laptop, remote):
    remote.root += "/new/directory"
    laptop.create("file")
    other = new_laptop(remote)
    other.root.rmdir()
    other.refusal(status=3)
    assert not other.root.exists()
    assert laptop.agree() == other.agree() == {"file": "file"}


def test_changes_travel_in_both_directions(laptop, new_laptop, remote):
    other = new_laptop(remote)
    laptop.create("edited", "deleted/file", "renamed", "becomes a directory")
    laptop.agree()
    other.agree()
    (laptop / "edited").write_text("new")
    shutil.rmtree(laptop / "deleted")
    (other / "renamed").rename(other / "new name")
    (other / "becomes a directory").unlink()
    other.create("becomes a directory/file")
    laptop.agree()
    assert other.agree() == laptop.agree()
    assert laptop.tree().keys() == {"edited", "new name", "becomes a directory", "becomes a directory/file"}
    assert other.trash() == ["deleted/file", "edited"]


def test_a_conflict_keeps_both_versions(laptop, remote):
    laptop.create("plan.txt")
    laptop.agree()
    (laptop / "plan.txt").write_text("mine")
    remote.write("plan.txt", "theirs")
    message = laptop.refusal(status=0)
    (copy,) = laptop.root.glob("plan (conflict *).txt")
    assert message == f"callfs sync: plan.txt has changed on both sides; the local version is now {copy.name}"
    assert laptop.agree() == {"plan.txt": "theirs", copy.name: "mine"}


@pytest.mark.parametrize("method", ["PUT", "POST", "PATCH", "DELETE"])
def test_an_edit_on_the_server_during_a_pass_survives(laptop, remote, requests, monkeypatch, method):
    laptop.create("file")
    laptop.agree()
    if method == "POST":
        monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 100)
    if method == "PATCH":
        (laptop / "file").rename(laptop / "renamed")
    elif method == "DELETE":
        (laptop / "file").unlink()
    else:
        (laptop / "file").write_text("mine" * 100)
    mine = set(laptop.tree().values())
    requests.before[method] = lambda: remote.write("file", "theirs")
    laptop.sync()
    tree = laptop.agree()
    assert (tree["file"], set(tree.values())) == ("theirs", {"theirs", *mine})


def test_a_large_file_is_replaced_through_a_resumable_upload(laptop, remote, requests, monkeypatch):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 100)
    for text in ("old" * 100, "new" * 200):
        (laptop / "large").write_text(text)
        assert laptop.agree() == {"large": text}
    assert ["If-Match" in each.headers for each in requests.all if each.target == "/v1/uploads"] == [False, True]


def test_an_unchanged_tree_takes_at_most_three_requests(laptop, requests):
    laptop.create(*(f"{name}/file" for name in numbered(30)))
    laptop.sync()
    requests.all.clear()
    assert laptop.sync().stdout == IDLE
    assert len(requests.all) <= 3


def test_renames_transfer_no_content_and_keep_links_and_versions(laptop, new_laptop, remote):
    remote.client.set_policy(remote.root, history={"keep": 3600, "overwrites": True})
    remote.write("old/file", "first")
    remote.create("old/file", *numbered(20, "old/sub/"))
    link, other = remote.client.share(remote / "old/file"), new_laptop(remote)
    laptop.agree()
    other.agree()
    (laptop / "old").rename(laptop / "new")
    assert actions(laptop.sync("-v")) == [("move-remote", "old/ -> new/")]
    (laptop / "new/file").rename(laptop / "renamed")
    assert actions(laptop.sync("-v")) == [("move-remote", "new/file -> renamed")]
    assert other.sync().stdout.startswith(IDLE[:-2])
    assert other.agree() == laptop.tree()
    with urlopen(link.url) as response:
        assert response.read() == b"old/file"
    assert [each.entry.size for each in remote.client.history(remote / "renamed")] == [len("first")]


def test_renames_in_a_versioned_bucket_become_uploads_and_deletions(start_daemon, connect, new_laptop):
    node = start_daemon(s3_settings())
    s3 = s3_client(node, "carol")
    s3.create_bucket(Bucket="bucket")
    s3.put_bucket_versioning(Bucket="bucket", VersioningConfiguration={"Status": "Enabled"})
    laptop = new_laptop(connect(node.keys["carol"], "/bucket", node))
    laptop.create("file", "old/file")
    laptop.agree()
    (laptop / "file").rename(laptop / "renamed")
    (laptop / "old").rename(laptop / "new")
    assert laptop.agree() == {"renamed": "file", "new": None, "new/file": "old/file"}


def test_files_without_a_checksum_on_the_server_are_compared_once(laptop, remote, monkeypatch):
    convert = Server._convert  # only a file that was salvaged from a part of an upload really lacks one
    monkeypatch.setattr(Server, "_convert", lambda self, entry: convert(self, replace(entry, sha256=None)))
    remote.create("equal", "there")
    laptop.create("equal", "here")
    assert {("compare", "equal"), ("download", "there"), ("upload", "here")} <= set(actions(laptop.sync("-v")))
    assert actions(laptop.sync("-v")) == []
    remote.write("equal", "edited")
    (laptop / "here").write_text("edited")
    assert laptop.agree() == {"equal": "edited", "here": "edited", "there": "there"}


def test_ending_an_exclusion_deletes_nothing(laptop, remote):
    laptop.create("a.tmp", "b.tmp", "cache/file", "kept")
    laptop.agree()
    (laptop / "a.tmp").unlink()
    remote.client.remove(remote / "b.tmp")
    shutil.rmtree(laptop / "cache")
    assert laptop.sync("--exclude", "*.tmp", "--exclude", "cache/").stdout == IDLE
    laptop.sync("--drop-exclude", "*.tmp", "--drop-exclude", "cache/")
    assert laptop.agree().keys() == {"a.tmp", "b.tmp", "cache", "cache/file", "kept"}


def test_later_runs_keep_the_patterns(laptop, remote):
    laptop.create("gifts/list", "draft", "shared")
    laptop.sync("--exclude", "/gifts/")
    assert "gifts" in laptop.sync("--drop-exclude", "/gifts/", "--dry-run").stdout
    laptop.create("new.tmp")
    laptop.sync("--exclude", "*.tmp")
    assert "it has '/gifts/', '*.tmp'" in laptop.sync("--drop-exclude", "gifts").stderr
    laptop.sync()
    assert set(remote.names()) == {"draft", "shared"}
    laptop.sync("--drop-exclude", "/gifts/")
    laptop.sync()
    assert set(remote.names()) == {"draft", "shared", "gifts", "gifts/list"}


def test_json_has_one_object_for_each_operation(laptop, remote):
    laptop.create("old")
    laptop.agree()
    (laptop / "old").rename(laptop / "new")
    remote.create("d/file")
    expected = [
        {"action": "mkdir-local", "path": "d", "type": "directory", "size": 0},
        {"action": "download", "path": "d/file", "type": "file", "size": 6},
        {"action": "move-remote", "path": "new", "old_path": "old", "type": "file", "size": 0},
    ]
    for options in (["--dry-run"], []):
        assert [json.loads(line) for line in laptop.sync("--json", *options).stdout.splitlines()] == expected


def everything(laptop):
    return {path: path.is_file() and path.read_bytes() for path in laptop.home.rglob("*")}


def test_a_dry_run_prints_the_plan_and_changes_nothing(laptop, remote):
    laptop.create("deleted", "edited")
    laptop.agree()
    (laptop / "deleted").unlink()
    laptop.create("new/file")
    remote.write("edited", "new")
    before = everything(laptop), remote.tree()
    planned = laptop.sync("--dry-run")
    assert "Dry run, nothing was changed" in planned.stdout
    assert (everything(laptop), remote.tree()) == before
    assert sorted(actions(planned)) == sorted(actions(laptop.sync("-v")))


@pytest.mark.parametrize("missing", ["local", "remote", "neither"])
def test_the_dry_run_of_a_new_sync_creates_nothing(laptop, remote, missing):
    expected = [("download", "there")] * (missing != "remote") + [("upload", "here")] * (missing != "local")
    laptop.create("here")
    remote.create("there")
    if missing == "local":
        shutil.rmtree(laptop.root)
    if missing == "remote":
        remote.client.remove(remote.root, recursive=True)
    before = everything(laptop)
    assert sorted(actions(laptop.sync("--dry-run"))) == expected
    assert everything(laptop) == before
    assert remote.client.exists(remote.root) == (missing != "remote")


@pytest.mark.parametrize(
    "options",
    [
        "--delete",
        "--allow-empty",
        "--checksum",
        "--share",
        "--watch --dry-run",
        "--watch --forget",
        "--watch --resolve apply",
        "--forget --dry-run",
        "--forget --resolve merge",
    ],
)
def test_options_that_do_not_apply_are_refused(laptop, options):
    assert "cannot be combined" in laptop.refusal(*options.split(), status=2)
    assert os.listdir(laptop.root) == []


def test_wrong_arguments_are_refused(laptop, remote):
    local, there = laptop.arguments[2:]
    laptop.create("file")
    for arguments in ((there, local), (there, there), (local, local), (f"{local}/file", there)):
        laptop.run("sync", "--two-way", *arguments, status=2)
    assert "requires --two-way" in laptop.run("sync", local, there, "--resolve", "merge", status=2).stderr
    remote.create("file")
    assert "not a directory" in laptop.run("sync", "--two-way", local, f"{there}/file", status=2).stderr
    assert os.listdir(laptop.root) == ["file"]


@pytest.mark.parametrize("place", ["public", "home", "share"])
def test_a_device_key_for_one_directory_suffices(remote, team, connect, new_laptop, place):
    owner = {"public": remote, "home": team.home, "share": team.ann}[place]
    owner.create("laptop/there", "laptop/old/file")
    key = owner.client.create_key(path=owner / "laptop").key
    laptop = new_laptop(connect(key, owner / "laptop"))
    laptop.create("here/file")
    laptop.agree()
    (laptop / "old").rename(laptop / "new")
    (laptop / "there").unlink()
    owner.write("laptop/here/file", "edited")
    assert laptop.agree() == {"here": None, "here/file": "edited", "new": None, "new/file": "laptop/old/file"}


def test_unusual_names_and_times_travel(laptop, new_laptop, remote):
    names = ["a\u2028b", " a ", "100%20?#+", "-rf", "é", "e\u0301", "x" * 255, "d./...", "a:b*", "🙂"]
    laptop.create(*names)
    for name, seconds in zip(names, (-(10**9), 0, 10**10), strict=False):
        os.utime(laptop / name, (seconds, seconds))
    other = new_laptop(remote)
    assert laptop.agree() == other.agree()
    assert [(other / name).stat().st_mtime for name in names[:3]] == [-(10**9), 0, 10**10]
    for name in names:
        (laptop / name).write_text("one")
        (other / name).write_text("two")
    laptop.sync()
    other.sync()
    assert [list(laptop.agree().values()).count(text) for text in ("one", "two")] == [len(names)] * 2


def test_a_replaced_file_keeps_its_mode(laptop, remote):
    laptop.create("script")
    (laptop / "script").chmod(0o555)
    laptop.agree()
    remote.write("script", "new")
    assert (laptop.agree(), (laptop / "script").stat().st_mode & 0o777) == ({"script": "new"}, 0o555)


def test_the_local_directory_may_be_a_relative_path_or_a_symlink(laptop, remote, monkeypatch):
    (laptop.home / "link").symlink_to(laptop.root)
    monkeypatch.chdir(laptop.root)
    for number, path in enumerate((".", "../link", "../link/")):
        remote.write("file", str(number))
        laptop.run("sync", "--two-way", path, f":{remote.root}/")
        assert laptop.tree() == {"file": str(number)}


def test_a_directory_that_cannot_be_created_names_the_home(team, connect, new_laptop):
    laptop = new_laptop(connect(team.ann.key, "/elsewhere"))
    assert team.home.root in laptop.sync(status=4).stderr
    assert os.listdir(laptop.root) == []


def test_a_lost_file_is_uploaded_again(start_daemon, connect, new_laptop):
    node = start_daemon()
    remote, content = connect(node.keys["alice"], "/files", node), secrets.token_hex(50_000)
    remote.write("file", content)
    node.blob_of(content.encode()).unlink()
    with pytest.raises(ContentLost):
        remote.read("file")
    eventually(lambda: remote.client.stat(remote / "file").is_lost)
    laptop = new_laptop(remote)
    (laptop / "file").write_text(content)
    assert laptop.agree() == {"file": content}


def test_a_deletion_waits_for_an_upload_that_keeps_being_cut(laptop, remote, monkeypatch):
    def cut(*arguments):
        raise ConnectionFailed("the connection was lost", sent=True)

    laptop.create("old")
    laptop.agree()
    (laptop / "old").rename(laptop / "new").write_text("edited")
    monkeypatch.setattr(Server, "upload", cut)
    assert "--resolve delete" in laptop.sync(status=1).stderr
    assert remote.names() == {"old"}


def test_a_file_that_vanishes_during_a_scan_is_no_error(laptop, monkeypatch):
    digest = Disk.digest
    monkeypatch.setattr(Disk, "digest", lambda disk, path: (laptop / path).unlink() or digest(disk, path))
    laptop.create("temporary")
    assert laptop.agree() == {}


def test_a_replaced_file_keeps_its_group_access_under_a_strict_umask(laptop, remote):
    laptop.create("file")
    laptop.agree()
    (laptop / "file").chmod(0o660)
    remote.write("file", "new")
    os.umask(0o027)
    laptop.agree()
    assert (laptop / "file").stat().st_mode & 0o777 == 0o660
