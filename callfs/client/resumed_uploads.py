"""
Uploads of large files. They resume after a dropped connection, even if the program was restarted.

The server reports how many bytes it has received (tus 1.0). The URL of each unfinished upload is stored in a small
state file under ``~/.cache/callfs/uploads``.
"""

__lazy_modules__ = ["hashlib"]

import hashlib
import os
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from urllib.parse import unquote

from callfs.client import calls
from callfs.client.bodies import RangedBody
from callfs.client.connections import Request, Response
from callfs.client.errors import (
    ApiError,
    CallFSError,
    ChecksumMismatch,
    ConnectionFailed,
)
from callfs.client.retries import GATEWAY_STATUSES, Retries
from callfs.client.values import READERS_HEADER, Stored
from callfs.runtime.file_status import exists
from callfs.runtime.portable import local_os, lock, user_directory

MIN_RESUMABLE_BYTES = 32 * 1024 * 1024
"""The size from which a file is sent as a resumable upload at once. That costs more requests and disk writes."""

MIN_RESUMED_BYTES = 1024 * 1024
"""The size from which content is sent as a resumable upload after an attempt with one request was interrupted."""

MAX_REQUEST_BYTES = 90 * 1024 * 1024
"""The maximum size of a body. Some proxies refuse more than 100 MB, and each request costs a round trip."""

UPLOADS = "/v1/uploads"
_STATE_TTL_SECONDS = 7 * 24 * 3600.0

_TRANSIENT_STATUSES = (
    HTTPStatus.REQUEST_TIMEOUT,
    HTTPStatus.CONFLICT,
    HTTPStatus.LOCKED,
    HTTPStatus.TOO_MANY_REQUESTS,
    *GATEWAY_STATUSES,
)

SendOnce = Callable[[Request], Response]


class Uploader:
    """
    An uploader of large files to one server.

    :param url: the server's base URL.
    :param send_once: sends one request and raises the exception for an error response.
    """

    def __init__(self, url: str, send_once: SendOnce, retries: Retries) -> None:
        self._url = url
        self._send_once = send_once
        self._retries = retries

    def send(
        self,
        source: str | None,
        body: RangedBody,
        target: str,
        metadata: Mapping[str, str],
        conditions: Mapping[str, str],
        first_attempt: Callable[[], Stored | None] | None = None,
    ) -> Stored:
        """
        Upload a file, resuming an earlier upload if there is one.

        :param source: the absolute path or the URL of the file. Without one, no later call can resume the upload,
            so a failure deletes it.
        :param target: the request target of the file.
        :param metadata: the upload metadata.
        :param conditions: the headers for the write's preconditions, tags and user metadata.
        :param first_attempt: sends the file in one request, and returns ``None`` if that was cut. It is not called
            if an earlier call was interrupted.
        """
        # Identify the upload by digest. The content can change while the size and mtime stay the same, and the
        # server verifies the digest that it was given when the upload was created.
        digest = b64encode(body.digest()).decode()
        headers = {
            **conditions,
            "Upload-Length": str(body.size),
            "Upload-Metadata": encode_metadata(metadata),
            "Repr-Digest": f"sha-256=:{digest}:",
        }
        # An upload keeps the preconditions with which it was created, so a call with others must not resume it.
        attributes = [f"{name}: {value}" for name, value in conditions.items()]
        identity = (self._url, source or "", digest, *metadata.values(), *attributes)
        with self._unsaved_state() if source is None else _open_state(identity) as state:
            if first_attempt is not None and state.is_new and (stored := _try_first(first_attempt, state)):
                return stored
            replaces = self._retries.run(lambda: etag_of(self._send_once, target), is_transient) is not None
            upload = _Upload(self._send_once, self._retries, body, headers, state)
            try:
                if state.url:
                    self._retries.run(lambda: self._discard_if_replaced(state, target), is_transient)
                response = upload.run()
            except ApiError:
                upload.set_offset(0)  # Reset the progress, since the caller may fall back to a single request.
                raise
            state.clear()
        path, readers = unquote(response.headers["X-CallFS-Path"]), response.headers.get(READERS_HEADER)
        return Stored(path, response.headers["ETag"], not replaces, readers)

    @contextmanager
    def _unsaved_state(self) -> Iterator[_UploadState]:
        """Yield the state of an upload that is deleted unless the block completes it."""
        state = _UploadState(None)
        try:
            yield state
        finally:
            if state.url:
                with calls.shielded(), suppress(CallFSError):
                    self._send_once(Request(method="DELETE", target=state.url)).read()

    def _discard_if_replaced(self, state: _UploadState, target: str) -> None:
        """Discard an upload that an earlier run completed if the file has since been replaced or deleted."""
        finished = etag_of(self._send_once, state.url)
        if finished and finished != etag_of(self._send_once, target):
            state.clear()


def _try_first(attempt: Callable[[], Stored | None], state: _UploadState) -> Stored | None:
    """Make the first attempt. The empty state file remains only if that is interrupted, also by a crash."""
    try:
        stored = attempt()
    except ApiError as error:
        if error.code:
            state.clear()
        raise
    if stored is not None:
        state.clear()
    return stored


