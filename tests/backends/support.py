"""Local backends on real folders, with a thread pool that ends with the test."""

import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from twisted.internet import reactor
from twisted.python.threadpool import ThreadPool
from twisted.trial.unittest import TestCase

from callfs.backends.localfs.backend import LocalBackend
from callfs.backends.localfs.disk import NO_RECLAIMER
from callfs.runtime.failpoints import no_failpoint
from tests.contract.backends import Instant


def new_folder(case: TestCase) -> Path:
    """An empty folder, removed at the end of the test."""
    folder = Path(tempfile.mkdtemp(prefix="callfs-"))
    case.addCleanup(shutil.rmtree, folder, ignore_errors=True)
    return folder


def start_pool(case: TestCase, threads: int = 8) -> ThreadPool:
    """A running pool, stopped at the end of the test."""
    pool = ThreadPool(minthreads=0, maxthreads=threads)
    pool.start()
    case.addCleanup(pool.stop)
    return pool


def make_local(
    case: TestCase,
    root: Path | None = None,
    now: Callable[[], int] | None = None,
    min_free_bytes: int = 0,
    failpoint: Callable[[str], None] = no_failpoint,
    linux_calls: bool = True,
    threads: int = 8,
    keys=None,
) -> LocalBackend:
    """A backend below ``root`` (a new folder of the test's if none is given), closed at the end of the test."""
    backend = LocalBackend(
        root or new_folder(case),
        reactor=reactor,  # type: ignore[arg-type]
        pool=start_pool(case, threads),
        now=now or Instant(),
        min_free_bytes=min_free_bytes,
        failpoint=failpoint,
        linux_calls=linux_calls,
        keys=keys,
        reclaimer=NO_RECLAIMER,
    )
    case.addCleanup(backend.close)
    return backend
