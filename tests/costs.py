"""
The pytest plugin behind ``make costs``. It records the CPU time of each test file in ``costs.json``.

Each pytest process moves into a control group of its own, which needs root. The group's time includes all daemons,
servers and browsers, also those that are killed or orphaned. A shared server is charged to the running file. A file
without system tests costs nothing.

Machines differ in speed by a factor of two or more. Between the tests, each process therefore times a fixed
computation, and the costs are scaled to the machine on which that takes :data:`_REFERENCE_PROBE_SECONDS`.
"""

import json
import os
import statistics
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from tests.parts import files_to_measure
from tests.tiers import COSTS_PATH, name_of

MAX_TOTAL_SECONDS = 6780
"""The limit on the sum of the recorded costs, which is 15% above that of version 0.6.0."""

COLLECTION = "(collection)"
_SHOWN_FILES = 20
_REFERENCE_PROBE_SECONDS = 0.00615
_PROBE_INTERVAL_SECONDS = 1.0


def probe_seconds():
    """Return the CPU time of a fixed computation."""
    began = time.thread_time()
    sum(len(f"{number:x}".upper()) for number in range(20_000))  # too few objects to start the garbage collector
    return time.thread_time() - began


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
        self._probes = [probe_seconds() for _ in range(5)]
        self._probed_seconds = 0.0
        self._summary = []

    def _charge(self, name):
        before, self._charged_seconds = self._charged_seconds, self._group.cpu_seconds()
        self._costs[name] += self._charged_seconds - before

    def pytest_collectstart(self, collector):
        if isinstance(collector, pytest.Module):
            self._costs[name_of(collector.path)] += 0.0  # the file may have no test in this tier

    def pytest_collection_finish(self):
        self._charge(COLLECTION)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        result = yield
        self._charge(name_of(item.path))
        if time.monotonic() >= self._probed_seconds + _PROBE_INTERVAL_SECONDS:
            self._probes.append(probe_seconds())
            self._probed_seconds = time.monotonic()
        return result

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node):
        output = getattr(node, "workeroutput", {})
        self._costs.update(output.get("costs", {}))
        self._probes += output.get("probes", [])

    def pytest_sessionfinish(self, session):
        config = session.config
        if hasattr(config, "workeroutput"):
            config.workeroutput.update(costs=dict(self._costs), probes=self._probes)
            return
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
        scale = _REFERENCE_PROBE_SECONDS / statistics.median(self._probes)
        self._summary.append(f"The tests took {self._costs.total():.0f} s of CPU time. The scale is {scale:.2f}.")
        recorded = json.loads(COSTS_PATH.read_text())
        for name, seconds in self._costs.most_common(_SHOWN_FILES):
            self._summary.append(f"{scale * seconds:7.1f} s (recorded: {recorded.get(name, '-'):>5})  {name}")
        is_partial = any(map(config.getoption, ("keyword", "markexpr", "shard"))) or "::" in "".join(config.args)
        if session.exitstatus or is_partial:
            self._summary.append("Nothing was recorded, because the run failed or left out some tests.")
            session.exitstatus = session.exitstatus or pytest.ExitCode.USAGE_ERROR
            return
        recorded |= {name: round(scale * seconds, 1) for name, seconds in self._costs.items()}
        existing = {name: seconds for name, seconds in recorded.items() if (COSTS_PATH.parent / name).exists()}
        COSTS_PATH.write_text(json.dumps(existing, indent=1, sort_keys=True) + "\n")
        total = sum(existing.values())
        self._summary.append(f"The recorded total is {total:.0f} s, and its limit is {MAX_TOTAL_SECONDS} s.")
        if total > MAX_TOTAL_SECONDS:
            self._summary.append("Make other tests cheaper, and record their costs again.")
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section("costs")
        for line in self._summary:
            terminalreporter.line(line)


def pytest_addoption(parser):
    parser.addoption("--changed-files", action="store_true", help="measure the new and changed test files")


def pytest_configure(config):
    if config.getoption("changed_files"):
        names = sorted(files_to_measure())
        if not names:
            pytest.exit("no test file is new or has changed", pytest.ExitCode.OK)
        config.args[:] = [str(COSTS_PATH.parent / name) for name in names]
    try:
        group = ControlGroup()
    except OSError as error:
        raise pytest.UsageError(f"cannot create a control group: {error}. Run this as root.") from None
    config.add_cleanup(group.close)
    config.pluginmanager.register(Recorder(group))
