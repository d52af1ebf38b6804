"""
Uploads of streams that can be read only once, such as pipes. They resume after a dropped connection.

The stream is sent part by part, and its length is declared at the end (tus 1.0). Two parts are held in memory: the
one in flight and the next one, which is read concurrently.
"""

__lazy_modules__ = ["concurrent.futures"]

from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from itertools import chain
from urllib.parse import unquote

from callfs.client import calls
from callfs.client.bodies import Body, body_of
from callfs.client.connections import Request, Response
from callfs.client.errors import CallFSError, ContentDamaged
from callfs.client.resumed_uploads import UPLOADS, SendOnce, encode_metadata, etag_of, is_transient
from callfs.client.retries import Retries
from callfs.client.values import READERS_HEADER, Stored

PART_BYTES = 16 * 1024 * 1024


def send(
    send_once: SendOnce,
    retries: Retries,
    body: Body,
    target: str,
    metadata: Mapping[str, str],
    conditions: Mapping[str, str],
) -> Stored | Body:
    """
    Upload a body that can be read only once.

    :param send_once: sends one request and raises the exception for an error response.
    :param target: the request target of the file.
    :param metadata: the upload metadata.
    :param conditions: the precondition headers for the write.
    :return: the stored file, or a body for the caller to send in a single request if the content is small.
    """
    parts = _parts(iter(body))
    first = next(parts, b"")
    if len(first) < PART_BYTES:
        return body_of(first)
    replaces = retries.run(lambda: etag_of(send_once, target), is_transient) is not None
    headers = {**conditions, "Upload-Defer-Length": "1", "Upload-Metadata": encode_metadata(metadata)}
    create = Request(method="POST", target=UPLOADS, headers=headers)
    # If a retry creates a second upload, the first one stays empty and eventually expires.
    created = retries.run(lambda: _execute(send_once, create), is_transient)
    url = f"{UPLOADS}/{created.headers['Location'].rpartition('/')[2]}"
    response = _Upload(send_once, retries, url).run(chain((first,), parts))
    return Stored(
        unquote(response.headers["X-CallFS-Path"]),
        response.headers["ETag"],
        not replaces,
        response.headers.get(READERS_HEADER),
    )


def _parts(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Regroup chunks into parts of ``PART_BYTES`` bytes. The last part may be shorter."""
    part = bytearray()
    for chunk in chunks:
        rest = memoryview(chunk)
        while rest:
            taken = rest[: PART_BYTES - len(part)]
            part += taken
            rest = rest[len(taken) :]
            if len(part) == PART_BYTES:
                yield bytes(part)
                part.clear()
    if part:
        yield bytes(part)


class _Upload:
    """An upload that has been created on the server."""

    def __init__(self, send_once: SendOnce, retries: Retries, url: str) -> None:
        self._send_once = send_once
        self._retries = retries
        self._url = url
        self._offset_unknown = False

    def run(self, parts: Iterator[bytes]) -> Response:
        """Send all parts. On a permanent failure, including a read error on the stream, delete the upload."""
        offset, pending = 0, None
        try:
            with ThreadPoolExecutor(1, thread_name_prefix="callfs-pipe") as sender:
                for part in parts:
                    if pending is not None:
                        pending.result()
                    pending = sender.submit(copy_context().run, self._send, part, offset)
                    offset += len(part)
                if pending is not None:
                    pending.result()
            return self._send(b"", offset, {"Upload-Length": str(offset)})
        except BaseException:
            with calls.shielded(), suppress(CallFSError):
                _execute(self._send_once, Request(method="DELETE", target=self._url))
            raise

    def _send(self, part: bytes, offset: int, extra_headers: Mapping[str, str] | None = None) -> Response:
        """Send a part, retrying until the server has all of it."""
        start, end = offset, offset + len(part)

        def attempt() -> Response:
            nonlocal start
            if self._offset_unknown:
                response = _execute(self._send_once, Request(method="HEAD", target=self._url))
                start = int(response.headers["Upload-Offset"])
                if "ETag" in response.headers or (part and start == end):
                    return response
                if not offset <= start <= end:
                    raise ContentDamaged("the server lost part of the uploaded data")
            self._offset_unknown = True
            headers = {
                "Content-Type": "application/offset+octet-stream",
                "Upload-Offset": str(start),
                **(extra_headers or {}),
            }
            body = body_of(memoryview(part)[start - offset :])
            return _execute(self._send_once, Request(method="PATCH", target=self._url, headers=headers, body=body))

        response = self._retries.run(attempt, is_transient, lambda: start)
        self._offset_unknown = False
        return response


def _execute(send_once: SendOnce, request: Request) -> Response:
    response = send_once(request)
    response.read()
    return response
