"""The terminal progress line for transfers: a bar, bytes, speed, time remaining and file count."""

from __future__ import annotations

import shutil
import sys
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Self

from callfs.cli.output import size_text

REFRESH_SECONDS = 0.2
SPEED_SECONDS = 5.0
_BAR = 20


class Meter:
    """
    A counter of the bytes and files of concurrent transfers. It prints nothing without a terminal.

    :param visible: whether to show the progress line. By default it is shown if standard error is a terminal.
    :param seconds: a monotonic clock.
    """

    def __init__(self, shown: bool | None = None, seconds: Callable[[], float] = time.monotonic) -> None:
        self._shown = sys.stderr.isatty() if shown is None else shown
        self._seconds = seconds
        self._lock = threading.Lock()
        self._end = threading.Event()
        self._thread: threading.Thread | None = None
        self._marks = [(seconds(), 0)]
        self.bytes_done = self.bytes_known = self.files_done = self.files_known = 0
        self.complete = False
        """Whether all files have been discovered, so that the totals are final."""

    def __enter__(self) -> Self:
        if self._shown:
            self._thread = threading.Thread(target=self._refresh, daemon=True)
            self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end.set()
        if self._thread is not None:
            self._thread.join()
            self._write("")

    def expect(self, size: int) -> None:
        """Add a file of the given size to the totals."""
        with self._lock:
            self.files_known += 1
            self.bytes_known += size

    def moved(self, count: int) -> None:
        """Count bytes that have been sent or received."""
        with self._lock:
            self.bytes_done += count

    def finished(self) -> None:
        """Count a file that has completed or failed."""
        with self._lock:
            self.files_done += 1

    def above(self, write: Callable[[], object]) -> None:
        """Clear the progress line and call ``write``, so that its output does not mix with the line."""
        with self._lock:
            if self._thread is not None:
                self._write("")
            write()

    def line(self) -> str:
        """Return the current progress line."""
        now = self._seconds()
        self._marks = [mark for mark in self._marks if now - mark[0] <= SPEED_SECONDS] or self._marks[-1:]
        since, before = self._marks[0]
        self._marks.append((now, self.bytes_done))
        speed = max(self.bytes_done - before, 0) / max(now - since, 0.001)
        parts = [f"{size_text(self.bytes_done)} of {size_text(self.bytes_known)}", f"{size_text(int(speed))}/s"]
        if self.complete and self.bytes_known:
            share = min(self.bytes_done / self.bytes_known, 1.0)
            parts.insert(0, f"[{'#' * int(share * _BAR):{_BAR}}] {share:4.0%}")
            if speed:
                parts.append(_time_text((self.bytes_known - self.bytes_done) / speed))
        if self.files_known > 1:
            parts.append(f"{self.files_done} of {self.files_known} files")
        return "  ".join(parts)

    def _refresh(self) -> None:
        while not self._end.wait(REFRESH_SECONDS):
            with self._lock:
                self._write(self.line())

    def _write(self, text: str) -> None:
        width = shutil.get_terminal_size().columns - 1
        sys.stderr.write(f"\r\x1b[K{text[:width]}")
        sys.stderr.flush()


def _time_text(seconds: float) -> str:
    minutes, rest = divmod(max(int(seconds), 0), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"
