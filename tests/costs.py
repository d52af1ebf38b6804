"""
The pytest plugin behind ``make costs``. It records the CPU time of each test file in ``costs.json``.

Each pytest process moves into a control group of its own, which needs root. The group's time includes all daemons,
servers and browsers, also those that are killed or orphaned. A shared server is charged to the running file.
"""

import json
import os
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from tests.tiers import COSTS_PATH, name_of

COLLECTION = "(collection)"
_SHOWN_FILES = 20


class ControlGroup:
    """A new cgroup (version 2) for this process and the processes that it starts."""

    def __init__(self):
        mounts = map(str.split, Path("/proc/self/mounts").read_text().splitlines())
        root = next((point for _, point, kind, *_ in mounts if kind == "cgroup2"), None)
        if root is None:
            raise OSError("no cgroup2 file system is mounted")
        current = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
        self._path = Path(root, current, f"callfs-tests-{os.getpid()}")
        self._path.mkdir()
        (self._path / "cgroup.procs").write_text("0")

    def cpu_seconds(self):
        """Return the CPU time that its processes have used."""
        fields = dict(map(str.split, (self._path / "cpu.stat").read_text().splitlines()))
        return int(fields["usage_usec"]) / 1e6

    def close(self):
        """Move the remaining processes back, and remove the group."""
        for pid in (self._path / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (self._path.parent / "cgroup.procs").write_text(pid)
        with suppress(OSError):  # a process that is exiting cannot be moved
            self._path.rmdir()


class Recorder:
    """The measurement in one pytest process. The controller of a parallel run adds up those of its workers."""

    def __init__(self, group):
        self._group = group
        self._charged_seconds = 0.0
        self._costs = Counter()

    def _charge(self, name):
        before, self._charged_seconds = self._charged_seconds, self._group.cpu_seconds()
        self._costs[name] += self._charged_seconds - before

    def pytest_collection_finish(self):
        self._charge(COLLECTION)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        result = yield
        self._charge(name_of(item.path))
        return result

    def pytest_sessionfinish(self, session):
        if hasattr(session.config, "workeroutput"):
            session.config.workeroutput["costs"] = dict(self._costs)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node):
        self._costs.update(getattr(node, "workeroutput", {}).get("costs", {}))

    def pytest_terminal_summary(self, terminalreporter, exitstatus, config):
        if hasattr(config, "workeroutput"):
            return
        recorded = json.loads(COSTS_PATH.read_text())
        terminalreporter.section(f"{self._costs.total():.0f} s of CPU time")
        for name, seconds in self._costs.most_common(_SHOWN_FILES):
            terminalreporter.line(f"{seconds:7.1f} s (recorded: {recorded.get(name, '-'):>5})  {name}")
        if exitstatus or config.getoption("keyword") or any("::" in each for each in config.args):
            terminalreporter.line("Nothing was recorded, because the run failed or covered only parts of files.")
            return
        recorded |= {name: round(seconds, 1) for name, seconds in self._costs.items()}
        existing = {name: seconds for name, seconds in recorded.items() if (COSTS_PATH.parent / name).exists()}
        COSTS_PATH.write_text(json.dumps(existing, indent=1, sort_keys=True) + "\n")


def pytest_configure(config):
    try:
        group = ControlGroup()
    except OSError as error:
        raise pytest.UsageError(f"cannot create a control group: {error}. Run this as root.") from None
    config.add_cleanup(group.close)
    config.pluginmanager.register(Recorder(group))
