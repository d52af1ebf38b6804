"""
Uploads of streams that can be read only once, such as pipes. They resume after a dropped connection.

The stream is sent part by part, and its length is declared at the end (tus 1.0). Two parts are held in memory: the
one in flight and the next one, which is read concurrently.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import chain
from urllib.parse import unquote

from callfs.client.bodies import Body, body_of
from callfs.client.connections import Answer, Call
from callfs.client.errors import CallFSError, ContentDamaged, NotFound
from callfs.client.resumed_uploads import UPLOADS, Ask, encoded_metadata, etag_of, passes
from callfs.client.retries import Retries
from callfs.client.values import Stored

PART_BYTES = 16 * 1024 * 1024


def send(
    ask: Ask, retries: Retries, body: Body, target: str, metadata: Mapping[str, str], conditions: Mapping[str, str]
) -> Stored | Body:
    """
    Upload a body that can be read only once.

    :param send_once: sends one request and raises the exception for an error response.
    :param target: the request target of the file.
    :param metadata: the upload metadata.
    :param conditions: the precondition headers for the write.
    :return: the stored file, or a body for the caller to send in a single request if the content is small or the
        server does not support resumable uploads.
    """
    parts = _parts(iter(body))
    first = next(parts, b"")
    if len(first) < PART_BYTES:
        return body_of(first)
    replaces = retries.run(lambda: etag_of(ask, target), passes) is not None
    headers = {**conditions, "Upload-Defer-Length": "1", "Upload-Metadata": encoded_metadata(metadata)}
    begin = Call(method="POST", target=UPLOADS, headers=headers)
    try:
        # If a retry creates a second upload, the first one stays empty and eventually expires.
        url = f"{UPLOADS}/{retries.run(lambda: _done(ask, begin), passes).headers['Location'].rpartition('/')[2]}"
    except NotFound:
        return Body(lambda: chain((first,), parts), None, repeatable=False)
    answer = _Upload(ask, retries, url).run(chain((first,), parts))
    return Stored(unquote(answer.headers["X-CallFS-Path"]), answer.headers["ETag"], not replaces)


def _parts(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Regroup chunks into parts of ``PART_BYTES`` bytes. The last part may be shorter."""
    part = bytearray()
    for piece in pieces:
        rest = memoryview(piece)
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

    def __init__(self, ask: Ask, retries: Retries, url: str) -> None:
        self._ask = ask
        self._retries = retries
        self._url = url
        self._is_unsure = False

    def run(self, parts: Iterator[bytes]) -> Answer:
        """Send all parts. On a permanent failure, including a read error on the stream, delete the upload."""
        offset, sending = 0, None
        try:
            with ThreadPoolExecutor(1, thread_name_prefix="callfs-pipe") as sender:
                for part in parts:
                    if sending is not None:
                        sending.result()
                    sending = sender.submit(self._send, part, offset)
                    offset += len(part)
                if sending is not None:
                    sending.result()
            return self._send(b"", offset, {"Upload-Length": str(offset)})
        except BaseException:
            with suppress(CallFSError):
                _done(self._ask, Call(method="DELETE", target=self._url))
            raise

    def _send(self, part: bytes, offset: int, more: Mapping[str, str] | None = None) -> Answer:
        """Send a part, retrying until the server has all of it."""
        begin, end = offset, offset + len(part)

        def attempt() -> Answer:
            nonlocal begin
            if self._is_unsure:
                answer = _done(self._ask, Call(method="HEAD", target=self._url))
                begin = int(answer.headers["Upload-Offset"])
                if "ETag" in answer.headers or (part and begin == end):
                    return answer
                if not offset <= begin <= end:
                    raise ContentDamaged("the server lost part of the uploaded data")
            self._is_unsure = True
            headers = {
                "Content-Type": "application/offset+octet-stream",
                "Upload-Offset": str(begin),
                **(more or {}),
            }
            body = body_of(memoryview(part)[begin - offset :])
            return _done(self._ask, Call(method="PATCH", target=self._url, headers=headers, body=body))

        answer = self._retries.run(attempt, passes, lambda: begin)
        self._is_unsure = False
        return answer


def _done(ask: Ask, call: Call) -> Answer:
    answer = ask(call)
    answer.read()
    return answer
