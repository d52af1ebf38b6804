"""Receiving the body of a request, and verifying every digest that the client declared for it."""

import base64
from collections.abc import AsyncIterator, Mapping
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.errors import S3_CODE
from callfs.fs.write.spec import MAX_COLLECTED_BYTES, ExpectedDigest, Source, WriteSpec
from callfs.metadata.system_attributes import CHECKSUM, ETAG
from callfs.runtime.quantities import size_text
from callfs.runtime.threads import JobRunner
from callfs.web.s3 import checksums, xml
from callfs.web.s3.checksums import FULL_OBJECT, HASHERS, Checksum
from callfs.web.s3.errors import S3Error
from callfs.web.s3.request import Payload, S3Request

MAX_PUT_BYTES = 5 * 1024**3
SMALL_BYTES = 64 * 1024

_MAX_JOINTLY_HASHED_BYTES = 16 * 1024**2
"""
The largest object that is hashed by the jobs that store it, as all parts are. Clients send many of those at once.
A larger object tends to arrive alone, and is faster if its MD5 has a core to itself.
"""


class _ExpectedChecksum(ExpectedDigest):
    """The digest in a checksum header, whose mismatch has another code than that of the payload hash."""

    def error_details(self) -> dict[str, str]:
        return {S3_CODE: "BadDigest"}


class Digests:
    """
    The MD5 and the checksum of content, computed as it passes.

    :param algorithm: the algorithm of the checksum, if one is wanted.
    """

    def __init__(self, algorithm: str | None = None) -> None:
        self._algorithm = algorithm
        self._md5 = HASHERS["MD5"]()
        self._hasher = None if algorithm is None else HASHERS[algorithm]()

    def update(self, data: bytes) -> None:
        """Add data."""
        self._md5.update(data)
        if self._hasher is not None:
            self._hasher.update(data)

    async def hashed(self, chunks: AsyncIterator[bytes] | Payload, jobs: JobRunner) -> AsyncIterator[bytes]:
        """Yield the chunks. Each is hashed in a thread while the consumer stores it. Then call :meth:`verify`."""
        hashing: Deferred[Any] | None = None
        async for chunk in chunks:
            if hashing is not None:
                await hashing
            hashing = jobs.run(self.update, chunk)
            yield chunk
        if hashing is not None:
            await hashing
        self.verify()

    def verify(self) -> None:
        """Check the complete content against what was declared for it."""

    def digest(self) -> bytes:
        """Return the MD5 of the content."""
        return self._md5.digest()

    @property
    def checksum(self) -> Checksum | None:
        """The checksum of the content, if one is wanted."""
        if self._algorithm is None or self._hasher is None:
            return None
        return Checksum(self._algorithm, FULL_OBJECT, base64.b64encode(self._hasher.digest()).decode())

    def attributes(self) -> dict[str, str]:
        """Return the attributes that store the digests."""
        etag, checksum = self.digest().hex(), self.checksum
        return {ETAG: etag} if checksum is None else {ETAG: etag, CHECKSUM: checksum.encode()}


class DeclaredDigests(Digests):
    """
    The digests of a request body, which must match its ``Content-MD5`` and its checksum header or trailer.

    :param algorithm: the algorithm to compute if the request declares none.
    :param has_checksum: false if the checksum headers describe something other than the body.
    :ivar declared: the algorithm of the request's own checksum.
    """

    def __init__(
        self, headers: Mapping[str, str], payload: Payload, algorithm: str | None = None, has_checksum: bool = True
    ) -> None:
        self.declared = checksums.declared_algorithm(headers) if has_checksum else None
        super().__init__(self.declared or algorithm)
        self._payload = payload
        self._declared_md5 = self._declared_value = None
        if "content-md5" in headers:
            self._declared_md5 = checksums.decode_value("MD5", headers["content-md5"])
            if self._declared_md5 is None:
                raise S3Error("InvalidDigest", "Content-MD5 must be the Base64 encoding of 16 bytes")
        if self.declared is not None and checksums.header_name(self.declared) in headers:
            self._declared_value = _checksum_in(headers, self.declared)

    def delegate_sha256(self, spec: WriteSpec) -> WriteSpec:
        """Leave a SHA-256 checksum header to the write, which hashes the body anyway. Return its specification."""
        if self.declared != "SHA256" or self._declared_value is None:
            return spec
        self._hasher = None
        return replace(spec, digests=(*spec.digests, _ExpectedChecksum("sha256", self._declared_value)))

    @property
    def checksum(self) -> Checksum | None:
        """See :class:`Digests`. The value of a header is used as is, because other content is never published."""
        if self.declared is None or self._declared_value is None:
            return super().checksum
        return Checksum(self.declared, FULL_OBJECT, base64.b64encode(self._declared_value).decode())

    def verify(self) -> None:
        """See :class:`Digests`."""
        if self._declared_md5 not in (None, self.digest()):
            raise S3Error("BadDigest", "the body does not match Content-MD5")
        if self.declared is not None and self._hasher is not None:
            expected = self._declared_value or _checksum_in(self._payload.trailers, self.declared)
            if expected != self._hasher.digest():
                raise S3Error("BadDigest", f"the body does not match its {self.declared} checksum")


