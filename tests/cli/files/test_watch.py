"""``callfs sync`` between servers, and ``--watch`` step by step. ``test_second_site.py`` runs it as a process."""

import os
import shutil
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from callfs.cli.files import selection
from callfs.cli.files.failures import AmbiguousExclusion
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.selection import Selection
from callfs.cli.files.sync import Synchronizer
from callfs.cli.syncing.state import TakenOver
from callfs.client import Client, resumed_uploads
from callfs.client.connections import ConnectionPool
from callfs.client.errors import CallFSError, ChecksumMismatch
from tests.support.disk_calls import DiskCalls
from tests.support.following import Following, local_snapshot, log_in, remote_snapshot, without_attributes
from tests.support.waiting import eventually

THEN = datetime(2020, 1, 2, 3, 4, 5, 6, UTC)


@pytest.fixture
def site(daemon, files, home, run, tmp_path, monkeypatch):
    """Two directories of alice, under two server names. ``follow`` starts a sync that has caught up."""
    for name in ("config", "state", "cache"):
        monkeypatch.setenv(f"XDG_{name.upper()}_HOME", str(tmp_path / name))
    logins = {"main": "alice", "offsite": "alice", "bob": "bob"}
    log_in(os.environ, **{name: (daemon.origin, daemon.keys[user]) for name, user in logins.items()})
    main, copy, started = f"{home}/main", f"{home}/copy", []

    def write(*paths):
        for path in paths:
            files.write(f"{main}/{path}", path.encode())

    def follow(target=f"offsite:{copy}", server="main", **options):
        started.append(Following(f"{server}:{main}", str(target), **options))
        started[-1].catch_up()
        return started[-1]

    def assert_equal():
        assert remote_snapshot(files, copy) == remote_snapshot(files, main)

    def move(old, new, **options):
        files.move(f"{main}/{old}", f"{main}/{new}", **options)

    write("keep")
    yield SimpleNamespace(
        main=main,
        copy=copy,
        pair=(f"main:{main}", f"offsite:{copy}"),
        write=write,
        move=move,
        follow=follow,
        assert_equal=assert_equal,
    )
    for following in reversed(started):
        following.close()


def after_request(monkeypatch, condition, action):
    """Call ``action`` once, when the response to the first request that meets a condition has arrived."""
    send, pending = ConnectionPool.send, [action]

    def send_and_act(pool, request):
        response = send(pool, request)
        if condition(request) and pending:
            pending.pop()()
        return response

    monkeypatch.setattr(ConnectionPool, "send", send_and_act)


# One run between servers


def test_a_run_keeps_times_types_tags_metadata_and_headers(run, files, site):
    path = f"{site.main}/d/report"
    files.write(path, b"text", content_type="text/x-report", tags={"Ort": "Köln"}, metadata={"by": "ann"})
    files.change(path, mtime=THEN, headers={"Content-Encoding": "gzip", "Content-Disposition": "inline; name=é"})
    files.write(f"{site.main}/empty", b"")
    assert run("sync", *site.pair).stdout.startswith("3 files copied")
    copy = files.stat(f"{site.copy}/d/report")
    assert (copy.mtime, copy.content_type, copy.tags, copy.metadata) == (
        THEN,
        "text/x-report",
        {"Ort": "Köln"},
        {"by": "ann"},
    )
    assert copy.headers == {"content-encoding": "gzip", "content-disposition": "inline; name=é"}
    site.assert_equal()
    assert run("sync", *site.pair).stdout == "0 files copied (0 B), 0 deleted, 3 unchanged.\n"

    files.change(path, tags={"Ort": None, "new": ""}, metadata={"by": None}, headers={"Content-Encoding": ""})
    assert run("sync", "-n", *site.pair).stdout.startswith("update  d/report\n")
    assert files.stat(copy.path) == copy
    assert "0 files copied (0 B), 0 deleted, 3 unchanged, 1 with new attributes" in run("sync", *site.pair).stdout
    site.assert_equal()


