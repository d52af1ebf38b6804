"""
Reads where a client wants the bytes of a file: the options of a creation, ``backend`` and ``instance`` of a move.

An option header wins over the query parameter of the same meaning. What can't be had is refused, never ignored.
"""

from __future__ import annotations

from collections.abc import Collection

from callfs.errors import BadRequest, FileAlreadyExists
from callfs.fs.filesystem import NOT_CODED, Coding
from callfs.model import MOST_SHARDS
from callfs.web.messages import Request
from callfs.web.openapi.schemas import boolean, integer, text
from callfs.web.query import Parameter
from callfs.web.resources.parameters import parse_boolean, parse_integer
from callfs.web.semantics.representation import file_location

LOCAL = "localfs"
BACKENDS = (LOCAL, "s3")
ERASURE = "erasure"
RELOCATION_TARGETS = (*BACKENDS, ERASURE)

PARAMETERS = (
    Parameter("backend", "Where a new file's bytes shall be.", text(enum=list(BACKENDS))),
    Parameter("erasure", "Store the file erasure-coded; 400 on a server that can't.", boolean()),
    Parameter("data_shards", "Of an erasure-coded file.", integer(minimum=1, maximum=MOST_SHARDS)),
    Parameter("parity_shards", "Of an erasure-coded file.", integer(minimum=1, maximum=MOST_SHARDS)),
    Parameter("instances", "The nodes for the shards, with commas between them.", text()),
)
_HEADER_OF = {
    "backend": "x-callfs-backend",
    "erasure": "x-callfs-erasure",
    "data_shards": "x-callfs-erasure-data-shards",
    "parity_shards": "x-callfs-erasure-parity-shards",
    "instances": "x-callfs-erasure-instances",
}
_HEADERS = frozenset(_HEADER_OF.values())


class Placements:
    """
    Checks such wishes against what this node has to offer.

    :param instance_id: this node.
    :param backends: the backends that are configured, by name.
    :param shard_backend: where the shards of coded files go; ``None``: new files aren't coded.
    """

    def __init__(self, instance_id: str, backends: Collection[str], shard_backend: str | None = None) -> None:
        self.instance_id = instance_id
        self._backends = frozenset(backends)
        self._shard_backend = shard_backend

    def of_creation(self, request: Request) -> tuple[str | None, Coding | None]:
        """
        The backend for a new file, and whether and how it shall be kept in shards.

        :return: ``None`` for what is as configured.
        :raises BadRequest: an option that is given can't be used.
        """
        if not request.parameters and _HEADERS.isdisjoint(request.headers):
            return None, None
        coding = self._coding(request)
        backend = _option(request, "backend")
        if backend is None:
            return None, coding
        self._available(backend, BACKENDS)
        if coding is not None and coding.wanted and backend != self._shard_backend:
            raise BadRequest(f"shards aren't kept on the backend {backend} here: leave that option out")
        return backend, coding

    def of_relocation(self, backend: str, instance: str | None) -> str:
        """
        The backend that bytes shall be moved to.

        :param instance: the node where they shall be; whether there is such a one is for the engine to say. Another
            node's local disk needs none here.
        :raises BadRequest: it is unknown, or not configured here.
        """
        if backend == LOCAL and instance not in (None, self.instance_id):
            return backend
        if backend == ERASURE and self._shard_backend is not None:
            return backend
        return self._available(backend, RELOCATION_TARGETS)

    def _available(self, backend: str, allowed: tuple[str, ...]) -> str:
        if backend not in allowed:
            raise BadRequest(f"there is no backend of that name; the backends are {', '.join(allowed)}")
        if backend not in self._backends:
            raise BadRequest(f"the backend {backend} isn't available on this server")
        return backend

    def other_node(self, error: FileAlreadyExists) -> str | None:
        """The node that holds the file which is in the way; ``None`` when it is this one, or none in particular."""
        holder: str | None = error.details.get("instance_id")
        return None if holder == self.instance_id else holder

    def conflict(self, error: FileAlreadyExists, endpoint: str | None) -> FileAlreadyExists:
        """
        What a client is told of a conflict: of a file on another node, where it is and what to do.

        :param endpoint: the base URL of :meth:`other_node`; ``None`` where there is none, or it isn't known.
        """
        if self.other_node(error) is None:
            return FileAlreadyExists(error.message)
        existing = error.details["existing_path"]
        suggestion = "choose another path, or replace the file's content with PUT, here or at the node that has it"
        details = {**error.details, "error": error.message, "suggestion": suggestion}
        if endpoint is not None:
            details["update_url"] = endpoint.rstrip("/") + file_location(existing)
        return FileAlreadyExists(error.message, **details)

    def _coding(self, request: Request) -> Coding | None:
        """The options are checked one by one, so that a client learns first what would be wrong anywhere."""
        said = _option(request, "erasure")
        wanted = parse_boolean("erasure", said)
        data_shards = _shards(request, "data_shards")
        parity_shards = _shards(request, "parity_shards")
        if (data_shards or 0) + (parity_shards or 0) > MOST_SHARDS:
            raise BadRequest(f"data_shards and parity_shards may be at most {MOST_SHARDS} together")
        instances = _option(request, "instances")
        options = (data_shards, parity_shards, instances)
        if not wanted and options == (None, None, None):
            return None if said is None else NOT_CODED
        if self._shard_backend is None:
            raise BadRequest("erasure coding isn't available on this server: leave its options out")
        if said is not None and not wanted:
            raise BadRequest("erasure=false and options of erasure coding contradict each other")
        named = () if instances is None else tuple(name.strip() for name in instances.split(","))
        return Coding(data_shards=data_shards, parity_shards=parity_shards, instances=named)


def _shards(request: Request, parameter: str) -> int | None:
    given = _option(request, parameter)
    return None if given is None else parse_integer(parameter, given, 1, MOST_SHARDS)


def _option(request: Request, parameter: str) -> str | None:
    given = request.header(_HEADER_OF[parameter])
    return request.query(parameter) if given is None else given.strip()
