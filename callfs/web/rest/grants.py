"""The grants of directories: ``/v1/grants/{path}`` and ``/v1/shared``."""

from __future__ import annotations

from typing import Any

import msgspec
from klein import Klein

from callfs.errors import BadRequest
from callfs.fs.grants import Explanation, Grants
from callfs.grants import MAX_GRANTS_PER_DIRECTORY, parse_level
from callfs.model import Inode, Level
from callfs.web.bodies import decode
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.routing import route

_MAX_BODY_BYTES = 32 * 1024
_MAX_SUBJECTS = 2 * MAX_GRANTS_PER_DIRECTORY
_NO_STORE = {"Cache-Control": "no-store"}
_USER = Parameter("user", "Report this user's level instead of your own. It requires manage.", is_reserved=False)
_SHARED_WITH = Parameter("user", "List another user's directories. For administrators only.", is_reserved=False)


class _Change(msgspec.Struct, frozen=True):
    grants: dict[str, str | None]


class GrantResource:
    """The routes that explain and change the access to a path."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, grants: Grants) -> None:
        self._grants = grants

    @route(router, "/v1/grants/{path}", methods=("GET",), parameters=(_USER,))
    async def explain(self, request: Request) -> Response:
        """Return who has access to a file or directory, and why."""
        found = await self._grants.explain(request.principal, request.path, request.query("user"))
        return json_response(request, _describe(found), headers=_NO_STORE)

    @route(router, "/v1/grants/{path}", methods=("PATCH",))
    async def change(self, request: Request) -> Response:
        """Set and revoke grants of a directory."""
        given = decode(await request.body.read(_MAX_BODY_BYTES), _Change).grants
        if not 1 <= len(given) <= _MAX_SUBJECTS:
            raise BadRequest(f"grants must list from 1 to {_MAX_SUBJECTS} subjects")
        levels = {subject: Level.NONE if name is None else parse_level(name) for subject, name in given.items()}
        return json_response(request, _describe(await self._grants.change(request.principal, request.path, levels)))

    @route(router, "/v1/shared", methods=("GET",), parameters=(_SHARED_WITH,))
    async def shared(self, request: Request) -> Response:
        """Return the directories that are shared with the caller."""
        items = [
            {"path": access.inode.path, "owner": access.inode.owner, "level": access.level.label}
            for access in await self._grants.shared_with(request.principal, request.query("user"))
        ]
        return json_response(request, {"items": items}, headers=_NO_STORE)


def _describe(found: Explanation) -> dict[str, Any]:
    return {
        "path": found.inode.path,
        "type": found.inode.type.value,
        "owner": found.inode.owner,
        "user": found.user,
        "level": found.level.label,
        "reasons": found.reasons,
        "owner_level": found.owner_level.label,
        "others_level": found.others_level.label,
        "private": [_private(inode) for inode in found.closed],
        "grants": [
            {
                "subject": grant.subject,
                "level": grant.level.label,
                "directory": grant.directory,
                "blocked_by": grant.blocked_by and _private(grant.blocked_by),
            }
            for grant in found.grants
        ],
    }


def _private(inode: Inode) -> dict[str, str]:
    return {"path": inode.path, "owner": inode.owner}