def test_a_key_that_only_appends_can_receive_a_copy_with_stored_headers(daemon, run, files, site):
    headers = {"content-disposition": "inline; name=€", "content-encoding": "gzip"}
    files.change(f"{site.main}/keep", headers=headers)
    log_in(os.environ, offsite=(daemon.origin, files.create_key(level="append").key))
    run("cp", f"{site.pair[0]}/keep", f"{site.pair[1]}/keep")
    assert files.stat(f"{site.copy}/keep").headers == headers


def test_a_run_finds_other_content_of_the_same_size_and_time(run, files, site):
    for root, content in ((site.main, b"new"), (site.copy, b"old")):
        files.write(f"{root}/file", content)
        files.change(f"{root}/file", mtime=THEN)
    run("sync", *site.pair)
    assert files.read(f"{site.copy}/file") == b"new"


def damage(path):
    """Change a file's content, but neither its size nor its time."""
    status = path.stat()
    path.write_bytes(bytes(status.st_size))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


@pytest.mark.parametrize("upwards", [False, True])
def test_checksum_copies_only_other_content(run, files, site, folder, monkeypatch, upwards):
    site.write("same")
    run("sync", site.pair[0], "copy")
    damage(folder / "copy/keep")
    pair = ("copy", site.pair[0]) if upwards else (site.pair[0], "copy")
    assert run("sync", *pair).stdout.startswith("0 files copied")
    lookups = []
    after_request(monkeypatch, lambda request: "/same" in request.target, lambda: lookups.append("same"))
    assert run("sync", "--checksum", *pair).stdout == "1 file copied (4 B), 0 deleted, 1 unchanged.\n"
    assert not lookups, "the listing has the checksums"
    expected = bytes(4) if upwards else b"keep"
    assert files.read(f"{site.main}/keep") == (folder / "copy/keep").read_bytes() == expected


def test_checksum_copies_a_file_that_has_none(run, site, monkeypatch):
    pairs = [(site.pair[0], "copy"), ("copy", site.pair[0]), site.pair]
    for pair in pairs:
        run("sync", *pair)
        assert run("sync", "--checksum", *pair).stdout.startswith("0 files copied")
    monkeypatch.setattr("callfs.cli.files.remote_tree.RemoteTree.sha256", lambda *_: None)
    for pair in pairs:
        assert run("sync", "--checksum", *pair).stdout.startswith("1 file copied")


def test_checksum_applies_to_a_restarted_watch(site, folder):
    site.follow(folder / "copy").close()
    damage(folder / "copy/keep")
    site.follow(folder / "copy", checksum=True)
    assert (folder / "copy/keep").read_bytes() == b"keep"


def test_checksum_applies_to_a_restarted_watch_between_servers(site, monkeypatch):
    for _ in range(2):  # the first restart still checks the files that the sync has just written
        site.follow().close()
    compared = []
    monkeypatch.setattr(Synchronizer, "_has_same_content", lambda _, item, __: compared.append(item.path) or True)
    for checksum, expected in ((False, []), (True, ["keep"]), (True, ["keep"])):
        compared.clear()
        site.follow(checksum=checksum).close()
        assert compared == expected


@pytest.mark.parametrize("options", [(), ("--watch",)])
@pytest.mark.parametrize(("source", "target"), [("", ""), ("", "/inside"), ("/d", "")])
def test_overlapping_trees_are_refused_under_any_url(run, daemon, site, options, source, target):
    site.write("d/file")
    log_in(os.environ, alias=(daemon.origin.replace("127.0.0.1", "localhost"), daemon.keys["alice"]))
    ran = run("sync", *options, "--delete", f"main:{site.main}{source}", f"alias:{site.main}{target}", status=2)
    assert "overlap" in ran.stderr


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (["--watch", ".", "offsite:/x"], 2, "--watch requires a SOURCE on a server"),
        (["--watch", "-n", "main:/x", "."], 2, "--dry-run cannot be combined with --watch"),
        (["--watch", "main:/missing", "copy"], 3, "/missing"),
        (["--forget", "main:/x", "copy"], 3, "copy has no sync to forget"),
    ],
)
def test_wrong_arguments(run, site, folder, arguments, status, message):
    assert message in run("sync", *arguments, status=status).stderr
    assert not list(folder.iterdir())


