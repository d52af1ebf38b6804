"""Ordinary work in a team's directory keeps its readers, and ``callfs access`` lists every way in."""

import io
import json
import os
import re
import secrets
import zipfile
from contextlib import ExitStack, closing
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from callfs.client import Client, FileNotFound, PermissionDenied, servers
from tests.cli.files.conftest import create
from tests.cli.files.test_privacy import local_private, remote_private, usual_umask

__all__ = ["usual_umask"]


@pytest.fixture
def team(daemon, run, monkeypatch):
    """A share with ``docs/plan``, and the clients of an administrator and of the restricted members Ann and Ben."""
    name = secrets.token_hex(4)
    with ExitStack() as stack:
        admin = stack.enter_context(Client(daemon.origin, daemon.keys["carol"]))
        team = SimpleNamespace(admin=admin, share=f"/share-{name}", group=f"group:{name}", home=f"/home/ann-{name}")
        for user in ("ann", "ben"):
            monkeypatch.setitem(daemon.keys, user, admin.add_user(f"{user}-{name}", restricted=True).key)
            admin.add_to_group(name, [f"{user}-{name}"])
            setattr(team, user, stack.enter_context(Client(daemon.origin, daemon.keys[user])))
        run("mkdir", team.share, "--share-with", team.group, user="carol")
        team.ann.write(f"{team.share}/docs/plan", b"plan")
        yield team


@pytest.fixture
def vault(team):
    """A private directory of Ann's. Unlike her home, it makes the copies that leave it private."""
    team.ann.mkdir(path := f"{team.home}/vault", private=True)
    return path


@pytest.fixture
def other_server(monkeypatch):
    """Make every server name lead to the test's daemon."""
    find = servers.find_server
    monkeypatch.setattr(servers, "find_server", lambda _, environment: find("", environment))


@pytest.mark.parametrize("user", ["ann", "ben"])
def test_get_edit_and_put(run, team, folder, user):
    run("get", f"{team.share}/docs/plan", user=user)
    assert local_private(folder) == {"plan"}
    (folder / "plan").write_text("edited")
    assert run("put", "plan", f"{team.share}/docs/", user=user).stderr == ""
    assert team.ann.read(f"{team.share}/docs/plan") == team.ben.read(f"{team.share}/docs/plan") == b"edited"


@pytest.mark.parametrize("user", ["ann", "ben"])
@pytest.mark.parametrize("command", ["sync docs :SHARE/docs", "put docs SHARE/"])
def test_a_downloaded_directory_is_uploaded_again(run, team, folder, user, command):
    """An editor has replaced one file by a new one with the mode 0600, and another file is new."""
    team.ann.write(f"{team.share}/docs/same", b"same")
    run("sync", f":{team.share}/docs", "docs", user=user)
    assert local_private(folder) == {"docs"}
    create(folder / "docs", "new", "plan.tmp")
    for name in ("plan.tmp", "same"):
        (folder / "docs" / name).chmod(0o600)
    os.replace(folder / "docs/plan.tmp", folder / "docs/plan")
    arguments = command.replace("SHARE", team.share).split()
    (note,) = run(*arguments, user=user).stderr.splitlines()
    assert f"{team.group} can read the new entries in {team.share}/docs" in note
    assert run(*arguments, user=user).stderr == "", "nothing is new"
    assert remote_private(team.admin, team.share) == set()
    assert [team.ben.read(f"{team.share}/docs/{name}") for name in ("new", "plan")] == [b"new", b"plan.tmp"]


def test_a_round_trip_does_not_delete_a_colleagues_private_file(run, team, folder):
    for user, name in (("ann", "secret"), ("ben", "own")):
        getattr(team, user).write(f"{team.share}/docs/{name}", b"x")
        run("chmod", "o-r", f"{team.share}/docs/{name}", user=user)
    create(folder / "docs", "plan")
    assert "cannot delete" in run("sync", "--delete", "docs", f":{team.share}/docs", user="ben", status=4).stderr
    assert [each.name for each in team.ann.list(f"{team.share}/docs")] == ["plan", "secret"]


