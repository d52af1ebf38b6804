"""What a power failure right after the service's installation would leave of its files."""

import grp
import os
import pwd

import pytest

from callfs.cli.setup.service import journal, system_files
from callfs.cli.setup.service.journal import Entry, Journal
from tests.support.disk_calls import DiskCalls


def synced(calls):
    return [call.path for call in calls.of("fsync")]


@pytest.mark.parametrize(
    ("entry", "expected"),
    [(Entry(content=b"unit"), ["etc/unit.new", "etc"]), (Entry(target="other"), ["etc"]), (Entry(), ["etc"])],
    ids=["file", "link", "removal"],
)
def test_a_change_is_synced_after_its_record(tmp_path, monkeypatch, entry, expected):
    monkeypatch.setattr(journal, "_FILE", tmp_path / "journal")
    monkeypatch.setattr(journal, "_UPGRADE_FILE", tmp_path / "upgrade")
    (tmp_path / "etc").mkdir()
    (path := tmp_path / "etc/unit").write_text("old")
    with DiskCalls(tmp_path) as calls:
        Journal("program").replace(path, entry)
    assert synced(calls) == ["journal.new", ".", *expected]
    assert journal.read(path) == entry


def test_a_new_directory_is_synced(tmp_path):
    user, group = pwd.getpwuid(os.getuid()).pw_name, grp.getgrgid(os.getgid()).gr_name
    with DiskCalls(tmp_path) as calls:
        system_files._create_directory(tmp_path / "data", user, group, 0o750)
    assert synced(calls) == ["."]
    assert os.listdir(tmp_path) == ["data"]


@pytest.mark.root
def test_the_first_configuration_is_synced(tmp_path, monkeypatch):
    monkeypatch.setattr(system_files, "SYSTEM_FILE", tmp_path / "config.yaml")
    monkeypatch.setattr(system_files, "_DATA", tmp_path / "data")
    monkeypatch.setattr(system_files, "_USER", "root")
    with DiskCalls(tmp_path) as calls:
        system_files._create_configuration()
    assert synced(calls) == ["config.yaml.new", "."]