def test_a_large_copy_resumes_and_is_verified(files, site, monkeypatch):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1000)
    source, target, content = f"{site.main}/large", f"{site.copy}/large", os.urandom(3_000_000)
    files.write(source, content, tags={"a": "b"})
    files.change(source, headers={"Content-Language": "de"})
    sent = []

    def interrupt(count):
        sent.append(count)
        if sum(sent) > 2_000_000:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        files.copy_from(files, source, target, progress=interrupt)
    eventually(lambda: any(each.path == target and each.offset > 1_000_000 for each in files.uploads()))
    sent.clear()
    files.copy_from(files, source, target, progress=sent.append)
    assert sent[0] > 1_000_000, "the first count is the offset at which it has resumed"
    assert remote_snapshot(files, site.copy)["large"] == remote_snapshot(files, site.main)["large"]
    assert not [upload for upload in files.uploads() if upload.path == target]


@pytest.mark.parametrize("resumable_bytes", [1, 1000])
def test_the_target_verifies_the_checksum_of_the_source(files, site, monkeypatch, resumable_bytes):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", resumable_bytes)
    monkeypatch.setattr("callfs.client.downloads.Download.read", lambda file, _: file.readall().upper())
    files.write(f"{site.copy}/keep", b"old")
    with pytest.raises(ChecksumMismatch):
        files.copy_from(files, f"{site.main}/keep", f"{site.copy}/keep")
    assert files.read(f"{site.copy}/keep") == b"old"


# Moves


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize(
    "moves",
    [
        "a>z",
        "a/1>a/9",
        "a>b/a",
        "a>new/deep/a",
        "a>t b>a t>b",
        "a>new/a new>named",
        "a/1>new/1 a/2>new/2 new>b/named",
        "-b a>b",
        "a/1>b/1",
    ],
)
def test_a_move_copies_nothing(files, site, folder, moves, is_local):
    site.write("a/1", "a/2", "a/sub/3", "b/1")
    following = site.follow(folder / "copy") if is_local else site.follow()
    for move in moves.split():
        if move.startswith("-"):
            files.remove(f"{site.main}/{move[1:]}", recursive=True)
        else:
            site.move(*move.split(">"), overwrite=True)
    copied = [action.split()[1] for action in following.catch_up() if action.startswith("copy")]
    assert not [path for path in copied if path[-1].isdigit()]
    if is_local:
        assert local_snapshot(folder / "copy") == without_attributes(remote_snapshot(files, site.main))
    else:
        site.assert_equal()


@pytest.mark.parametrize("source", ["main/new", "staging"])
@pytest.mark.parametrize("is_local", [False, True])
def test_a_directory_is_published_again(files, site, folder, home, source, is_local):
    site.write("site/same", "site/old")
    following = site.follow(folder / "copy") if is_local else site.follow()
    for number, destination in enumerate([f"{site.main}/site"] * 2 + [site.main] * (source == "staging")):
        for name in ("same", f"sub/{number}"):
            files.write(f"{home}/{source}/{name}", b"edition %d" % number)
        if number:
            following.catch_up()
        files.move(f"{home}/{source}", destination, replace_directory=True)
        following.catch_up()
        if is_local:
            assert local_snapshot(folder / "copy") == without_attributes(remote_snapshot(files, site.main))
        else:
            site.assert_equal()


def test_a_move_during_a_batch_is_not_taken_for_a_deletion(files, site, monkeypatch):
    site.write("a/1", "a/2")
    following = site.follow()
    files.write(f"{site.main}/a/1", b"changed")
    after_request(monkeypatch, lambda request: "/v1/changes" in request.target, lambda: site.move("a", "b"))
    assert following.catch_up() == ["copy b/1", "rename b"]
    site.assert_equal()
    assert len(following.notes) == 2, "only the warning and the start"


def test_moves_while_stopped_are_repeated_once(files, site):
    site.write("a/1", "b/2")
    site.follow().close()
    for move in ("at", "ba", "tb"):
        site.move(*move)
    following = site.follow()
    assert following.actions == ["rename t", "rename a", "rename b"]
    following.close()
    assert site.follow().actions == []
    site.assert_equal()


