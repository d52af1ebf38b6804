"""Commands that know a real daemon."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from callfs.cli import main
from callfs.client import Client
from tests.acceptance.conftest import alice, daemon, daemon_share, home, secure_share, transport, worker_share
from tests.support.daemon import Daemon
from tests.support.exfat import exfat_disk

__all__ = ["alice", "daemon", "daemon_share", "home", "secure_share", "transport", "worker_share"]

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(daemon: Daemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs a command in this process, by default as alice, in a directory of its own."""
    environment = {
        "CALLFS_CLIENT_URL": daemon.origin,
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
        "XDG_CONFIG_HOME": str(tmp_path / "config"),
    }
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    for module in ("files.change", "files.transfer", "syncing.command"):
        monkeypatch.setattr(f"callfs.cli.{module}.exit_on_signals", lambda _: None)

    def command(*arguments: str, status: int | None = 0, user: str = "alice") -> subprocess.CompletedProcess[str]:
        variables = environment | {"CALLFS_CLIENT_KEY": daemon.keys[user]}
        ran = CliRunner().invoke(main, arguments, env=variables, catch_exceptions=False, prog_name="callfs")
        assert status in (ran.exit_code, None), ran.stderr
        return subprocess.CompletedProcess(arguments, ran.exit_code, ran.stdout, ran.stderr)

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
def exfat(tmp_path: Path, needs_root: None) -> Iterator[Path]:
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
