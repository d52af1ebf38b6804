"""
Verifies a large export in a second process while it is being written, because both steps are limited by Python.

The process only saves time. If it finds any problem or fails, the backup verifies the export itself and reports it.
It has no encryption keys, so it is not used for a store that has any.
"""

import io
import os
import select
import subprocess  # nosec B404
import sys
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from callfs.offline.catalog import INLINE_TEXT, IntactExport, Inventory
from callfs.offline.generation import CLUSTER, METADATA
from callfs.offline.keys import NO_KEYS
from callfs.runtime.imports import frozen_imports

MIN_INLINE_FILES = 20_000
"""The number of files from which the process is worth starting. The backup has to parse all other files anyway."""
_POLL_SECONDS = 0.02


class ConcurrentCheck:
    """The check of the export in one backup's directory. Its methods block."""

    def __init__(self, generation: Path) -> None:
        self._generation = generation
        self._inline_files = 0
        self._process: subprocess.Popen[bytes] | None = None

    def observe(self, lines: bytes) -> None:
        """Take note of lines that were written, and start the process once there are enough."""
        if self._inline_files < MIN_INLINE_FILES:
            self._inline_files += lines.count(INLINE_TEXT)
            if self._inline_files >= MIN_INLINE_FILES:
                self._start()

    def _start(self) -> None:
        with suppress(OSError):
            self._process = subprocess.Popen(  # nosec B603  # runs this module, without a shell
                [sys.executable, "-P", "-m", __name__, self._generation.absolute()],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            )

    def result(self) -> IntactExport | None:
        """Wait for the verdict, and return it if the export is intact. Call this once the export is complete."""
        if self._process is None:
            return None
        output, _ = self._process.communicate()
        return None if self._process.returncode or not output else msgspec.json.decode(output, type=IntactExport)

    def close(self) -> None:
        """End the process if it is still running."""
        if self._process is not None:
            with self._process:
                self._process.kill()


class _GrowingFile(io.FileIO):
    """A file that ends only once the standard input has ended."""

    def readinto(self, buffer: Any) -> int:
        """Wait for data."""
        is_complete = False
        while not (count := super().readinto(buffer) or 0) and not is_complete:
            is_complete = bool(select.select([sys.stdin], [], [], _POLL_SECONDS)[0])
        return count


def _main(generation: Path) -> None:
    with frozen_imports():
        inventory = Inventory(
            generation, CLUSTER, NO_KEYS, lambda: io.BufferedReader(_GrowingFile(generation / METADATA))
        )
    deque(inventory.blob_files(), 0)
    if not inventory.damaged:
        sys.stdout.buffer.write(msgspec.json.encode(IntactExport(inventory.crc32, inventory.files)))


if __name__ == "__main__":
    _main(Path(sys.argv[1]))
