"""
Compresses large listings with gzip for the clients that accept it.

A route must ask for this. File content is never compressed, because its ranges and digests refer to the stored
bytes. Neither is a response with a secret, because its compressed size would reveal the secret piece by piece.
"""

import zlib
from collections.abc import AsyncIterator, Mapping

from msgspec.structs import replace

from callfs.web.messages import BlobBody, Response
from callfs.web.semantics.representation import prefers

MIN_BYTES = 8 * 1024
"""A smaller response fits into the first packets of a connection."""
_STEP_BYTES = 1024 * 1024
"""The most that is compressed at once. It takes the reactor a few milliseconds."""
_FASTEST = 1
_GZIP_FORMAT = 16 + zlib.MAX_WBITS


def accepts_gzip(headers: Mapping[str, str]) -> bool:
    """Return whether the headers of a request name gzip as an acceptable encoding."""
    return prefers(headers.get("accept-encoding"), "gzip", "identity")


def compress_listing(request_headers: Mapping[str, str], response: Response) -> Response:
    """Return the response compressed if it is large or streamed, and the client accepts that."""
    body = response.body
    assert not isinstance(body, BlobBody)
    if (isinstance(body, bytes) and len(body) < MIN_BYTES) or not accepts_gzip(request_headers):
        return response
    vary = ", ".join(filter(None, (response.headers.get("Vary"), "Accept-Encoding")))
    headers = {**response.headers, "Content-Encoding": "gzip", "Vary": vary}
    if not isinstance(body, bytes):
        body = _compress_stream(body)
    elif len(body) > _STEP_BYTES:
        body = _compress_stream(_steps(body))
    else:
        body = zlib.compress(body, _FASTEST, _GZIP_FORMAT)
    return replace(response, headers=headers, body=body, content_length=None)


async def _steps(body: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(body), _STEP_BYTES):
        yield body[start : start + _STEP_BYTES]


async def _compress_stream(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Compress each chunk completely, so that the client can use it before the next one is read."""
    compressor = zlib.compressobj(_FASTEST, wbits=_GZIP_FORMAT)
    try:
        async for chunk in chunks:
            if chunk:
                yield compressor.compress(chunk) + compressor.flush(zlib.Z_SYNC_FLUSH)
        yield compressor.flush()
    finally:
        if (close := getattr(chunks, "aclose", None)) is not None:
            await close()
