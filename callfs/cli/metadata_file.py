"""Reads and writes metadata exports, in a file or on standard input or output."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from callfs.cli.interrupt import cleaned_up
from callfs.metadata.export_format import Record, portions
from callfs.metadata.export_reader import MAX_LINE_BYTES, ExportReader
from callfs.runtime.durable_files import sync_folder

STANDARD = "-"
"""The file name that stands for standard input or output."""


@contextmanager
def written(name: str) -> Iterator[BinaryIO]:
    """
    Create a file that only its owner can read. It is synced after the block, or removed if the block fails.

    :raises OSError: the file cannot be written. An existing file raises ``FileExistsError``.
    """
    if name == STANDARD:
        with _written_to_output() as stream:
            yield stream
        return
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with cleaned_up(lambda: os.unlink(name)), open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        sync_folder(str(Path(name).resolve().parent))
    except BaseException:
        with suppress(OSError):
            os.unlink(name)
        raise


@contextmanager
def _written_to_output() -> Iterator[BinaryIO]:
    try:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    except OSError:
        # The reader is gone. Redirect the buffered data so that the flush at interpreter exit does not fail again.
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, sys.stdout.fileno())
        os.close(nowhere)
        raise


@contextmanager
def opened(name: str) -> Iterator[BinaryIO]:
    """
    Open the file for reading.

    :raises OSError: the file cannot be opened.
    """
    if name == STANDARD:
        yield sys.stdin.buffer
        return
    with open(name, "rb") as file:
        yield file


class Batches:
    """
    The records of an export, in batches.

    :param stream: the export, positioned at its start.
    :ivar reader: the state of the parse so far. Its header is available after the first batch.
    """

    def __init__(self, stream: BinaryIO) -> None:
        self.reading = ExportReader()
        self._stream = stream
        self._portions = portions(self._records())

    def next(self) -> Sequence[Record]:
        """
        Read the next batch. An empty batch means that the export has ended and was verified. This call blocks.

        :raises callfs.metadata.export_reader.ExportUnreadable: the export is invalid.
        """
        return next(self._portions, ())

    def _records(self) -> Iterator[Record]:
        while line := self._stream.readline(MAX_LINE_BYTES):
            record = self.reading.line(line)
            if record is not None:
                yield record
        self.reading.end()


def checked(stream: BinaryIO) -> ExportReader:
    """
    Validate a whole export before it is used, then rewind the stream. This call blocks.

    :return: the reader, which holds the export's header and totals.
    :raises callfs.metadata.export_reader.ExportUnreadable: the export is invalid.
    :raises OSError: the stream cannot be read.
    """
    batches = Batches(stream)
    while batches.next():
        pass
    stream.seek(0)
    return batches.reading


def kept(stream: BinaryIO) -> BinaryIO:
    """
    Copy a non-seekable stream to an anonymous temporary file, which is deleted on exit. This call blocks.

    :raises OSError: there is not enough free space.
    """
    file = tempfile.TemporaryFile()  # noqa: SIM115 -- the caller reads it
    shutil.copyfileobj(stream, file)
    file.seek(0)
    return file
