"""``callfs cp`` and fsspec have the server copy a directory to a new path."""

from contextlib import closing
from dataclasses import replace
from threading import Barrier

import pytest

from callfs.cli import interrupt
from callfs.client import Client, InsufficientStorage
from callfs.client.fsspec_adapter import CallFSFileSystem
from callfs.client.tree_copies import TreeCopy
from tests.cli.files.test_team import team
from tests.client.conftest import sent
from tests.tiers import sized

__all__ = ["sent", "team"]


@pytest.fixture(params=["cli", "fsspec"])
def copy(request, run, daemon, team, monkeypatch):
    """A function that copies a tree as Ann."""
    if request.param == "cli":
        yield lambda source, target: run("cp", "-r", source, target, user="ann")
        return
    monkeypatch.setenv("CALLFS_CLIENT_URL", daemon.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["ann"])
    fs = CallFSFileSystem(skip_instance_cache=True)
    with fs._locate("default")[0]:
        yield lambda source, target: fs.copy(f"default{source}", f"default{target}", recursive=True)


def names(client, top):
    return [each.path.removeprefix(top) for each in client.list(top, recursive=True)]


def test_the_requests_do_not_depend_on_the_size_of_the_tree(copy, team, daemon, sent):
    source = f"{team.home}/a/b/c/box"
    for number in range(sized(30, 1000)):
        team.ann.write(f"{source}/{number % 25}/{number}", b"x")
    for target, result in (("docs", "docs/box"), ("missing/copy", "missing/copy")):
        sent.clear()
        copy(source, f"{team.share}/{target}")
        assert len([each for each in sent if (each.method, each.target) != ("GET", "/v1/copies")]) <= 20
        assert names(team.ann, f"{team.share}/{result}") == names(team.ann, source)
    with closing(daemon.client("ann")) as ann:
        assert ann.request("GET", "/v1/copies").json()["items"] == []


def test_a_directory_that_leads_to_a_grant_is_copied_as_far_as_it_is_visible(copy, team, daemon):
    for name in ("secret", "open/f"):
        team.admin.write(f"{team.share}/docs/closed/{name}", b"x")
    team.admin.change(f"{team.share}/docs/closed", mode=0o700)
    team.admin.set_grants(f"{team.share}/docs/closed/open", {team.group: "read"})
    update = b'<propertyupdate xmlns="DAV:"><set><prop><note xmlns="x:">secret</note></prop></set></propertyupdate>'
    with closing(daemon.client("carol")) as carol:
        for name in ("docs", "docs/closed"):
            carol.request("PROPPATCH", f"/dav{team.share}/{name}", update)
        copy(f"{team.share}/docs", f"{team.share}/copy")
        for name, is_copied in (("copy", True), ("copy/closed", False)):
            properties = carol.request("PROPFIND", f"/dav{team.share}/{name}", None, {"Depth": "0"}).body
            assert (b"secret" in properties) is is_copied
    assert names(team.admin, f"{team.share}/copy") == ["/closed", "/closed/open", "/closed/open/f", "/plan"]
    assert team.admin.stat(f"{team.share}/copy/closed").is_private


def test_cp_names_each_skipped_entry(run, team):
    team.ben.write(f"{team.share}/docs/a", b"secret", private=True)
    team.ben.mkdir(f"{team.share}/docs/b", private=True)
    errors = run("cp", "-r", f"{team.share}/docs", f"{team.share}/copy", user="ann", status=4).stderr
    assert sorted(line.split(": ")[1] for line in errors.splitlines()) == [f"{team.share}/docs/{n}" for n in "ab"]
    assert names(team.ann, f"{team.share}/copy") == ["/plan"]


def test_a_key_that_can_only_append_copies_a_tree(run, team, daemon, monkeypatch):
    monkeypatch.setitem(daemon.keys, "ann", team.ann.create_key(level="append", path=team.share).key)
    run("cp", "-r", f"{team.share}/docs", f"{team.share}/copy", user="ann")
    assert team.ben.read(f"{team.share}/copy/plan") == b"plan"


