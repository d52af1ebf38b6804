"""Routes that describe users: ``/v1/whoami`` and ``/v1/users``."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from klein import Klein

from callfs.errors import PermissionDenied
from callfs.model import Principal
from callfs.web.messages import Request, Response
from callfs.web.resources.responses import json_response
from callfs.web.routing import route

_UNCACHED = {"Cache-Control": "no-store"}


class UserResource:
    """
    The caller's identity, and the list of users for administrators.

    :param users: returns the users that currently have an API key.
    """

    router = Klein()

    def __init__(self, users: Callable[[], Iterable[Principal]]) -> None:
        self._users = users

    @route(router, "/v1/whoami", methods=("GET",))
    async def whoami(self, request: Request) -> Response:
        """Return the user that the API key belongs to."""
        return json_response(request, _describe(request.principal), headers=_UNCACHED)

    @route(router, "/v1/users", methods=("GET",))
    async def list(self, request: Request) -> Response:
        """Return all users that have an API key, ordered by ID."""
        if not request.principal.is_admin:
            raise PermissionDenied("only administrators may list users")
        users = sorted(set(self._users()), key=lambda principal: principal.user)
        return json_response(request, {"users": [_describe(user) for user in users]}, headers=_UNCACHED)


def _describe(principal: Principal) -> dict[str, object]:
    return {"user": principal.user, "is_admin": principal.is_admin}