def test_without_delete_nothing_leaves_the_target(files, site):
    site.write("a/1", "gone")
    following = site.follow(delete=False)
    site.move("a", "b")
    files.remove(f"{site.main}/gone")
    assert following.catch_up() == ["copy b", "copy b/1"]
    following.close()
    assert site.follow().actions == ["delete a", "delete gone"], "another option compares everything"


def test_excluded_entries_are_left_alone_on_both_sides(files, site):
    site.write("a/1", "a/skip/2", "x.tmp")
    files.write(f"{site.copy}/own.tmp", b"")
    following = site.follow(excludes=["*.tmp", "/a/skip/"])
    site.move("keep", "own.tmp")
    site.move("x.tmp", "x")
    site.move("a", "b")
    following.catch_up()
    assert files.read(f"{site.copy}/own.tmp") == b""
    assert set(remote_snapshot(files, site.copy)) == {"own.tmp", "x", "b", "b/1", "b/skip", "b/skip/2"}


@pytest.mark.parametrize("is_local", [False, True])
def test_a_target_keeps_its_patterns(run, files, site, tmp_path, is_local):
    site.write("secret")
    target = str(tmp_path / "copy") if is_local else site.pair[1]
    site.follow(target, excludes=["secret"]).close()
    site.write("new")

    def copied():
        return set(local_snapshot(tmp_path / "copy") if is_local else remote_snapshot(files, site.copy))

    note = run("sync", "--delete", site.pair[0], target).stderr
    assert copied() == {"keep", "new"}
    assert all(each in note for each in ("'secret'", "--drop-exclude", "--forget"))
    assert run("sync", "--exclude", "secret", site.pair[0], target).stderr == ""

    assert run("sync", "--drop-exclude", "secret", site.pair[0], target).stderr == ""
    assert copied() == {"keep", "new", "secret"}
    site.write("a/secret")
    assert "'secret'" in run("sync", site.pair[0], target).stderr
    assert "a/secret" not in copied()
    run("sync", "--forget", site.pair[0], target)
    assert run("sync", site.pair[0], target).stderr == ""
    assert "a/secret" in copied()


def test_an_upload_has_no_pattern_to_drop(run, site, tmp_path):
    refusal = run("sync", "--drop-exclude", "secret", str(tmp_path), site.pair[1], status=2)
    assert "requires --two-way or a SOURCE on a server" in refusal.stderr


def test_the_patterns_do_not_apply_to_another_source(run, files, home, site):
    site.follow(excludes=["secret"]).close()
    files.write(f"{home}/other/secret", b"")
    assert run("sync", f"main:{home}/other", site.pair[1]).stderr == ""
    assert set(remote_snapshot(files, site.copy)) == {"keep", "secret"}


@pytest.mark.parametrize("is_same_store", [False, True])
def test_the_patterns_follow_the_store_to_another_url(run, files, site, is_same_store):
    site.write("secret")
    site.follow(excludes=["secret"]).close()
    saved = files.sync_state(site.copy)
    moved = replace(saved, source=f"https://old.example{site.main}")
    files.save_sync_state(site.copy, moved if is_same_store else replace(moved, store_id="another"))
    run("sync", *site.pair)
    assert ("secret" in remote_snapshot(files, site.copy)) != is_same_store


def test_another_user_must_end_the_patterns(run, files, home, site):
    site.write("gifts/bike")
    files.write(f"{site.copy}/gifts/own", b"")
    site.follow(excludes=["/gifts/"]).close()
    files.set_grants(home, {"user:bob": "write"})
    before, pair = remote_snapshot(files, site.copy), (site.pair[0], f"bob:{site.copy}")
    for options in (
        [],
        ["--delete"],
        ["--drop-exclude", "/gifts/"],
        ["--exclude", "*.tmp"],
        ["--watch", "--delete"],
    ):
        refusal = run("sync", *options, *pair, status=2).stderr
        assert ("--exclude" in refusal, "--forget" in refusal, "gifts" in refusal) == (True, True, False)
    assert remote_snapshot(files, site.copy) == before
    assert files.sync_state(site.copy).excludes == ["/gifts/"]

    run("sync", "--forget", *pair)
    run("sync", *pair)
    assert "gifts/bike" in remote_snapshot(files, site.copy)


