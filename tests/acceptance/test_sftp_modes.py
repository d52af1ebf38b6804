"""What SFTP's modes and open files do to the readers of an entry."""

import secrets
from contextlib import closing

import pytest

from callfs.client import BadRequest, Client
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.support.caller import Caller, open_file, write_file
from tests.support.daemon import callfs
from tests.support.sftp import sftp_settings
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def share(tmp_path_factory):
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("modes"), sftp_settings())) as share:
        yield share


@pytest.fixture
def node(share, request):
    shown_on_failure(request, share.daemon())
    return share.daemon()


@pytest.fixture
def admin(node):
    with Client(f"http://{node.host}:{node.port}", node.keys["carol"]) as client:
        yield client


@pytest.fixture
def team(admin):
    path = f"/team-{secrets.token_hex(4)}"
    admin.mkdir(path, private=True)
    for user in ("alice", "bob"):
        admin.set_grants(path, {f"user:{user}": "write"})
    return path


@pytest.fixture
def sftp(node):
    with closing(Caller(node, "alice")) as caller:
        yield caller.sftp


def logged(node, event, path):
    return [line for line in node.log_text().splitlines() if event in line and path in line]


@pytest.fixture
def elsewhere(admin):
    """A directory that is neither a home nor a share."""
    admin.mkdir(path := f"/open-{secrets.token_hex(4)}")
    admin.set_grants(path, {"user:alice": "write"})
    return path


def test_only_the_explicit_policy_can_be_asked_for(node, admin, team):
    def run(*arguments):
        return callfs("policy", *arguments, "-c", str(node.config_path))

    assert run("set", "/", "--sharing", "explicit").returncode == run("unset", "/", "sharing").returncode == 0
    refused = run("set", team, "--sharing", "modes", "--keep", "1d")
    assert refused.returncode
    assert "put --private" in refused.stderr
    assert admin.policy(team).history == {}
    with pytest.raises(BadRequest):
        admin.set_sharing(team, "other")


def test_the_mode_of_a_written_file_changes_no_readers_and_is_logged(node, admin, team, sftp):
    write_file(sftp, path := f"{team}/f", b"1")
    sftp.chmod(path, 0o700)
    assert admin.stat(path).mode == 0o704
    eventually(lambda: logged(node, "sftp_mode_ignored", path))


@pytest.mark.parametrize("place", ["team", "elsewhere"])
@pytest.mark.parametrize(("name", "mode"), [("d/f", 0o600), ("d/f", 0o640), ("d", 0o700), ("d", 0o750)])
def test_closing_an_untouched_entry_fails_and_names_the_command(node, admin, sftp, request, place, name, mode):
    top = request.getfixturevalue(place)
    with Client(node.origin, node.keys["alice"]) as alice:
        alice.write(f"{top}/d/f", b"1")
    before = admin.stat(f"{top}/{name}")
    write_file(sftp, f"{top}/other", b"1")
    sftp.rename(f"{top}/{name}", moved := f"{top}/moved")
    with pytest.raises(PermissionError, match="callfs chmod"):
        sftp.chmod(moved, mode)
    assert admin.stat(moved).mode == before.mode


def test_closing_a_file_that_was_shared_by_hand_fails(node, team, sftp):
    with Client(node.origin, node.keys["alice"]) as alice:
        alice.write(path := f"{team}/f", b"1", private=True)
        alice.change(path, mode=0o604)
    with pytest.raises(PermissionError, match="callfs chmod"):
        sftp.chmod(path, 0o600)


def test_the_refusal_does_not_reveal_a_hidden_entry(admin, team, sftp):
    admin.mkdir(f"{team}/secret", private=True)
    admin.write(f"{team}/secret/f", b"1")
    for name in ("f", "missing"):
        with pytest.raises(FileNotFoundError):
            sftp.chmod(f"{team}/secret/{name}", 0o600)