def test_an_upload_changes_no_readers_and_the_command_says_so(run, team, folder):
    team.ann.change(f"{team.share}/docs/plan", mode=0o600)
    create(folder, "plan", "key", "vault/page")
    run("put", "plan", f"{team.share}/docs/", user="ann")
    for name, mode in (("key", 0o600), ("vault", 0o700)):
        (folder / name).chmod(mode)
        assert f"so {team.group} can read it" in run("put", name, f"{team.share}/", user="ann").stderr
    assert remote_private(team.admin, team.share) == {"docs/plan"}


def test_a_copy_within_the_share_keeps_its_readers(run, team):
    team.ann.write(f"{team.share}/docs/own", b"own", private=True)
    team.ben.write(f"{team.share}/bens", b"old")
    run("cp", f"{team.share}/docs/plan", f"{team.share}/copy", user="ann")
    run("cp", "-f", f"{team.share}/docs/plan", f"{team.share}/bens", user="ann")
    run("cp", "-r", f"{team.share}/docs", f"{team.share}/again", user="ann")
    assert remote_private(team.admin, team.share) == {"docs/own", "again/own"}


def test_a_copy_from_a_private_directory_is_private_until_it_is_shared(run, team, vault):
    team.ann.write(f"{vault}/box/draft", b"draft")
    team.ann.write(f"{vault}/box/own", b"own", private=True)
    for source in ("box/draft", "box"):
        assert "callfs chmod o+r" in run("cp", "-r", f"{vault}/{source}", team.share, user="ann").stderr
    run("cp", "-r", "--share", f"{vault}/box", f"{team.share}/open", user="ann")
    run("cp", "-f", "--share", f"{vault}/box/own", f"{team.share}/docs/plan", user="ann")
    assert remote_private(team.admin, team.share) == {"draft", "box", "box/own", "open/own", "docs/plan"}
    with pytest.raises(FileNotFound):
        team.ben.read(f"{team.share}/box/draft")
    run("chmod", "o+r", f"{team.share}/box", user="ann")
    assert team.ben.read(f"{team.share}/box/draft") == b"draft"


@pytest.mark.parametrize("count", [2, 5, 11])
@pytest.mark.parametrize("is_retried", [False, True])
@pytest.mark.full_if(count=5)
def test_the_suggested_commands_share_every_private_copy(run, team, vault, count, is_retried):
    for number in range(count):
        team.ann.write(f"{vault}/docs/f{number}", b"draft")
    notes = run("cp", "-r", f"{vault}/docs", team.share, user="ann").stderr
    if is_retried:
        notes = run("cp", "-r", "-f", "--share", f"{vault}/docs", team.share, user="ann").stderr
    assert len(remote_private(team.admin, team.share)) == count
    assert f"{count - 1} more cop" in notes
    for command in re.findall(r"'callfs (chmod .*)' shares", notes):
        run(*command.split(), user="ann")
    assert remote_private(team.admin, team.share) == set()


def test_many_private_copies_get_no_command_that_opens_their_directory(run, team, vault):
    for number in range(12):
        team.ann.write(f"{vault}/docs/f{number}", b"draft")
    notes = run("cp", "-r", f"{vault}/docs", team.share, user="ann").stderr
    assert notes.endswith("11 more copies are private; 'callfs chmod o+r PATH' shares each\n")


@pytest.mark.parametrize("name", ["box/draft", "box"])
def test_share_says_that_an_existing_copy_stays_private(run, team, vault, name):
    team.ann.write(f"{vault}/box/draft", b"draft")
    arguments = ("-r", f"{vault}/{name}", team.share)
    first = run("cp", *arguments, user="ann").stderr
    assert f"so {team.group} cannot read it" in first
    assert run("cp", "-f", "--share", *arguments, user="ann").stderr == first


