"""``callfs grant``, ``revoke`` and ``access``, and the file commands with limited keys."""

import json
import os
from datetime import timedelta
from functools import partial

import pytest

from callfs.client import Client, ConnectionFailed, resumed_uploads
from tests.cli.files.conftest import create


def test_grant_access_and_revoke(run, files, home):
    files.write(f"{home}/docs/plan.txt", b"plan")
    run("chmod", "700", home)
    run("grant", f"{home}/docs", "bob", "write")
    run("mv", f"{home}/docs/plan.txt", f"{home}/docs/new.txt", user="bob")
    assert f"{home}/docs" in run("access", user="bob").stdout
    rows = [line.split(None, 2) for line in run("access", f"{home}/docs/new.txt", user="bob").stdout.splitlines()]
    assert ["user:bob", "write", f"grant on {home}/docs"] in rows
    assert ["other", "users", f"none    {home} is private"] in [[*row[:2], row[-1].strip()] for row in rows if row]
    assert json.loads(run("access", home, "--user", "bob", "--json").stdout)["level"] == "none"

    run("grant", home, "user:bob", "write")
    assert "still has write" in run("grant", f"{home}/docs", "bob", "read").stderr
    assert "was removed, but user:bob still has write" in run("revoke", f"{home}/docs", "bob", status=1).stderr
    run("revoke", home, "bob")
    assert "has no grant for user:bob" in run("revoke", home, "bob", status=3).stderr
    assert run("ls", f"{home}/docs", user="bob", status=None).returncode != 0
    assert "read, append, write or manage" in run("grant", home, "bob", "rw", status=2).stderr
    assert "no user 'bobb'" in run("grant", home, "bobb", "read", status=1).stderr


def test_others_may_create(run, home):
    assert "others-may-create  no" in run("policy", "set", home, "--others-may-create", "no").stdout
    assert run("mkdir", f"{home}/bobs", user="bob", status=None).returncode != 0
    assert "dry run" in run("policy", "unset", home, "others-may-create", "--dry-run", status=2).stderr
    run("policy", "unset", home, "others-may-create")
    run("mkdir", f"{home}/bobs", user="bob")


@pytest.mark.parametrize("resumable_from", [1, 10**9])
def test_a_backup_with_an_append_key(run, daemon, files, home, folder, monkeypatch, resumable_from):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", resumable_from)
    monkeypatch.setitem(
        daemon.keys, "backup", run("key", "create", "--path", home, "--level", "append").stdout.strip()
    )
    source = create(folder / "source", "public", "private", "vault/file")
    (source / "private").chmod(0o600)
    (source / "vault").chmod(0o700)
    os.utime(source / "public", (1e9, 1e9))
    for _ in range(2):
        run("sync", "source", f":{home}/backup", user="backup")
    found = {each.name: each for each in files.list(f"{home}/backup")}
    assert {name: each.mode for name, each in found.items()} == {"public": 0o644, "private": 0o600, "vault": 0o700}
    assert found["public"].mtime.timestamp() == 1e9

    (source / "public").write_text("encrypted by ransomware")
    (source / "private").unlink()
    refused = run("sync", "--delete", "source", f":{home}/backup", user="backup", status=None)
    assert (refused.returncode != 0, "this key allows only append" in refused.stderr) == (True, True)
    assert {each.name: each for each in files.list(f"{home}/backup")} == found


def test_revoke_names_the_access_that_remains(run, home):
    run("grant", home, "bob", "write")
    assert "bob is not restricted; 'callfs chmod o-r" in run("revoke", home, "bob").stderr
    assert "needs the level manage" in run("grant", home, "bob", "write", user="bob", status=4).stderr
    run("chmod", "o-r", home)
    run("grant", home, "bob", "write")
    assert run("revoke", home, "bob").stderr == ""


def test_revoke_does_not_depend_on_the_words_of_a_reason(run, home, monkeypatch):
    send = Client._json

    def edited(client, request):
        response = send(client, request)
        if "reasons" in response:
            response["reasons"] = ["other words"]
        return response

    run("grant", home, "bob", "write")
    monkeypatch.setattr(Client, "_json", edited)
    assert "other words, and bob is not restricted" in run("revoke", home, "bob").stderr


def test_mkdir_shares_in_one_step(run, files, home):
    share = f"{home}/teams/share"
    for _ in range(2):
        run("mkdir", share, "--share-with", "bob")
    assert files.access(share).others_level == "none"
    files.write(f"{share}/plan", b"first")
    run("cp", f"{share}/plan", f"{share}/bobs", user="bob")
    files.write(f"{share}/plan", b"second")
    assert [files.read(f"{share}/plan", version=each.version) for each in files.history(f"{share}/plan")] == [
        b"first"
    ]
    assert "left unchanged" in run("mkdir", share, "--share-with", "bob=read", status=5).stderr
    assert "left unchanged" in run("mkdir", home, "--share-with", "bob", status=5).stderr
    assert "not a level" in run("mkdir", f"{home}/new", "--share-with", "bob=rw", status=2).stderr


def test_a_share_is_never_open_or_half_made(run, files, home, monkeypatch):
    failed = run("mkdir", f"{home}/teams/share", "--share-with", "group:nobody", status=1)
    assert ("no group 'nobody'" in failed.stderr, "nothing was created" in failed.stderr) == (True, True)
    assert list(files.list(home)) == []

    def fail(*_, **__):
        raise ConnectionFailed("the server is gone", sent=False)

    for method in ("change", "policy", "remove"):
        monkeypatch.setattr(Client, method, fail)
    assert "is not set up" in run("mkdir", f"{home}/share", "--share-with", "bob", status=6).stderr
    assert files.stat(f"{home}/share").is_private


