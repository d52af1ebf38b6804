"""The questions of ``callfs login --user``."""

from unittest.mock import Mock

from click.testing import CliRunner

from callfs.cli import main
from callfs.client import AuthenticationFailed, Client


def test_a_wrong_password_is_refused_without_asking_for_a_code(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(Client, "sign_in", Mock(side_effect=AuthenticationFailed("wrong password")))
    result = CliRunner().invoke(main, ["login", "http://127.0.0.1:1", "--user", "alice"], input="wrong\n")
    assert (result.exit_code, "wrong password" in result.stderr) == (4, True)
