"""The recovery file, and the server's copy of its key."""

import os

import msgspec
import pytest
from msgspec.structs import replace

from callfs.cli.setup import recovery_file
from callfs.cli.setup.checks import WrongAnswer
from callfs.encryption.keys import Key
from callfs.offline import saved_settings
from callfs.offline.reporting import CommandFailed
from callfs.offline.saved_settings import format_recovery_key, read_recovery_key, recovery_key_file
from tests.cli.test_setup_restore_plan import site
from tests.support.disk_calls import DiskCalls

__all__ = ["site"]

OTHER_KEY = Key(1, b"o" * 32)


@pytest.fixture
def path(site, monkeypatch):
    """A recovery file outside the data directories."""
    monkeypatch.setattr(os, "fchown", lambda *_: None)  # only root can give the key to root
    site.configure(sqlite_path=str(site.node.root / "db"))
    path = site.directory / "usb" / "recovery"
    path.parent.mkdir()
    recovery_file.write(path, site.installation, None)
    return path


def test_the_file_is_durable_before_the_server_has_its_key(site, path):
    recovery_key_file(site.config_file).unlink()
    with DiskCalls(site.directory) as calls:
        recovery_file.write(path, site.installation, None)
    assert calls.seen[-5:] == [
        ("rename", "usb/recovery"),
        ("fsync", "usb"),
        ("fsync", "recovery.key.new"),
        ("rename", "recovery.key"),
        ("fsync", "."),
    ]


def test_a_damaged_key_in_the_file_is_refused(path):
    path.write_bytes(msgspec.json.encode(replace(recovery_file.read(path), secret=OTHER_KEY.secret)))
    with pytest.raises(WrongAnswer, match="is damaged"):
        recovery_file.read(path)


def test_a_damaged_key_on_the_server_is_refused(tmp_path):
    config_file = tmp_path / "config.yaml"
    recovery_key_file(config_file).write_bytes(b"0" + format_recovery_key(OTHER_KEY)[1:])
    with pytest.raises(CommandFailed, match="is damaged"):
        read_recovery_key(config_file)


def test_the_file_of_another_server_is_not_replaced(site, path):
    assert recovery_file.check_place(path, site.installation, None) == path
    recovery_key_file(site.config_file).write_bytes(format_recovery_key(OTHER_KEY))
    with pytest.raises(WrongAnswer, match="not the recovery file of this server"):
        recovery_file.check_place(path, site.installation, None)


@pytest.mark.root
def test_root_follows_no_link_out_of_a_users_directory(tmp_path):
    (directory := tmp_path / "etc").mkdir()
    for path in (directory / "own", tmp_path / "secret", tmp_path / "other"):
        path.write_text(path.name)
    (directory / "symlink").symlink_to(tmp_path / "secret")
    (directory / "hard").hardlink_to(tmp_path / "other")
    (directory / "up").symlink_to(tmp_path)
    os.chown(directory, 1, 1)
    assert saved_settings._read(directory / "own") == b"own"
    for name in ("symlink", "hard", "up/secret"):
        with pytest.raises(CommandFailed, match="is reached through a link"):
            saved_settings._read(directory / name)
