"""The API behind ``callfs repair``: ``/v1/internal/repair``."""

from typing import Annotated

import msgspec
from klein import Klein

from callfs.errors import BadRequest
from callfs.jobs.redundancy import lost_files
from callfs.storage.context import StorageContext
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, route

_BASE = "/v1/internal/repair"
_ID = Parameter("id", "The ID of the file.")
_Key = Annotated[str, msgspec.Meta(pattern=r"^[!-~]*\Z", max_length=4096)]


class _PageBody(JsonBody, frozen=True):
    after: _Key = ""


class _RecoverBody(JsonBody, frozen=True):
    id: _Key
    sha256: bytes
    removes: bool = False


class RepairResource:
    """Routes that list the lost files, and that take their content."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, context: StorageContext) -> None:
        self._context = context

    @route(router, f"{_BASE}/verify", methods=("POST",), access=Access.INTERNAL)
    async def verify(self, request: Request, body: _PageBody) -> Response:
        """Read a page of blobs, and mark the damaged ones."""
        return _respond(request, await lost_files.verify_page(self._context, body.after))

    @route(router, f"{_BASE}/lost", methods=("POST",), access=Access.INTERNAL)
    async def lost(self, request: Request, body: _PageBody) -> Response:
        """List a page of the lost files."""
        return _respond(request, await lost_files.list_lost(self._context, body.after))

    @route(router, f"{_BASE}/content", methods=("POST",), access=Access.INTERNAL, parameters=(_ID,))
    async def content(self, request: Request) -> Response:
        """Heal the file whose ID is in the query. The body must have the file's SHA-256."""
        inode_id = _ID.of(request) or ""
        if not (inode_id and inode_id.isascii() and inode_id.isprintable()):
            raise BadRequest("id must be the ID of a file")
        await lost_files.supply(self._context, inode_id, aiter(request.body))
        return _respond(request, {})

    @route(router, f"{_BASE}/recover", methods=("POST",), access=Access.INTERNAL)
    async def recover(self, request: Request, body: _RecoverBody) -> Response:
        """Check a lost file again, and optionally remove it."""
        is_repaired = await lost_files.recover(self._context, body.id, body.sha256, body.removes)
        return _respond(request, {"is_repaired": is_repaired})


def _respond(request: Request, value: object) -> Response:
    return json_response(request, msgspec.to_builtins(value), headers=NO_STORE)
