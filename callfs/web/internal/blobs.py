"""Raw access to this node's blobs for its peers, ``/v1/internal/blobs/{id}``."""

import hashlib
import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from typing import Any

import msgspec
from klein import Klein
from msgspec.structs import replace
from twisted.internet.defer import DeferredList, maybeDeferred
from twisted.logger import Logger

from callfs.backends.blob_batch import (
    BATCH_PATH,
    MAX_BATCH_BLOBS,
    MAX_BATCHED_BYTES,
    MAX_BATCHED_READ_BYTES,
    MAX_TOTAL_READ_BYTES,
    BatchedBlob,
)
from callfs.backends.crc_hasher import NONCE_HEADER, CrcHasher, new_hasher
from callfs.backends.interfaces import (
    BlobDamaged,
    BlobMissing,
    CommittedBlob,
    Hasher,
    IBlobBackend,
    IBlobReader,
    IJoiningDisk,
    IStagedBlob,
    ISyncingBackend,
    Joining,
)
from callfs.backends.labels import ILabelingBackend, NewPath, ShardLabel
from callfs.backends.sidecars import CHUNK_BYTES, Checksums
from callfs.crc_digests import NONCE_BYTES
from callfs.errors import (
    BadRequest,
    BlobTaken,
    CallFSError,
    ChecksumMismatch,
    Conflict,
    ContentLost,
    FileNotFound,
    ServiceUnavailable,
)
from callfs.fs.write.spec import MAX_COLLECTED_BYTES
from callfs.ids import is_blob_id, key_number
from callfs.model import DEFAULT_CONTENT_TYPE, BlobRef, ByteRange, LocalPlacement
from callfs.runtime.deferreds import gather_all, returns_deferred, shielded
from callfs.runtime.failure_log import log_failed
from callfs.runtime.written_file import from_headers, set_written_path
from callfs.storage.content.verified import CopyReader
from callfs.web.bodies import decode
from callfs.web.errors import error_response
from callfs.web.messages import BlobBody, Policy, Request, Response
from callfs.web.responses import json_response
from callfs.web.rest.files import download
from callfs.web.routing import Access, route
from callfs.web.semantics import digests, ranges
from callfs.web.semantics.dates import http_date, rfc3339
from callfs.web.server.http.response_body import prepare_body

BLOBS = "/v1/internal/blobs/{id}"
INSTANCE_HEADER = "X-CallFS-Instance-ID"
DECLARED_SIZE_HEADER = "X-CallFS-Declared-Size"
VERIFY_HEADER = "X-CallFS-Verify"
VERIFIED_HEADER = "X-CallFS-Verified"

_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")
_SIZE = re.compile(r"[0-9]{1,18}")
_BATCHED_READ = re.compile(rf"({_ID.pattern}):({_SIZE.pattern})")
_NONCE = re.compile(rf"[0-9a-f]{{{2 * NONCE_BYTES}}}")
_EXPECTED = re.compile(r"([0-9]{1,18}) ([0-9a-f]{64})")
_COMPARE_CHUNK_BYTES = 256 * 1024
_MAX_LABEL_BYTES = 64 * 1024
_MAX_BATCH_BYTES = 4 * MAX_BATCH_BLOBS * MAX_BATCHED_BYTES
_MAX_JOINING_BYTES = 2 * 1024 * 1024
_decode_joining = msgspec.msgpack.Decoder(Joining).decode
_decode_batch = msgspec.msgpack.Decoder(list[BatchedBlob]).decode
_log = Logger()

Handler = Callable[[IBlobBackend, str, Request], Awaitable[Response]]


