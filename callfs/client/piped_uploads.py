"""
Sends what can be read only once, as from a pipe, and goes on with it after a broken connection.

The server takes it part by part, and learns at the end how long it is (tus 1.0). Two parts are in memory:
one on its way, and the next, which is read meanwhile.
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
    Send a body.

    :param ask: makes one request, and raises what it is refused with.
    :param target: where the server has the file.
    :param metadata: what is to be known of it.
    :param conditions: headers that say when it may be written.
    :return: the body, to be sent in one request, where it is short, or the server knows no such uploads.
    """
    parts = _parts(iter(body))
    first = next(parts, b"")
    if len(first) < PART_BYTES:
        return body_of(first)
    replaces = retries.run(lambda: etag_of(ask, target), passes) is not None
    headers = {**conditions, "Upload-Defer-Length": "1", "Upload-Metadata": encoded_metadata(metadata)}
    begin = Call(method="POST", target=UPLOADS, headers=headers)
    try:
        # Of one that was begun twice the first is empty, and ends when its time is over.
        url = f"{UPLOADS}/{retries.run(lambda: _done(ask, begin), passes).headers['Location'].rpartition('/')[2]}"
    except NotFound:
        return Body(lambda: chain((first,), parts), None, repeatable=False)
    answer = _Upload(ask, retries, url).run(chain((first,), parts))
    return Stored(unquote(answer.headers["X-CallFS-Path"]), answer.headers["ETag"], not replaces)


def _parts(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """The same bytes in parts of one length, but for the last."""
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
    """An upload that has begun."""

    def __init__(self, ask: Ask, retries: Retries, url: str) -> None:
        self._ask = ask
        self._retries = retries
        self._url = url
        self._is_unsure = False

    def run(self, parts: Iterator[bytes]) -> Answer:
        """Send all parts; whatever fails for good, also the pipe itself, leaves nothing on the server."""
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
        """Send a part until the server has all of it."""
        begin, end = offset, offset + len(part)

        def attempt() -> Answer:
            nonlocal begin
            if self._is_unsure:
                answer = _done(self._ask, Call(method="HEAD", target=self._url))
                begin = int(answer.headers["Upload-Offset"])
                if "ETag" in answer.headers or (part and begin == end):
                    return answer
                if not offset <= begin <= end:
                    raise ContentDamaged("the server has lost a part of what was sent")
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
