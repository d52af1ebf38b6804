"""
The pytest plugin that selects tests by their files and markers, and reports what a run left out.

=========  =====================  =========================================================================
Tier       Command                Tests
=========  =====================  =========================================================================
unmarked   ``pytest DIRECTORY``   Those without a marker below. They need only Python and an ordinary user.
core       ``make test``          The unmarked ones in the core files of ``tiers.toml``.
system     ``make test-system``   All others, except those marked ``full``.
all        ``pytest FILE``        Every test.
full       ``make test-full``     Every test, with more transports, more seeds and larger data.
=========  =====================  =========================================================================

Besides its own markers, a test gets the marker ``NAME`` if one of its fixtures requests ``needs_NAME``, and the
marker ``postgres`` or ``redis`` if it has a parameter with that value. The markers in
:data:`CONDITIONAL` mark a part of a test or class as ``full``.

``--shard i/n`` divides the files of a tier into ``n`` shards by a hash of their names, and imports and runs only
shard ``i``. ``--half i`` runs shard ``i`` of two, and also the critical files in ``tiers.toml``, as CI does.
"""

import argparse
import hashlib
import os
import re
import subprocess
import sys
import tomllib
from collections import Counter
from fnmatch import fnmatch
from functools import cache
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

LISTS_PATH = Path(__file__).with_suffix(".toml")
LISTS = tomllib.loads(LISTS_PATH.read_text())
CORE_FILES = frozenset(LISTS["core"])

_GROUPS = {"core": "are in the core tier", "unmarked": "need only Python", **SYSTEM, **MARKERS}
"""Every test is in exactly one of these groups."""
_TIERS = {
    "unmarked": {"core", "unmarked"},
    "core": {"core"},
    "system": {"unmarked", *SYSTEM},
    "all": set(_GROUPS),
    "full": set(_GROUPS),
}

FULL_TIMEOUT_FACTOR = 5
"""Timeouts detect hung tests. They are this much longer in the full tier and while coverage is measured."""

selected = None
"""The tier of this run. It is set before the tests are collected."""

_BASE_PROGRAMS = ("sh", "bash", "cat", "cp", "env", "mkdir", "rm", "tar")
"""Programs that every Debian system has."""

_LEFT_OUT = pytest.StashKey[dict]()
_OTHER_SHARDS = pytest.StashKey[set]()
"""The names of the files that belong to other shards."""
_IS_UNMARKED = pytest.StashKey[bool]()
"""Whether an unmarked test is being set up or is running."""


def sized(usual, full):
    """Return the size of a test's data: ``full`` in the full tier, otherwise ``usual``."""
    return full if selected == "full" else usual


def slow_after(count, cases):
    """Return the cases of a parametrized test, with all but the first ``count`` marked ``slow``."""
    return [*cases[:count], *(pytest.param(each, marks=pytest.mark.slow) for each in cases[count:])]


@cache
def name_of(path):
    """Return the name of a test file in ``tiers.toml``."""
    return os.path.relpath(path, LISTS_PATH.parent)


def all_files():
    """Return the names of all test files."""
    return set(map(name_of, LISTS_PATH.parent.rglob("test_*.py")))


def _requirement(name):
    return pytest.fixture(scope="session", name=f"needs_{name}")(lambda: None)


globals().update({f"needs_{name}": _requirement(name) for name in SYSTEM})


