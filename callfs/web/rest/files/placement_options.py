"""
Request options that choose where content is stored, both for new files and for moves.

An option header takes precedence over the equivalent query parameter. Options that cannot be satisfied are
rejected, never ignored.
"""

from __future__ import annotations

from collections.abc import Collection

from callfs.errors import BadRequest, FileAlreadyExists
from callfs.fs.filesystem import NOT_CODED, Coding
from callfs.model import MAX_SHARDS
from callfs.web.messages import Request
from callfs.web.openapi.schemas import boolean, integer, text
from callfs.web.parameters import parse_boolean, parse_integer
from callfs.web.query import Parameter
from callfs.web.semantics.representation import file_location

LOCAL = "localfs"
BACKENDS = (LOCAL, "s3")
ERASURE = "erasure"
RELOCATION_TARGETS = (*BACKENDS, ERASURE)

PARAMETERS = (
    Parameter("backend", "The backend that stores the new file's content.", text(enum=list(BACKENDS))),
    Parameter("erasure", "Store the file with erasure coding; 400 if the server does not support it.", boolean()),
    Parameter(
        "data_shards",
        "The number of data shards of an erasure-coded file.",
        integer(minimum=1, maximum=MAX_SHARDS),
    ),
    Parameter(
        "parity_shards",
        "The number of parity shards of an erasure-coded file.",
        integer(minimum=1, maximum=MAX_SHARDS),
    ),
    Parameter("instances", "A comma-separated list of the nodes that store the shards.", text()),
)
_HEADER_BY_PARAMETER = {
    "backend": "x-callfs-backend",
    "erasure": "x-callfs-erasure",
    "data_shards": "x-callfs-erasure-data-shards",
    "parity_shards": "x-callfs-erasure-parity-shards",
    "instances": "x-callfs-erasure-instances",
}
_HEADERS = frozenset(_HEADER_BY_PARAMETER.values())


class PlacementValidator:
    """
    A validator of placement options against this node's configuration.

    :param instance_id: the ID of this node.
    :param backends: the names of the configured backends.
    :param shard_backend: the backend that stores shards, or ``None`` if new files cannot be erasure-coded.
    """

    def __init__(self, instance_id: str, backends: Collection[str], shard_backend: str | None = None) -> None:
        self.instance_id = instance_id
        self._backends = frozenset(backends)
        self._shard_backend = shard_backend

    def for_creation(self, request: Request) -> tuple[str | None, Coding | None]:
        """
        Return the backend and erasure coding that the request specifies for a new file.

        :return: the two values, each ``None`` if the configured default applies.
        :raises BadRequest: an option is invalid or unavailable.
        """
        if not request.parameters and _HEADERS.isdisjoint(request.headers):
            return None, None
        coding = self._coding(request)
        backend = _option(request, "backend")
        if backend is None:
            return None, coding
        self._require_available(backend, BACKENDS)
        if coding is not None and coding.wanted and backend != self._shard_backend:
            raise BadRequest(f"this server does not store shards on the {backend} backend: omit the backend option")
        return backend, coding

    def for_relocation(self, backend: str, instance: str | None) -> str:
        """
        Validate and return the target backend of a relocation.

        :param instance: the target node. The file system checks whether it exists. Relocating to another node's
            local disk does not require a local disk on this node.
        :raises BadRequest: the backend is unknown or is not configured on this node.
        """
        if backend == LOCAL and instance not in (None, self.instance_id):
            return backend
        if backend == ERASURE and self._shard_backend is not None:
            return backend
        return self._require_available(backend, RELOCATION_TARGETS)

    def _require_available(self, backend: str, allowed: tuple[str, ...]) -> str:
        if backend not in allowed:
            raise BadRequest(f"unknown backend; the valid backends are {', '.join(allowed)}")
        if backend not in self._backends:
            raise BadRequest(f"the backend {backend} isn't available on this server")
        return backend

    def other_node(self, error: FileAlreadyExists) -> str | None:
        """Return the node that stores the conflicting file, or ``None`` if it is this node or no specific node."""
        holder: str | None = error.details.get("instance_id")
        return None if holder == self.instance_id else holder

    def conflict(self, error: FileAlreadyExists, endpoint: str | None) -> FileAlreadyExists:
        """
        Build the conflict error for the client. For a file on another node, add its location and a suggestion.

        :param endpoint: the base URL of :meth:`other_node`, or ``None`` if there is no such node or its URL is
            unknown.
        """
        if self.other_node(error) is None:
            return FileAlreadyExists(error.message)
        existing = error.details["existing_path"]
        suggestion = (
            "choose another path, or replace the file's content with PUT on this node or on the node that stores it"
        )
        details = {**error.details, "error": error.message, "suggestion": suggestion}
        if endpoint is not None:
            details["update_url"] = endpoint.rstrip("/") + file_location(existing)
        return FileAlreadyExists(error.message, **details)

    def _coding(self, request: Request) -> Coding | None:
        """Parse the erasure coding options. Errors that would occur on any server are reported first."""
        erasure_option = _option(request, "erasure")
        enabled = parse_boolean("erasure", erasure_option)
        data_shards = _shards(request, "data_shards")
        parity_shards = _shards(request, "parity_shards")
        if (data_shards or 0) + (parity_shards or 0) > MAX_SHARDS:
            raise BadRequest(f"the sum of data_shards and parity_shards must be at most {MAX_SHARDS}")
        instances = _option(request, "instances")
        options = (data_shards, parity_shards, instances)
        if not enabled and options == (None, None, None):
            return None if erasure_option is None else NOT_CODED
        if self._shard_backend is None:
            raise BadRequest("erasure coding isn't available on this server: omit the erasure coding options")
        if erasure_option is not None and not enabled:
            raise BadRequest("erasure=false cannot be combined with other erasure coding options")
        node_ids = () if instances is None else tuple(name.strip() for name in instances.split(","))
        return Coding(data_shards=data_shards, parity_shards=parity_shards, instances=node_ids)


def _shards(request: Request, parameter: str) -> int | None:
    given = _option(request, parameter)
    return None if given is None else parse_integer(parameter, given, 1, MAX_SHARDS)


def _option(request: Request, parameter: str) -> str | None:
    given = request.header(_HEADER_BY_PARAMETER[parameter])
    return request.query(parameter) if given is None else given.strip()
