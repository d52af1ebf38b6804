"""Runs a command's transfers concurrently."""

import os
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from types import TracebackType
from typing import Self

from callfs.cli.files.common import LARGE_JOBS
from callfs.cli.files.failures import Failures, Skipped, continuing, ends_batch
from callfs.cli.files.progress import ProgressMeter
from callfs.client.bodies import Progress
from callfs.client.parallel import IN_FLIGHT, Pool

MAX_QUEUED_TRANSFERS = 2000
"""The maximum number of queued transfers: enough for a useful progress bar, but few enough to bound memory."""

MAX_SMALL_BYTES = 64 * 1024
"""The maximum size of a transfer that spends more time in the interpreter than on hashing and encryption."""

MIN_LARGE_BYTES = 4 * 1024 * 1024
"""The minimum size of a transfer that spends more time on its data than on round trips."""


class _CoreAffinity:
    """
    A policy that keeps threads on one core while they handle small files, and lets them use any core otherwise.

    Each system call hands the interpreter lock to another thread. If that thread is on another core, waking it
    takes longer than the call.
    """

    def __init__(self) -> None:
        self._cores = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
        self._thread = threading.local()

    def adapt(self, size: int) -> None:
        """Prepare the calling thread for a transfer. The size 0 unpins it, because a pipe has that size too."""
        is_small = 0 < size <= MAX_SMALL_BYTES
        if self._cores and is_small != getattr(self._thread, "is_pinned", None):
            self._thread.is_pinned = is_small
            # The process ID spreads concurrent commands over the cores.
            cores = [self._cores[os.getpid() % len(self._cores)]] if is_small else self._cores
            with suppress(OSError):
                os.sched_setaffinity(0, cores)


class TransferPool:
    """
    A pool of threads that run transfers. A failed transfer is reported, and the others continue.

    After an error that would affect every transfer, such as an unreachable server, the remaining ones are skipped.

    :param jobs: the number of concurrent transfers, or ``None`` for the default, which depends on their sizes.
    :param max_queued: the length of the queue, by default :data:`MAX_QUEUED_TRANSFERS`.
    :ivar has_errors: whether anything has failed. Skipped entries do not count.
    """

    def __init__(self, jobs: int | None, failures: Failures, max_queued: int | None = None) -> None:
        self.chosen_jobs = jobs
        self.jobs = jobs or IN_FLIGHT
        self._max_queued = max_queued or MAX_QUEUED_TRANSFERS
        self._failures = failures
        self.has_errors = False
        self.meter = ProgressMeter()
        self._threads = Pool(self.jobs)
        self._large_slots = threading.Semaphore(jobs or LARGE_JOBS)
        self._slots = threading.Semaphore(self._max_queued)
        self._aborted = threading.Event()
        self._affinity = _CoreAffinity()
        self._at_end: list[Callable[[], object]] = []

    def __enter__(self) -> Self:
        self.meter.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            self._aborted.set()
        self.meter.complete = True
        self._affinity.adapt(0)
        self._threads.close()
        try:
            for callback in self._at_end:
                callback()
        finally:
            self.meter.__exit__(kind, error, trace)

    def call_at_end(self, callback: Callable[[], object]) -> None:
        """Call a function after the last transfer, even if the command is aborted."""
        self._at_end.append(callback)

    def submit(self, label: str, size: int, transfer: Callable[[Progress], object]) -> None:
        """
        Queue a transfer. This call blocks while the queue is full.

        :param label: the name of the transfer in error messages.
        :param size: the number of bytes to be transferred.
        """
        self._affinity.adapt(size)
        self._slots.acquire()
        self.meter.add_file(size)
        self._threads.submit(partial(self._run_transfer, label, size, transfer))

    def drain(self) -> None:
        """Wait for the queued transfers to finish."""
        self.meter.complete = True
        for _ in range(self._max_queued):
            self._slots.acquire()
        self._slots.release(self._max_queued)

    @property
    def is_aborted(self) -> bool:
        """Whether the remaining transfers are skipped."""
        return self._aborted.is_set()

    def report_error(self, error: Exception, label: str = "") -> None:
        """Report an error."""
        if not isinstance(error, Skipped):
            self.has_errors = True
        self.report_skipped(error, label)

    def report_skipped(self, error: Exception, label: str) -> None:
        """Report an error that affects the exit status but not :attr:`has_errors`."""
        self.meter.print_above(lambda: self._failures.add(error, label))

    def note(self, text: str) -> None:
        """Print a message."""
        self.meter.print_above(lambda: self._failures.note(text))

    def continuing(self, label: str) -> AbstractContextManager[None]:
        """Report an error in the block and continue after it, unless the error is fatal."""
        return continuing(self.report_error, label)

    def run(self, label: str, transfer: Callable[[Progress], object]) -> None:
        """Run a transfer in this thread."""
        try:
            if not self.is_aborted:
                transfer(self.meter.add_bytes)
        except Exception as error:
            # Record unexpected exceptions too, because a command that deletes files first checks that nothing
            # failed.
            if not self.is_aborted:
                if ends_batch(error):
                    self._aborted.set()
                    error.add_note("any remaining entries were skipped")
                self.report_error(error, label)

    def _run_transfer(self, label: str, size: int, transfer: Callable[[Progress], object]) -> None:
        try:
            self._affinity.adapt(size)
            with self._large_slots if size >= MIN_LARGE_BYTES else nullcontext():
                self.run(label, transfer)
        finally:
            self.meter.finish_file()
            self._slots.release()