def shard_of(name, count):
    """Return the number of a file's shard. It depends only on the name, so other files never change it."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()) % count + 1


def is_critical(name):
    """Return whether a file runs in both halves."""
    return any(fnmatch(name, pattern) for pattern in LISTS["critical"])


def parse_shard(text):
    """Return the number of a shard and the count of all shards."""
    match = re.fullmatch(r"(\d+)/(\d{1,3})", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"expected i/n with 1 <= i <= n <= 999, such as 2/4, not {text!r}")
    return int(match[1]), int(match[2])


def _files_of_other_shards(config):
    names = {name_of(path) for path in LISTS_PATH.parent.rglob("test_*.py") if not _is_ignored(path)}
    others = set()
    if shard := config.getoption("shard"):
        number, count = shard
        others |= {name for name in names if shard_of(name, count) != number}
    if half := config.getoption("half"):
        others |= {name for name in names if shard_of(name, 2) != half and not is_critical(name)}
    return others


def pytest_addoption(parser):
    parser.addoption("--tier", choices=list(_TIERS), help="the tests to run; see tests/tiers.py")
    parser.addoption("--shard", type=parse_shard, metavar="i/n", help="run only shard i of n of the tier's files")
    parser.addoption("--half", type=int, choices=(1, 2), help="run only the critical files and half of the others")


def _default_tier(config):
    if config.getoption("markexpr") or all(each.partition("::")[0].endswith(".py") for each in config.args):
        return "all"
    if config.getoption("keyword") or config.getoption("file_or_dir"):
        return "unmarked"
    return "core"


def pytest_configure(config):
    global selected
    selected = config.getoption("tier") or _default_tier(config)
    config.stash[_OTHER_SHARDS] = _files_of_other_shards(config)
    for line in (*(f"{name}: tests that {meaning}" for name, meaning in MARKERS.items()), *CONDITIONAL):
        config.addinivalue_line("markers", line)


def _is_ignored(path):
    return selected == "core" and path.match("test_*.py") and name_of(path) not in CORE_FILES


def pytest_ignore_collect(collection_path, config):
    """Do not import the files that the tier or the shard leaves out."""
    if name_of(collection_path) in config.stash[_OTHER_SHARDS]:
        return True
    return _is_ignored(collection_path) or None  # False would overrule the other plugins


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


def _has_long_timeouts(config):
    return selected == "full" or config.pluginmanager.has_plugin("tests.coverage.plugin")


def _group(item):
    names = {marker.name for marker in item.iter_markers()}
    default = "core" if name_of(item.path) in CORE_FILES else "unmarked"
    return next((name for name in MARKERS if name in names), default)


def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if name_of(item.path) not in config.stash[_OTHER_SHARDS]]  # named files
    left_out = {}
    for item in items:
        group = _group(item)
        if group not in _TIERS[selected]:
            left_out[item] = group
    items[:] = [item for item in items if item not in left_out]
    config.hook.pytest_deselected(items=list(left_out))
    config.stash[_LEFT_OUT] = dict(Counter(left_out.values()))
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = config.stash[_LEFT_OUT]
    if _has_long_timeouts(config) and config.getoption("timeout") is None:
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
    counts = config.stash.get(_LEFT_OUT, {})
    files = sum(map(_is_ignored, LISTS_PATH.parent.rglob("test_*.py")))
    elsewhere = len(config.stash[_OTHER_SHARDS])
    if counts or files or elsewhere:
        terminalreporter.section("left out")
    if elsewhere:
        terminalreporter.line(f"{'other shards':<17}{elsewhere:>6} test files")
    if files:
        terminalreporter.line(f"{'make test-system':<17}{files:>6} test files, and from the other files:")
    for name, meaning in _GROUPS.items():
        if name in counts:
            command = {"core": "make test", "full": "make test-full"}.get(name, "make test-system")
            terminalreporter.line(f"{command:<17}{counts[name]:>6} tests that {meaning}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item):
    item.config.stash[_IS_UNMARKED] = False  # the teardown can also stop the servers of earlier tests


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    item.config.stash[_IS_UNMARKED] = _group(item) in _TIERS["unmarked"]
    # Trial enforces its timeout in addition to that of pytest.
    if _has_long_timeouts(item.config) and isinstance(item.instance, TestCase):
        item.instance.timeout = item.instance.getTimeout() * FULL_TIMEOUT_FACTOR


@pytest.fixture(scope="session", autouse=True)
def _only_python_if_unmarked(pytestconfig):
    """Fail an unmarked test that runs another program or gives a file away, even on a machine that allows it."""
    popen, chown = subprocess.Popen.__init__, os.chown

    def refuse(what):
        if pytestconfig.stash[_IS_UNMARKED]:
            pytest.fail(f"an unmarked test must not {what}; give it a marker from tests/tiers.py")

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
        if selected in ("core", "unmarked", "system"):
            patch.setattr(subprocess.Popen, "__init__", checked_popen)
            patch.setattr(os, "chown", checked_chown)
        yield