def test_share_is_silent_about_a_private_directory_that_the_team_can_read(run, team):
    team.ann.write(f"{team.home}/box/draft", b"draft")
    team.admin.create_share(f"{team.share}/box", {team.group: "write"})
    assert run("cp", "-r", "--share", f"{team.home}/box", team.share, user="ann").stderr == ""
    assert team.ben.read(f"{team.share}/box/draft") == b"draft"


def test_an_upload_says_that_an_overwritten_file_stays_private(run, team, folder):
    team.ann.change(f"{team.share}/docs/plan", mode=0o600)
    create(folder, "plan")
    assert f"so {team.group} cannot read it" in run("put", "plan", f"{team.share}/docs/", user="ann").stderr


def test_a_private_directory_that_merges_into_a_shared_one_exposes_nothing(run, team, vault):
    team.ann.write(f"{vault}/docs/draft", b"draft")
    team.admin.set_grants(f"{team.share}/docs", {team.group: "write"})
    run("cp", "-r", f"{vault}/docs", team.share, user="ann")
    with pytest.raises(PermissionDenied):
        team.ben.read(f"{team.share}/docs/draft")


def test_new_entries_deep_in_a_downloaded_share_are_reported(run, team, folder):
    run("sync", f":{team.share}", "all", user="ann")
    create(folder / "all", "docs/new")
    assert f"new entries in {team.share}/docs," in run("sync", "all", f":{team.share}", user="ann").stderr


@pytest.mark.parametrize("options", [(), ("--share",)])
def test_a_copy_leaves_an_existing_directory_shared_and_its_new_entries_private(run, team, vault, options):
    for name in ("docs/draft", "docs/sub/draft"):
        team.ann.write(f"{vault}/{name}", b"draft")
    team.ann.mkdir(f"{team.share}/docs/sub")
    team.ann.change(f"{vault}/docs/sub", mode=0o700)
    assert "stays readable" in run("cp", "-r", *options, f"{vault}/docs", team.share, user="ann").stderr
    assert remote_private(team.admin, team.share) == {"docs/sub/draft"} | (set() if options else {"docs/draft"})
    assert team.ben.read(f"{team.share}/docs/plan") == b"plan"


@pytest.mark.parametrize("server", ["", "other:"])
def test_a_copy_onto_the_root_of_a_share_exposes_nothing(run, team, vault, other_server, server):
    for name in ("existing", "new", "sub/new", "docs/plan", "docs/new"):
        team.ann.write(f"{vault}{team.share}/{name}", b"secret")
    team.ann.write(f"{team.share}/existing", b"old")
    notes = run("cp", "-r", "-f", vault + team.share, f"{server}/", user="ann").stderr
    assert remote_private(team.admin, team.share) == {"existing", "new", "sub", "docs/plan", "docs/new"}
    assert f"{team.share} stays readable by {team.group}" in notes
    assert all(f"{team.share}/{name} is private" in notes for name in ("existing", "docs/plan"))


def test_a_copy_into_another_users_private_directory_exposes_nothing(run, team, other_server):
    team.ann.mkdir(f"{team.home}/box", private=True)
    team.admin.write(f"{team.share}/own/box/f", b"secret")
    team.admin.change(f"{team.share}/own", mode=0o700)
    notes = run("cp", "-r", f"{team.share}/own/box", f"other:{team.home}", user="carol").stderr
    assert remote_private(team.admin, f"{team.home}/box") == {"f"}
    assert f"stays readable by user:{team.ann.me().user}" in notes


def test_a_copy_into_an_unshared_private_directory_relies_on_it(run, team, other_server):
    team.ann.mkdir(f"{team.share}/box", private=True)
    team.ann.write(f"{team.home}/box/f", b"secret")
    assert run("cp", "-r", f"{team.home}/box", f"other:{team.share}", user="ann").stderr == ""
    assert remote_private(team.admin, team.share) == {"box"}


