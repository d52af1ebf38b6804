"""``callfs grant``, ``revoke`` and ``access``, and the file commands with limited keys."""

import json
import os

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
