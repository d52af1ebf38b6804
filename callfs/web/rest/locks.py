"""Locks that expire unless their holder renews them: ``/v1/locks/{path}``."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated

from klein import Klein
from msgspec import Meta, Struct

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.leases import LeaseRequest
from callfs.metadata.commands import WriteLock
from callfs.metadata.decisions.tree.lock_records import TOKEN_PREFIX
from callfs.model import Principal
from callfs.web import write_options
from callfs.web.bodies import reject_body
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.rest.changes import MAX_WAIT_SECONDS, parse_wait
from callfs.web.routing import Operation, route
from callfs.web.schemas import Count, documented
from callfs.web.semantics import conditional

PATTERN = "/v1/locks/{path}"
MAX_TTL_SECONDS = 3600

_TTL = Parameter(
    "ttl",
    "The number of seconds after which the lock expires, unless it is renewed.",
    Annotated[int, Meta(ge=1, le=MAX_TTL_SECONDS)],
    default=30,
)
_WAIT = Parameter(
    "wait",
    "The number of seconds to wait if the path is locked.",
    Annotated[float, documented(minimum=0, maximum=MAX_WAIT_SECONDS, default=0)],
)
_CREATE = Parameter("create", "Create an empty file if the path does not exist.", bool)
_NEW_ID = Parameter(
    "id", "A new random UUID as the lock's ID. With it, you can release the lock even if the response is lost."
)
_ID = Parameter("id", "The ID of the lock. It is required.")
_NO_BODY = "a request for a lock has no body; send its options as query parameters"


class Lock(Struct):
    """
    A lock that the caller holds.

    :param id: the value for X-CallFS-Lock.
    :param ttl: the number of seconds for which the lock lasts, from a moment during this request.
    """

    id: str
    path: str
    ttl: Count


class LeaseResource:
    """
    The routes that take, renew and release a lock.

    :param authenticate: returns the principal for an ``Authorization`` header, or raises. A key can be revoked
        while its request waits.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, authenticate: Callable[[str | None], Awaitable[Principal]]) -> None:
        self._leases = filesystem.leases
        self._authenticate = authenticate

    @route(router, PATTERN, methods=("POST",), parameters=(_TTL, _WAIT, _CREATE, _NEW_ID), long_poll=True)
    @Operation("takeLock", "files", errors=(400, 403, 404, 409, 412, 423, 504, 507), headers=write_options.LEASES)
    async def take(self, request: Request) -> Lock:
        """
        Lock a file, or a directory and its contents.

        While the lock lasts, only requests that name it in X-CallFS-Lock can change the entry. A change to any path
        can name it, and fails with LOCK_LOST once it has ended. The lock stays if such a change replaces, moves or
        deletes the entry. Locks that this request names are not in its way.
        """
        await reject_body(request, _NO_BODY)
        given, seconds = _NEW_ID.of(request), _TTL.of(request)
        wanted = LeaseRequest(
            path=request.path,
            token=None if given is None else conditional.lease_token(given, "id"),
            seconds=seconds,
            wait_seconds=parse_wait(request.parameters.get(_WAIT.name, "0")),
            creates=_CREATE.of(request),
            within=conditional.leases(request.headers),
        )
        principal = partial(self._authenticate, request.header("authorization"))
        return _described(await self._leases.acquire(principal, wanted), seconds)

    @route(router, PATTERN, methods=("PATCH",), parameters=(_ID, _TTL))
    @Operation("renewLock", "files", errors=(400, 403, 412, 504))
    async def renew(self, request: Request) -> Lock:
        """
        Renew a lock.

        Any node can renew it. After LOCK_LOST, stop the work that the lock has protected.
        """
        await reject_body(request, _NO_BODY)
        seconds = _TTL.of(request)
        return _described(
            await self._leases.renew(request.principal, request.path, _token(request), seconds), seconds
        )

    @route(router, PATTERN, methods=("DELETE",), parameters=(_ID,))
    @Operation("releaseLock", "files", "Released.", errors=(400, 403, 412, 504))
    async def release(self, request: Request) -> None:
        """Release a lock."""
        await self._leases.release(request.principal, request.path, _token(request))


def _token(request: Request) -> str:
    if (given := _ID.of(request)) is None:
        raise BadRequest("id is missing; send the ID that you received with the lock")
    return conditional.lease_token(given, "id")


def _described(lease: WriteLock, seconds: int) -> Lock:
    return Lock(lease.token.removeprefix(TOKEN_PREFIX), lease.path, seconds)
