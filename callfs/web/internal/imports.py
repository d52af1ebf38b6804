"""The API behind ``callfs import``: ``/v1/internal/import``. No route accepts a path on the host or a URL."""

from collections.abc import AsyncIterator
from typing import Annotated, Any

import msgspec
from klein import Klein

from callfs.errors import BadRequest, CallFSError
from callfs.fs.imports.operations import (
    LENGTH_BYTES,
    MAX_OPERATIONS,
    MAX_REQUEST_BYTES,
    SHA256_BYTES,
    Operation,
    Outcome,
    Rejection,
    Store,
)
from callfs.fs.imports.service import Imports, Result
from callfs.web.errors import error_response
from callfs.web.messages import Request, Response
from callfs.web.routing import Access, route

_MAX_DESCRIPTION_BYTES = 1024 * 1024
_HEADERS = {"Content-Type": "application/msgpack", "Cache-Control": "no-store"}
_PATHS = msgspec.msgpack.Decoder(Annotated[list[str], msgspec.Meta(max_length=MAX_OPERATIONS)])
_OPERATIONS = msgspec.msgpack.Decoder(Annotated[list[Operation], msgspec.Meta(max_length=MAX_OPERATIONS)])
_STORE = msgspec.msgpack.Decoder(Store)


class ImportResource:
    """Routes that look up and write many entries per request."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, imports: Imports) -> None:
        self._imports = imports

    @route(router, "/v1/internal/import/inspect", methods=("POST",), access=Access.INTERNAL)
    async def inspect(self, request: Request) -> Response:
        """Describe the entries at a list of paths."""
        return _response(await self._imports.inspect(_decode(_PATHS, await request.body.read(MAX_REQUEST_BYTES))))

    @route(router, "/v1/internal/import/batch", methods=("POST",), access=Access.INTERNAL)
    async def batch(self, request: Request) -> Response:
        """Execute a list of operations, and return the outcome of each."""
        operations = _decode(_OPERATIONS, await request.body.read(MAX_REQUEST_BYTES))
        request.audit.path, request.audit.objects = operations[0].path if operations else None, len(operations)
        return _response([_outcome(result) for result in await self._imports.execute(operations)])

    @route(router, "/v1/internal/import/staging", methods=("POST",), access=Access.INTERNAL)
    async def staging(self, request: Request) -> Response:
        """Create the directory that receives clones, or respond with 409 if they are not allowed."""
        await self._imports.prepare_staging()
        return _response(None)

    @route(router, "/v1/internal/import/file", methods=("POST",), access=Access.INTERNAL)
    async def file(self, request: Request) -> Response:
        """Write one file. The body is the length of an operation, the operation, the content and its SHA-256."""
        body = _Fields(aiter(request.body))
        length = int.from_bytes(await body.read(LENGTH_BYTES))
        if length > _MAX_DESCRIPTION_BYTES:
            raise BadRequest("the description of the file is too long")
        operation = _decode(_STORE, await body.read(length))
        request.audit.path = operation.path
        sha256 = bytearray()

        async def content() -> AsyncIterator[bytes]:
            async for chunk in body.stream(operation.size):
                yield chunk
            sha256.extend(await body.read(SHA256_BYTES))
            await body.expect_end()

        return _response(await self._imports.store_stream(operation, content(), sha256))


class _Fields:
    """A body that consists of consecutive fields with known lengths."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = b""

    async def stream(self, length: int) -> AsyncIterator[bytes]:
        while length:
            if not (chunk := self._rest or await anext(self._chunks, b"")):
                raise BadRequest("the body is incomplete")
            chunk, self._rest = chunk[:length], chunk[length:]
            length -= len(chunk)
            yield chunk

    async def read(self, length: int) -> bytes:
        return b"".join([chunk async for chunk in self.stream(length)])

    async def expect_end(self) -> None:
        if self._rest or await anext(self._chunks, b""):
            raise BadRequest("the body is longer than its description states")


def _decode(decoder: msgspec.msgpack.Decoder[Any], data: bytes) -> Any:
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"invalid import request: {error}") from None


def _outcome(result: Result) -> Outcome:
    if not isinstance(result, CallFSError):
        return Outcome(result)
    response = error_response(result)
    assert isinstance(response.body, bytes)
    return Outcome(None, Rejection(response.status, response.body))


def _response(value: object) -> Response:
    return Response(headers=_HEADERS, body=msgspec.msgpack.encode(value))
