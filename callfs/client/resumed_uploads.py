"""
Sends a large local file, and goes on with it after a broken connection, also when the program ended meanwhile.

The server says how much it has (tus 1.0). Which upload a file belongs to is remembered in a small file of its own
under ``~/.cache/callfs/uploads``, as long as the upload isn't finished.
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
"""A smaller file is sent in one request, and again from its beginning if need be."""

UPLOADS = "/v1/uploads"
_FORGOTTEN_SECONDS = 7 * 24 * 3600.0

_PASSING = (HTTPStatus.CONFLICT, HTTPStatus.LOCKED, HTTPStatus.TOO_MANY_REQUESTS, *FRONT_STATUSES)

Ask = Callable[[Call], Answer]


class Sender:
    """
    Sends large files to one server.

    :param url: of the server.
    :param ask: makes one request, and raises what it is refused with.
    """

    def __init__(self, url: str, ask: Ask, retries: Retries, progress: Progress | None) -> None:
        self._url = url
        self._ask = ask
        self._retries = retries
        self._progress = progress or (lambda _: None)

    def send(self, file: BinaryIO, path: str, target: str, said: Mapping[str, str], overwrite: bool) -> Stored:
        """
        Send a file, or the rest of it.

        :param target: where the server has the file.
        :param said: what else is to be known of it.
        :raises callfs.client.errors.NotFound: the server has no such uploads.
        """
        replaces = self._retries.run(lambda: etag_of(self._ask, target), passes) is not None
        metadata = {"path": path, "overwrite": "true" if overwrite else "false", **said}
        source = os.path.abspath(os.fsdecode(file.name))
        file.seek(0)
        # Size and time can stay while the content changes, and the server checks the digest that it was told first.
        digest = b64encode(body_of(file).digest()).decode()
        with _memory((self._url, source, digest, *metadata.values())) as memory:
            upload = _Upload(self._ask, self._retries, file, digest, metadata, memory, self._progress)
            try:
                if memory.url:
                    self._retries.run(lambda: self._forget_replaced(memory, target), passes)
                answer = upload.run()
            except NotFound:
                upload.reach(0)  # it is sent in another way
                raise
            memory.forget()
        return Stored(unquote(answer.headers["X-CallFS-Path"]), answer.headers["ETag"], not replaces)

    def _forget_replaced(self, memory: _Memory, target: str) -> None:
        """An upload that an earlier program finished counts only as long as the file is still what came of it."""
        finished = etag_of(self._ask, memory.url)
        if finished and finished != etag_of(self._ask, target):
            memory.forget()


def etag_of(ask: Ask, target: str) -> str | None:
    """That of a file, or of what an upload came to: empty while it isn't finished; ``None`` without any."""
    try:
        answer = ask(Call(method="HEAD", target=target))
        answer.read()
    except ApiError as error:
        if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.BAD_REQUEST):
            return None
        raise
    return answer.headers.get("ETag", "")


class _Memory:
    """The URL of an upload, in a file; without one it is forgotten with this object."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self.url = ""
        if path is not None:
            with suppress(OSError):
                self.url = path.read_text()

    def keep(self, url: str) -> None:
        """Remember the URL."""
        self.url = url
        if self._path is not None:
            with suppress(OSError):
                self._path.write_text(url)

    def forget(self) -> None:
        """The upload is finished, or gone."""
        self.url = ""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()


@contextmanager
def _memory(names: tuple[str, ...]) -> Iterator[_Memory]:
    """What is remembered of an upload; nothing while another process is at it, or where nothing can be written."""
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
    """Remove what is remembered of uploads that the server has forgotten."""
    for path in folder.iterdir():
        with suppress(OSError):
            if path.stat().st_mtime < time.time() - _FORGOTTEN_SECONDS:
                path.unlink()


class _Upload:
    """One file on its way."""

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
        """Send until all is there; patience begins anew whenever something has arrived."""
        try:
            return self._retries.run(self._attempt, passes, lambda: self._offset)
        except ChecksumMismatch:
            self._memory.forget()
            raise

    def _attempt(self) -> Answer:
        """Find out how much is there, and send the rest."""
        if self._memory.url:
            try:
                answer = self._done(Call(method="HEAD", target=self._memory.url))
            except ApiError as error:
                # The answer to HEAD has no body, and so no code.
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
        # The path that a proxy puts before it is added to each request anyway.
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
        """So much is there for certain, whatever was sent."""
        self._offset = offset
        if offset != self._reported:
            self._sent(offset - self._reported)


def encoded_metadata(said: Mapping[str, str]) -> str:
    """What is said of a file, as the server reads it."""
    return ",".join(
        f"{name} {b64encode(value.encode('utf-8', 'surrogateescape')).decode()}" for name, value in said.items()
    )


def passes(error: CallFSError) -> bool:
    """Whether the upload can be gone on with: nothing is done twice, because the server says where it is."""
    if isinstance(error, ApiError):
        return error.status in _PASSING
    return isinstance(error, ConnectionFailed)