@pytest.mark.parametrize("is_private", [False, True])
def test_a_grant_in_the_target_exposes_no_copy(run, team, other_server, home, is_private):
    """The target is made private, and the grant is on it or further down."""
    ben = f"user:{team.ben.me().user}"
    for name in ("f", "a/b/f"):
        team.ann.write(f"{team.home}/box/{name}", b"secret")
    target, shared = f"{home}/box", f"{home}/box/a/b" if is_private else f"{home}/box"
    team.admin.mkdir(target, private=is_private)
    team.admin.mkdir(shared)
    team.admin.set_grants(shared, {ben: "read"})
    notes = run("cp", "-r", f"{team.home}/box", f"other:{home}", user="carol").stderr
    assert remote_private(team.admin, target) == ({"a/b/f"} if is_private else {"f", "a"})
    assert f"{shared} stays readable by {ben}" in notes


def test_share_gives_a_copy_the_readers_of_the_root_of_a_share(run, team, other_server):
    team.ann.write(f"{team.home}{team.share}/new", b"new")
    team.ann.change(team.home + team.share, mode=0o700)
    run("cp", "-r", "--share", team.home + team.share, "other:/", user="ann")
    assert team.ben.read(f"{team.share}/new") == b"new"


def test_share_is_refused_without_a_source(alice, home):
    for method, name in (("PUT", "f"), ("POST", "f"), ("POST", "d/")):
        assert alice.request(method, f"/v1/files{home}/{name}?share=true").status == 400


def test_suggested_commands_name_the_server(run, team, folder, files, home, other_server):
    create(folder, "a key").joinpath("a key").chmod(0o600)
    assert f"chmod o-r 'work:{team.share}/a key'" in run("put", "a key", f"work:{team.share}/", user="ann").stderr
    files.mkdir(f"{home}/d")
    run("grant", f"{home}/d", "bob", "write")
    assert f"chmod o-r work:{home}/d'" in run("revoke", f"work:{home}/d", "bob").stderr


def link(run, path, *options, user="carol"):
    return urlsplit(run("share", path, "--uses", "0", *options, user=user).stdout.split()[0]).path


def test_ending_links_does_not_deny_those_of_other_users(run, team):
    plan = f"{team.share}/docs/plan"
    link(run, plan)
    note = run("share", plan, "--end", user="ann").stderr
    assert "you have no links of your own" in note
    assert f"'callfs access {plan}'" in note


def test_a_link_omits_other_users_private_entries(run, team, daemon):
    for name in ("photo", "album/photo"):
        team.ann.write(f"{team.share}/{name}", b"photo")
    team.admin.write(f"{team.share}/own", b"own", private=True)
    whole, photo, album, inner = (link(run, team.share + name) for name in ("", "/photo", "/album", "/album/photo"))
    stranger, targets = (
        daemon.client(None),
        (f"{whole}/photo", f"{whole}/album/photo", photo, f"{album}/photo", inner),
    )
    assert [stranger.request("GET", each).status for each in targets] == [200] * 5
    run("chmod", "o-r", f"{team.share}/photo", f"{team.share}/album", user="ann")
    assert [stranger.request("GET", each).status for each in targets] == [404] * 5
    listing = stranger.request("GET", f"{whole}/").body
    assert (b"docs" in listing, b"photo" in listing, b"album" in listing) == (True, False, False)
    archive = zipfile.ZipFile(io.BytesIO(stranger.request("GET", f"{whole}/?archive=zip").body))
    assert {name.partition("/")[2] for name in archive.namelist()} == {"", "docs/", "docs/plan"}
    assert team.ann.access(f"{team.share}/photo").links == ()
    assert stranger.request("GET", link(run, f"{team.share}/photo")).status == 200, "this one is deliberate"
    stranger.close()


