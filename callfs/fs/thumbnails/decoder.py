"""
The server's side of a decoder process. See :mod:`callfs.fs.thumbnails.decoder_main` for the protocol.

The process starts with the first image, and ends after a failure, when it is idle, or when its socket closes.
The first PDF replaces it with one that has also loaded PDFium, so that photos do not wait for that library.
"""

import os
import re
import signal
import socket
import struct
import subprocess  # nosec B404
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from msgspec.structs import astuple
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from callfs.backends.interfaces import IBlobReader
from callfs.config.budget import MAX_DECODER_BYTES
from callfs.errors import PeerUnavailable
from callfs.fs.thumbnails.types import NoThumbnail, Result, Thumbnail, Variant
from callfs.runtime.threads import JobRunner

IDLE_SECONDS = 30.0
STARVED_SECONDS = 3.0
"""
The time per image to wait for a process that runs only on idle cores, before it is replaced by one that competes.
Its own CPU time does not count, so a slow machine does not decode an image twice.
"""
TIMEOUT_SECONDS = 120.0
"""The time to wait for that one. It limits its own CPU time, so this expires only on an overloaded machine."""

_LOADER = "import sys; sys.path[:] = sys.argv[1:]; from callfs.fs.thumbnails import decoder_main; decoder_main.{}"
_REQUEST, _REPLY = struct.Struct("<IIIIII"), struct.Struct("<II")
_REFUSED, _UNCONFINED = 0, 4
_NICENESS = 10
_CONTENT_TYPES = {1: "image/jpeg", 2: "image/webp"}
_MAX_REPLY_BYTES = 16 << 20
_CHUNK_BYTES = 256 * 1024
_SIGNATURE = re.compile(
    rb"\xff\xd8\xff|\x89PNG|GIF8|BM|II[*+]\0|MM\0[*+]|RIFF....WEBP|....ftyp(avi[fs]|m[is]f1|he[iv][cxms])",
    re.DOTALL,
)
_PDF_SIGNATURE = re.compile(rb".{0,1024}%PDF-", re.DOTALL)
_CRASHES = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE, signal.SIGTRAP, signal.SIGILL)
"""PDFium also crashes on purpose if it runs out of memory."""
_CAUSED_BY_IMAGE = {
    -signal.SIGPROF: "the image takes too long to decode",
    **{-number: "the file is damaged or too complex" for number in _CRASHES},
}
"""The exit statuses that the same image would cause again. A SIGKILL, for example, says nothing about it."""
_log = Logger()


class _Process:
    """
    A running decoder process. The methods block, and raise ``OSError`` if the process fails.

    :param yields: whether the process runs only on idle cores. Even at a low priority, it would otherwise delay
        requests by a time slice. Without privileges, this cannot be undone.
    :param reads_pdfs: whether the process handles PDFs as well as images.
    """

    def __init__(self, yields: bool, reads_pdfs: bool = False, memory_bytes: int = MAX_DECODER_BYTES) -> None:
        self.reads_pdfs = reads_pdfs
        self.yields = yields
        self.sandbox_problem: str | None = None
        self.socket, theirs = socket.socketpair()
        self._waited_seconds = self._cpu_seconds_before = 0.0
        with theirs:
            self.child = subprocess.Popen(  # nosec B603  # this interpreter, without a shell
                _command(f"main({reads_pdfs}, {memory_bytes})"),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=theirs.fileno(),
                env={},  # the environment can hold secrets
                cwd="/",
                process_group=0,
            )
        with suppress(OSError):  # a system call filter may forbid this
            os.setpriority(os.PRIO_PROCESS, self.child.pid, os.getpriority(os.PRIO_PROCESS, 0) + _NICENESS)
            if yields:
                os.sched_setscheduler(self.child.pid, os.SCHED_IDLE, os.sched_param(0))

    def begin_image(self, data: bytes) -> None:
        """Send the start of a request. Each image may keep the caller waiting equally long."""
        self._waited_seconds, self._cpu_seconds_before = 0.0, self._cpu_seconds()
        self.send(data)

    def send(self, data: bytes) -> None:
        """Send more of a request."""
        rest = memoryview(data)
        while rest:
            rest = rest[self._wait_for(self.socket.send, rest) :]

    def receive(self) -> Result:
        """Wait for the result of an image."""
        kind, data = _read_reply(self._read)
        if kind == _UNCONFINED:
            self.sandbox_problem = data.decode(errors="replace")
            kind, data = _read_reply(self._read)
        if kind in _CONTENT_TYPES:
            return Thumbnail(_CONTENT_TYPES[kind], data)
        if kind != _REFUSED:
            raise ConnectionError(data.decode(errors="replace"))
        return NoThumbnail("unsupported", data.decode(errors="replace"))

    def _read(self, count: int) -> bytes:
        """Return ``count`` bytes, or fewer if the process has ended."""
        data = bytearray()
        while len(data) < count and (piece := self._wait_for(self.socket.recv, count - len(data))):
            data += piece
        return bytes(data)

    def _wait_for[T](self, call: Callable[..., T], argument: object) -> T:
        """Make a call on the socket. Raise ``TimeoutError`` once the image has had its time."""
        while (seconds := self._remaining_seconds()) > 0:
            self.socket.settimeout(seconds)
            started = time.monotonic()
            try:
                return call(argument)
            except TimeoutError:
                continue
            finally:
                self._waited_seconds += time.monotonic() - started
        raise TimeoutError("timed out")

    def _remaining_seconds(self) -> float:
        if not self.yields:
            return TIMEOUT_SECONDS - self._waited_seconds
        used_seconds = max(0.0, self._cpu_seconds() - self._cpu_seconds_before)
        return STARVED_SECONDS + used_seconds - self._waited_seconds

    def _cpu_seconds(self) -> float:
        try:
            return time.clock_gettime(~self.child.pid << 3 | 2)  # the result of clock_getcpuclockid(3) on Linux
        except OSError:
            return 0.0  # the process has ended

    def end(self) -> int:
        """Wait for the process to exit, and return its exit status."""
        status = self.child.wait()
        self.socket.close()
        return status


