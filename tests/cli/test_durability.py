"""Files that commands write for good: what a power failure right after the command would leave of them."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from callfs.cli.accounts.user import user
from callfs.cli.config import TEMPORARY_PREFIX, init
from callfs.cli.metadata.commands import open_output
from callfs.cli.setup.backups import receiving
from callfs.client import servers
from callfs.runtime import disk_check
from tests.support.disk_calls import DiskCalls
from tests.support.mounts import SmallDisk


def test_export(tmp_path: Path) -> None:
    """An export is on the disk, and so is its name, before the command ends."""
    with DiskCalls(tmp_path) as calls, open_output(str(tmp_path / "names.jsonl")) as file:
        file.write(b"{}\n")
    assert calls.seen == [("fsync", "names.jsonl"), ("fsync", ".")]


def test_configuration(tmp_path: Path) -> None:
    """So is a first configuration, with the only copy of its keys."""
    with DiskCalls(tmp_path) as calls:
        result = CliRunner().invoke(init, ["--config", str(tmp_path / "config.yaml")])
    assert result.exit_code == 0, result.output
    content, name = (call.path for call in calls.of("fsync"))
    assert (content.startswith(TEMPORARY_PREFIX), name) == (True, ".")
    assert sorted(os.listdir(tmp_path)) == ["config.yaml", "data"]


def test_configuration_without_hard_links(tmp_path, monkeypatch):
    def link(*_paths):
        raise PermissionError

    monkeypatch.setattr(os, "link", link)
    results = [CliRunner().invoke(init, ["--directory", str(tmp_path)]) for _ in range(2)]
    assert [each.exit_code for each in results] == [0, 1]
    assert results[0].output.split()[-1] in (tmp_path / "config.yaml").read_text()


@pytest.mark.root
def test_configuration_on_a_full_disk(tmp_path: Path) -> None:
    """One that can't be written whole isn't left there in part, where it would be in the way."""
    disk = SmallDisk(tmp_path, 1 << 20)
    try:
        disk.fill()
        result = CliRunner().invoke(init, ["--config", str(disk.inside / "config.yaml")])
        assert result.exit_code == 1
        assert "No space left" in result.output
        assert not (disk.inside / "config.yaml").exists()
    finally:
        disk.close()


def test_saved_servers(tmp_path):
    with DiskCalls(tmp_path) as calls:
        servers.save(tmp_path / "servers.json", {})
    assert calls.of("fsync", "rename") == [("fsync", f"servers.{os.getpid()}"), ("rename", "servers.json")]


def test_rotated_key(tmp_path):
    """The configuration has the only copy of the new key."""
    option = ["--config", str(tmp_path / "config.yaml")]
    CliRunner().invoke(init, option)
    with DiskCalls(tmp_path) as calls:
        result = CliRunner().invoke(user, ["rotate", "admin", *option])
    assert result.exit_code == 0, result.output
    (synced, *rest) = calls.of("fsync", "rename")
    assert (synced.kind, synced.path[:5]) == ("fsync", ".new-")
    assert rest == [("rename", "config.yaml"), ("fsync", ".")]


def test_received_backup(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the recorder ignores dir_fd
    with DiskCalls(tmp_path) as calls, receiving(tmp_path, "backup") as place:
        (place / "backup").mkdir()
    assert calls.of("fsync", "rename") == [("rename", "backup"), ("fsync", ".")]


def test_record_of_a_disk(tmp_path, monkeypatch):
    on_another_disk = Mock(stat=lambda: Mock(st_dev=-1))
    monkeypatch.setattr(disk_check, "_nearest", lambda _: on_another_disk)
    monkeypatch.setattr(disk_check, "_identify", lambda _: b"another disk")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with DiskCalls(tmp_path) as calls:
        disk_check.require_disk(tmp_path / "backups", remember=True)
    (record,) = tmp_path.rglob(".disk-*")
    assert ("fsync", f"{record.relative_to(tmp_path)}.new") in calls.seen
    assert calls.lost_names() == []