def test_a_move_leaves_excluded_entries_of_the_target_in_place(files, site):
    site.write("a/1")
    files.write(f"{site.copy}/a/cache/own", b"")
    following = site.follow(excludes=["/a/cache"])
    site.move("a", "b")
    following.catch_up()
    assert set(remote_snapshot(files, site.copy)) == {"keep", "a", "a/cache", "a/cache/own", "b", "b/1"}


def test_a_busy_directory_replaces_a_file(files, site, monkeypatch):
    site.write("x")
    following = site.follow()
    files.remove(f"{site.main}/x")
    site.write("x/1")
    after_request(monkeypatch, lambda request: request.target.endswith("/main/x"), lambda: site.write("x/2"))
    following.step()
    assert files.read(f"{site.copy}/x/1")


def test_the_target_is_not_up_to_date_while_a_move_has_interrupted_its_copy(files, site, monkeypatch):
    site.write("a/1")
    after_request(monkeypatch, lambda request: "/v1/directories" in request.target, lambda: site.move("a", "b"))
    following = Following(*site.pair)
    following.step()
    assert files.sync_state(site.copy).lag_seconds is None
    following.step()
    assert files.sync_state(site.copy).lag_seconds is not None
    site.assert_equal()
    following.close()


def test_a_disk_that_ignores_case_never_mixes_two_files(files, site, exfat):
    site.write("name", "dir/1")
    following = site.follow(exfat / "copy")
    site.move("dir", "DIR")
    site.write("NAME")
    following.step()
    assert (exfat / "copy/name").read_text() == "name"
    assert "rename one of them" in following.notes[-1]
    files.remove(f"{site.main}/NAME")
    following.catch_up()
    assert local_snapshot(exfat / "copy").keys() == {"keep", "name", "DIR", "DIR/1"}


def test_a_local_copy_gets_other_content_of_the_same_size_and_time(files, site, folder):
    files.change(f"{site.main}/keep", mtime=THEN)
    following = site.follow(folder)
    files.write(f"{site.main}/keep", b"KEEP")
    files.change(f"{site.main}/keep", mtime=THEN)
    following.catch_up()
    assert (folder / "keep").read_text() == "KEEP"


def test_the_source_of_a_local_copy_is_remembered_durably(site, folder, tmp_path):
    with DiskCalls(tmp_path / "state/callfs") as calls:
        site.follow(folder)
    (name,) = (f"sync/{path.name}" for path in (tmp_path / "state/callfs/sync").glob("*.json"))
    assert calls.of("fsync", "rename")[-3:] == [("fsync", f"{name}.new"), ("rename", name), ("fsync", "sync")]


# Privacy


def test_the_copy_of_a_directory_in_a_private_one_is_private(files, site, folder):
    following = site.follow(folder / "copy")
    assert (folder / "copy").stat().st_mode & 0o004
    files.change(site.main.rpartition("/")[0], mode=0o700)
    following.catch_up()
    assert not (folder / "copy").stat().st_mode & 0o077


def test_a_directory_that_becomes_private_does_so_inside_a_private_target(files, site):
    site.write("a/1")
    files.change(site.main, mode=0o700)
    following = site.follow()
    files.change(f"{site.main}/a", mode=0o700)
    assert following.catch_up() == ["chmod a"]


def test_a_copy_becomes_private_when_its_source_can_no_longer_be_read(files, site):
    site.write("file", "a/1")
    following = site.follow(server="bob")
    for name in ("file", "a"):
        files.change(f"{site.main}/{name}", mode=0o700)
    following.step()
    assert all(files.stat(f"{site.copy}/{name}").is_private for name in ("file", "a"))
    assert files.sync_state(site.copy).needs_action
    assert not files.stat(site.copy).is_private
    files.change(site.main, mode=0o700)
    following.step()
    assert files.stat(site.copy).is_private


