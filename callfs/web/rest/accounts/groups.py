"""The management of groups, for administrators: ``/v1/groups``."""

from typing import Annotated

from klein import Klein
from msgspec import Struct

from callfs.fs.accounts.groups import MAX_MEMBERS_PER_CHANGE
from callfs.fs.filesystem import Filesystem
from callfs.web import response_headers
from callfs.web.bodies import JsonBody, reject_body
from callfs.web.messages import Request, Response
from callfs.web.responses import no_content_response
from callfs.web.rest.accounts import CHANGE_ERRORS, SETTLED
from callfs.web.routing import Access, Operation, record_subject, route
from callfs.web.schemas import documented

_MANAGE = "manage groups"
_Members = Annotated[tuple[str, ...], documented(maxItems=MAX_MEMBERS_PER_CHANGE)]


class GroupOrder(JsonBody, frozen=True):
    """
    A group and its new members.

    :param group: 1 to 64 of A-Z a-z 0-9 . _ @ -
    :param reuse_name: whether a new group may take over the grants of a removed one. Otherwise, such a name gets
        409 with name_was_used.
    """

    group: str
    members: _Members = ()
    reuse_name: bool = False


class GroupMembers(JsonBody, frozen=True):
    """The members to remove."""

    members: _Members


class _Group(Struct):
    group: str
    members: list[str]


class Groups(Struct):
    """The groups, sorted by name."""

    groups: list[_Group]


class GroupResource:
    """The routes that list, create and remove groups and change their members."""

    router = Klein()

    def __init__(self, filesystem: Filesystem) -> None:
        self._groups = filesystem.accounts.groups

    @route(router, "/v1/groups", access=Access.ADMIN, action="list groups")
    @Operation("listGroups", "users")
    async def list(self, request: Request) -> Groups:
        """List the groups with their members."""
        return Groups([_Group(name, members) for name, members in (await self._groups.members()).items()])

    @route(router, "/v1/groups", methods=("POST",), access=Access.ADMIN, action="create groups", status=204)
    @Operation(
        "addToGroup",
        "users",
        "The group has these members. X-CallFS-Warning names the grants that a new group inherits.",
        errors=CHANGE_ERRORS,
        description=SETTLED,
        sends=(response_headers.WARNING,),
    )
    async def add(self, request: Request, body: GroupOrder) -> Response:
        """Create a group if needed and add members to it."""
        record_subject(request, "group", body.group)
        return no_content_response(await self._groups.add(body.group, body.members, body.reuse_name))

    @route(
        router,
        "/v1/groups/{name}",
        methods=("DELETE",),
        access=Access.ADMIN,
        action=_MANAGE,
        subject="group",
        status=204,
    )
    @Operation(
        "removeGroup",
        "users",
        "The group was removed. X-CallFS-Warning names the grants that stay.",
        errors=CHANGE_ERRORS,
        description=SETTLED,
        sends=(response_headers.WARNING,),
    )
    async def remove(self, request: Request) -> Response:
        """Remove a group."""
        await reject_body(request)
        return no_content_response(await self._groups.remove(request.captured["name"]))

    @route(
        router,
        "/v1/groups/{name}/remove-members",
        methods=("POST",),
        access=Access.ADMIN,
        action=_MANAGE,
        subject="group",
    )
    @Operation("removeFromGroup", "users", "The users are not members.", errors=CHANGE_ERRORS, description=SETTLED)
    async def remove_members(self, request: Request, body: GroupMembers) -> None:
        """Remove members from a group."""
        await self._groups.remove_members(request.captured["name"], body.members)
