"""A sync makes nothing readable to more people."""

import shlex
import shutil
import stat

import pytest

from callfs.cli.two_way.server import Server

WITHHELD = "is not synced, because it is private in a directory that others can read"


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("path", ["secret", "secret/file"])
def test_a_private_entry_in_a_share_is_named_once(team, new_laptop, path):
    team.ann.create(path, "open")
    team.ann.client.change(team.ann / "secret", mode=0o700)
    ann, ben = new_laptop(team.ann), new_laptop(team.ben)
    message = ann.refusal(status=0)
    assert f"secret {WITHHELD}" in message
    assert "secret is not synced, because it is another user's private entry" in ben.refusal(status=0)
    for laptop in (ann, ben):
        assert (laptop.sync().stderr, laptop.tree()) == ("", {"open": "open"})
    ann.run(*shlex.split(message.partition("run: callfs ")[2]))
    assert ann.agree() == ben.agree()
    assert path in ben.tree()


def test_private_entries_in_a_private_home_are_synced(team, new_laptop):
    team.home.write("d/secret", "old", private=True)
    laptop = new_laptop(team.home)
    laptop.agree()
    assert (mode(laptop.root), mode(laptop / "d/secret")) == (0o700, 0o600)
    (laptop / "saved").write_text("new")
    (laptop / "saved").rename(laptop / "d/secret")
    assert laptop.agree()["d/secret"] == "new"
    assert team.home.is_private("d/secret")


@pytest.mark.parametrize("way", ["link", "grant"])
def test_sharing_a_directory_keeps_a_renamed_private_file_from_its_readers(team, new_laptop, way):
    home = team.home
    home.write("d/secret", "text", private=True)
    laptop = new_laptop(home)
    laptop.agree()
    if way == "link":
        home.client.share(home / "d")
    else:
        home.client.set_grants(home / "d", {team.ben.subject: "read"})
    (laptop / "d/secret").unlink()
    (laptop / "d/renamed").write_text("text, edited")
    assert "d/renamed: not uploaded, because it may be a copy" in laptop.sync(status=5).stderr
    assert home.tree() == {"d": None, "d/secret": "text"}


def test_the_owner_of_a_directory_counts_as_a_reader(admin, team, new_laptop):
    ann, ben = team.ann, team.ben
    ann.write("d/secret", "text", private=True)
    admin.set_grants(ann.root, {ben.subject: None})
    admin.change(ann.root, owner="bob")
    assert WITHHELD in new_laptop(ann).refusal(status=0)


def test_a_private_directory_in_a_share_can_be_a_root(team, connect, new_laptop):
    team.ann.client.mkdir(team.ann / "mine", private=True)
    laptop = new_laptop(connect(team.ann.key, team.ann / "mine"))
    laptop.create("file")
    laptop.agree()
    assert team.ben.names() == {"mine"}


def test_nothing_is_written_at_another_users_private_path(team, new_laptop):
    team.ann.write("secret", "Ann's", private=True)
    laptop = new_laptop(team.ben)
    laptop.create("secret", "open")
    assert "secret: not uploaded, because that path is private" in laptop.sync(status=4).stderr
    assert (team.ann.read("secret"), (laptop / "secret").read_text()) == ("Ann's", "secret")


def test_a_deleted_directory_keeps_its_private_entries(team, new_laptop):
    team.ann.create("d/open")
    team.ann.write("d/secret", "text", private=True)
    laptop = new_laptop(team.ben)
    laptop.sync()
    shutil.rmtree(laptop / "d")
    laptop.sync()
    assert team.ann.tree() == {"d": None, "d/secret": "text"}


def test_a_file_that_becomes_private_during_its_deletion_stays(team, new_laptop, requests):
    team.ann.create("file")
    laptop = new_laptop(team.ben)
    laptop.agree()
    (laptop / "file").unlink()
    requests.before["DELETE"] = lambda: team.ann.client.change(team.ann / "file", mode=0o600)
    laptop.sync()
    assert team.ann.tree() == {"file": "file"}


@pytest.mark.parametrize("user", ["ann", "ben"])
def test_copies_of_a_file_that_becomes_private_are_held(team, new_laptop, user):
    team.ann.create("plan", "other")
    laptop = new_laptop(getattr(team, user))
    laptop.agree()
    (laptop / "plan 2").write_text("plan, edited")
    (laptop / "other").write_text("edited")
    team.ann.client.change(team.ann / "plan", mode=0o600)
    laptop.sync(status=5)
    message = laptop.refusal()
    assert "plan 2: not uploaded, because it may be a copy" in message
    assert (team.ann.tree(), laptop.trash()) == ({"plan": "plan", "other": "edited"}, ["plan"])
    laptop.follow(message, "share")
    assert team.ben.read("plan 2") == "plan, edited"