def test_the_ways_in_to_a_deleted_directory(run, files, home):
    run("mkdir", share := f"{home}/share", "--share-with", "bob")
    files.write(f"{share}/plan", b"plan")
    run("share", share, "--omit-private")
    assert [each.include_private for each in files.links() if each.path == share] == [False]
    run("rm", "-r", share)
    grant, link = f"the write grant of user:bob on {share}", f"the download link of user:alice to {share}"
    assert f"reopened {grant}" in run("trash", "restore", share).stderr
    run("rm", "-r", share)
    for path in (home, share):
        assert all(each in run("access", path).stdout for each in (grant, link))
    assert grant in run("access", "--user", "bob", user="carol").stdout
    assert "remains in the trash" in run("revoke", home, "bob", status=3).stderr
    run("revoke", share, "bob", user="bob", status=4)
    run("revoke", share, "bob")
    assert share not in run("trash", "ls", user="bob").stdout
    assert share in run("share", share, "--end", "--all", user="carol").stdout
    assert [way["subject"] for way in json.loads(run("access", home, "--json").stdout)["trash"]] == ["user:alice"]


def test_a_recovery_fails_if_a_link_stays_broken(run, files, home):
    files.set_policy(home, history={"keep": 3600})
    files.write(f"{home}/d/f", b"f")
    files.share(f"{home}/d")
    before = files.remove(f"{home}/d", recursive=True).retained_at - timedelta(microseconds=1)
    lost = f"link of user:alice to {home}/d no longer works"
    assert lost in run("trash", "restore", f"{home}/d/f", status=1).stderr
    assert lost in run("rollback", home, "--to", before.isoformat(), status=1).stderr


def test_revoking_names_the_grants_further_down(run, home):
    for path in (f"{home}/share", f"{home}/share/presents"):
        run("mkdir", path, "--share-with", "bob")
    assert f"a grant on {home}/share/presents" in run("revoke", f"{home}/share", "bob", user="carol").stderr


def test_a_member_creates_a_share_and_chmod_names_the_readers(run, files, home, folder):
    run("mkdir", share := f"{home}/share", "--share-with", "bob")
    assert "user:bob can still read" in run("chmod", "o-r", share).stderr
    create(folder, "notes")
    run("put", "notes", f"{share}/", user="bob")
    assert "private to bob" in run("chmod", "o-r", f"{share}/notes").stderr
    run("mkdir", f"{share}/gift", "--share-with", "alice=read", user="bob")
    assert files.access(f"{share}/gift").level == "read"


def test_ending_ones_links_warns_of_those_of_others(run, home):
    run("mkdir", share := f"{home}/share", "--share-with", "bob")
    for user in ("alice", "bob"):
        run("share", share, user=user)
    assert "other links remain" in run("share", share, "--end", user="bob").stderr
    run("share", share, user="bob")
    assert run("share", share, "--list", "--addresses").stdout.count("/download/") == 1
    ended = run("share", share, "--end")
    assert (len(ended.stdout.splitlines()), "bob" in ended.stdout, ended.stderr) == (2, True, "")


def test_taking_back_an_upload(run, files, home, folder):
    run("mkdir", share := f"{home}/share", "--share-with", "bob")
    create(folder, "payslip")
    run("put", "payslip", f"{share}/", user="bob")
    version = files.remove(path := f"{share}/payslip").version
    assert json.loads(run("trash", "empty", path, "--yes", "--json", user="bob", status=4).stdout)["withdrawn"] == 1
    assert "private to bob" in run("versions", path, "--get", version, status=4).stderr


def test_copying_stranded_files(run, files, home):
    run("mkdir", share := f"{home}/share", "--share-with", "bob")
    run("mkdir", trip := f"{share}/trip", user="bob")
    for name in ("a", "sub/b"):
        files.write(f"{trip}/{name}", name.encode())
    assert "no stranded file" in run("trash", "restore", share, "--stranded", "--to", home, status=1).stderr
    run("chmod", "o-r", trip, user="bob")
    run("rm", "-r", trip, user="bob")
    assert run("trash", "ls", share).stdout.count("  stranded  ") == 2
    assert files.usage(share).history.files == 2
    assert "user:alice to copy" in run("access", trip, user="bob").stdout
    run("trash", "restore", trip, "--stranded", status=2)
    files.write(f"{home}/copies/a", b"in the way")
    run("trash", "restore", trip, "--stranded", "--to", f"{home}/copies", status=5)
    assert [files.read(f"{home}/copies/{name}") for name in ("a", "sub/b")] == [b"in the way", b"sub/b"]
    assert "--stranded" in run("trash", "restore", trip).stderr
    assert "private to bob" in run("trash", "restore", f"{trip}/a", status=3).stderr


@pytest.mark.parametrize("kind", ["user", "group"])
def test_a_namesake_is_warned(run, home, kind):
    admin, name, share = partial(run, user="carol"), f"alex-{os.urandom(4).hex()}", f"{home}/café"
    assert "Warning" not in admin(kind, "add", name).stderr
    run("mkdir", share, "--share-with", f"{kind}:{name}")
    assert share in admin(kind, "remove", name).stderr
    if kind == "user":
        assert share in admin("access", "--user", name).stdout
        assert f"{name} has write: removed" in run("access", share, "--user", name).stdout
        assert "there is no user" in admin("access", "--user", name + "x", status=1).stderr
    assert share in admin(kind, "add", name, status=5).stderr
    assert share in admin(kind, "add", name, "--reuse-name").stderr
    admin(kind, "remove", name)
