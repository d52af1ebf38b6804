"""The body of a request, in the form that ``x-amz-content-sha256`` declares."""

import re
from collections.abc import AsyncIterator, Mapping

from callfs.runtime.quantities import size_text
from callfs.web.s3.auth.chunked import MAX_TRAILER_BYTES, ChunkDecoder, SignatureChain
from callfs.web.s3.auth.claims import Claim
from callfs.web.s3.auth.signature_v4 import PAYLOAD_HEADER, UNSIGNED_PAYLOAD
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.request import Payload
from callfs.web.server.http.request_body import BodyStream
from callfs.web.server.http.request_head import tokens

MAX_UNDECLARED_BYTES = 1024**2
"""The longest body that is held in memory for a sender whose signature is not verified yet."""

_DECODED_LENGTH = "x-amz-decoded-content-length"
_SHA256 = re.compile("[0-9A-Fa-f]{64}")
_STREAMING = {
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD": (True, False),
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER": (True, True),
    "STREAMING-UNSIGNED-PAYLOAD-TRAILER": (False, True),
}
"""For each streaming form, whether its chunks are signed and whether it has a trailer."""


class PlainPayload:
    """A body without an encoding; see :class:`callfs.web.s3.request.Payload`."""

    trailers: Mapping[str, str] = frozendict()

    def __init__(self, body: BodyStream, declared_length: int | None, sha256: bytes | None = None) -> None:
        self._body = body
        self.declared_length = declared_length
        self.sha256 = sha256

    @property
    def has_sender_changed(self) -> bool:
        """See :class:`callfs.web.s3.request.Payload`."""
        return self._body.has_sender_changed

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._body

    def read_if_buffered(self, max_bytes: int) -> bytes | None:
        """See :class:`callfs.web.s3.request.Payload`."""
        return self._body.read_if_buffered(max_bytes)


class ChunkedPayload(PlainPayload):
    """An ``aws-chunked`` body."""

    def __init__(self, body: BodyStream, declared_length: int | None, decoder: ChunkDecoder) -> None:
        super().__init__(body, declared_length)
        self._decoder = decoder

    async def __aiter__(self) -> AsyncIterator[bytes]:
        # The last data is held back until all is verified, because a peer that is sent it waits for nothing more.
        size, last = 0, b""
        async for chunk in self._body:
            if data := self._decoder.feed(chunk):
                size += len(data)
                if size == self.declared_length:
                    last = data
                else:
                    yield data
        self.trailers = self._decoder.finish()
        if last:
            yield last

    def read_if_buffered(self, max_bytes: int) -> bytes | None:
        """See :class:`callfs.web.s3.request.Payload`."""
        if self.declared_length is None or self.declared_length > max_bytes:
            return None
        encoded = self._body.read_if_buffered(max_bytes + MAX_TRAILER_BYTES)
        if encoded is None:
            return None
        data = self._decoder.feed(encoded)
        self.trailers = self._decoder.finish()
        return data


class HashedPayload(PlainPayload):
    """A body that was read in advance, because its hash was needed to verify the signature."""

    def __init__(self, body: BodyStream, data: bytes) -> None:
        super().__init__(body, len(data))
        self.data = data

    @classmethod
    async def read(cls, body: BodyStream, headers: Mapping[str, str]) -> HashedPayload:
        """Read the body of a signed request that lacks ``x-amz-content-sha256``."""
        data = bytearray()
        is_encoded = _DECODED_LENGTH in headers or "x-amz-trailer" in headers
        if not is_encoded and (body.declared_length or 0) <= MAX_UNDECLARED_BYTES:
            async for chunk in body:
                data += chunk
                if len(data) > MAX_UNDECLARED_BYTES:
                    break
            else:
                return cls(body, bytes(data))
        raise missing_payload_header(f"a body that is aws-chunked or longer than {size_text(MAX_UNDECLARED_BYTES)}")

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self.data:
            yield self.data

    def read_if_buffered(self, max_bytes: int) -> bytes | None:
        """See :class:`callfs.web.s3.request.Payload`."""
        return self.data if len(self.data) <= max_bytes else None


def missing_payload_header(case: str) -> S3Error:
    """Return the error for a body that cannot be verified."""
    return S3Error(
        "InvalidRequest",
        f"Missing required header for this request: {PAYLOAD_HEADER}. For {case}, set it to the body's SHA-256 "
        f"or to {UNSIGNED_PAYLOAD}",
    )


def payload_of(body: BodyStream, headers: Mapping[str, str], claim: Claim | None, secret: str) -> Payload:
    """Return a request's payload. ``claim`` and ``secret`` are its verified signature, if it has one."""
    form = headers.get(PAYLOAD_HEADER, UNSIGNED_PAYLOAD)
    is_signed, has_trailer = _STREAMING.get(form, (False, False))
    if "x-amz-trailer" in headers and not has_trailer:
        raise S3Error("InvalidRequest", f"x-amz-trailer needs an {PAYLOAD_HEADER} that ends in -TRAILER")
    if not (is_signed or has_trailer):
        if form != UNSIGNED_PAYLOAD and not _SHA256.fullmatch(form):
            forms = ", ".join((UNSIGNED_PAYLOAD, *_STREAMING))
            raise invalid_argument(PAYLOAD_HEADER, form, f"must be a SHA-256 in hexadecimal, or one of {forms}")
        # The chunks' framing would otherwise be stored as content.
        if _DECODED_LENGTH in headers and headers[_DECODED_LENGTH] != str(body.declared_length):
            raise S3Error("InvalidRequest", f"an aws-chunked body needs a streaming {PAYLOAD_HEADER}")
        return PlainPayload(body, body.declared_length, None if form == UNSIGNED_PAYLOAD else bytes.fromhex(form))
    chain = None
    if is_signed:
        if claim is None or claim.scope is None:
            raise S3Error("InvalidRequest", "signed chunks need a request with Signature Version 4")
        chain = SignatureChain(secret, claim.scope, claim.signature)
    declared = headers.get(_DECODED_LENGTH)
    if declared is not None and not re.fullmatch("[0-9]{1,18}", declared):
        raise invalid_argument(_DECODED_LENGTH, declared, "must be a number of bytes")
    length = None if declared is None else int(declared)
    trailer_names = tokens(headers.get("x-amz-trailer")) if has_trailer else None
    return ChunkedPayload(body, length, ChunkDecoder(length, chain, trailer_names))