def test_an_administrators_link_ends_only_with_new_privacy(run, team, daemon):
    moved, closed, kept = f"{team.share}/a", f"{team.home}/album/b", f"{team.home}/vault/c"
    for path in (moved, closed, kept):
        team.ann.write(path, b"photo")
    team.ann.set_grants(f"{team.home}/album", {f"user:{team.ann.me().user}": "manage"})
    team.ann.change(f"{team.home}/vault", mode=0o700)
    team.ann.change(kept, mode=0o600)
    targets = [link(run, path) for path in (moved, closed, kept, team.home)]
    targets[-1] += "/"
    team.ann.move(moved, f"{team.home}/a")
    team.ann.change(f"{team.home}/album", mode=0o700)
    team.ann.write(f"{team.home}/vault/unrelated", b"")
    team.ann.write(kept, b"edited")
    with closing(daemon.client(None)) as stranger:
        assert [stranger.request("GET", each).status for each in targets] == [404, 404, 200, 200]


def test_access_lists_an_upload_link_wherever_it_can_add(run, team, daemon):
    team.ann.mkdir(f"{team.share}/own", private=True)
    target = link(run, team.share, "--upload", user="ben")
    with closing(daemon.client(None)) as stranger:
        for name, can_add in (("docs", True), ("own", False)):
            assert (stranger.request("PUT", f"{target}/{name}/new", body=b"x").status == 201) is can_add
            assert bool(team.ann.access(f"{team.share}/{name}").links) is can_add


def test_access_lists_links_without_their_secrets(run, team):
    plan = f"{team.share}/docs/plan"
    tokens = [
        link(run, team.share),
        link(run, plan, user="ann"),
        link(run, f"{team.share}/docs", "--upload", user="ben"),
    ]
    text, data = (run("access", plan, *options, user="ben").stdout for options in ((), ("--json",)))
    assert f"download link to {team.share} from carol" in text
    assert {(each["path"], each["id"]) for each in json.loads(data)["links"]} == {(team.share, None), (plan, None)}
    assert not any(part in text + data for each in tokens for part in each.rpartition("/")[2].split("."))
    assert "upload link" in run("access", f"{team.share}/docs", user="ann").stdout
    assert all(each.id for each in team.admin.access(plan).links)
    team.admin.set_grants(team.share, {team.group: None})
    assert [each.created_by for each in team.admin.access(plan).links] == ["carol"]


def test_access_lists_the_owners_whom_privacy_does_not_stop(run, team, files, home):
    run("put", "-", f"{home}/bobs", user="bob")
    files.change(home, mode=0o700)
    assert f"read    owner of the private directory {home}" in run("access", f"{home}/bobs").stdout
    team.ann.change(f"{team.share}/docs/plan", mode=0o600)
    assert "write   owner, but only grants count" in run("access", f"{team.share}/docs/plan", user="ann").stdout


@pytest.mark.parametrize("restricted", [True, False])
def test_the_feed_shows_only_changes_since_the_readers_own_grant(team, restricted):
    ben = team.ben.me().user
    team.admin.set_user(ben, restricted=restricted)
    cursor = team.ben.changes("/").cursor
    team.ann.write(f"{team.home}/secret name", b"")
    team.ann.remove(f"{team.home}/secret name", permanent=True)
    team.ann.set_grants(team.home, {f"user:{ben}": "read"})
    team.ann.write(f"{team.home}/later", b"")

    def seen(client):
        return {each.path.rpartition("/")[2] for each in client.changes(team.home, cursor=cursor).changes}

    assert seen(team.ben) & {"secret name", "later"} == {"later"}
    assert seen(team.ann) >= {"secret name", "later"}