def test_an_edit_of_a_file_that_becomes_private_is_uploaded_privately(team, new_laptop):
    team.ann.create("plan")
    laptop = new_laptop(team.ann)
    laptop.agree()
    (laptop / "plan").write_text("edited")
    team.ann.client.change(team.ann / "plan", mode=0o600)
    assert WITHHELD in laptop.refusal(status=0)
    assert (team.ann.tree(), team.ann.is_private("plan"), laptop.tree()) == ({"plan": "edited"}, True, {})


@pytest.mark.parametrize("rule", ["modes", "share", "--default-modes"])
def test_new_entries_get_their_readers_as_with_put(admin, laptop, remote, rule):
    if rule == "share":
        admin.change(remote.root, mode=0o700)
        admin.set_grants(remote.root, {"user:bob": "write"})
    laptop.create("file", "d/file")
    (laptop / "file").chmod(0o600)
    (laptop / "d").chmod(0o744)  # others can list it, but cannot open anything in it
    before, options = laptop.tree(), [rule] * rule.startswith("--")
    if rule != "modes":
        assert laptop.agree(*options) == before
    else:
        laptop.sync(status=4)
        assert remote.read("file") == "file"
    assert laptop.tree() == before
    assert [remote.is_private(path) for path in ("file", "d")] == [rule == "modes"] * 2


def test_an_upload_does_not_recreate_a_moved_private_directory_as_a_shared_one(team, connect, new_laptop, requests):
    ann = team.ann
    ann.client.mkdir(ann / "mine", private=True)
    laptop = new_laptop(connect(ann.key, ann / "mine"))
    laptop.agree()
    laptop.create("diary")
    requests.before["PUT"] = lambda: ann.client.move(ann / "mine", ann / "moved")
    assert "was moved or deleted" in laptop.refusal()
    assert ann.names() == {"moved"}


def test_a_move_names_the_new_readers(team, new_laptop):
    team.home.create("file", "shared/other")
    team.home.client.set_grants(team.home / "shared", {team.ben.subject: "read"})
    laptop = new_laptop(team.home)
    laptop.agree()
    (laptop / "file").rename(laptop / "shared/file")
    assert f"can now be read by {team.ben.subject}" in laptop.refusal(status=0)


def test_other_local_users_cannot_read_the_state_or_the_trash(laptop):
    laptop.agree()
    assert mode(laptop / ".callfs-sync") == 0o700


def test_a_new_private_file_does_not_conflict_with_its_own_upload(admin, laptop, remote, monkeypatch):
    def upload_and_edit(server, *arguments):
        monkeypatch.setattr(Server, "upload", upload)
        etag = upload(server, *arguments)
        (laptop / "file").write_text("edited")
        return etag

    admin.change(remote.root, mode=0o700)  # neither a home nor a share, and without other readers
    upload = Server.upload
    laptop.create("file")
    (laptop / "file").chmod(0o600)
    monkeypatch.setattr(Server, "upload", upload_and_edit)
    assert laptop.agree() == {"file": "edited"}
    assert remote.is_private("file")


def test_the_conflict_copy_of_a_private_file_is_private(team, new_laptop):
    team.home.write("file", "old", private=True)
    laptop = new_laptop(team.home)
    laptop.agree()
    team.home.write("file", "theirs")
    (laptop / "file").write_text("mine")
    (laptop / "file").chmod(0o644)
    laptop.sync()
    assert [team.home.is_private(name) for name in laptop.agree()] == [True, True]


def test_a_dry_run_names_private_entries_again(team, new_laptop):
    team.ann.write("file", "text", private=True)
    laptop = new_laptop(team.ann)
    assert laptop.sync().stderr == laptop.sync("--dry-run").stderr != ""


def test_sharing_a_new_private_file_syncs_its_later_edit(laptop, remote):
    laptop.create("file")
    (laptop / "file").chmod(0o600)
    laptop.sync()
    (laptop / "file").write_text("edited")
    laptop.sync(status=4)
    remote.client.change(remote / "file", mode=0o644)
    assert laptop.agree() == {"file": "edited"}