class InternalBlobResource:
    """
    Routes that let other nodes read, store and delete blobs on this node's local disk.

    Every response, including errors, identifies this node in ``X-CallFS-Instance-ID``. A request may name its
    intended node in the same header. Any other node rejects the request, so a mistyped endpoint does no harm.

    :param backend: the local disk backend, or ``None`` if this node has none.
    :param instance_id: the ID of this node.
    :param checksums_of: returns the checksums that verify a blob for a peer. With ``None``, the disk is trusted.
    :param is_fenced: returns whether a blob's writer may no longer delete it, because it may have been adopted.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        backend: IBlobBackend | None,
        instance_id: str,
        *,
        checksums_of: Callable[[IBlobBackend, BlobRef], Awaitable[Checksums]] | None,
        is_fenced: Callable[[IBlobBackend, str], Awaitable[bool]],
    ) -> None:
        self._is_fenced = is_fenced
        self._checksums_of = checksums_of
        self._backend = backend
        self._instance_id = instance_id

    @route(router, BLOBS, methods=("GET", "HEAD"), access=Access.PEER)
    async def read(self, request: Request) -> Response:
        """
        Return the content of a blob, or the part that ``Range`` selects.

        If ``X-CallFS-Verify`` gives the blob's size and SHA-256, the response has ``X-CallFS-Verified``. A damaged
        first chunk is then ``CONTENT_LOST``, and a later one aborts the response. While missing checksums are being
        built, the status is 503 with ``being_verified``.
        """
        return await self._handle(request, _head if request.method == "HEAD" else self._read)

    @route(router, BLOBS, methods=("PUT",), access=Access.PEER)
    async def store(self, request: Request) -> Response:
        """Durably store the body as a new blob. Nothing is stored unless the whole body arrives."""
        return await self._handle(request, _store)

    @route(router, BATCH_PATH, methods=("PUT",), access=Access.PEER)
    async def store_batch(self, request: Request) -> Response:
        """Durably store several small blobs. See :mod:`callfs.backends.blob_batch`."""
        return await self._respond(request, lambda backend: _store_batch(backend, request))

    @route(router, BATCH_PATH, access=Access.PEER)
    async def read_batch(self, request: Request) -> Response:
        """Return the content of several small blobs. See :mod:`callfs.backends.blob_batch`."""
        return await self._respond(request, lambda backend: _read_batch(backend, request))

    @route(router, BLOBS, methods=("DELETE",), access=Access.PEER)
    async def delete(self, request: Request) -> Response:
        """Delete a blob. Deleting a missing blob succeeds."""
        return await self._handle(request, self._delete)

    async def _delete(self, backend: IBlobBackend, blob_id: str, _request: Request) -> Response:
        if not await self._is_fenced(backend, blob_id):
            await backend.delete(blob_id)
        return Response(status=204)

    @route(router, BLOBS + "/join", methods=("PUT",), access=Access.PEER)
    async def join(self, request: Request) -> Response:
        """Durably store a new blob that consists of parts on this node's disk."""
        return await self._handle(request, _join)

    @route(router, BLOBS + "/label", methods=("POST",), access=Access.PEER)
    async def label(self, request: Request) -> Response:
        """Attach a label to a shard."""
        return await self._handle(request, _label)

    @route(router, BLOBS + "/label", methods=("PATCH",), access=Access.PEER)
    async def relabel(self, request: Request) -> Response:
        """Replace the path in the label of a copy."""
        return await self._handle(request, _relabel)

    def _handle(self, request: Request, handler: Handler) -> Awaitable[Response]:
        return self._respond(request, lambda backend: handler(backend, _blob_id(request), request))

    async def _respond(self, request: Request, handler: Callable[[IBlobBackend], Awaitable[Response]]) -> Response:
        """Run ``handler`` and add this node's ID to the response."""
        try:
            response = await handler(self._local_backend(request))
        except BlobMissing:
            response = error_response(FileNotFound("blob not found on this node"))
        except BlobDamaged as error:
            response = error_response(ContentLost(error.message))
        except BlobTaken as error:
            # The peer chose the ID, so a collision is reported as a conflict.
            response = error_response(Conflict(error.message))
        except CallFSError as error:
            response = error_response(error)
        return replace(response, headers={**response.headers, INSTANCE_HEADER: self._instance_id})

    async def _read(self, backend: IBlobBackend, blob_id: str, request: Request) -> Response:
        reader = await backend.open(blob_id)
        try:
            modified_at = None
            with suppress(BlobMissing):  # just deleted; an open reader can still read to the end
                modified_at = (await backend.stat(blob_id)).modified_at
            headers = _headers(reader.size, modified_at)
            if (expected := request.header(VERIFY_HEADER)) is not None:
                reader = await self._verifying(backend, self._expected_blob(blob_id, expected), reader)
                headers[VERIFIED_HEADER] = "true"
            response = _content(reader, headers, request)
            assert isinstance(response.body, BlobBody)
            await prepare_body(response.body)
        except BaseException:
            reader.close()
            raise
        return response

    def _expected_blob(self, blob_id: str, expected: str) -> BlobRef:
        found = _EXPECTED.fullmatch(expected)
        if found is None or int(found[1]) <= CHUNK_BYTES:
            raise BadRequest(f"{VERIFY_HEADER} must be a size above {CHUNK_BYTES} and a hex-encoded SHA-256")
        return BlobRef(blob_id, int(found[1]), bytes.fromhex(found[2]), LocalPlacement(self._instance_id))

    async def _verifying(self, backend: IBlobBackend, blob: BlobRef, reader: IBlobReader) -> CopyReader:
        if reader.size != blob.size:
            raise BlobDamaged
        if self._checksums_of is None or key_number(blob.id):  # decryption verifies every chunk
            return CopyReader(reader, None)
        return CopyReader(reader, await self._checksums_of(backend, blob))

    def _local_backend(self, request: Request) -> IBlobBackend:
        addressee = request.header(INSTANCE_HEADER)
        if addressee is not None and addressee != self._instance_id:
            raise Conflict(f"this request is addressed to another node, not {self._instance_id}")
        if self._backend is None:
            raise ServiceUnavailable(f"node {self._instance_id} does not store blobs on a local disk")
        return self._backend


