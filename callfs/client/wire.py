"""
The client side of HTTP/1.1 messages (RFC 9112).

``http.client`` is not used, because it parses headers with the ``email`` package. That doubles the CPU time of a
small download.
"""

import re
import zlib
from collections.abc import Mapping
from io import BufferedIOBase
from typing import Any

MAX_HEAD_BYTES = 256 * 1024
"""The maximum size of a response's headers, including those of interim responses. It also limits trailers."""

MAX_DECOMPRESSED_BYTES = 128 * 1024 * 1024
"""The maximum size of a compressed listing. A page of 1,000 entries normally has less than 1 MiB."""

_GZIP_FORMAT = 16 + zlib.MAX_WBITS
_TARGET = re.compile(r"[\x21-\x7e]+")
_FIELD = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+: [^\x00\r\n]*")
_STATUS_LINE = re.compile(r"HTTP/1\.([0-9]) ([1-9][0-9][0-9])(?: (.*))?")
_LENGTH = re.compile(r"[0-9]{1,18}")
_CHUNK_SIZE = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*(;.*)?\r?\n")
_MAX_CHUNK_LINE_BYTES = 4096
_BODYLESS_STATUSES = (204, 304)


class InvalidResponse(OSError):
    """A response is malformed or incomplete."""


class Headers(dict[str, str]):
    """A header mapping with case-insensitive lookups. Its keys are in lowercase."""

    def __getitem__(self, name: str) -> str:
        return dict.__getitem__(self, name.lower())

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and dict.__contains__(self, name.lower())

    def get(self, name: str, default: Any = None) -> Any:
        """Return a header's value, or the default."""
        return dict.get(self, name.lower(), default)


def request_head(method: str, target: str, headers: Mapping[str, str]) -> bytes:
    """
    Serialize a request line and headers.

    :raises ValueError: the target or a header contains a character that HTTP does not allow.
    """
    if _TARGET.fullmatch(target) is None:
        raise ValueError("the URL must not contain spaces, control characters or non-ASCII characters")
    lines = [f"{method} {target} HTTP/1.1"]
    for name, value in headers.items():
        lines.append(f"{name}: {value}")
        if _FIELD.fullmatch(lines[-1]) is None:
            raise ValueError(f"the header {name!r} contains an invalid character")
    return "\r\n".join([*lines, "\r\n"]).encode("latin-1")


def decompress(body: bytes) -> bytes:
    """
    Decode a body in the content coding gzip.

    :raises InvalidResponse: it is damaged, or the result would exceed :data:`MAX_DECOMPRESSED_BYTES`.
    """
    decompressor = zlib.decompressobj(_GZIP_FORMAT)
    try:
        decoded = decompressor.decompress(body, MAX_DECOMPRESSED_BYTES + 1)
    except zlib.error as error:
        raise InvalidResponse("the compressed body is damaged") from error
    if len(decoded) > MAX_DECOMPRESSED_BYTES:
        raise InvalidResponse(f"the decompressed body is larger than {MAX_DECOMPRESSED_BYTES} bytes")
    if not decompressor.eof or decompressor.unused_data:
        raise InvalidResponse("the compressed body is incomplete or has trailing data")
    return decoded


class ResponseReader:
    """
    A reader of one response. The constructor reads up to the start of the body.

    :param method: the method of the request.
    :ivar is_complete: whether the whole body has been read.
    :ivar keeps_alive: whether the connection can be reused once the response is complete.
    :raises OSError: the connection failed, or the response is invalid.
    """

    def __init__(self, file: BufferedIOBase, method: str) -> None:
        self._file = file
        self._head_budget = MAX_HEAD_BYTES
        self.status = 0
        while self.status < 200:
            if (match := _STATUS_LINE.fullmatch(self._read_line())) is None:
                raise InvalidResponse("the server does not speak HTTP")
            self.status, self.reason = int(match[2]), match[3] or ""
            self.headers = self._read_fields()
            self.keeps_alive = match[1] != "0" and "close" not in self.headers.get("connection", "").lower()
        has_body = method != "HEAD" and self.status not in _BODYLESS_STATUSES
        self._is_chunked = has_body and self.headers.get("transfer-encoding", "").lower() == "chunked"
        self._has_read_chunk = False
        self._remaining = self._declared_length() if has_body and not self._is_chunked else 0
        """The unread bytes of the body or current chunk, or ``None`` if the body ends with the connection."""
        self.keeps_alive &= self._remaining is not None
        self.is_complete = self._remaining == 0 and not self._is_chunked

    def _read_line(self) -> str:
        line = self._file.readline(self._head_budget)
        self._head_budget -= len(line)
        if not line.endswith(b"\n"):
            raise InvalidResponse("the server closed it" if self._head_budget else "the headers are too long")
        return line.rstrip(b"\r\n").decode("latin-1")

    def _read_fields(self) -> Headers:
        headers = Headers()
        while line := self._read_line():
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip(" \t")
        return headers

    def _declared_length(self) -> int | None:
        text = self.headers.get("content-length")
        if text is not None and _LENGTH.fullmatch(text) is None:
            raise InvalidResponse("the Content-Length is malformed")
        return None if text is None else int(text)

    def readinto(self, buffer: memoryview) -> int:
        """Read the next bytes of the body into a buffer, and return their count, or 0 at the end."""
        if self._is_chunked and not self._remaining and not self.is_complete:
            self._start_chunk()
        if self.is_complete or not len(buffer):
            return 0
        count = self._file.readinto(buffer[: self._remaining])
        if self._remaining is None:
            self.is_complete = not count
        elif not count:
            raise InvalidResponse("the server closed it in the middle of the body")
        else:
            self._remaining -= count
            self.is_complete = not self._remaining and not self._is_chunked
        return count

    def _start_chunk(self) -> None:
        follows_data = not self._has_read_chunk or self._file.read(2) == b"\r\n"
        if not follows_data or not (match := _CHUNK_SIZE.fullmatch(self._file.readline(_MAX_CHUNK_LINE_BYTES))):
            raise InvalidResponse("a chunk is malformed or missing")
        self._has_read_chunk = True
        self._remaining = int(match[1], 16)
        if not self._remaining:
            self._read_fields()
            self.is_complete = True
