"""
The pytest plugin behind ``make coverage``. It records each test file's coverage, daemons included.

Every process saves its coverage when it exits, in the directory of the pytest worker that started it. After each
test file, the worker stops its shared daemons and merges that directory into ``RESULTS/FILE/coverage``. A process
that a test kills saves nothing, and neither does the confined thumbnail decoder.
"""

import os
import signal
import subprocess
import weakref
from contextlib import suppress
from pathlib import Path

import pytest
from coverage import Coverage, CoverageData
from coverage.exceptions import DataError

REPOSITORY = Path(__file__).resolve().parents[2]
RESULTS = REPOSITORY / "build" / "coverage"

_SETTINGS = str(REPOSITORY / "pyproject.toml")
_SHUTDOWN_SECONDS = 5


class Recorder:
    """The measurement in one pytest process."""

    def __init__(self):
        self._pending = RESULTS / "pending" / str(os.getpid())
        self._pending.mkdir(parents=True)
        self._shares = weakref.WeakSet()
        os.environ["COVERAGE_SOURCE"] = str(REPOSITORY / "callfs")
        os.environ["COVERAGE_FILE"] = str(self._pending / "coverage")
        self._coverage = Coverage(config_file=_SETTINGS, data_file=None)
        self._coverage.set_option("run:patch", [])
        self._coverage.start()

    def _save(self, name):
        directory = RESULTS / name
        directory.mkdir(parents=True, exist_ok=True)
        merged, own = CoverageData(str(directory / "coverage")), self._coverage.get_data()
        merged.add_arcs({file: own.arcs(file) for file in own.measured_files()})
        own.erase()
        for path in list(self._pending.iterdir()):
            with suppress(DataError):  # the process was killed while it was saving
                merged.update(CoverageData(str(path)))
            path.unlink(missing_ok=True)
        merged.close()

    def pytest_collection_finish(self):
        # These modules import CallFS, which must happen after the measurement has started.
        from tests.acceptance.conftest import DaemonShare
        from tests.support.daemon import Daemon

        close, get_daemon = Daemon.close, DaemonShare.daemon

        def close_after_saving(daemon):
            if daemon.running:
                daemon.process.send_signal(signal.SIGTERM)
                with suppress(subprocess.TimeoutExpired):
                    daemon.process.wait(_SHUTDOWN_SECONDS)
            close(daemon)

        def remember_share(share):
            self._shares.add(share)
            return get_daemon(share)

        Daemon.close, DaemonShare.daemon = close_after_saving, remember_share
        os.environ["COVERAGE_PROCESS_START"] = _SETTINGS

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item, nextitem):
        result = yield
        if nextitem is None or nextitem.path != item.path:
            for share in self._shares:
                share.close()
            self._save(item.path.relative_to(REPOSITORY / "tests"))
        return result


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config):
    early_config.pluginmanager.register(Recorder())