def test_a_moved_entry_is_private_before_other_readers_of_the_target_can_reach_it(files, site, monkeypatch):
    site.write("a/secret")
    files.change(site.main, mode=0o700)
    files.create_share(site.copy, {"user:bob": "read"})
    following, seen = site.follow(), []
    assert not files.stat(f"{site.copy}/a/secret").is_private
    site.move("a/secret", "secret")

    def is_move(request):
        return request.method == "PATCH" and b"destination" in b"".join(request.body)

    after_request(monkeypatch, is_move, lambda: seen.append(files.stat(f"{site.copy}/secret").is_private))
    assert "rename secret" in following.catch_up()
    assert seen == [True]


def test_content_that_was_removed_before_it_was_published_stays_private(files, site):
    site.write("private/report/names", "private/report/summary")
    files.change(f"{site.main}/private", mode=0o700)
    following = site.follow()
    files.remove(f"{site.main}/private/report/names")
    site.move("private/report", "report")
    assert following.catch_up() == ["copy report", "copy report/summary", "delete private/report"]


@pytest.mark.parametrize("afterward", ["nothing", "rewritten", "replaced"])
def test_an_entry_that_its_move_makes_private_is_never_readable(files, alice, site, monkeypatch, afterward):
    site.write("private/secret")
    files.change(f"{site.main}/private", mode=0o700)
    following, secret, exposed = site.follow(), files.read(f"{site.main}/private/secret"), []
    assert alice.patch(f"{site.main}/private/secret", destination=f"{site.main}/moved", mode="0600").status == 200
    if afterward == "rewritten":
        files.remove(f"{site.main}/moved")
        site.write("moved")
    elif afterward == "replaced":
        site.write("new")
        replacing = {"destination": f"{site.main}/moved", "overwrite": True, "mode": "0644"}
        assert alice.patch(f"{site.main}/new", **replacing).status == 200
    move = RemoteTree.move

    def move_and_check(tree, item, path, replaced=None):
        move(tree, item, path, replaced)
        if not files.stat(f"{site.copy}/{path}").is_private:
            exposed.append(files.read(f"{site.copy}/{path}"))

    monkeypatch.setattr(RemoteTree, "move", move_and_check)
    assert ("rename moved" in following.catch_up()) == (afterward == "nothing")
    assert secret not in exposed
    assert files.read(f"{site.copy}/moved") == files.read(f"{site.main}/moved")


def test_a_directory_that_is_published_after_the_feed_was_read_is_copied_again(files, alice, site, monkeypatch):
    site.write("private/report/names", "private/report/summary")
    files.change(f"{site.main}/private", mode=0o700)
    following = site.follow()
    assert alice.patch(f"{site.main}/private/report", destination=f"{site.main}/report", mode="0700").status == 200

    def publish():
        files.remove(f"{site.main}/report/names")
        files.change(f"{site.main}/report", mode=0o755)

    after_request(monkeypatch, lambda request: request.target.startswith(f"/v1/changes{site.main}"), publish)
    assert following.catch_up() == ["copy report", "copy report/summary", "delete private/report"]


def test_a_move_out_of_a_private_directory_is_repeated(files, site):
    site.write("private/report/summary", "private/note")
    files.change(f"{site.main}/private", mode=0o700)
    following = site.follow()
    site.move("private/report", "report")
    site.move("private/note", "note")
    site.write("report/new")
    assert following.catch_up() == ["copy report/new", "rename note", "rename report"]
    assert not files.stat(f"{site.copy}/report").is_private


@pytest.mark.parametrize("is_private", [False, True])
def test_share_keeps_the_readers_of_the_target_but_not_for_private_entries(daemon, run, files, site, is_private):
    site.write("a/1", "secret/1")
    for path in (site.main, f"{site.main}/secret"):
        files.change(path, mode=0o700)
    files.create_share(site.copy, {"user:bob": "read"}) if is_private else files.mkdir(site.copy)
    run("sync", "--share", *site.pair)
    assert run("cat", f"{site.copy}/keep", f"{site.copy}/a/1", user="bob").stdout == "keepa/1"
    run("ls", f"{site.copy}/secret", user="bob", status=4)
    run("sync", "--share", site.pair[0], f"{site.pair[1]}-new")
    assert files.stat(f"{site.copy}-new").is_private


