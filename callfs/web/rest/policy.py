"""The policies of directories: ``/v1/policy/{path}`` and ``/v1/policies``."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

import msgspec
from klein import Klein

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.policies import Policies, PolicyChange, PolicyView
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.storage.policy import StoragePolicy
from callfs.model import Level, Principal
from callfs.paths import ROOT
from callfs.web.bodies import decode
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean, text
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import require_administrator
from callfs.web.rest.files.cursors import decode_cursor, encode_cursor
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339

_MAX_BODY_BYTES = 16 * 1024
_NO_STORE = {"Cache-Control": "no-store"}
_CURSOR = Parameter("cursor", "The next_cursor value of the previous page.", text(pattern="^[A-Za-z0-9_-]+$"))
_PARAMETERS = (
    Parameter("dry_run", "Change nothing, and estimate the space that the change needs.", boolean(), False),
    _CURSOR,
)


class _History(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    keep: int | msgspec.UnsetType | None = msgspec.UNSET
    overwrites: bool | msgspec.UnsetType | None = msgspec.UNSET
    firm: bool | msgspec.UnsetType | None = msgspec.UNSET


class _Body(msgspec.Struct, frozen=True):
    storage: dict[str, Any] = {}
    quota: dict[str, int | None] = {}
    history: _History = _History()
    others_may_create: bool | msgspec.UnsetType | None = msgspec.UNSET


class PolicyResource:
    """The routes that read and change a directory's policy."""

    router = Klein()

    def __init__(self, filesystem: Filesystem, policies: Policies) -> None:
        self._filesystem = filesystem
        self._policies = policies

    @route(router, "/v1/policies", parameters=(_CURSOR,))
    async def find(self, request: Request) -> Response:
        """Search one page of the tree for directories that have their own policy."""
        require_administrator(request, "list policies")
        cursor = request.query("cursor")
        found, after = await self._policies.find(
            "" if cursor is None else decode_cursor(cursor, ROOT, recursive=True)
        )
        more = {} if after is None else {"next_cursor": encode_cursor(ROOT, True, after)}
        policies = [{"path": path, "sets": parts} for path, parts in found.items()]
        return json_response(request, {"policies": policies, **more}, headers=_NO_STORE)

    @route(router, "/v1/policy/{path}", methods=("GET",))
    async def read(self, request: Request) -> Response:
        """Return the fields that a directory sets, and the values in effect."""
        await self._filesystem.require_level(request.principal, request.path, Level.READ)
        return json_response(
            request,
            _describe(request.path, await self._policies.read(request.principal, request.path)),
            headers=_NO_STORE,
        )

    @route(router, "/v1/policy/{path}", methods=("PATCH",), parameters=_PARAMETERS)
    async def change(self, request: Request) -> Response:
        """Set or unset fields, or estimate the cost of doing so."""
        path, cursor = request.path, request.query("cursor")
        body = decode(await request.body.read(_MAX_BODY_BYTES), _Body)
        if not parse_boolean("dry_run", request.query("dry_run")):
            if cursor is not None:
                raise BadRequest("cursor applies only with dry_run=true")
            return json_response(request, _describe(path, await self._apply(request.principal, path, body)))
        if body.others_may_create is not msgspec.UNSET:
            raise BadRequest("others_may_create needs no space, and can't be part of a dry run")
        after = "" if cursor is None else decode_cursor(cursor, path, recursive=True)
        view, estimate = await self._policies.preview(request.principal, path, _parse(body), after)
        page = asdict(estimate)
        if (after := page.pop("after")) is not None:
            page["next_cursor"] = encode_cursor(path, True, after)
        return json_response(request, _describe(path, view) | {"estimate": page})

    async def _apply(self, principal: Principal, path: str, body: _Body) -> PolicyView:
        """Apply the fields that need the most permissions first, so that a refused request changes nothing."""
        change = _parse(body)
        if change != PolicyChange() or body.others_may_create is msgspec.UNSET:
            await self._policies.change(principal, path, change)
        if body.others_may_create is not msgspec.UNSET:
            await self._filesystem.grants.set_others_may_create(principal, path, body.others_may_create)
        return await self._policies.read(principal, path)


def _parse(body: _Body) -> PolicyChange:
    storage = decode(msgspec.json.encode(body.storage), StoragePolicy)
    history = msgspec.to_builtins(body.history)
    return PolicyChange(storage, _unset(body.storage), body.quota, HistoryPolicy(**history), _unset(history))


def _unset(fields: dict[str, Any]) -> tuple[str, ...]:
    return tuple(name for name, value in fields.items() if value is None)


def _describe(path: str, view: PolicyView) -> dict[str, Any]:
    quotas = [{"source": source, **msgspec.structs.asdict(quota)} for source, quota in view.quotas.items()]
    held = view.history.held
    return {
        "path": path,
        "storage": view.own,
        "quota": view.quota,
        "history": view.history.own,
        "effective": {
            "storage": view.effective,
            "quotas": quotas,
            "others_may_create": view.others_may_create,
            "history": view.history.effective,
            "held": held and {"keep": held[0], "until": rfc3339(held[1])},
        },
        "warnings": view.warnings,
        "history_warnings": view.history.warnings,
    }