def _blob_id(request: Request) -> str:
    blob_id = request.captured["id"]
    if _ID.fullmatch(blob_id) is None:
        raise BadRequest("a blob ID must be 1 to 64 letters, digits, '_' or '-'")
    return blob_id


async def _head(backend: IBlobBackend, blob_id: str, request: Request) -> Response:
    found = await backend.stat(blob_id)
    return Response(headers=_headers(found.size, found.modified_at), content_length=max(found.size, 0))


def _content(reader: IBlobReader, headers: dict[str, str], request: Request) -> Response:
    parts = ranges.select(request.header("range"), reader.size)
    if parts is not None:
        return download.partial_response(reader, headers, parts, reader.size, f"callfs-{request.request_id}")
    body = BlobBody(reader, (ByteRange(0, reader.size),) if reader.size else ())
    return Response(headers=headers, body=body, policy=Policy.STORED)


def _headers(size: int, modified_at: int | None) -> dict[str, str]:
    headers = {"Content-Type": DEFAULT_CONTENT_TYPE, "Accept-Ranges": "bytes", "X-CallFS-Size": str(size)}
    if modified_at is not None:
        headers |= {"Last-Modified": http_date(modified_at), "X-CallFS-MTime": rfc3339(modified_at)}
    return headers


async def _read_batch(backend: IBlobBackend, request: Request) -> Response:
    listed = (request.query("blobs") or "").split(",", MAX_BATCH_BLOBS)
    found = (_BATCHED_READ.fullmatch(each) for each in listed[:MAX_BATCH_BLOBS])
    blobs = [
        (each[1], int(each[2])) for each in found if each is not None and int(each[2]) <= MAX_BATCHED_READ_BYTES
    ]
    if len(blobs) != len(listed) or sum(size for _, size in blobs) > MAX_TOTAL_READ_BYTES:
        raise BadRequest(
            f"blobs must list at most {MAX_BATCH_BLOBS} blobs as ID:SIZE, "
            f"of at most {MAX_BATCHED_READ_BYTES} bytes each and {MAX_TOTAL_READ_BYTES} in total"
        )
    contents = await gather_all([_read_small(backend, *blob) for blob in blobs])
    return Response(headers={"Content-Type": DEFAULT_CONTENT_TYPE}, body=msgspec.msgpack.encode(contents))


