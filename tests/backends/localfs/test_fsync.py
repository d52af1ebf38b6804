"""Batched fsync of folders."""

import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.runtime.durable_files import sync_directory
from tests.support.waiting import eventually


class SlowDisk:
    """Syncs folders one at a time, when it is allowed to."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.allowed = threading.Semaphore(0)
        self.error: OSError | MemoryError | None = None

    def __call__(self, path: str) -> None:
        self.begun.append(path)
        self.allowed.acquire()
        if self.error is not None:
            raise self.error


def begin_round(pool: ThreadPoolExecutor, disk: SlowDisk, folder_sync: DirectoryFsync) -> Future[None]:
    """Start an fsync of ``/a`` and see it under way."""
    count = len(disk.begun)
    first = pool.submit(folder_sync.sync, "/a")
    eventually(lambda: len(disk.begun) > count, what="the first fsync")
    return first


class CountingLock:
    """A lock that counts how often it was released."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.releases = 0

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *_exception: object) -> None:
        self.releases += 1
        self.lock.release()


def gathered(executor: ThreadPoolExecutor, folder_sync: DirectoryFsync, count: int) -> list[Future[None]]:
    """Let so many threads sync ``/a`` while an fsync of it runs, and see that all of them have joined a round."""
    joining = folder_sync._lock = CountingLock()
    futures = [executor.submit(folder_sync.sync, "/a") for _ in range(count)]
    eventually(lambda: joining.releases == count, what=f"{count} threads that wait for the next fsync")
    return futures


def test_waiters_share_the_next_round() -> None:
    """Whoever comes while an fsync runs isn't served by it, and all who come share the next one."""
    disk = SlowDisk()
    folder_sync = DirectoryFsync(disk)
    with ThreadPoolExecutor(20) as pool:
        first = begin_round(pool, disk, folder_sync)
        others = gathered(pool, folder_sync, 10)
        disk.allowed.release()
        first.result(10)
        eventually(lambda: len(disk.begun) == 2, what="the second fsync")
        assert not any(other.done() for other in others)
        disk.allowed.release(20)
        for other in others:
            other.result(10)
    assert len(disk.begun) == 2


def test_folders_do_not_wait_for_each_other() -> None:
    """Two folders are brought to stable storage side by side."""
    disk = SlowDisk()
    folder_sync = DirectoryFsync(disk)
    with ThreadPoolExecutor(2) as pool:
        futures = [pool.submit(folder_sync.sync, path) for path in ("/a", "/b")]
        eventually(lambda: len(disk.begun) == 2, what="both")
        disk.allowed.release(2)
        for future in futures:
            future.result(10)


def test_a_failed_round_fails_for_all_in_it_and_for_no_other() -> None:
    """A failure is never taken for another's success, and doesn't stick."""
    disk = SlowDisk()
    folder_sync = DirectoryFsync(disk)
    disk.error = OSError(5, "Input/output error")
    disk.allowed.release(1000)
    with ThreadPoolExecutor(8) as pool:
        futures = [pool.submit(folder_sync.sync, "/a") for _ in range(50)]
        for future in futures:
            with pytest.raises(OSError, match="Input/output"):
                future.result(10)
    disk.error = None
    folder_sync.sync("/a")


def test_a_lack_of_memory_is_no_success() -> None:
    """A round that fails for a reason other than the disk has made nothing durable for those that shared it."""
    disk = SlowDisk()
    folder_sync = DirectoryFsync(disk)
    with ThreadPoolExecutor(11) as pool:
        first = begin_round(pool, disk, folder_sync)
        others = gathered(pool, folder_sync, 10)
        disk.error = MemoryError()
        disk.allowed.release(1000)
        for future in (first, *others):
            assert isinstance(future.exception(10), MemoryError | OSError)


def test_a_real_folder(tmp_path: Path) -> None:
    """A folder is synced; what is no folder, missing, or a link to one is an error."""
    DirectoryFsync().sync(str(tmp_path))
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to(tmp_path)
    for name in ("file", "missing", "link"):
        with pytest.raises(OSError, match=name):
            sync_directory(str(tmp_path / name))
