"""What all tests share."""

import functools
import gc
import os
import resource
import ssl
from collections.abc import Generator
from pathlib import Path

import _pytest.unittest
import pytest
from twisted.logger import globalLogBeginner
from twisted.trial import _synctest

from callfs.runtime.imports import frozen_imports
from tests.support.allocator import reuse_large_buffers
from tests.support.examples import use_profile
from tests.support.forking import initial_environment
from tests.support.postgres import end_shared_servers

pytest_plugins = ["tests.tiers", "tests.support.minio"]

use_profile()
reuse_large_buffers()

# Commands that inherit this environment must buffer their output, as they do for users.
os.environ.pop("PYTHONUNBUFFERED", None)

# Twisted buffers events until logging begins, which it never does here. They keep finished tests alive.
globalLogBeginner._temporaryObserver.removeObserver(globalLogBeginner._initialBuffer)

# pytest would parse Twisted's package metadata for every test, which takes longer than many tests do.
_pytest.unittest._get_twisted_version = functools.cache(_pytest.unittest._get_twisted_version)

# Trial would visit thousands of modules for every test. Its change of the filters already resets their registries.
_synctest._setWarningRegistryToNone = lambda modules: None

_collected_at_kib = 0


def pytest_configure():
    """
    Make OpenSSL load the system's CAs on demand from their directory.

    Every TLS client would otherwise spend a tenth of a second on parsing the bundle of the same certificates.
    """
    paths = ssl.get_default_verify_paths()
    if paths.cafile and paths.capath and Path(paths.cafile).resolve().parent == Path(paths.capath).resolve():
        os.environ["SSL_CERT_FILE"] = str(min(Path(paths.capath).glob("*.0"), default=paths.cafile))


def pytest_sessionstart(session):
    """Enable ``support/quick_crypto.py`` and ``support/no_preloads.py``, except in the full tier."""
    is_full = session.config.getoption("tier") == "full"
    os.environ["TEST_QUICK_CRYPTO"] = os.environ["TEST_NO_PRELOADS"] = "" if is_full else "yes"


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the collected tests from the garbage collector. They stay alive, so scanning them only wastes time."""
    with frozen_imports():
        return (yield)


@pytest.hookimpl(trylast=True)
def pytest_collection_finish():
    """Fix the fork servers' environment. With that of one test, they could fork nothing for the later ones."""
    initial_environment()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    """
    Release what a test has stored on its instance.

    The instance was created during collection, so it is frozen. The garbage collector cannot break a cycle through
    it, and each test's stores, caches and buffers would stay in memory until the end of the run.
    """
    instance = item.instance
    try:
        return (yield)
    finally:
        if instance is not None:
            vars(instance).clear()
        _collect_after_growth()


def _collect_after_growth():
    """Collect garbage at each new peak of memory. The collector counts objects, so it overlooks large buffers."""
    global _collected_at_kib
    peak_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    if peak_kib > _collected_at_kib + 16 * 1024:
        _collected_at_kib = peak_kib
        gc.collect()


_SLOW_FIRST = (
    "manual",
    "acceptance",
    "browser",
    "interruptions",
    "simulation",
    "cluster",
    "metadata",
    "locks",
    "backends",
    "cli",
)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Run the slowest directories first, so that the workers finish together."""
    ranks = {name: rank for rank, name in enumerate(_SLOW_FIRST)}
    items.sort(
        key=lambda item: (item.path.name != "test_soak.py", ranks.get(item.nodeid.split("/")[1], len(ranks)))
    )


@pytest.fixture(scope="session", autouse=True)
def _stop_postgres():
    """Stop the shared PostgreSQL servers, which tests in any directory can start."""
    yield
    end_shared_servers()