@returns_deferred
async def _read_small(backend: IBlobBackend, blob_id: str, size: int) -> bytes | None:
    try:
        with closing(await backend.open(blob_id)) as reader:
            return await reader.read(0, size) if reader.size == size else None
    except BlobMissing, CallFSError:
        return None


async def _join(backend: IBlobBackend, blob_id: str, request: Request) -> Response:
    set_written_path(*from_headers(request.headers))
    try:
        joining = _decode_joining(await request.body.read(_MAX_JOINING_BYTES))
        committed = await IJoiningDisk(backend).join_parts(blob_id, joining)
    except (msgspec.MsgspecError, ValueError) as error:
        raise BadRequest(f"the parts cannot be joined: {error}") from None
    return Response(headers={"Content-Type": "application/json"}, body=msgspec.json.encode(committed))


async def _label(backend: IBlobBackend, blob_id: str, request: Request) -> Response:
    label = decode(await request.body.read(_MAX_LABEL_BYTES), ShardLabel)
    await ILabelingBackend(backend).label_shard(blob_id, label)
    return Response(status=204)


async def _relabel(backend: IBlobBackend, blob_id: str, request: Request) -> Response:
    change = decode(await request.body.read(_MAX_LABEL_BYTES), NewPath)
    await ILabelingBackend(backend).relabel(blob_id, change.path)
    return Response(status=204)


async def _store(backend: IBlobBackend, blob_id: str, request: Request) -> Response:
    if not is_blob_id(blob_id):
        raise BadRequest("this ID is not valid for a new blob")
    expected_digests = digests.expected_digests(request.headers)
    data = None if expected_digests else request.body.read_if_buffered(MAX_COLLECTED_BYTES)
    if data is not None:
        stored = await _store_whole(backend, blob_id, request, data)
    else:
        try:
            existing = await backend.open(blob_id)
        except BlobMissing:
            stored = await _store_new(backend, blob_id, request, expected_digests)
        else:
            stored = await _verify_existing(backend, blob_id, existing, request.body, _nonce(request))
    report = {"id": blob_id, "size": stored.size, "sha256": stored.sha256.hex()}
    return json_response(request, report, 201)


async def _store_batch(backend: IBlobBackend, request: Request) -> Response:
    try:
        blobs = _decode_batch(await request.body.read(_MAX_BATCH_BYTES))
    except msgspec.MsgspecError as error:
        raise BadRequest(f"the batch is malformed: {error}") from None
    if len(blobs) > MAX_BATCH_BLOBS or not all(is_blob_id(blob.id) for blob in blobs):
        raise BadRequest(f"a batch holds at most {MAX_BATCH_BLOBS} blobs, whose IDs must be valid for new blobs")
    work = []
    for blob in blobs:
        path, user, written_at = blob.file or (None, "", 0)
        set_written_path(path, written_at, user)
        work.append(maybeDeferred(backend.store, blob.id, blob.data))
    outcomes: list[Any] = await shielded(DeferredList(work, consumeErrors=True))
    reported = [stored.sha256.hex() if is_stored else None for is_stored, stored in outcomes]
    return json_response(request, reported, 201)


async def _store_whole(backend: IBlobBackend, blob_id: str, request: Request, data: bytes) -> CommittedBlob:
    """Store a body that has already arrived. Retries are rare, so look for an existing blob only on a collision."""
    set_written_path(*from_headers(request.headers))
    try:
        return await shielded(backend.store(blob_id, data))
    except BlobTaken, ValueError:
        with suppress(BlobMissing):
            return await _verify_existing(backend, blob_id, await backend.open(blob_id), _single_chunk(data))
        raise Conflict("another request is storing a blob with this ID") from None