@pytest.mark.parametrize("place", ["team", "elsewhere"])
def test_a_copy_neither_opens_nor_closes_existing_entries(admin, sftp, request, place):
    top = request.getfixturevalue(place)
    sftp.mkdir(f"{top}/tax")
    admin.change(f"{top}/tax", mode=0o700)
    admin.write(f"{top}/open/f", b"old")
    for directory, mode in (("tax", 0o755), ("open", 0o700)):
        write_file(sftp, f"{top}/{directory}/f", b"new")
        sftp.chmod(f"{top}/{directory}/f", mode & 0o666)
        sftp.chmod(f"{top}/{directory}", mode)
    assert [each.name for each in admin.list(top, recursive=True) if each.is_private] == ["tax"]


@pytest.mark.parametrize("place", ["team", "elsewhere", "published"])
def test_a_closed_mode_hides_a_new_entry_outside_shares_and_in_public(admin, team, sftp, request, place):
    top = request.getfixturevalue("team" if place == "published" else place)
    if place == "published":
        admin.set_grants(top, {"anyone": "read"})
    for name, modes in (("open", [0o600]), ("reopened", [0o600, 0o644])):
        with open_file(sftp, f"{top}/{name}") as file:
            for mode in modes:
                file.chmod(mode)
    for name in ("stored", "temporary"):
        write_file(sftp, f"{top}/{name}", b"1")
    sftp.rename(f"{top}/temporary", f"{top}/renamed")
    sftp.mkdir(f"{top}/directory")
    for name in ("stored", "renamed", "directory"):
        sftp.chmod(f"{top}/{name}", 0o700)
    private = [each.name for each in admin.list(top) if each.is_private]
    assert private == ([] if place == "team" else ["directory", "open", "renamed", "stored"])


@pytest.mark.parametrize("is_open", [True, False])
def test_a_closed_temporary_file_leaves_the_readers_of_the_file_that_it_updates(admin, sftp, elsewhere, is_open):
    """rsync copies the local mode to its temporary file."""
    for name, mode in (("shared", 0o644), ("private", 0o600), ("new", None)):
        if mode:
            write_file(sftp, f"{elsewhere}/{name}", b"old")
            admin.change(f"{elsewhere}/{name}", mode=mode)
        with open_file(sftp, temporary := f"{elsewhere}/.{name}.x3Ab9z") as file:
            file.write(b"new")
            if is_open:
                file.chmod(0o600)
        if not is_open:
            sftp.chmod(temporary, 0o600)
        assert admin.stat(temporary).is_private
        sftp.posix_rename(temporary, f"{elsewhere}/{name}")
    found = {each.name: (each.is_private, admin.read(each.path)) for each in admin.list(elsewhere)}
    assert found == {"new": (True, b"new"), "private": (True, b"new"), "shared": (False, b"new")}


def test_a_closed_temporary_file_stays_closed_unless_it_saves_the_sessions_content(admin, team, sftp):
    admin.write(f"{team}/shared", b"old")
    admin.set_grants(team, {"anyone": "read"})
    for name in ("kept", "filled"):
        write_file(sftp, f"{team}/{name}", b"")
        sftp.chmod(f"{team}/{name}", 0o640)
    admin.write(f"{team}/filled", b"secret")
    admin.set_grants(team, {"anyone": None})
    sftp.posix_rename(f"{team}/kept", f"{team}/free")
    sftp.posix_rename(f"{team}/filled", f"{team}/shared")
    assert {each.name: each.is_private for each in admin.list(team)} == {"free": True, "shared": True}
    assert sftp.stat(f"{team}/free").st_mode & 0o777 == 0o640


def test_rsync_can_repeat_the_mode_that_a_save_has_ignored(node, sftp, elsewhere):
    for name in ("document", "temporary"):
        write_file(sftp, f"{elsewhere}/{name}", b"1")
    sftp.chmod(f"{elsewhere}/temporary", 0o600)
    sftp.posix_rename(f"{elsewhere}/temporary", path := f"{elsewhere}/document")
    eventually(lambda: logged(node, "sftp_mode_ignored", path))
    with closing(Caller(node, "alice")) as later:
        later.sftp.utime(elsewhere, (1, 1))
        later.sftp.chmod(path, 0o600)
        assert later.sftp.stat(path).st_mode & 0o004