# Safeguards


@pytest.mark.parametrize("name", ["é" * 127, "한" * 29 + ".txt", "e\u0301" * 80], ids=["NFC", "Hangul", "NFD"])
def test_a_name_whose_other_spelling_is_too_long(files, site, folder, name):
    remote, local = site.follow(), site.follow(folder)
    site.write(name)
    assert remote.catch_up() == local.catch_up() == [f"copy {name}"]
    files.remove(f"{site.main}/{name}")
    assert remote.catch_up() == local.catch_up() == [f"delete {name}"]


def test_changes_of_the_target_are_undone(daemon, files, site):
    site.write("a/1", "b")
    following = site.follow()
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.write(f"{site.copy}/b", b"other")
    assert following.catch_up() == ["copy b"]
    following.close()
    files.move(f"{site.copy}/a", f"{site.copy}/z")  # by the sync's own user
    site.follow()
    site.assert_equal()


@pytest.mark.parametrize("options", [(), ("--watch",)])
def test_a_mistyped_source_leaves_a_followed_target_alone(run, files, site, options):
    site.write("a/1")
    following = site.follow()
    ran = run("sync", "--delete", *options, f"main:{site.main}/a", site.pair[1], status=5)
    assert "the target follows" in ran.stderr
    assert following.catch_up() == []
    site.assert_equal()


def test_an_emptied_or_missing_source_deletes_nothing(files, site):
    site.write("a/1")
    following, before = site.follow(), remote_snapshot(files, site.main)
    files.remove(f"{site.main}/a/1")
    files.remove(f"{site.main}/keep")
    following.step()
    assert "nothing was deleted because the source is empty" in files.sync_state(site.copy).problem
    files.remove(site.main, recursive=True)
    following.step()
    assert site.main in files.sync_state(site.copy).problem
    assert remote_snapshot(files, site.copy) == before

    site.write("new")
    following.catch_up()
    site.assert_equal()
    assert not files.sync_state(site.copy).needs_action


def test_allow_empty(files, site):
    following = site.follow(allow_empty=True)
    files.remove(f"{site.main}/keep")
    assert following.catch_up() == ["delete keep"]


def test_a_file_that_cannot_be_copied_costs_that_file_and_holds_deletions_back(files, site):
    site.write("old")
    following = site.follow(server="bob")
    files.write(f"{site.main}/secret", b"", private=True)
    following.step()
    files.remove(f"{site.main}/old")
    site.write("new")
    following.step()
    following.close()
    assert set(remote_snapshot(files, site.copy)) == {"keep", "old", "new"}
    assert "secret" in files.sync_state(site.copy).problem

    files.change(f"{site.main}/secret", mode=0o644)
    assert sorted(site.follow(server="bob").actions) == ["copy secret", "delete old"], "a restart retries both"


def test_a_full_quota_is_reported_and_retried(daemon, files, site):
    following = site.follow()
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy(site.copy, quota={"bytes": 1})
        site.write("new")
        following.step()
        assert "quota" in files.sync_state(site.copy).problem
        admin.set_policy(site.copy, quota={"bytes": None})
    assert following.catch_up() == ["copy new"]


def test_only_one_process_follows_into_a_target(files, site, folder):
    site.write("old")
    first = site.follow()
    site.follow()
    files.remove(f"{site.main}/old")
    with pytest.raises(TakenOver):
        first.step()
    assert files.read(f"{site.copy}/old")
    site.follow(folder)
    with pytest.raises(TakenOver, match="is running"):
        site.follow(folder)


def test_a_replaced_target_ends_the_sync_instead_of_getting_a_part(files, site, folder):
    remote, local = site.follow(), site.follow(folder / "copy")
    files.remove(site.copy, recursive=True)
    shutil.rmtree(folder / "copy")  # the next directory usually gets the same inode number
    site.write("new")
    for following in (remote, local):
        with pytest.raises(TakenOver):
            following.step()
    site.follow()
    site.assert_equal()


