"""Decides when freed memory returns to the system."""

import ctypes

from twisted.internet.interfaces import IReactorTime

from callfs.runtime.threads import JobRunner

TRIM_AFTER_BYTES = 12 << 20
TRIM_DELAY_SECONDS = 2.0

_REUSED_BYTES = 8 << 20


def reuse_transfer_buffers() -> None:
    """
    Keep glibc from returning the buffers of a running transfer to the system, only to fault them in again.

    It keeps free memory of twice the largest block that was ever freed (``M_MMAP_THRESHOLD`` in mallopt(3)). That
    is too little in a new process, where uploads then cause up to 200 page faults per MiB. Unlike a call to
    ``mallopt``, freeing a block leaves the limit free to grow. The block's pages are never touched.
    """
    bytes(_REUSED_BYTES)


class HeapTrimmer:
    """
    A job that returns the free pages of the C heap to the system after a burst of transfers.

    By itself, glibc returns only the top of the heap, so one live object keeps everything below it resident.
    """

    def __init__(self, clock: IReactorTime, jobs: JobRunner) -> None:
        self._clock = clock
        self._jobs = jobs
        self._trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # musl has none, and needs none
        self._is_scheduled = False

    def note_freed(self, count: int) -> None:
        """Trim the heap soon, if ``count`` freed bytes are worth it."""
        if count >= TRIM_AFTER_BYTES and self._trim is not None and not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(TRIM_DELAY_SECONDS, self._run, self._trim)

    def _run(self, trim: ctypes._NamedFuncPointer) -> None:
        self._is_scheduled = False
        self._jobs.run(trim, ctypes.c_size_t(0))
