"""
Uploads of large local files. They resume after a dropped connection, even if the program was restarted.

The server reports how many bytes it has received (tus 1.0). The URL of each unfinished upload is stored in a small
state file under ``~/.cache/callfs/uploads``.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO
from urllib.parse import unquote

from callfs.client.bodies import Progress, body_of, part_of
from callfs.client.connections import Answer, Call
from callfs.client.errors import ApiError, CallFSError, ChecksumMismatch, ConnectionFailed, NotFound
from callfs.client.retries import FRONT_STATUSES, Retries
from callfs.client.values import Stored

LEAST_BYTES = 32 * 1024 * 1024
"""The minimum size for a resumable upload. A smaller file is sent in one request and restarted on failure."""

UPLOADS = "/v1/uploads"
_FORGOTTEN_SECONDS = 7 * 24 * 3600.0

_PASSING = (HTTPStatus.CONFLICT, HTTPStatus.LOCKED, HTTPStatus.TOO_MANY_REQUESTS, *FRONT_STATUSES)

Ask = Callable[[Call], Answer]


class Sender:
    """
    An uploader of large files to one server.

    :param url: the server's base URL.
    :param send_once: sends one request and raises the exception for an error response.
    """

    def __init__(self, url: str, ask: Ask, retries: Retries, progress: Progress | None) -> None:
        self._url = url
        self._ask = ask
        self._retries = retries
        self._progress = progress or (lambda _: None)

    def send(self, file: BinaryIO, path: str, target: str, said: Mapping[str, str], overwrite: bool) -> Stored:
        """
        Upload a file, resuming an earlier upload if there is one.

        :param target: the request target of the file.
        :param extra_metadata: upload metadata in addition to the path and the overwrite flag.
        :raises callfs.client.errors.NotFound: the server does not support resumable uploads.
        """
        replaces = self._retries.run(lambda: etag_of(self._ask, target), passes) is not None
        metadata = {"path": path, "overwrite": "true" if overwrite else "false", **said}
        source = os.path.abspath(os.fsdecode(file.name))
        file.seek(0)
        # Identify the upload by digest. The content can change while the size and mtime stay the same, and the
        # server verifies the digest that it was given when the upload was created.
        digest = b64encode(body_of(file).digest()).decode()
        with _memory((self._url, source, digest, *metadata.values())) as memory:
            upload = _Upload(self._ask, self._retries, file, digest, metadata, memory, self._progress)
            try:
                if memory.url:
                    self._retries.run(lambda: self._forget_replaced(memory, target), passes)
                answer = upload.run()
            except NotFound:
                upload.reach(0)  # Reset the progress, since the caller falls back to a single request.
                raise
            memory.forget()
        return Stored(unquote(answer.headers["X-CallFS-Path"]), answer.headers["ETag"], not replaces)

    def _forget_replaced(self, memory: _Memory, target: str) -> None:
        """Discard an upload that an earlier run completed if the file has since been replaced or deleted."""
        finished = etag_of(self._ask, memory.url)
        if finished and finished != etag_of(self._ask, target):
            memory.forget()


def etag_of(ask: Ask, target: str) -> str | None:
    """
    Return the entity tag of a file, or of the file that an upload produced.

    :return: an empty string if the upload is unfinished, or ``None`` if the target does not exist.
    """
    try:
        answer = ask(Call(method="HEAD", target=target))
        answer.read()
    except ApiError as error:
        if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.BAD_REQUEST):
            return None
        raise
    return answer.headers.get("ETag", "")


class _Memory:
    """The URL of an upload, persisted in a state file. Without a path, the URL is kept only in memory."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self.url = ""
        if path is not None:
            with suppress(OSError):
                self.url = path.read_text()

    def keep(self, url: str) -> None:
        """Store the URL."""
        self.url = url
        if self._path is not None:
            with suppress(OSError):
                self._path.write_text(url)

    def forget(self) -> None:
        """Delete the stored URL because the upload is complete or no longer exists."""
        self.url = ""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()


