"""A streaming reader of the ``multipart/form-data`` body (RFC 7578) of a browser upload."""

import re
from collections.abc import AsyncIterable, AsyncIterator

from callfs.runtime.quantities import size_text
from callfs.web.s3.errors import S3Error

MAX_FIELD_BYTES = 20 * 1024
"""The maximum size of everything in the body before the file's content, and also of everything after it."""

FILE = "file"

_PARAMETER = re.compile(r';[ \t]*+([^\s;=]++)[ \t]*+=[ \t]*+(?:"((?:\\"(?![ \t]*+(?:;|$))|[^"])*+)"|([^\s;"]*+))')
_MAX_BOUNDARY_LENGTH = 70


def _malformed(problem: str) -> S3Error:
    return S3Error("MalformedPOSTRequest", f"the body is not valid multipart/form-data: {problem}")


def _parameters(header: str) -> dict[str, str]:
    """Return a header's parameters. Backslashes stay, because some browsers send Windows paths without escapes."""
    return {name.lower(): quoted.replace('\\"', '"') or plain for name, quoted, plain in _PARAMETER.findall(header)}


class FormReader:
    """
    The reader of one form. Call :meth:`fields`, then iterate over :meth:`file`.

    :ivar filename: the name of the file without any directories, once :meth:`fields` has returned.
    """

    def __init__(self, content_type: str, body: AsyncIterable[bytes]) -> None:
        if content_type.partition(";")[0].strip().lower() != "multipart/form-data":
            raise S3Error(
                "PreconditionFailed",
                "a POST to a bucket must have the type multipart/form-data",
                Condition="Bucket POST must be of the enclosure-type multipart/form-data",
            )
        boundary = _parameters(content_type).get("boundary", "")
        if not 0 < len(boundary) <= _MAX_BOUNDARY_LENGTH:
            raise _malformed(f"Content-Type needs a boundary of 1 to {_MAX_BOUNDARY_LENGTH} characters")
        self.filename = ""
        self._delimiter = b"\r\n--" + boundary.encode("latin-1")
        self._chunks = aiter(body)
        self._buffer = b"\r\n"  # the first delimiter needs no line break before it
        self._budget = MAX_FIELD_BYTES

    async def fields(self) -> dict[str, str]:
        """Return the fields before the file, by lowercase name. Repeated fields are joined with commas."""
        fields: dict[str, str] = {}
        await self._read_until(self._delimiter)
        while (part := await self._next_part()) is not None:
            name, self.filename = part
            if name == FILE:
                return fields
            value = _decode(await self._read_until(self._delimiter))
            fields[name] = f"{fields[name]},{value}" if name in fields else value
        raise _one_file_needed()

    async def file(self) -> AsyncIterator[bytes]:
        """Yield the file's content. The iteration ends only after the rest of the body was read and is valid."""
        held = len(self._delimiter) - 1
        while (end := self._buffer.find(self._delimiter)) < 0:
            content, self._buffer = self._buffer[:-held], self._buffer[-held:]
            if content:
                yield content
            await self._fill()
        content, self._buffer = self._buffer[:end], self._buffer[end + len(self._delimiter) :]
        if content:
            yield content
        # As on Amazon S3, later fields have no effect. A form usually ends with its submit button.
        self._budget = MAX_FIELD_BYTES
        while (part := await self._next_part()) is not None:
            if part[0] == FILE:
                raise _one_file_needed()
            await self._read_until(self._delimiter)
        self._spend(len(self._buffer))
        async for chunk in self._chunks:
            self._spend(len(chunk))

    async def _next_part(self) -> tuple[str, str] | None:
        """Read the headers after a delimiter. Return the field's name and file name, or ``None`` at the end."""
        while len(self._buffer) < len(b"--"):
            await self._fill()
        if self._buffer.startswith(b"--"):
            return None
        padding, *lines = _decode(await self._read_until(b"\r\n\r\n")).split("\r\n")
        found = [_parameters(line) for line in lines if line.lower().startswith("content-disposition:")]
        if padding.strip(" \t") or len(found) != 1 or "name" not in found[0]:
            raise _malformed("each part needs one Content-Disposition with a name")
        return found[0]["name"].lower(), re.split(r"[/\\]", found[0].get("filename", ""))[-1]

    async def _read_until(self, marker: bytes) -> bytes:
        """Consume the bytes up to and including a marker, and return those before it."""
        start = 0
        while (end := self._buffer.find(marker, start, self._budget)) < 0:
            if len(self._buffer) >= self._budget:
                self._spend(self._budget + 1)
            start = max(0, len(self._buffer) - len(marker))
            await self._fill()
        self._spend(end + len(marker))
        found, self._buffer = self._buffer[:end], self._buffer[end + len(marker) :]
        return found

    def _spend(self, count: int) -> None:
        self._budget -= count
        if self._budget < 0:
            message = f"the form's fields other than the file are longer than {size_text(MAX_FIELD_BYTES)}"
            raise S3Error("MaxPostPreDataLengthExceededError", message)

    async def _fill(self) -> None:
        chunk = await anext(self._chunks, None)
        if chunk is None:
            raise _malformed("it ends before its closing boundary")
        self._buffer += chunk


def _decode(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _malformed("a field is not UTF-8") from None


def _one_file_needed() -> S3Error:
    return S3Error("InvalidArgument", "POST requires exactly one file upload per request", ArgumentName=FILE)
