"""The API behind ``callfs encryption``: ``/v1/internal/encryption``."""

from collections.abc import Awaitable
from dataclasses import asdict
from typing import Annotated, Any, Literal, Protocol

import msgspec
from klein import Klein

from callfs.encryption.keys import MAX_KEY_NUMBER, Fingerprints
from callfs.errors import Conflict, StartupError
from callfs.fs.filesystem import Filesystem
from callfs.jobs.encryption import rewrite, survey
from callfs.metadata.commands import SetEncryption
from callfs.metadata.storage.encryption import encryption_of
from callfs.storage.cluster_state import read_root
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, route

_BASE = "/v1/internal/encryption"


class Node(Protocol):
    """The keys and the disk of this node. The methods raise ``StartupError`` with a message for the operator."""

    async def load(self) -> Fingerprints:
        """Read the key file again, and return its fingerprints."""

    async def mark(self, candidate: Fingerprints) -> None:
        """Confirm the store's keys, and mark the data directory and the bucket as encrypted."""

    async def spare_bytes(self) -> int | None:
        """Return how much the disk can take before its history is purged, or ``None`` without a disk."""


class _KeyBody(JsonBody, frozen=True):
    """A key, or none if the number is 0."""

    key_number: Annotated[int, msgspec.Meta(ge=0, le=MAX_KEY_NUMBER)] = 0
    fingerprint: Annotated[str, msgspec.Meta(max_length=32)] = ""
    except_disks: bool = False

    @property
    def fingerprints(self) -> Fingerprints:
        return {self.key_number: self.fingerprint} if self.key_number else {}


class _PageBody(JsonBody, frozen=True):
    after: Annotated[str, msgspec.Meta(pattern="^[0-9a-z]{0,26}$")] = ""


class _RewriteBody(_PageBody, frozen=True):
    keep_seconds: Annotated[float, msgspec.Meta(ge=0, le=100 * 365 * 86_400)] = 0
    spare_bytes: dict[str, int] = {}
    may_wait: bool = False


class _LeftoversBody(JsonBody, frozen=True):
    backend: Literal["localfs", "s3"]


class _OrphansBody(_LeftoversBody, frozen=True):
    after: Annotated[str, msgspec.Meta(max_length=1024)] = ""


class EncryptionResource:
    """Routes that change the key for new content, and that count and rewrite existing content."""

    router = Klein()

    def __init__(self, filesystem: Filesystem, node: Node) -> None:
        self._filesystem = filesystem
        self._context = filesystem.context
        self._node = node

    def _respond(self, request: Request, **fields: Any) -> Response:
        fields["instance_id"] = self._context.settings.instance_id
        return json_response(request, msgspec.to_builtins(fields, str_keys=True), headers=NO_STORE)

    @route(router, _BASE, access=Access.INTERNAL)
    async def state(self, request: Request) -> Response:
        """Return the store's keys, and the one for new content."""
        return self._respond(request, **msgspec.structs.asdict(encryption_of(await read_root(self._context))))

    @route(router, _BASE, methods=("POST",), access=Access.INTERNAL)
    async def change(self, request: Request, body: _KeyBody) -> Response:
        """Choose the key for new content. The caller must first check that every node has it, and mark them."""
        await _explained(self._node.mark(body.fingerprints))
        await self._context.metadata.apply(SetEncryption(at=self._context.now(), **msgspec.structs.asdict(body)))
        return self._respond(request)

    @route(router, f"{_BASE}/keys", methods=("POST",), access=Access.INTERNAL)
    async def load_keys(self, request: Request) -> Response:
        """Read this node's key file again, and return its fingerprints."""
        return self._respond(request, fingerprints=await _explained(self._node.load()))

    @route(router, f"{_BASE}/mark", methods=("POST",), access=Access.INTERNAL)
    async def mark(self, request: Request, body: _KeyBody) -> Response:
        """Prepare this node for a new key, or make it follow the store if the body has none."""
        await _explained(self._node.mark(body.fingerprints))
        return self._respond(request)

    @route(router, f"{_BASE}/space", methods=("POST",), access=Access.INTERNAL)
    async def space(self, request: Request) -> Response:
        """Return the space that a rewrite may take on this node's disk."""
        return self._respond(request, spare_bytes=await self._node.spare_bytes())

    @route(router, f"{_BASE}/usage", methods=("POST",), access=Access.INTERNAL)
    async def usage(self, request: Request, body: _PageBody) -> Response:
        """Count a batch of blobs by key. Pass ``after`` from the response to get the next batch."""
        return self._respond(request, **msgspec.structs.asdict(await survey.count_usage(self._context, body.after)))

    @route(router, f"{_BASE}/leftovers", methods=("POST",), access=Access.INTERNAL)
    async def leftovers(self, request: Request, body: _LeftoversBody) -> Response:
        """Count the outdated content that belongs to no file, on this node's disk or in the bucket."""
        found = await survey.count_leftovers(self._context, body.backend, self._filesystem.uploads.ids)
        return self._respond(request, **msgspec.structs.asdict(found))

    @route(router, f"{_BASE}/orphans", methods=("POST",), access=Access.INTERNAL)
    async def orphans(self, request: Request, body: _OrphansBody) -> Response:
        """Count a batch of the outdated, unreferenced blobs. Pass ``after`` from the response to get the next."""
        count, after = await survey.count_orphans(self._context, body.backend, body.after)
        return self._respond(request, count=count, after=after)

    @route(router, f"{_BASE}/rewrite", methods=("POST",), access=Access.INTERNAL)
    async def rewrite(self, request: Request, body: _RewriteBody) -> Response:
        """Rewrite a batch of files. Pass ``after`` from the response to get the next batch."""
        progress = await rewrite.rewrite_batch(self._context, **msgspec.structs.asdict(body))
        return self._respond(request, **asdict(progress))

    @route(router, f"{_BASE}/delete-kept", methods=("POST",), access=Access.INTERNAL)
    async def delete_kept(self, request: Request) -> Response:
        """Delete a batch of the objects that an earlier rewrite kept in the bucket."""
        return self._respond(request, deleted=await rewrite.delete_kept(self._context))


async def _explained[T](work: Awaitable[T]) -> T:
    """Pass a message for the operator on to the command, which holds the internal secret."""
    try:
        return await work
    except StartupError as error:
        raise Conflict(str(error)) from error