async def _single_chunk(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def _store_new(
    backend: IBlobBackend, blob_id: str, request: Request, expected_digests: tuple[tuple[str, bytes], ...]
) -> CommittedBlob:
    """Store the body as a new blob. An interrupted upload leaves nothing behind."""
    hashers: dict[str, Hasher] = {
        algorithm: hashlib.new(algorithm, usedforsecurity=False)
        for algorithm, _ in expected_digests
        if algorithm != "sha256"
    }
    set_written_path(*from_headers(request.headers))
    crc = None
    if (nonce := _nonce(request)) is not None:
        hashers["crc"] = crc = CrcHasher(nonce)
    try:
        staged = await backend.stage(blob_id, _declared_size(request), tuple(hashers.values()), crc)
    except ValueError:
        raise Conflict("another request is storing a blob with this ID") from None
    try:
        async for chunk in request.body:
            await staged.write(chunk)
    except BaseException:
        await shielded(staged.abort())
        raise
    # The body is complete, so finish even if the sender disconnects.
    return await shielded(_commit_and_verify(backend, blob_id, staged, dict(expected_digests), hashers))


@returns_deferred
async def _commit_and_verify(
    backend: IBlobBackend,
    blob_id: str,
    staged: IStagedBlob,
    expected_digests: dict[str, bytes],
    hashers: dict[str, Hasher],
) -> CommittedBlob:
    try:
        committed = await staged.commit()
    except Exception:
        await staged.abort()
        raise
    for algorithm, value in expected_digests.items():
        found = hashers[algorithm].digest() if algorithm in hashers else committed.sha256
        if found != value:
            await _discard(backend, blob_id)
            raise ChecksumMismatch(f"the {algorithm} digest of the body does not match the declared digest")
    return committed


async def _discard(backend: IBlobBackend, blob_id: str) -> None:
    try:
        await backend.delete(blob_id)
    except Exception as error:
        text = "could not delete blob {blob_id} after a digest mismatch"
        log_failed(_log, text, error, event="discard_failed", blob_id=blob_id)


async def _verify_existing(
    backend: IBlobBackend,
    blob_id: str,
    existing: IBlobReader,
    chunks: AsyncIterable[bytes],
    nonce: bytes | None = None,
) -> CommittedBlob:
    """
    Compare the body with an existing blob and close it. A sender that missed the response can thus safely retry.

    Hashing runs on the reactor thread, because retries are rare and each chunk takes less than a millisecond.

    :raises Conflict: the existing blob has different content.
    """
    sha256 = new_hasher(nonce)
    size = 0
    with closing(existing):
        async for body in chunks:
            for start in range(0, len(body), _COMPARE_CHUNK_BYTES):
                chunk = body[start : start + _COMPARE_CHUNK_BYTES]
                if await existing.read(size, len(chunk)) != chunk:
                    raise _content_conflict()
                sha256.update(chunk)
                size += len(chunk)
    if size != existing.size:
        raise _content_conflict()
    if ISyncingBackend.providedBy(backend):
        # The first request may still be syncing the blob, or its process may have died before that.
        await backend.sync(blob_id)
    return CommittedBlob(size=size, sha256=sha256.digest())


def _content_conflict() -> Conflict:
    return Conflict("a blob with this ID already exists and has different content")


def _nonce(request: Request) -> bytes | None:
    """Return the nonce of the blob's CRC digest, or ``None`` if it needs a SHA-256."""
    if (text := request.header(NONCE_HEADER)) is None:
        return None
    if _NONCE.fullmatch(text) is None:
        raise BadRequest(f"{NONCE_HEADER} must be {NONCE_BYTES} bytes in lowercase hex")
    return bytes.fromhex(text)


def _declared_size(request: Request) -> int | None:
    """Return the expected body size, if known. A chunked request can only supply it as a hint in a header."""
    declared = request.body.declared_length
    if declared is not None:
        return declared
    hint = request.header(DECLARED_SIZE_HEADER)
    return int(hint) if hint is not None and _SIZE.fullmatch(hint) is not None else None
