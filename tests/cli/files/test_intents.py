"""The clients state their intents and report the results. ``tests/acceptance/readers`` has the plain cases."""

import pytest

from callfs.client import CallFSError, Client, QuotaExceeded, resumed_uploads
from tests.cli.files.conftest import create
from tests.cli.files.test_privacy import remote_private, usual_umask
from tests.cli.files.test_team import other_server, team
from tests.client.conftest import ignored_header, sent

__all__ = ["ignored_header", "other_server", "sent", "team", "usual_umask"]


def test_a_private_write_is_one_request(files, home, sent):
    assert files.write(f"{home}/new/f", b"open", readers="keep").readers == "directory"
    sent.clear()
    assert [files.write(f"{home}/new/f", b"secret", private=True).readers for _ in "12"] == ["closed", "private"]
    assert [each.method for each in sent] == ["PUT", "PUT"]


def test_a_resumable_upload_has_an_intent(files, home, folder, monkeypatch):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1)
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder))
    files.write(f"{home}/f", b"open")
    assert files.upload(create(folder, "f") / "f", f"{home}/f", private=True).readers == "closed"
    assert remote_private(files, home) == {"f"}


@pytest.mark.parametrize("options", [{"readers": "source"}, {"readers": "keep", "private": True}])
def test_invalid_intents(files, home, options):
    with pytest.raises(ValueError, match="readers"):
        files.write(f"{home}/f", b"", **options)


def test_an_ignored_intent_is_no_success(files, home, ignored_header):
    with pytest.raises(CallFSError, match="is not private"):
        files.write(f"{home}/f", b"secret", private=True)


@pytest.mark.parametrize("is_resumable", [False, True])
@pytest.mark.parametrize(("name", "readers"), [("plan", "closed"), ("new", "private")])
def test_a_private_upload_with_a_key_for_one_file(
    daemon, team, folder, sent, monkeypatch, is_resumable, name, readers
):
    if is_resumable:
        monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1)
        monkeypatch.setenv("XDG_CACHE_HOME", str(folder))
    path, source = f"{team.share}/docs/{name}", create(folder, "f") / "f"
    with Client(daemon.origin, team.ann.create_key(path=path).key) as limited:
        sent.clear()
        assert limited.upload(source, path, private=True).readers == readers
    assert next(each for each in sent if each.method != "HEAD").headers["X-CallFS-Readers"] == "private"
    assert team.ann.read(path) == source.read_bytes()
    assert remote_private(team.admin, team.share) == {f"docs/{name}"}


def test_a_refused_private_write_leaves_the_file_shared(team):
    team.admin.set_policy(team.share, quota={"bytes": 10})
    with pytest.raises(QuotaExceeded):
        team.ann.write(f"{team.share}/docs/plan", bytes(100), private=True)
    assert remote_private(team.admin, team.share) == set()


def test_put_private(run, team, folder):
    team.ben.write(f"{team.share}/bens", b"old")
    create(folder, "file", "bens", "box/f", "docs/plan", "docs/new")
    run("put", "--private", "file", "box", "docs", team.share, user="ann")
    run("put", "--private", "-", f"{team.share}/piped", user="ann")
    run("put", "--private", "bens", team.share, user="ann", status=4)
    run("put", "--private", "--default-modes", "file", team.share, user="ann", status=2)
    assert remote_private(team.admin, team.share) == {"file", "box", "docs/plan", "docs/new", "piped"}
    assert team.ben.read(f"{team.share}/bens") == b"old"


def test_a_private_upload_is_reported_without_any_grant(run, folder, home):
    create(folder, "key").joinpath("key").chmod(0o600)
    assert "is private, so other users cannot read it" in run("put", "key", home).stderr


def test_closed_modes_hide_nothing_in_a_share_unless_anyone_can_read(run, team, folder):
    top = f"{team.share}/docs"
    team.ann.mkdir(f"{top}/site")
    team.admin.set_grants(f"{top}/site", {"anyone": "read"})
    team.ann.write(f"{top}/same", b"same")
    create(folder / "t", "same", "key", "diary/page", "site/f")
    for name in ("", "same", "key", "diary"):
        (folder / "t" / name).chmod(0o700)
    assert "chmod" not in run("sync", "-n", "t", f":{top}", user="ann").stdout
    notes = run("sync", "t", f":{top}", user="ann").stderr.splitlines()
    first, more = (line for line in notes if "the readers" in line)
    assert f"'callfs chmod o-r {top}/diary' makes it private" in first
    assert "1 more copy" in more
    assert remote_private(team.admin, top) == {"site/f"}
    assert run("sync", "t", f":{top}", user="ann").stderr == ""


@pytest.mark.parametrize("command", ["put", "sync"])
def test_elsewhere_closed_modes_hide_only_new_entries(run, files, folder, home, command):
    for name in ("same", "changed"):
        files.write(f"{home}/t/{name}", b"same")
    create(folder / "t", "same", "changed", "new", "diary/page")
    for name in ("", "same", "changed", "diary"):
        (folder / "t" / name).chmod(0o700)
    run(command, "t", home if command == "put" else f":{home}/t")
    assert remote_private(files, home) == {"t/new", "t/diary"}


@pytest.mark.parametrize(("server", "private"), [("", {"own"}), ("other:", {"own", "f", "new"})])
def test_a_merge_out_of_a_home(run, team, other_server, server, private):
    for name in ("f", "own", "new/f"):
        team.ann.write(f"{team.home}/docs/{name}", b"x", private=name == "own")
    run("cp", "-r", f"{team.home}/docs", server + team.share, user="ann")
    assert remote_private(team.admin, f"{team.share}/docs") == private


def test_share_with_a_private_source_over_a_shared_file(run, team):
    team.ann.write(f"{team.home}/plan", b"secret", private=True)
    assert "is private" in run("cp", "-f", "--share", f"{team.home}/plan", f"{team.share}/docs", user="ann").stderr
    assert team.ann.stat(f"{team.share}/docs/plan").is_private
