"""
The decoder of ``aws-chunked`` bodies. It performs no I/O, and buffers only a chunk's first line and the trailer.

Each chunk is a line with its size in hexadecimal and perhaps its signature, then its data and a line break. An
empty chunk ends the data, and a trailer may follow it. Every signature covers the previous one.
"""

import hashlib
import hmac
import re
from collections.abc import Collection

from callfs.web.s3.auth.claims import Scope
from callfs.web.s3.auth.signature_v4 import ALGORITHM
from callfs.web.s3.errors import S3Error

MAX_TRAILER_BYTES = 4096
MAX_SMALL_CHUNKS = 1024
"""The maximum number of chunks below 8 KiB, which cost far more per byte. Amazon allows only one."""

_SMALL_CHUNK_BYTES = 8192
_MAX_LINE_BYTES = 128
_CHUNK_LINE = re.compile(rb"([0-9A-Fa-f]{1,16})(?:;chunk-signature=([!-~]*))?\r\n")
_TRAILER_SIGNATURE = "x-amz-trailer-signature"
_EMPTY_HASH = hashlib.sha256().hexdigest()


class SignatureChain:
    """
    The verifier of the signatures in a body.

    :param seed: the request's own signature.
    """

    def __init__(self, secret: str, scope: Scope, seed: str) -> None:
        self._secret = secret
        self._scope = scope
        self._previous = seed

    def verify(self, kind: str, hashes: str, signature: bytes) -> None:
        """Verify the next signature. ``kind`` is ``PAYLOAD`` or ``TRAILER``."""
        text = self._scope.string_to_sign(f"{ALGORITHM}-{kind}", f"{self._previous}\n{hashes}")
        self._previous = self._scope.sign(self._secret, text)
        if not hmac.compare_digest(self._previous.encode(), signature):
            raise S3Error("SignatureDoesNotMatch", f"a signature in the request's {kind.lower()} does not match")


class ChunkDecoder:
    """
    An incremental decoder for one body. It returns data before verifying it; only :meth:`finish` vouches for it.

    :param length: the declared length of the decoded data, if any.
    :param chain: verifies the signatures, or ``None`` if the chunks are unsigned.
    :param trailer_names: the fields that the trailer must have, or ``None`` if the body has no trailer.
    """

    def __init__(
        self, length: int | None, chain: SignatureChain | None, trailer_names: Collection[str] | None
    ) -> None:
        self._length = length
        self._chain = chain
        self._trailer_names = trailer_names
        self._decoded = 0
        """The total size of the chunks that have started."""
        self._remaining = 0
        """The number of bytes that are missing from the current chunk's data."""
        self._line = b""
        self._expects_line_break = False
        self._hasher = hashlib.sha256()
        self._signature = b""
        self._small_chunks = 0
        self._trailer: bytes | None = None
        """The bytes after the empty chunk, or ``None`` until that chunk has arrived."""

    def feed(self, data: bytes) -> bytes:
        """Decode the next part of the body."""
        view, offset, decoded = memoryview(data), 0, []
        while offset < len(data):
            if self._remaining:
                decoded.append(view[offset : offset + self._remaining])
                offset += len(decoded[-1])
                self._take_data(decoded[-1])
            elif self._trailer is not None:
                self._trailer += data[offset : offset + MAX_TRAILER_BYTES + 1]
                if len(self._trailer) > MAX_TRAILER_BYTES:
                    raise _malformed_trailer(f"is longer than {MAX_TRAILER_BYTES} bytes")
                break
            else:
                end = data.find(b"\n", offset, offset + _MAX_LINE_BYTES) + 1 or offset + _MAX_LINE_BYTES
                self._take_line(data[offset:end])
                offset = end
        return b"".join(decoded)

    def _take_data(self, data: memoryview) -> None:
        self._remaining -= len(data)
        if self._chain is not None:
            self._hasher.update(data)
        if not self._remaining:
            self._expects_line_break = True
            self._verify_chunk()

    def _verify_chunk(self) -> None:
        if self._chain is not None:
            self._chain.verify("PAYLOAD", f"{_EMPTY_HASH}\n{self._hasher.hexdigest()}", self._signature)
            self._hasher = hashlib.sha256()

    def _take_line(self, part: bytes) -> None:
        self._line += part
        if len(self._line) < _MAX_LINE_BYTES and not part.endswith(b"\n"):
            return
        line, self._line = self._line, b""
        if self._expects_line_break:
            self._expects_line_break = False
            if line != b"\r\n":
                raise S3Error(
                    "IncompleteBody", "a chunk's data does not have the size that its first line declares"
                )
            return
        match = _CHUNK_LINE.fullmatch(line)
        if match is None or (match[2] is None) != (self._chain is None):
            raise S3Error("IncompleteBody", "the body is not in the form that x-amz-content-sha256 declares")
        self._remaining, self._signature = int(match[1], 16), match[2]
        self._decoded += self._remaining
        self._small_chunks += 0 < self._remaining < _SMALL_CHUNK_BYTES
        if self._small_chunks > MAX_SMALL_CHUNKS:
            message = f"only the last chunk should be smaller than {_SMALL_CHUNK_BYTES} bytes"
            raise S3Error("InvalidChunkSizeError", message, status=403)
        if self._length is not None and self._decoded > self._length:
            raise S3Error("IncompleteBody", "the chunks are longer than x-amz-decoded-content-length declares")
        if not self._remaining:
            self._verify_chunk()
            self._trailer = b""

    def finish(self) -> dict[str, str]:
        """Verify that the body was complete and authentic, and return the fields of its trailer."""
        if self._trailer is None:
            raise S3Error("IncompleteBody", "the body ended before its final chunk")
        if self._length is not None and self._decoded < self._length:
            raise S3Error("IncompleteBody", "the chunks are shorter than x-amz-decoded-content-length declares")
        # Clients differ in their line breaks and empty lines.
        lines = [line.decode("latin-1").partition(":") for line in self._trailer.splitlines() if line]
        fields = {name.lower(): value.strip(" \t") for name, _, value in lines}
        expected = set(self._trailer_names or ())
        chain = None if self._trailer_names is None else self._chain
        if chain is not None:
            expected.add(_TRAILER_SIGNATURE)
        if len(fields) != len(lines) or fields.keys() != expected:
            raise _malformed_trailer("does not have exactly the fields that the request declares")
        if chain is not None:
            signature = fields.pop(_TRAILER_SIGNATURE).encode("latin-1")
            text = "".join(f"{name}:{value}\n" for name, value in sorted(fields.items()))
            chain.verify("TRAILER", hashlib.sha256(text.encode("latin-1")).hexdigest(), signature)
        return fields


def _malformed_trailer(problem: str) -> S3Error:
    return S3Error("MalformedTrailerError", f"the body's trailer {problem}")
