"""
Seeded working days of a team. Even seeds follow today's guide, and odd seeds that of version 0.3.0.

``CALLFS_MODEL_SEEDS=FIRST:COUNT`` selects other seeds. A failure prints the steps that led to it.
"""

from __future__ import annotations

import sys
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.model.seeds import chosen_seeds
from tests.model.workday.day import run_day
from tests.model.workday.office import Office
from tests.support.daemon import Daemon
from tests.support.engine import FAST_FOLDER
from tests.support.s3_api import s3_settings
from tests.support.sftp import sftp_settings
from tests.tiers import sized, slow_after


@pytest.fixture(scope="module")
def daemons():
    """A daemon for each set-up. Every seed has its own users and directories there."""
    with TemporaryDirectory(prefix="callfs-workday-", dir=FAST_FOLDER) as folder:
        started = {}

        def daemon_for(is_current):
            if is_current not in started:
                settings = {
                    "auth": {"stored_users": True, **({"restrict_new_users": True} if is_current else {})},
                    "metadata_store": {"initial_keep": "7d"},
                    "limits": {**ROOMY_LIMITS, **({"protect_fresh_history": True} if is_current else {})},
                    "log": {"level": "warn"},
                    **sftp_settings(),
                }
                (own := Path(folder, str(len(started)))).mkdir()
                launcher = (sys.executable, "-m", "tests.model.workday.server")
                started[is_current] = Daemon(own, s3_settings(settings), launcher=launcher)
                started[is_current].start()
            return started[is_current]

        yield daemon_for
        for daemon in started.values():
            daemon.close()


@pytest.fixture(autouse=True)
def commands_in_this_process(monkeypatch):
    """Keep commands from taking over this process's signals, and from finding this machine's configuration."""
    for module in ("files.change", "files.transfer", "syncing.command"):
        monkeypatch.setattr(f"callfs.cli.{module}.exit_on_signals", lambda _: None)
    monkeypatch.setattr("callfs.cli.accounts.target.find_file", lambda *_: None)


@pytest.mark.parametrize("seed", chosen_seeds(slow_after(4, range(sized(40, 1000)))))
def test_a_working_day(daemons, seed, tmp_path):
    is_current = seed % 2 == 0
    office = Office(daemons(is_current), seed, Random(seed), tmp_path, is_current)
    try:
        run_day(office)
    finally:
        print(f"CALLFS_MODEL_SEEDS={seed}", *office.events, sep="\n")
        office.close()
