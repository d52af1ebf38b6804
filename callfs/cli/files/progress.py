"""The terminal progress line for transfers: a bar, bytes, speed, time remaining and file count."""

__lazy_modules__ = ["shutil"]

import shutil
import sys
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Self

from callfs.cli.output import size_text

REFRESH_SECONDS = 0.2
SPEED_WINDOW_SECONDS = 5.0
_BAR_WIDTH = 20


class ProgressMeter:
    """
    A counter of the bytes and files of concurrent transfers. It prints nothing without a terminal.

    :param visible: whether to show the progress line. By default it is shown if standard error is a terminal.
    :param seconds: a monotonic clock.
    """

    def __init__(self, visible: bool | None = None, seconds: Callable[[], float] = time.monotonic) -> None:
        self.is_visible = sys.stderr.isatty() if visible is None else visible
        self._seconds = seconds
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None
        self._samples = [(seconds(), 0)]
        self.bytes_done = self.bytes_total = self.files_done = self.files_total = 0
        self.shows_partial_totals = True
        self.complete = False
        """Whether all files have been discovered, so that the totals are final."""

    def __enter__(self) -> Self:
        if self.is_visible:
            self._thread = threading.Thread(target=self._refresh, daemon=True)
            self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopped.set()
        if self._thread is not None:
            self._thread.join()
            self._write("")

    def add_file(self, size: int, count: int = 1) -> None:
        """Add a file of the given size to the totals, or several files with that total size."""
        with self._lock:
            self.files_total += count
            self.bytes_total += size

    def add_bytes(self, count: int) -> None:
        """Count bytes that have been sent or received."""
        with self._lock:
            self.bytes_done += count

    def finish_file(self) -> None:
        """Count a file that has completed or failed."""
        with self._lock:
            self.files_done += 1

    def print_above(self, write: Callable[[], object]) -> None:
        """Clear the progress line and call ``write``, so that its output does not mix with the line."""
        with self._lock:
            if self._thread is not None:
                self._write("")
            write()

    def line(self) -> str:
        """Return the current progress line."""
        now = self._seconds()
        self._samples = [
            sample for sample in self._samples if now - sample[0] <= SPEED_WINDOW_SECONDS
        ] or self._samples[-1:]
        since, before = self._samples[0]
        self._samples.append((now, self.bytes_done))
        speed = max(self.bytes_done - before, 0) / max(now - since, 0.001)
        if not (self.complete or self.shows_partial_totals):
            return f"{size_text(self.bytes_done)}  {size_text(int(speed))}/s  {self.files_done} files"
        parts = [f"{size_text(self.bytes_done)} of {size_text(self.bytes_total)}", f"{size_text(int(speed))}/s"]
        if self.complete and self.bytes_total:
            fraction = min(self.bytes_done / self.bytes_total, 1.0)
            parts.insert(0, f"[{'#' * int(fraction * _BAR_WIDTH):{_BAR_WIDTH}}] {fraction:4.0%}")
            if speed:
                parts.append(_time_text((self.bytes_total - self.bytes_done) / speed))
        if self.files_total > 1:
            parts.append(f"{self.files_done} of {self.files_total} files")
        return "  ".join(parts)

    def _refresh(self) -> None:
        while not self._stopped.wait(REFRESH_SECONDS):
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