def test_a_listing_with_many_grants_is_always_current(team):
    ben, names = f"user:{team.ben.me().user}", [f"{number:02}" for number in range(20)]

    def grant(name, level="read"):
        team.ann.mkdir(f"{team.home}/{name}")
        team.ann.set_grants(f"{team.home}/{name}", {ben: level})

    def check(expected):
        for recursive in (False, True):
            assert [each.name for each in team.ben.list(team.home, recursive=recursive)] == expected

    team.ann.set_policy(team.home, history={"keep": 3600})
    for name in names:
        grant(name)
    check(names)
    grant("20")
    check([*names, "20"])
    team.ann.move(f"{team.home}/00", f"{team.home}/21")
    check([*names[1:], "20", "21"])
    team.ann.remove(f"{team.home}/21")
    grant("20", None)
    check(names[1:])
    team.ann.restore(f"{team.home}/21")
    check([*names[1:], "21"])


def test_an_unrestricted_user_restores_her_deleted_home(run, team):
    team.admin.set_user(team.ann.me().user, restricted=False)
    team.admin.set_policy("/home", history={"keep": 3600})
    team.ann.write(f"{team.home}/notes", b"notes")
    run("rm", "-r", team.home, user="ann")
    run("trash", "restore", team.home, user="ann")
    assert team.ann.read(f"{team.home}/notes") == b"notes"
    assert team.admin.stat(team.home).is_private


def test_a_restore_says_who_can_read_the_result(run, team):
    vault, docs = f"{team.share}/vault", f"{team.share}/docs"
    team.ann.mkdir(vault, private=True)
    for name in ("open", "key"):
        team.ann.write(f"{vault}/{name}", b"x")
    team.ann.change(f"{vault}/key", mode=0o600)
    team.ann.remove(vault, recursive=True)
    team.admin.set_grants(docs, {f"user:{team.ann.access(docs).user}": "write"})
    ran = run("trash", "restore", f"{vault}/open", "--to", f"{docs}/", user="ann")
    assert f"{team.group} can read {docs}/open" in ran.stderr
    ran = run("trash", "restore", f"{vault}/key", "--to", f"{docs}/plan", "--overwrite", user="ann")
    assert f"{docs}/plan is private, so {team.group} cannot read" in ran.stderr
    assert " can read" not in ran.stderr


def test_a_restore_names_the_private_directory_that_hides_the_result(run, team):
    docs = f"{team.share}/docs"
    team.ben.remove(docs, recursive=True)
    assert run("trash", "restore", docs, user="ben").stderr == ""
    team.ben.remove(docs, recursive=True)
    team.ben.mkdir(docs, private=True)
    ran = run("trash", "restore", f"{docs}/plan", user="ben")
    assert f"{docs} is private, so {team.group} cannot read {docs}/plan" in ran.stderr


def test_no_notice_suggests_opening_an_inner_share(run, team):
    inner, ben = f"{team.share}/inner", f"user:{team.ben.me().user}"
    team.admin.create_share(inner, {ben: "write"})
    team.admin.write(f"{inner}/f", b"x")
    team.admin.remove(f"{inner}/f")
    assert run("trash", "restore", f"{inner}/f", user="carol").stderr == ""
    team.admin.write(f"{team.share}/docs/inner/g", b"x")
    assert run("cp", "-r", "--share", f"{team.share}/docs/inner", team.share, user="carol").stderr == ""
    team.admin.remove(f"{inner}/f")
    assert "chmod" not in run("trash", "restore", f"{inner}/f", "--to", f"{inner}/h", user="carol").stderr


def test_no_notice_suggests_opening_a_directory_with_only_the_users_own_grant(run, team):
    team.admin.create_share(f"{team.share}/own", {f"user:{team.ann.me().user}": "manage"})
    team.ann.write(f"{team.share}/docs/own/g", b"x")
    assert run("cp", "-r", "--share", f"{team.share}/docs/own", team.share, user="ann").stderr == ""
    team.admin.remove(f"{team.share}/own", recursive=True)
    ran = run("trash", "restore", f"{team.share}/own", "--to", f"{team.share}/other", user="ann")
    assert "is private" in ran.stderr
    assert "chmod" not in ran.stderr
