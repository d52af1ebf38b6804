"""Runs a command's transfers concurrently."""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import TracebackType
from typing import Self

from callfs.cli.files.failures import Failures
from callfs.cli.files.progress import ProgressMeter
from callfs.client import AuthenticationFailed, ConnectionFailed, InsufficientStorage
from callfs.client.bodies import Progress

MAX_QUEUED_TRANSFERS = 2000
"""The maximum number of queued transfers: enough for a useful progress bar, but few enough to bound memory."""


class TransferPool:
    """
    A pool of threads that run transfers. A failed transfer is reported, and the others continue.

    After an error that would affect every transfer, such as an unreachable server, the remaining ones are skipped.

    :param jobs: the number of concurrent transfers.
    """

    def __init__(self, jobs: int, failures: Failures) -> None:
        self.failures = failures
        self.meter = ProgressMeter()
        self._executor = ThreadPoolExecutor(jobs, thread_name_prefix="callfs-transfer")
        self._slots = threading.Semaphore(MAX_QUEUED_TRANSFERS)
        self._aborted = threading.Event()

    def __enter__(self) -> Self:
        self.meter.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            self._aborted.set()
        self.wait()
        self.meter.__exit__(kind, error, trace)

    def submit(self, label: str, size: int, transfer: Callable[[Progress], object]) -> None:
        """
        Queue a transfer. This call blocks while the queue is full.

        :param label: the name of the transfer in error messages.
        :param size: the number of bytes to be transferred.
        """
        self._slots.acquire()
        self.meter.add_file(size)
        self._executor.submit(self._run_transfer, label, transfer)

    def wait(self) -> None:
        """Wait for all transfers to finish. No more can be submitted afterwards."""
        self.meter.complete = True
        self._executor.shutdown()

    def report_error(self, error: Exception, label: str = "") -> None:
        """Report an error."""
        self.meter.print_above(lambda: self.failures.add(error, label))

    def report_skipped(self, path: str) -> None:
        """Report that a path was skipped."""
        text = f"skipped {path}: symlinks to directories, devices and pipes are not copied"
        self.meter.print_above(lambda: self.failures.note(text))

    def _run_transfer(self, label: str, transfer: Callable[[Progress], object]) -> None:
        try:
            if not self._aborted.is_set():
                transfer(self.meter.add_bytes)
        except Exception as error:
            # Record unexpected exceptions too, because a command that deletes files first checks that nothing
            # failed.
            if not self._aborted.is_set():
                if _is_fatal(error):
                    self._aborted.set()
                self.report_error(error, label)
        finally:
            self.meter.finish_file()
            self._slots.release()


def _is_fatal(error: Exception) -> bool:
    if isinstance(error, OSError):
        return error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS)
    return isinstance(error, ConnectionFailed | AuthenticationFailed | InsufficientStorage)
