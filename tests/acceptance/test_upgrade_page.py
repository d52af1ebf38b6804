"""The commands of the page on upgrades bring the released version's files to today's, and their names back."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.acceptance.conftest import StartDaemon
from tests.support.archives import unpack
from tests.support.daemon import Daemon
from tests.support.forking import child_environment

TESTS = Path(__file__).parents[1]
PAGE = TESTS.parent / "docs" / "upgrade.rst"
RELEASED = TESTS / "data" / "format-1"
SERVICE = re.compile(r"systemctl (start|stop) callfs")
AS_HERE = f"""
apt-get() {{ :; }}
systemctl() {{ :; }}
runuser() {{ shift 3; "$@"; }}
callfs() {{
    case "$*" in
    "metadata export"*) cp {RELEASED / "export.jsonl"} "${{@: -1}}" ;;
    *) {sys.executable} -m callfs "$@" ;;
    esac
}}
"""
"""What a test has no part of: packages, the service's links and its user, and the old version, which exports."""


def commands(part: str) -> list[str]:
    """The commands in one part of the page."""
    blocks = re.findall(r"::\n\n((?: {4}.*\n|\n)+)", part)
    return [line.strip() for line in "".join(blocks).splitlines() if line.strip()]


def carry_out(lines: list[str], daemon: Daemon) -> None:
    """Run commands on a node, whose configuration, files and units are in one folder."""
    for line in lines:
        if service := SERVICE.fullmatch(line):
            if service[1] == "start":
                daemon.start()
            elif daemon.running:
                daemon.terminate()
            continue
        placed = line.replace("/etc/callfs/config.yaml", str(daemon.config_path))
        placed = placed.replace("/opt/callfs", str(daemon.folder / "old"))
        placed = re.sub("/var/lib/callfs|/etc/systemd/system|/usr/local/bin", str(daemon.folder), placed)
        done = subprocess.run(
            ["bash", "-ec", AS_HERE + placed], env=child_environment(), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{line}\n{done.stderr}"


def test_there_and_back(start_daemon: StartDaemon) -> None:
    """All files are there after the upgrade; the way back has the names from before, and no later one."""
    there, back = re.split(r"^Rollback\n-+\n", PAGE.read_text(), flags=re.MULTILINE)
    daemon = start_daemon(start=False)
    unpack(RELEASED / "sqlite.tar.xz", daemon.folder)
    (daemon.folder / "old").mkdir()
    (daemon.folder / "callfs.service").touch()

    def files() -> dict[str, int]:
        listed = daemon.client().directory("/", recursive="true", limit=1000).json()["items"]
        return {entry["path"]: entry["size"] for entry in listed if entry["type"] == "file"}

    carry_out(commands(there), daemon)
    upgraded = files()
    assert len(upgraded) > 5
    daemon.client().stored("/later")
    carry_out(commands(back), daemon)
    assert files() == upgraded
    path = max(upgraded, key=lambda path: upgraded[path])
    assert len(daemon.client("carol").content(path)) == upgraded[path]