@pytest.mark.parametrize("path", ["/elsewhere", "{}/../x", "{}//x", "{}x"])
def test_a_change_outside_the_source_is_refused(files, site, folder, monkeypatch, path):
    following, changes = site.follow(folder), Client.changes
    site.write("new")

    def forged(*arguments, **options):
        page = changes(*arguments, **options)
        return replace(page, changes=[replace(each, path=path.format(site.main)) for each in page.changes])

    monkeypatch.setattr(Client, "changes", forged)
    with pytest.raises(ValueError, match="outside"):
        following.step()


def test_a_backlog_is_kept_in_bounded_space(files, site, monkeypatch):
    monkeypatch.setattr(selection, "MAX_PATHS", 8)
    following = site.follow()
    site.write(*(f"{directory}/{number}" for directory in "abc" for number in range(5)))
    following.catch_up()
    site.assert_equal()


def test_a_selection_covers_all_that_was_added():
    paths = [f"top/{directory}/{number}" for directory in "ab" for number in range(selection.MAX_PATHS)]
    selected = Selection(dict.fromkeys([*paths, "other"], False))
    assert len(selected) <= selection.MAX_PATHS
    assert all(path in selected or selected.covers(path) for path in paths)
    assert selected.summary(3) == {"top/a": True, "top/b": True, "other": False}
    assert selected.summary(2) == {"top": True, "other": False}
    assert selected.summary(0) == {"": True}


def test_a_source_that_changes_during_a_resumed_copy_is_reported(files, site, monkeypatch):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1)
    monkeypatch.setattr(resumed_uploads._Upload, "set_offset", lambda upload, _: setattr(upload, "_offset", 1))
    after_request(monkeypatch, lambda request: request.method == "POST", lambda: site.write("keep"))
    with pytest.raises(CallFSError, match="was replaced or deleted while it was being copied"):
        files.copy_from(files, f"{site.main}/keep", f"{site.copy}/keep")


def test_a_move_that_would_keep_its_readers_is_downloaded_again(files, site, folder, monkeypatch):
    site.write("open/pay")
    files.mkdir(f"{site.main}/closed", private=True)
    following = site.follow(folder / "copy")
    monkeypatch.setattr(LocalTree, "can_move_between", lambda *_: False)  # as on NTFS
    site.move("open/pay", "closed/pay")
    assert following.catch_up() == ["copy closed/pay", "delete open/pay"]


def test_a_file_with_readers_of_its_own_is_closed_with_its_directory(files, site, folder, monkeypatch):
    site.write("closed/deep/pay")
    following = site.follow(folder / "copy")
    # As on NTFS, the ancestors of a file do not protect it.
    monkeypatch.setattr("callfs.cli.syncing.changes.WINDOWS", True)
    monkeypatch.setattr(
        LocalTree, "has_own_readers", lambda tree, item: not (item.is_directory or tree.stat(item.path).private)
    )
    files.change(f"{site.main}/closed", mode=0o700)
    assert following.catch_up() == ["chmod closed", "chmod closed/deep/pay"]


def test_watching_leaves_the_state_of_a_two_way_sync_alone(site, files, folder):
    site.write("d/file", "e/file", "new")
    following = site.follow(folder / "copy", delete=True)
    kept = [folder / "copy" / each / ".callfs-sync/work" for each in ("", "d")]
    for path in kept:
        path.parent.mkdir()
        path.write_text("mine")
    files.remove(f"{site.main}/d", recursive=True)
    site.move("new", ".callfs-sync/work")
    site.move(".callfs-sync", "out")
    site.move("e", ".CALLFS-SYNC")
    following.catch_up()
    assert [path.read_text() for path in kept] == ["mine", "mine"]
    assert sorted(os.listdir(folder / "copy")) == [".callfs-sync", "d", "keep", "out"]
    assert (folder / "copy/out/work").read_text() == "new"


def test_a_watch_stops_at_an_entry_that_a_list_was_meant_to_exclude(site):
    site.write("docs/file")
    following = site.follow(excludes=["cache,tmp"])
    site.move("docs", "cache")
    with pytest.raises(AmbiguousExclusion):
        following.catch_up()
