"""The daemons of the workday model."""

import shutil
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.daemon import WITH_HISTORY, Daemon, merged
from tests.support.engine import FAST_FOLDER
from tests.support.s3_api import s3_settings
from tests.support.sftp import sftp_settings

PROTECTION = {"protect_history_for": "7d"}
"""The setting that an earlier ``callfs setup`` wrote. Today's guide leaves the defaults."""
SEEDS_PER_DAEMON = 10
"""A seed takes longer with each earlier one whose users and files are still on its daemon."""


def new_daemon(folder, is_current, changes=None, wrapper=()):
    settings = {
        **WITH_HISTORY,
        "limits": {**ROOMY_LIMITS, **({} if is_current else PROTECTION)},
        "log": {"level": "warn"},
        **sftp_settings(),
    }
    launcher = (sys.executable, "-m", "tests.model.workday.server")
    return Daemon(folder, s3_settings(merged(settings, changes or {})), launcher=launcher, wrapper=wrapper)


@pytest.fixture(scope="module")
def daemons(commands_in_this_process):
    """A daemon for each set-up. Every seed has its own users and directories there."""
    with TemporaryDirectory(prefix="callfs-workday-", dir=FAST_FOLDER) as folder:
        started, uses = {}, Counter()

        def daemon_for(is_current):
            uses[is_current] += 1
            if uses[is_current] % SEEDS_PER_DAEMON == 0:
                started.pop(is_current).close()
                shutil.rmtree(Path(folder, str(is_current)))
            if is_current not in started:
                (own := Path(folder, str(is_current))).mkdir()
                started[is_current] = new_daemon(own, is_current)
                started[is_current].start()
            return started[is_current]

        yield daemon_for
        for daemon in started.values():
            daemon.close()


@pytest.fixture(scope="module")
def commands_in_this_process():
    """Keep commands from taking over this process's signals, and from finding this machine's configuration."""
    with pytest.MonkeyPatch.context() as patch:
        for module in ("files.change", "files.transfer", "syncing.command"):
            patch.setattr(f"callfs.cli.{module}.exit_on_signals", lambda _: None)
        patch.setattr("callfs.cli.administrator.has_configuration", lambda: False)
        yield