def test_a_signal_cancels_the_copy_which_is_then_no_success(run, files, home, monkeypatch):
    files.write(f"{home}/box/f", b"x")
    wait = TreeCopy.wait
    monkeypatch.setattr(TreeCopy, "wait", lambda copy, progress: interrupt._cleanups[-1]() or wait(copy, progress))
    assert "may be incomplete" in run("cp", "-r", f"{home}/box", f"{home}/copy", status=1).stderr


@pytest.mark.parametrize(
    "outcome",
    [
        {"state": "interrupted"},
        {"problems": [{"path": "/", "code": "METADATA_UNAVAILABLE", "message": "", "status": 503}]},
    ],
)
def test_after_an_outage_the_client_finishes_the_copy(copy, team, monkeypatch, outcome):
    team.ann.mkdir(vault := f"{team.home}/vault", private=True)
    for name in ("a", "sub/b"):
        team.ann.write(f"{vault}/box/{name}", b"x")
    request = Client._json

    def with_outage(client, sent):
        body = request(client, sent)
        if (sent.method, sent.target) == ("GET", "/v1/copies") and body["items"][0]["state"] == "done":
            team.ann.remove(f"{team.share}/copy/sub", recursive=True)
            body["items"][0] |= outcome
        return body

    monkeypatch.setattr(Client, "_json", with_outage)
    copy(f"{vault}/box", f"{team.share}/copy")
    assert [each.mode for each in team.ann.list(f"{team.share}/copy", recursive=True)] == [0o644, 0o755, 0o644]
    assert team.ann.stat(f"{team.share}/copy").is_private


def test_a_merge_closes_only_the_top_of_a_new_directory(copy, team):
    team.ann.mkdir(vault := f"{team.home}/vault", private=True)
    team.ann.write(f"{vault}/docs/new/script", b"x")
    team.ann.change(f"{vault}/docs/new/script", mode=0o755)
    copy(f"{vault}/docs", team.share)
    assert [team.ann.stat(f"{team.share}/docs/{name}").mode for name in ("new", "new/script")] == [0o700, 0o755]


def test_cp_reports_several_directories_in_order(run, team):
    sources = [f"{team.share}/docs/{number}" for number in range(4)]
    for source in sources:
        team.ben.write(f"{source}/secret", b"", private=True)
    errors = run("cp", "-r", *sources, f"{team.share}/copy/", user="ann", status=4).stderr
    assert [line.split(": ")[1] for line in errors.splitlines()] == [f"{each}/secret" for each in sources]


def test_the_last_of_overlapping_sources_wins(run, files, home, tmp_path):
    files.write(f"{home}/a/b/x", bytes(2_000_000))
    files.write(f"{home}/b/x", b"last")
    files.mkdir(f"{home}/dst")
    run("cp", "-rf", f"{home}/a/.", f"{home}/b", f"{home}/dst/")
    assert files.read(f"{home}/dst/b/x") == b"last"
    run("get", f"{home}/a/.", f"{home}/b", f"{tmp_path}/back/")
    assert (tmp_path / "back/b/x").read_bytes() == b"last"


def test_a_source_includes_what_an_earlier_one_has_added(run, files, home):
    files.write(f"{home}/src/a/b/new", b"x")
    files.write(f"{home}/dst/a/b/old", b"x")
    run("cp", "-rf", f"{home}/src/a", f"{home}/dst/a/b", f"{home}/dst/")
    assert names(files, f"{home}/dst/b") == ["/new", "/old"]


def test_a_fatal_error_names_the_later_copies_that_had_started(run, files, home, monkeypatch):
    for name in "ab":
        files.write(f"{home}/{name}/f", b"x")
    wait, both_started = TreeCopy.wait, Barrier(2, timeout=20)

    def without_space(copy, progress):
        both_started.wait()
        return replace(wait(copy, progress), skipped=1, problems=[("/f", InsufficientStorage("no space"))])

    monkeypatch.setattr(TreeCopy, "wait", without_space)
    errors = run("cp", "-r", f"{home}/a", f"{home}/b", f"{home}/dst/", status=1).stderr
    assert f"these copies may be incomplete: {home}/dst/b\n" in errors