def test_a_closed_upload_after_a_deletion_is_a_new_private_file(admin, sftp, elsewhere):
    write_file(sftp, path := f"{elsewhere}/key.pem", b"exposed")
    sftp.remove(path)
    write_file(sftp, path, b"secret")
    sftp.chmod(path, 0o600)
    assert admin.stat(path).is_private


@pytest.mark.parametrize("mode", [0o600, 0o640])
@pytest.mark.parametrize("is_open", [False, True])
def test_a_later_session_can_repeat_an_ignored_mode(node, admin, team, sftp, mode, is_open):
    with open_file(sftp, path := f"{team}/f") as file:
        if is_open:
            file.chmod(mode)
    if not is_open:
        sftp.chmod(path, mode)
    with closing(Caller(node, "alice")) as later:
        later.sftp.chmod(path, mode)
        with pytest.raises(PermissionError):
            later.sftp.chmod(path, 0o400)
        admin.change(path, mode=0o664)
        admin.change(path, mode=0o644)
        with pytest.raises(PermissionError):
            later.sftp.chmod(path, mode)


@pytest.mark.parametrize(
    ("before", "requested", "after"), [(None, 0o600, 0o604), (0o644, 0o600, 0o604), (0o600, 0o644, 0o640)]
)
def test_the_mode_of_an_open_file(admin, team, sftp, before, requested, after):
    path = f"{team}/f"
    if before:
        write_file(sftp, path, b"old")
        admin.change(path, mode=before)
    with open_file(sftp, path) as file:
        file.write(b"new")
        file.chmod(requested)
    assert (admin.stat(path).mode, admin.read(path)) == (after, b"new")


def test_a_session_opens_only_what_its_own_guess_has_closed(admin, team, sftp):
    for name in ("secret", "deleted", "replaced"):
        write_file(sftp, f"{team}/{name}", b"secret")
        admin.change(f"{team}/{name}", mode=0o600)
    sftp.remove(f"{team}/deleted")
    with sftp.open(f"{team}/secret"):
        for name in ("guessed", "deleted", "temporary", "overwritten"):
            write_file(sftp, f"{team}/{name}", b"copy", st_mode=0o600)
            assert admin.stat(f"{team}/{name}").is_private
    sftp.posix_rename(f"{team}/temporary", f"{team}/replaced")
    write_file(sftp, f"{team}/overwritten", b"other")

    def opened():
        for name in sftp.listdir(team):
            sftp.chmod(f"{team}/{name}", 0o644)
        return [each.name for each in admin.list(team) if not each.is_private]

    assert opened() == ["guessed"]
    admin.change(f"{team}/guessed", mode=0o600)
    assert opened() == []


def test_a_shared_document_is_saved_while_a_private_one_is_open(admin, team, sftp):
    admin.write(path := f"{team}/shared", b"old")
    write_file(sftp, f"{team}/secret", b"secret")
    admin.change(f"{team}/secret", mode=0o600)
    with sftp.open(f"{team}/secret"):
        for content in (b"", b"new"):
            write_file(sftp, f"{team}/lu1.tmp", content, st_mode=0o600)
        sftp.posix_rename(f"{team}/lu1.tmp", path)
        assert admin.stat(path).is_private
        sftp.chmod(path, 0o644)
    assert (admin.stat(path).mode, admin.stat(path).owner) == (0o644, "carol")


def test_the_mode_of_an_open_successor(admin, team, sftp):
    write_file(sftp, path := f"{team}/f", b"old")
    admin.change(path, mode=0o600)
    sftp.remove(path)
    with open_file(sftp, path) as file:
        file.chmod(0o644)
    assert admin.stat(path).mode == 0o640


@pytest.mark.parametrize("is_deleted", [False, True])
def test_an_open_file_ends_with_its_grant(admin, team, sftp, is_deleted):
    admin.write(path := f"{team}/f", bytes(100_000))
    with sftp.open(path, bufsize=0) as file:
        if is_deleted:
            admin.remove(path)
        assert file.read(1) == b"\0"
        admin.set_grants(team, {"user:alice": None})

        def is_refused():
            try:
                file.read(1)
            except PermissionError:
                return True
            return False

        eventually(is_refused)
