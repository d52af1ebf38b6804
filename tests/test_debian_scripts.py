"""The scripts of the Debian package never take data away, whenever and however often they run."""

import os
import re
import subprocess
from pathlib import Path

import pytest

import callfs
from callfs.cli.setup.service import program, unit_files

SCRIPTS = Path(callfs.__file__).resolve().parents[1] / "debian"
COMMANDS = ("userdel", "groupdel", "python3", "systemctl", "deb-systemd-invoke")
NOTE = """#!/bin/sh
echo "${0##*/} $*" >>"$CALLS"
"""


class System:
    """A folder that stands for the system's root; what the scripts call of the system is only noted."""

    def __init__(self, root: Path) -> None:
        self.data = root / "var/lib/callfs"
        self.configuration = root / "etc/callfs/config.yaml"
        self._root = root
        self._calls = root / "calls"
        for folder in ("bin", "var/lib/callfs", "var/lib/callfs-sync", "etc/callfs", "run/systemd/system"):
            (root / folder).mkdir(parents=True)
        for name in COMMANDS:
            (root / "bin" / name).write_text(NOTE)
            (root / "bin" / name).chmod(0o755)
        (root / "usr/lib/callfs").mkdir(parents=True)
        (root / "usr/lib/callfs/bin").symlink_to(root / "bin")
        self.configuration.write_text("auth: {}")

    def run(self, script: str, *arguments: str) -> list[str]:
        """Run a script of the package, below the folder; what it has called."""
        text = (SCRIPTS / f"callfs.{script}").read_text()
        inside = re.sub(r"(?<![\w/.])/(?=(?:var|etc|usr|run)/)", f"{self._root}/", text)
        self._calls.write_text("")
        environment = {"PATH": f"{self._root}/bin:{os.environ['PATH']}", "CALLS": str(self._calls)}
        done = subprocess.run(
            ["sh", "-c", inside, script, *arguments], env=environment, capture_output=True, text=True, timeout=60
        )
        assert done.returncode == 0, done.stderr
        return self._calls.read_text().splitlines()


@pytest.fixture
def system(tmp_path: Path) -> System:
    """A system that has the package."""
    return System(tmp_path)


def test_purge(system: System) -> None:
    """The files stay, and their user, however often the package is purged; the configuration goes."""
    (system.data / "file").write_text("the only copy")
    certificates = (
        "cluster-ca.crt",
        "cluster-ca.key",
        "cluster-ca.key.old-1",
        "cluster-node.crt",
        "cluster-node.key",
    )
    for name in (*certificates, "config.yaml.single-node", "config.yaml.old-1", "config.yaml.pending"):
        system.configuration.with_name(name).touch()
    for _ in range(2):
        assert system.run("postrm", "purge") == []
        assert (system.data / "file").read_text() == "the only copy"
        assert not system.configuration.parent.exists()


def test_purge_after_another_installation_took_over(system: System, tmp_path: Path) -> None:
    unit = tmp_path / "etc/systemd/system/callfs.service"
    unit.parent.mkdir(parents=True)
    unit.write_bytes(unit_files.contents(program.running())[unit_files.DIRECTORY / unit.name])
    assert system.run("postrm", "purge") == []
    assert system.configuration.exists()


def test_purge_without_data(system: System) -> None:
    """Nothing is left."""
    assert system.run("postrm", "purge") == ["userdel callfs", "groupdel callfs"]
    assert not system.data.exists()


@pytest.mark.parametrize("reason", ["configure", "abort-upgrade", "abort-remove"])
def test_started_again(system: System, reason: str) -> None:
    """The service runs after an upgrade, and after one that failed, too: it was stopped for it."""
    assert "deb-systemd-invoke start callfs.service" in system.run("postinst", reason, "0.1.0")
    assert system.configuration.read_text() == "auth: {}"


def test_the_bytecode_of_a_replaced_python_is_deleted(system: System, tmp_path: Path) -> None:
    library = tmp_path / "usr/lib/callfs/lib"
    kept = {"python3.15/os.py", "python3.15/__pycache__/os.cpython-315.pyc", "python3.13/notes.txt"}
    left = {f"python3.{minor}/site-packages/a/__pycache__/b.pyc" for minor in (11, 13)}
    for name in (*kept, *left, "python3.11/site-packages/twisted/plugins/dropin.cache"):
        (library / name).parent.mkdir(parents=True, exist_ok=True)
        (library / name).touch()
    system.run("postinst", "configure", "0.7.0+debian12")
    assert {str(each.relative_to(library)) for each in library.rglob("*") if each.is_file()} == kept
    assert not (library / "python3.11").exists()


def test_stopped(system: System) -> None:
    """Before its modules are replaced the service is stopped; its socket first, which would start it again."""
    calls = system.run("prerm", "upgrade", "9.9.9")
    assert (
        calls[0] == "deb-systemd-invoke stop callfs-backup.timer callfs-backup.service callfs.socket callfs.service"
    )
