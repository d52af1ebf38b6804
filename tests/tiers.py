"""
The pytest plugin that selects tests by their markers, and reports what a run left out.

=======  ====================  ==========================================================================
Tier     Command               Tests
=======  ====================  ==========================================================================
core     ``make test``         Those without a marker below. They need only Python and an ordinary user.
system   ``make test-system``  Those with a marker in :data:`SYSTEM`, except those marked ``full``.
all                            Every test. This is the default if the command line names test files.
full     ``make test-full``    Every test, with more transports, more seeds and larger data.
=======  ====================  ==========================================================================

Besides its own markers, a test gets the marker ``NAME`` if one of its fixtures requests ``needs_NAME``, and the
marker ``postgres`` or ``redis`` if it has a parameter with that value. The markers in
:data:`CONDITIONAL` mark a part of a test or class as ``full``.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from twisted.trial.unittest import TestCase

SYSTEM = {
    "browser": "need Chromium",
    "root": "need root privileges, mounts or namespaces",
    "postgres": "need PostgreSQL",
    "redis": "need Redis",
    "moto": "need an S3 server",
    "tools": "need other programs or libraries",
    "slow": "take long, such as fault tests of clusters",
}
MARKERS = {"full": "repeat other tests in further variants, or take very long", **SYSTEM}
CONDITIONAL = (
    "full_if(**parameters): mark the cases as full in which each parameter has the given value, or one of a list",
    "full_except(*contracts): mark the tests of a class as full, except those that it inherits from these classes",
)

FULL_TIMEOUT_FACTOR = 5
"""Timeouts detect hung tests. They are this much longer in the full tier, where tests do more work."""

selected = None
"""The tier of this run. It is set before the tests are collected."""

_BASE_PROGRAMS = ("sh", "bash", "cat", "cp", "env", "mkdir", "rm", "tar")
"""Programs that every Debian system has."""

_LEFT_OUT = pytest.StashKey[dict]()


def sized(usual, full):
    """Return the size of a test's data: ``full`` in the full tier, otherwise ``usual``."""
    return full if selected == "full" else usual


def _requirement(name):
    return pytest.fixture(scope="session", name=f"needs_{name}")(lambda: None)


globals().update({f"needs_{name}": _requirement(name) for name in SYSTEM})


def pytest_addoption(parser):
    parser.addoption(
        "--tier", choices=("core", "system", "all", "full"), help="the tests to run; see tests/tiers.py"
    )


def pytest_configure(config):
    global selected
    names_files = all(each.partition("::")[0].endswith(".py") for each in config.args)
    selected = config.getoption("tier") or ("all" if names_files or config.getoption("markexpr") else "core")
    for line in (*(f"{name}: tests that {meaning}" for name, meaning in MARKERS.items()), *CONDITIONAL):
        config.addinivalue_line("markers", line)


def pytest_itemcollected(item):
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    stores = {"postgres", "redis"} & {value for value in parameters.values() if isinstance(value, str)}
    for name in SYSTEM:
        if name in stores or f"needs_{name}" in item.fixturenames:
            item.add_marker(name)
    for marker in list(item.iter_markers("full_if")):
        if all(parameters[name] in (it if isinstance(it, list) else [it]) for name, it in marker.kwargs.items()):
            item.add_marker("full")
    marker = item.get_closest_marker("full_except")
    if marker and not any(hasattr(contract, item.name) for contract in marker.args):
        item.add_marker("full")


def _reason(item):
    """Return the first marker that keeps a test out of the core tier, or ``core``."""
    names = {marker.name for marker in item.iter_markers()}
    return next((name for name in MARKERS if name in names), "core")


def pytest_collection_modifyitems(config, items):
    included = {"core": {"core"}, "system": SYSTEM}.get(selected, {"core", *MARKERS})
    left_out = {item: reason for item in items if (reason := _reason(item)) not in included}
    items[:] = [item for item in items if item not in left_out]
    config.hook.pytest_deselected(items=list(left_out))
    config.stash[_LEFT_OUT] = dict(Counter(left_out.values()))
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = config.stash[_LEFT_OUT]
    if selected == "full" and config.getoption("timeout") is None:
        for item in items:
            marker = item.get_closest_marker("timeout")
            seconds = marker.args[0] if marker else float(config.getini("timeout"))
            item.add_marker(pytest.mark.timeout(seconds * FULL_TIMEOUT_FACTOR), append=False)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    """Take the counts from a worker, because the controller of a parallel run collects no tests."""
    if counts := getattr(node, "workeroutput", {}).get("left_out"):
        node.config.stash[_LEFT_OUT] = counts


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter, config):
    if counts := config.stash.get(_LEFT_OUT, None):
        terminalreporter.section("left out")
        for name, meaning in {"core": "need only Python", **SYSTEM, **MARKERS}.items():
            if name in counts:
                command = {"core": "make test", "full": "make test-full"}.get(name, "make test-system")
                terminalreporter.line(f"{command:<17}{counts[name]:>6} tests that {meaning}")


def pytest_runtest_setup(item):
    """Scale Trial's timeout, which it enforces in addition to that of pytest."""
    if selected == "full" and isinstance(item.instance, TestCase):
        item.instance.timeout = item.instance.getTimeout() * FULL_TIMEOUT_FACTOR


@pytest.fixture(scope="session", autouse=True)
def _only_python_in_the_core_tier():
    """Fail a core test that runs another program or gives a file away, even on a machine that allows it."""
    popen, chown = subprocess.Popen.__init__, os.chown

    def refuse(what):
        pytest.fail(f"a core test must not {what}; give it a marker from tests/tiers.py")

    def checked_popen(self, args, *more, **options):
        program = Path("sh" if options.get("shell") else args if isinstance(args, str | Path) else args[0])
        if program.parent != Path(sys.executable).parent and program.name not in _BASE_PROGRAMS:
            refuse(f"run {program}")
        popen(self, args, *more, **options)

    def checked_chown(path, uid, gid, **options):
        if uid not in (-1, os.geteuid()):
            refuse("change the owner of a file")
        chown(path, uid, gid, **options)

    with pytest.MonkeyPatch.context() as patch:
        if selected == "core":
            patch.setattr(subprocess.Popen, "__init__", checked_popen)
            patch.setattr(os, "chown", checked_chown)
        yield
