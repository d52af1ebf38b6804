"""The management of groups, for administrators: ``/v1/groups``."""

from __future__ import annotations

import msgspec
from klein import Klein

from callfs.fs.accounts.groups import Groups
from callfs.web.bodies import reject_body
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import NO_BODY, UNCACHED, audited, read_json, require_administrator
from callfs.web.routing import route


class _Addition(msgspec.Struct, frozen=True):
    group: str
    members: tuple[str, ...] = ()


class _Removal(msgspec.Struct, frozen=True):
    members: tuple[str, ...]


class GroupResource:
    """The routes that list, create and remove groups and change their members."""

    router = Klein()

    def __init__(self, groups: Groups) -> None:
        self._groups = groups

    @route(router, "/v1/groups", methods=("GET",))
    async def list(self, request: Request) -> Response:
        """Return all groups with their members."""
        require_administrator(request, "list groups")
        groups = [{"group": name, "members": members} for name, members in (await self._groups.members()).items()]
        return json_response(request, {"groups": groups}, headers=UNCACHED)

    @route(router, "/v1/groups", methods=("POST",))
    async def add(self, request: Request) -> Response:
        """Create a group if it does not exist, and add members to it."""
        require_administrator(request, "create groups")
        body = await read_json(request, _Addition)
        await self._groups.add(audited(request, "group", body.group), body.members)
        return Response(status=204)

    @route(router, "/v1/groups/{name}", methods=("DELETE",))
    async def remove(self, request: Request) -> Response:
        """Remove a group."""
        name = _managed_group(request)
        await reject_body(request, NO_BODY)
        await self._groups.remove(name)
        return Response(status=204)

    @route(router, "/v1/groups/{name}/remove-members", methods=("POST",))
    async def remove_members(self, request: Request) -> Response:
        """Remove members from a group."""
        name = _managed_group(request)
        await self._groups.remove_members(name, (await read_json(request, _Removal)).members)
        return Response(status=204)


def _managed_group(request: Request) -> str:
    require_administrator(request, "manage groups")
    return audited(request, "group", request.captured["name"])
