"""The parts of the service's installation that need no machine."""

from __future__ import annotations

import os
from itertools import combinations
from types import SimpleNamespace

import pytest

from callfs.cli.setup import systemd
from callfs.cli.setup.service import unit_files
from callfs.cli.setup.service.program import is_older
from callfs.offline.reporting import CommandFailed


def test_order_of_versions():
    names = ["0.6.0.dev0-ffff", "0.6.0-9999", "0.6.1", "0.10.0.dev0+test-0000", "0.10.0"]
    assert all(is_older(one, other) and not is_older(other, one) for one, other in combinations(names, 2))
    assert not is_older("0.6.0-1111", "0.6.0+test-2222")


def test_an_edit_below_the_heading_of_a_unit_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr(unit_files, "DIRECTORY", tmp_path)
    monkeypatch.setattr(systemd, "is_installed", lambda _unit: True)
    for path, content in unit_files.contents(SimpleNamespace(name="0.6.0", commands="/opt/bin")).items():
        path.write_bytes(content)
    assert unit_files.foreign_units() is None
    with (unit := tmp_path / systemd.SERVICE).open("a") as file:
        file.write("[Service]\nMemoryMax=1G\n")
    assert f"edited by hand: {unit}. " in unit_files.foreign_units()


@pytest.mark.tools
def test_environment_on_systemd_239(tmp_path, monkeypatch):
    """A directory with a space must not read as none, which would turn the backups off."""
    outputs = {
        "systemctl": "LoadState=loaded\nEnvironment=A=1 [unprintable]",
        "busctl": r'as 2 "A=1" "BACKUP_DIRECTORY=/mnt/My \"Disk\" \303\244"',
    }
    for name, output in outputs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\ncat <<'END'\n{output}\nEND\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.defpath}")
    assert systemd.read_unit(systemd.BACKUP).environment == {"A": "1", "BACKUP_DIRECTORY": '/mnt/My "Disk" ä'}
    (tmp_path / "busctl").write_text("#!/bin/sh\nexit 1\n")
    with pytest.raises(CommandFailed, match="cannot read the environment"):
        systemd.read_unit(systemd.BACKUP)
