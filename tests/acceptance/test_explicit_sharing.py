"""The sharing policy, and what SFTP's modes and open files do under it."""

import json
import secrets
from contextlib import closing

import pytest

from callfs.client import BadRequest, Client, PermissionDenied
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.support.advice import follows_advice
from tests.support.caller import Caller, open_file, write_file
from tests.support.daemon import callfs
from tests.support.sftp import sftp_settings
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def share(tmp_path_factory):
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("explicit"), sftp_settings())) as share:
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
    admin.set_sharing(path, "explicit")
    return path


@pytest.fixture
def sftp(node):
    with closing(Caller(node, "alice")) as caller:
        yield caller.sftp


def logged(node, event, path):
    return [line for line in node.log_text().splitlines() if event in line and path in line]


def test_the_policy_is_inherited_and_only_for_administrators(node, admin, team):
    admin.mkdir(f"{team}/scripts")
    inherited = admin.policy(f"{team}/scripts")
    assert (inherited.sharing, inherited.sharing_source, admin.policy("/").sharing) == ("explicit", team, "modes")
    assert admin.set_sharing(f"{team}/scripts", "modes").sharing == "modes"
    assert admin.set_sharing(f"{team}/scripts", None).sharing == "explicit"
    with pytest.raises(BadRequest):
        admin.set_sharing(team, "other")
    admin.set_grants(team, {"user:alice": "manage"})
    with Client(f"http://{node.host}:{node.port}", node.keys["alice"]) as alice, pytest.raises(PermissionDenied):
        alice.set_sharing(team, "modes")


@follows_advice("callfs.cli.doctor", "--sharing explicit")
def test_doctor_recommends_the_policy_for_sftp(node):
    def run(*arguments):
        done = callfs(*arguments, "-c", str(node.config_path))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    assert "--sharing explicit" in run("doctor")
    assert json.loads(run("policy", "set", "/", "--sharing", "explicit", "--json"))["sharing"] == "explicit"
    assert "--sharing" not in run("doctor")
    assert "sharing" not in run("policy", "unset", "/", "sharing")


def test_a_mode_changes_readers_only_without_the_policy_and_is_logged(node, admin, team, sftp):
    write_file(sftp, path := f"{team}/f", b"1")
    sftp.chmod(path, 0o700)
    assert admin.stat(path).mode == 0o704
    eventually(lambda: logged(node, "sftp_mode_ignored", path))
    admin.set_sharing(team, "modes")
    for mode in (0o644, 0o600, 0o644):
        sftp.chmod(path, mode)
        assert admin.stat(path).mode == mode
    eventually(lambda: len(logged(node, "sftp_readers_changed", path)) == 2)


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


@pytest.mark.parametrize(("sharing", "mode"), [("modes", 0o644), ("explicit", 0o640)])
def test_the_mode_of_an_open_successor(admin, team, sftp, sharing, mode):
    admin.set_sharing(team, sharing)
    write_file(sftp, path := f"{team}/f", b"old")
    admin.change(path, mode=0o600)
    sftp.remove(path)
    with open_file(sftp, path) as file:
        file.chmod(0o644)
    assert admin.stat(path).mode == mode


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
