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
