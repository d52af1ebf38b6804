"""The checks and conventions that the routes for users, groups and keys share."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from callfs.errors import PermissionDenied
from callfs.metadata.accounts import is_name, key_id_of
from callfs.web.bodies import decode
from callfs.web.messages import Request

T = TypeVar("T", bound=msgspec.Struct)

UNCACHED = {"Cache-Control": "no-store"}
NO_BODY = "this request takes no body"

_MAX_BODY_BYTES = 64 * 1024


def require_administrator(request: Request, action: str) -> None:
    """Raise :class:`PermissionDenied` unless the request has an administrator's unlimited key."""
    if not request.principal.is_admin:
        advice = ", with a manage key that has no path" if request.principal.is_limited_admin else ""
        raise PermissionDenied(f"only administrators may {action}{advice}")


def audited(request: Request, kind: str, name: str) -> str:
    """Record the user, group or key that a request changes, unless it may be a secret. Return ``name``."""
    if is_name(name) and key_id_of(name) is None:
        request.audit.subject = f"{kind}:{name}"
    return name


async def read_json(request: Request, body_type: type[T]) -> T:
    """Read and decode the request's body."""
    return decode(await request.body.read(_MAX_BODY_BYTES), body_type)