def _checksum_in(headers: Mapping[str, str], algorithm: str) -> bytes:
    return checksums.required_value(algorithm, headers.get(checksums.header_name(algorithm), ""))


async def _collect(payload: Payload, max_bytes: int) -> bytes:
    data = payload.read_if_buffered(max_bytes)
    if data is not None:
        return data
    collected = bytearray()
    if (payload.declared_length or 0) <= max_bytes:
        async for chunk in payload:
            collected += chunk
            if len(collected) > max_bytes:
                break
        else:
            if payload.has_sender_changed:
                raise S3Error(
                    "OperationAborted", "your permissions changed while the request was being sent; retry"
                )
            return bytes(collected)
    raise S3Error("MaxMessageLengthExceeded", f"the body is longer than {size_text(max_bytes)}")


async def read_body(request: S3Request, max_bytes: int, has_checksum: bool = True) -> bytes:
    """Read and verify a small body. See :class:`DeclaredDigests` for ``has_checksum``."""
    payload = request.payload
    digests = DeclaredDigests(request.headers, payload, has_checksum=has_checksum)
    data = await _collect(payload, max_bytes)
    sha256 = HASHERS["SHA256"]()
    sha256.update(data)
    if payload.sha256 not in (None, sha256.digest()):
        raise S3Error("XAmzContentSHA256Mismatch", "the body does not match x-amz-content-sha256")
    digests.update(data)
    digests.verify()
    return data


async def read_xml(
    request: S3Request,
    root_name: str,
    *,
    max_bytes: int = SMALL_BYTES,
    max_elements: int = 1000,
    has_checksum: bool = True,
) -> xml.Node:
    """Read, verify and parse an XML body."""
    return xml.parse(await read_body(request, max_bytes, has_checksum), root_name, max_elements)


async def receive(request: S3Request, digests: DeclaredDigests, spec: WriteSpec) -> tuple[WriteSpec, Source]:
    """Return the body as a write that is published only if all digests match, and that stores them."""
    payload, services = request.payload, request.services
    size = payload.declared_length
    if size == 0 and "content-length" not in request.headers and "transfer-encoding" not in request.headers:
        raise S3Error("MissingContentLength", "the request needs a Content-Length")
    if size:  # an empty body may create a directory, which no write verifies
        spec = digests.delegate_sha256(spec)
    body: bytes | AsyncIterator[bytes]
    check = None
    if size is not None and size <= MAX_COLLECTED_BYTES:
        body = await _collect(payload, size)
        digests.update(body)
        digests.verify()
    elif size is not None and (size <= _MAX_JOINTLY_HASHED_BYTES or "partNumber" in request.query):
        body, check = aiter(payload), digests
    else:
        body = digests.hashed(payload, services.jobs)
    if payload.sha256 is not None:  # every backend computes the SHA-256 anyway
        spec = replace(spec, digests=(*spec.digests, ExpectedDigest("sha256", payload.sha256)))
    max_size = min(services.settings.max_upload_bytes, MAX_PUT_BYTES)
    return spec, Source(body, max_size, size, digests.attributes, check=check)