@contextmanager
def _memory(names: tuple[str, ...]) -> Iterator[_Memory]:
    """
    Lock and yield the saved state of an upload.

    The state is not persisted if another process holds the lock or the cache directory is not writable.
    """
    home = os.environ.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    folder = Path(home, "callfs", "uploads")
    path = folder / hashlib.sha256("\0".join(names).encode("utf-8", "surrogateescape")).hexdigest()[:32]
    descriptor = None
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        _forget_old(folder)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        is_ours = True
    except OSError:
        is_ours = False
    try:
        yield _Memory(path if is_ours else None)
    finally:
        if descriptor is not None:
            os.close(descriptor)


def _forget_old(folder: Path) -> None:
    """Delete the state files of uploads that have expired on the server."""
    for path in folder.iterdir():
        with suppress(OSError):
            if path.stat().st_mtime < time.time() - _FORGOTTEN_SECONDS:
                path.unlink()


class _Upload:
    """The upload of one file."""

    def __init__(
        self,
        ask: Ask,
        retries: Retries,
        file: BinaryIO,
        digest: str,
        said: Mapping[str, str],
        memory: _Memory,
        progress: Progress,
    ) -> None:
        self._ask = ask
        self._retries = retries
        self._file = file
        self._size = os.fstat(file.fileno()).st_size
        self._digest = digest
        self._said = said
        self._memory = memory
        self._progress = progress
        self._reported = 0
        self._offset = 0

    def run(self) -> Answer:
        """Send the rest of the file. The retry timeout restarts whenever the server's offset advances."""
        try:
            return self._retries.run(self._attempt, passes, lambda: self._offset)
        except ChecksumMismatch:
            self._memory.forget()
            raise

    def _attempt(self) -> Answer:
        """Query the server's offset and send the remaining bytes."""
        if self._memory.url:
            try:
                answer = self._done(Call(method="HEAD", target=self._memory.url))
            except ApiError as error:
                # A HEAD response has no body, and therefore no error code.
                if error.status != HTTPStatus.NOT_FOUND:
                    raise
                self._memory.forget()
        if not self._memory.url:
            answer = self._begin()
        self.reach(int(answer.headers["Upload-Offset"]))
        if self._offset == self._size and "ETag" in answer.headers:
            return answer
        headers = {"Content-Type": "application/offset+octet-stream", "Upload-Offset": str(self._offset)}
        body = part_of(self._file, self._offset, self._size - self._offset, self._sent)
        answer = self._done(Call(method="PATCH", target=self._memory.url, headers=headers, body=body))
        self.reach(self._size)
        return answer

    def _begin(self) -> Answer:
        headers = {
            "Upload-Length": str(self._size),
            "Upload-Metadata": encoded_metadata(self._said),
            "Repr-Digest": f"sha-256=:{self._digest}:",
        }
        answer = self._done(Call(method="POST", target=UPLOADS, headers=headers))
        # Drop any proxy path prefix, since the connection pool adds it to each request.
        self._memory.keep(f"{UPLOADS}/{answer.headers['Location'].rpartition('/')[2]}")
        return answer

    def _done(self, call: Call) -> Answer:
        answer = self._ask(call)
        answer.read()
        return answer

    def _sent(self, count: int) -> None:
        self._reported += count
        self._progress(count)

    def reach(self, offset: int) -> None:
        """Record the offset that the server has confirmed, and correct the reported progress to match it."""
        self._offset = offset
        if offset != self._reported:
            self._sent(offset - self._reported)


def encoded_metadata(said: Mapping[str, str]) -> str:
    """Encode metadata for the ``Upload-Metadata`` header."""
    return ",".join(
        f"{name} {b64encode(value.encode('utf-8', 'surrogateescape')).decode()}" for name, value in said.items()
    )


def passes(error: CallFSError) -> bool:
    """
    Return whether an upload can be resumed after this error.

    Resuming never writes data twice, because the server reports its offset.
    """
    if isinstance(error, ApiError):
        return error.status in _PASSING
    return isinstance(error, ConnectionFailed)