def etag_of(send_once: SendOnce, target: str) -> str | None:
    """
    Return the entity tag of a file, or of the file that an upload produced.

    :return: an empty string if the upload is unfinished, or ``None`` if the target does not exist or cannot
        be read.
    """
    try:
        response = send_once(Request(method="HEAD", target=target))
        response.read()
    except ApiError as error:
        if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN):
            return None
        raise
    return response.headers.get("ETag", "")


class _UploadState:
    """
    The URL of an upload, persisted in a state file. Without a path, the URL is kept only in memory.

    :ivar is_new: whether no earlier call has left the file.
    """

    def __init__(self, path: Path | None, is_new: bool = True) -> None:
        self._path = path
        self.is_new = is_new
        self.url = ""
        if path is not None:
            with suppress(OSError):
                self.url = path.read_text()

    def save(self, url: str) -> None:
        """Store the URL."""
        self.url = url
        if self._path is not None:
            with suppress(OSError):
                self._path.write_text(url)

    def clear(self) -> None:
        """Delete the stored URL because the upload is complete or no longer exists."""
        self.url = ""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()


@contextmanager
def _open_state(key_parts: tuple[str, ...]) -> Iterator[_UploadState]:
    """
    Lock and yield the saved state of an upload.

    The state is not persisted if another process holds the lock or the cache directory is not writable.
    """
    directory = user_directory(os.environ, "XDG_CACHE_HOME", ".cache") / "uploads"
    path = directory / hashlib.sha256("\0".join(key_parts).encode("utf-8", "surrogateescape")).hexdigest()[:32]
    descriptor = None
    try:
        local_os.makedirs(directory, 0o700, exist_ok=True)
        _delete_expired(directory)
        is_new = not exists(path)
        descriptor = local_os.open(path, os.O_RDWR | os.O_CREAT | local_os.O_CLOEXEC, 0o600)
        lock(descriptor)
        is_locked = True
    except OSError:
        is_locked = False
    try:
        yield _UploadState(path, is_new) if is_locked else _UploadState(None)
    finally:
        if descriptor is not None:
            os.close(descriptor)


def _delete_expired(directory: Path) -> None:
    """Delete the state files of uploads that have expired on the server."""
    for path in directory.iterdir():
        with suppress(OSError):
            if path.stat().st_mtime < time.time() - _STATE_TTL_SECONDS:
                path.unlink()


class _Upload:
    """
    The upload of one file.

    :param headers: the headers of the request that creates the upload.
    """

    def __init__(
        self,
        send_once: SendOnce,
        retries: Retries,
        body: RangedBody,
        headers: Mapping[str, str],
        state: _UploadState,
    ) -> None:
        self._send_once = send_once
        self._retries = retries
        self._body = body
        self._headers = headers
        self._state = state
        self._progress = body.progress or (lambda _: None)
        self._reported = 0
        self._offset = 0

    def run(self) -> Response:
        """Send the rest of the file. The retry timeout restarts whenever the server's offset advances."""
        try:
            return self._retries.run(self._attempt, is_transient, lambda: self._offset)
        except ChecksumMismatch:
            self._state.clear()
            raise

    def _attempt(self) -> Response:
        """Query the server's offset and send the remaining bytes."""
        if self._state.url:
            try:
                response = self._execute(Request(method="HEAD", target=self._state.url))
            except ApiError as error:
                # A HEAD response has no body, and therefore no error code.
                if error.status != HTTPStatus.NOT_FOUND:
                    raise
                self._state.clear()
        if not self._state.url:
            response = self._create()
        self.set_offset(int(response.headers["Upload-Offset"]))
        is_stored = self._offset == self._body.size and "ETag" in response.headers
        while not is_stored:
            end = min(self._offset + MAX_REQUEST_BYTES, self._body.size)
            headers = {"Content-Type": "application/offset+octet-stream", "Upload-Offset": str(self._offset)}
            part = self._body.part(self._offset, end - self._offset, self._report)
            response = self._execute(Request(method="PATCH", target=self._state.url, headers=headers, body=part))
            self.set_offset(end)
            is_stored = end == self._body.size
        return response

    def _create(self) -> Response:
        response = self._execute(Request(method="POST", target=UPLOADS, headers=self._headers))
        # Drop any proxy path prefix, since the connection pool adds it to each request.
        self._state.save(f"{UPLOADS}/{response.headers['Location'].rpartition('/')[2]}")
        return response

    def _execute(self, request: Request) -> Response:
        response = self._send_once(request)
        response.read()
        return response

    def _report(self, count: int) -> None:
        self._reported += count
        self._progress(count)

    def set_offset(self, offset: int) -> None:
        """Record the offset that the server has confirmed, and correct the reported progress to match it."""
        self._offset = offset
        if offset != self._reported:
            self._report(offset - self._reported)


def encode_metadata(metadata: Mapping[str, str]) -> str:
    """Encode metadata for the ``Upload-Metadata`` header."""
    return ",".join(
        f"{name} {b64encode(value.encode('utf-8', 'surrogateescape')).decode()}" for name, value in metadata.items()
    )


def is_transient(error: CallFSError) -> bool:
    """
    Return whether an upload can be resumed after this error.

    Resuming never writes data twice, because the server reports its offset.
    """
    if isinstance(error, ApiError):
        return error.status in _TRANSIENT_STATUSES
    return isinstance(error, ConnectionFailed)
