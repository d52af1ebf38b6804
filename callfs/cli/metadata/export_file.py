"""Reads and writes metadata exports, in a file or on standard input or output."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from callfs.cli.interrupt import cleanup_on_signal
from callfs.metadata.export.reader import ExportReader
from callfs.offline.catalog import read_records
from callfs.runtime.durable_files import sync_directory

STDIO = "-"
"""The file name that stands for standard input or output."""


@contextmanager
def open_output(name: str) -> Iterator[BinaryIO]:
    """
    Create a file that only its owner can read. It is synced after the block, or removed if the block fails.

    :raises OSError: the file cannot be written. An existing file raises ``FileExistsError``.
    """
    if name == STDIO:
        with _open_stdout() as stream:
            yield stream
        return
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with cleanup_on_signal(lambda: os.unlink(name)), open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        sync_directory(str(Path(name).resolve().parent))
    except BaseException:
        with suppress(OSError):
            os.unlink(name)
        raise


@contextmanager
def _open_stdout() -> Iterator[BinaryIO]:
    try:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    except OSError:
        # The reader is gone. Redirect the buffered data so that the flush at interpreter exit does not fail again.
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, sys.stdout.fileno())
        os.close(devnull)
        raise


@contextmanager
def open_input(name: str) -> Iterator[BinaryIO]:
    """
    Open the file for reading.

    :raises OSError: the file cannot be opened.
    """
    if name == STDIO:
        yield sys.stdin.buffer
        return
    with open(name, "rb") as file:
        yield file


def validate_export(stream: BinaryIO) -> ExportReader:
    """
    Validate a whole export before it is used, then rewind the stream. This call blocks.

    :return: the reader, which holds the export's header and totals.
    :raises callfs.metadata.export.reader.ExportUnreadable: the export is invalid.
    :raises OSError: the stream cannot be read.
    """
    reader = ExportReader()
    deque(read_records(stream, reader), 0)
    stream.seek(0)
    return reader


def spool(stream: BinaryIO) -> BinaryIO:
    """
    Copy a non-seekable stream to an anonymous temporary file, which is deleted on exit. This call blocks.

    :raises OSError: there is not enough free space.
    """
    file = tempfile.TemporaryFile()  # noqa: SIM115 -- the caller reads it
    shutil.copyfileobj(stream, file)
    file.seek(0)
    return file