class Decoder:
    """
    A converter of images to thumbnails, one at a time, in a separate process.

    :param threads: the runner for the calls that wait for the process.
    :param memory_bytes: the memory limit of the process. An image that needs more is refused.
    """

    def __init__(self, threads: JobRunner, clock: IReactorTime, memory_bytes: int = MAX_DECODER_BYTES) -> None:
        self._memory_bytes = memory_bytes
        self._threads = threads
        self._clock = clock
        self._process: _Process | None = None
        self._idle_timer: IDelayedCall | None = None

    async def render(self, source: IBlobReader, variant: Variant, yields: bool = True) -> Result:
        """
        Return a thumbnail of a file's content. Raises the errors of the reader.

        :param yields: see :class:`_Process`. It applies if a process has to be started.
        """
        chunk = await _read_chunk(source, 0)
        is_pdf = not _SIGNATURE.match(chunk)
        if is_pdf and not _PDF_SIGNATURE.match(chunk):
            return NoThumbnail(
                "unsupported", "the file is not a JPEG, PNG, GIF, WebP, AVIF, HEIC, BMP, TIFF or PDF"
            )
        if source.size > self._memory_bytes // 2:
            return NoThumbnail("unsupported", "the file is too large for the memory of this node")
        if is_pdf and self._process is not None and not self._process.reads_pdfs:
            yields = self._process.yields
            await self.stop()
        self._cancel_idle_timer()
        is_reused = self._process is not None
        try:
            if self._process is None:
                self._process = await self._threads.run(_Process, yields, is_pdf, self._memory_bytes)
            process = self._process
            header = _REQUEST.pack(*astuple(variant), is_pdf, source.size)
            await self._threads.run(process.begin_image, header + chunk)
            for offset in range(_CHUNK_BYTES, source.size, _CHUNK_BYTES):
                await self._threads.run(process.send, await _read_chunk(source, offset))
            result = await self._threads.run(process.receive)
        except OSError as error:
            if isinstance(error, TimeoutError) and self._process is not None and self._process.yields:
                self.stop()
                return await self.render(source, variant, yields=False)
            status = await self.stop()
            if is_reused and isinstance(error, ConnectionError) and status != -signal.SIGPROF:
                # The process may have been killed while it was idle, or corrupted by an earlier image.
                return await self.render(source, variant)
            return _failure(status, error)
        except BaseException:
            self.stop()  # the process is waiting for the rest of the image
            raise
        if process.sandbox_problem and not is_reused:
            _log.warn(
                "the thumbnail decoder is not confined: {reason}; run callfs doctor",
                event="thumbnail_decoder_unconfined",
                reason=process.sandbox_problem,
            )
        self._idle_timer = self._clock.callLater(IDLE_SECONDS, self.stop)
        return result

    def stop(self) -> Deferred[int | None]:
        """End the process, and return its exit status, or ``None`` if there was no process."""
        self._cancel_idle_timer()
        process, self._process = self._process, None
        if process is None:
            return succeed(None)
        process.child.kill()
        return self._threads.run(process.end)

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None and self._idle_timer.active():
            self._idle_timer.cancel()


def _read_reply(read: Callable[[int], bytes]) -> tuple[int, bytes]:
    header = read(_REPLY.size)
    kind, length = _REPLY.unpack(header) if len(header) == _REPLY.size else (0, -1)
    if not 0 <= length <= _MAX_REPLY_BYTES:
        raise ConnectionError((header + read(4096)).decode(errors="replace") or "no reply")
    data = read(length)
    if len(data) < length:
        raise ConnectionError("incomplete reply")
    return kind, data


def _command(call: str) -> list[str]:
    """Return the command that makes a call in ``decoder_main`` with this process's module search path."""
    directories = list(filter(os.path.isabs, sys.path))
    if (own := str(Path(__file__).parents[3])) not in directories:
        directories.insert(0, own)
    return [sys.executable, "-I", "-S", "-c", _LOADER.format(call), *directories]


async def _read_chunk(source: IBlobReader, offset: int) -> bytes:
    length = min(_CHUNK_BYTES, source.size - offset)
    chunk: bytes = await source.read(offset, length) if length else b""
    if len(chunk) != length:
        raise PeerUnavailable("the content ended early")
    return chunk


def _failure(status: int | None, error: OSError) -> NoThumbnail:
    _log.warn(
        "the thumbnail decoder failed with exit status {status}: {reason}",
        event="thumbnail_decoder_failed",
        status=status,
        reason=str(error),
    )
    if status in _CAUSED_BY_IMAGE:
        return NoThumbnail("unsupported", _CAUSED_BY_IMAGE[status])
    return NoThumbnail("unavailable", "the decoder failed; retry later")
