"""
Scratch files, which hold the changed blocks of open files.

A scratch file has no name, so it disappears with its process. Its blocks are encrypted under a key that exists only
in memory. This detects damage, and keeps plaintext off the disk whether or not encryption is enabled.
"""

import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import IO

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from twisted.internet.defer import Deferred
from zope.interface import implementer

from callfs.backends.interfaces import BlobDamaged, IScratchFile, IScratchSpace
from callfs.backends.localfs.disk import FreeSpace, ReservationRefused, translate_read_error
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import JobRunner

_TAG_BYTES = 16
_NONCE_BYTES = 12


@implementer(IScratchSpace)
class ScratchSpace:
    """The scratch files in the directory of ``space``."""

    def __init__(self, space: FreeSpace, jobs: JobRunner) -> None:
        self._space = space
        self._jobs = jobs

    def create(self, block_bytes: int) -> IScratchFile:
        """See :meth:`IScratchSpace.create`."""
        return _ScratchFile(self._space, self._jobs, block_bytes)

    def check_space(self, size: int) -> Deferred[None]:
        """See :meth:`IScratchSpace.check_space`."""
        return _run_reserved(self._space, self._jobs, size, partial(self._space.refund, size))

    def has_space(self, size: int) -> Deferred[bool]:
        """See :meth:`IScratchSpace.has_space`."""
        return self._jobs.run(self._has_space, size)

    def _has_space(self, size: int) -> bool:
        try:
            self._space.reserve(size)
        except ReservationRefused:
            return False
        self._space.refund(size)
        self._space.release(size)
        return True


@returns_deferred
async def _run_reserved(space: FreeSpace, jobs: JobRunner, size: int, step: Callable[[], None]) -> None:
    """Run a step in a thread, while ``size`` bytes are reserved for it."""

    def job() -> None:
        try:
            space.reserve(size)
            try:
                step()
            finally:
                space.release(size)
        except OSError as error:
            raise space.translate_write_error(error, "write", space.directory) from error

    try:
        await jobs.run(job)
    except ReservationRefused as refusal:
        await space.retry(refusal, partial(jobs.run, job))


@implementer(IScratchFile)
class _ScratchFile:
    def __init__(self, space: FreeSpace, jobs: JobRunner, block_bytes: int) -> None:
        self._space = space
        self._jobs = jobs
        self._slot_bytes = block_bytes + _TAG_BYTES
        self._cipher = AESGCM(AESGCM.generate_key(256))
        self._nonces = count()
        self._file: IO[bytes] | None = None
        self._slots: dict[int, tuple[int, int, int]] = {}
        """The offset, stored length and nonce of each block. Slots are allocated in the order of first use."""

    def write_block(self, index: int, data: bytes) -> Deferred[None]:
        growth = 0 if index in self._slots else self._slot_bytes
        return _run_reserved(self._space, self._jobs, growth, partial(self._write, index, data))

    def _write(self, index: int, data: bytes) -> None:
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, dir=self._space.directory)  # noqa: SIM115
        offset = self._slots[index][0] if index in self._slots else len(self._slots) * self._slot_bytes
        nonce = next(self._nonces)
        stored = self._cipher.encrypt(nonce.to_bytes(_NONCE_BYTES), data, None)
        self._slots[index] = offset, len(stored), nonce
        written = 0
        while written < len(stored):
            written += os.pwrite(self._file.fileno(), stored[written:], offset + written)

    def read_block(self, index: int) -> Deferred[bytes]:
        return self._jobs.run(self._read, *self._slots[index])

    def _read(self, offset: int, length: int, nonce: int) -> bytes:
        assert self._file is not None
        try:
            stored = os.pread(self._file.fileno(), length, offset)
            return self._cipher.decrypt(nonce.to_bytes(_NONCE_BYTES), stored, None)
        except OSError as error:
            raise translate_read_error(error, "read", self._space.directory) from error
        except InvalidTag:
            raise BlobDamaged("the staged copy of the file was damaged on the node's disk") from None

    def close(self) -> Deferred[None]:
        return self._jobs.run(self._close)

    def _close(self) -> None:
        if self._file is not None:
            self._space.refund(len(self._slots) * self._slot_bytes)
            with suppress(OSError):
                self._file.close()
