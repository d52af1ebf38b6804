"""``connect`` uses the logins of the commands."""

import pytest
from click.testing import CliRunner

from callfs.cli import main
from callfs.client import Client, InvalidLogin, connect, servers


def test_saved_login(daemon, no_login, transport):
    trust = ["--ca-file", str(daemon.cert_path)] if transport == "tls" else []
    for name, user in (("default", "alice"), ("work", "bob")):
        done = CliRunner().invoke(main, ["login", "--name", name, *trust, daemon.origin], input=daemon.keys[user])
        assert done.exit_code == 0, done.output
    with connect() as default, connect("work") as work:
        assert (default.whoami().id, work.whoami().id) == ("alice", "bob")
    assert daemon.keys["bob"] not in repr(servers.load(no_login))


def test_a_login_says_what_it_replaces(daemon, files, no_login, transport):
    trust = ["--ca-file", str(daemon.cert_path)] if transport == "tls" else []

    def log_in(key):
        done = CliRunner().invoke(main, ["login", *trust, daemon.origin], input=key)
        assert (done.exit_code, servers.load(no_login)["default"].key) == (0, key), done.output
        return done.stderr.removeprefix(f"Saved {daemon.origin} as default.\n")

    first, renewed, other = (files.create_key(path=path) for path in ("/first", "/first", "/other"))
    assert [log_in(each.key) for each in (first, first, renewed)] == ["", "", ""]
    said = log_in(other.key)
    assert f"This replaced the key of alice for /first on {daemon.origin}." in said
    assert f"'callfs login --name OTHER {daemon.origin}'" in said
    for each in (first, renewed, other):
        files.revoke_key(each.id)
    assert "which no longer works" in log_in(daemon.keys["bob"])
    assert "the key of bob for / on" in log_in(daemon.keys["alice"])


def test_a_saved_key_goes_only_to_its_url(no_login, monkeypatch):
    with pytest.raises(InvalidLogin, match="callfs login"):
        connect()
    servers.save(no_login, {"default": servers.Server("http://saved.invalid", "key")})
    with pytest.raises(InvalidLogin, match="saved servers: default"):
        connect("other")
    with pytest.raises(ValueError, match="API key"):
        Client("http://other.invalid", None)
    monkeypatch.setenv("CALLFS_CLIENT_URL", "http://other.invalid")
    with pytest.raises(InvalidLogin, match="CALLFS_CLIENT_KEY"):
        connect()
    monkeypatch.setenv("CALLFS_CLIENT_KEY", "other")
    assert (connect().url, connect("default").url) == ("http://other.invalid", "http://saved.invalid")
