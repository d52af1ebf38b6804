"""Commands that know a real daemon."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from callfs.client import Client
from tests.acceptance.conftest import alice, daemon, daemon_share, home, secure_share, transport, worker_share
from tests.support.daemon import Daemon, callfs
from tests.support.exfat import exfat_disk

__all__ = ["alice", "daemon", "daemon_share", "home", "secure_share", "transport", "worker_share"]

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(daemon: Daemon, tmp_path: Path) -> Run:
    """Runs a command as alice, in a folder of its own."""
    environment = {
        "CALLFS_CLIENT_URL": daemon.origin,
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
        "XDG_CONFIG_HOME": str(tmp_path / "config"),
    }
    (tmp_path / "work").mkdir()

    def command(*arguments: str, status: int | None = 0, user: str = "alice") -> subprocess.CompletedProcess[str]:
        ran = callfs(
            *arguments, environment=environment | {"CALLFS_CLIENT_KEY": daemon.keys[user]}, folder=tmp_path / "work"
        )
        assert status in (ran.returncode, None), ran.stderr
        return ran

    return command


@pytest.fixture
def folder(tmp_path: Path, run: Run) -> Path:
    """The folder in which the commands run."""
    return tmp_path / "work"


@pytest.fixture
def files(daemon: Daemon) -> Iterator[Client]:
    """The client of alice."""
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        yield client


@pytest.fixture
def exfat(tmp_path: Path) -> Iterator[Path]:
    """An empty file system that ignores case and has no modes."""
    with exfat_disk(tmp_path) as path:
        yield path


def create(root: Path, *paths: str) -> Path:
    """Create files that contain their own paths, and a directory for each path that ends with a slash."""
    for path in paths:
        (root / path.rpartition("/")[0]).mkdir(parents=True, exist_ok=True)
        if not path.endswith("/"):
            (root / path).write_text(path, errors="surrogateescape")
    return root
