"""The management of webhooks, for administrators: ``/v1/webhooks``."""

from __future__ import annotations

import msgspec
from klein import Klein

from callfs.client.webhooks import without_password
from callfs.errors import PermissionDenied
from callfs.fs.webhooks.registry import HookStatus, Webhooks
from callfs.paths import ROOT, canonical
from callfs.web.bodies import decode, reject_body
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339

_MAX_BODY_BYTES = 32 * 1024
_UNCACHED = {"Cache-Control": "no-store"}


class _Order(msgspec.Struct):
    url: str
    path: str = ROOT


class WebhookResource:
    """The routes that manage webhooks."""

    router = Klein()

    def __init__(self, webhooks: Webhooks) -> None:
        self._webhooks = webhooks

    @route(router, "/v1/webhooks", methods=("POST",))
    async def add(self, request: Request) -> Response:
        """Add a webhook, and return it with its secret."""
        _require_administrator(request)
        order = decode(await request.body.read(_MAX_BODY_BYTES), _Order)
        request.audit.path = path = canonical(order.path)
        status, secret = await self._webhooks.add(request.principal, order.url, path)
        return json_response(request, _describe(status) | {"secret": secret}, 201, _UNCACHED)

    @route(router, "/v1/webhooks", methods=("GET",))
    async def list(self, request: Request) -> Response:
        """Return all webhooks with their state."""
        _require_administrator(request)
        found = [_describe(each) for each in await self._webhooks.statuses()]
        return json_response(request, {"webhooks": found}, headers=_UNCACHED)

    @route(router, "/v1/webhooks/{id}", methods=("DELETE",))
    async def remove(self, request: Request) -> Response:
        """Remove a webhook."""
        await self._webhooks.remove(await _webhook_id(request))
        return Response(status=204)

    @route(router, "/v1/webhooks/{id}/test", methods=("POST",))
    async def test(self, request: Request) -> Response:
        """Send a test message, and return the outcome."""
        outcome = await self._webhooks.test(await _webhook_id(request))
        body = {"delivered": outcome.error is None, "status": outcome.status, "error": outcome.error}
        return json_response(request, body)

    @route(router, "/v1/webhooks/{id}/enable", methods=("POST",))
    async def enable(self, request: Request) -> Response:
        """Resume a disabled webhook, or retry a failing one immediately."""
        await self._webhooks.enable(await _webhook_id(request))
        return Response(status=204)

    @route(router, "/v1/webhooks/{id}/skip", methods=("POST",))
    async def skip(self, request: Request) -> Response:
        """Drop the message whose delivery has failed, and describe it."""
        kind, path, error = await self._webhooks.skip(await _webhook_id(request))
        request.audit.path = path
        return json_response(request, {"kind": kind, "path": path, "error": error})


def _require_administrator(request: Request) -> None:
    if not request.principal.is_admin:
        raise PermissionDenied("only administrators may manage webhooks")


async def _webhook_id(request: Request) -> str:
    """Check a request for one webhook, and return the ID."""
    _require_administrator(request)
    await reject_body(request, "this request takes no body")
    return request.captured["id"]


def _describe(status: HookStatus) -> dict[str, object]:
    hook = status.hook
    return {
        "id": hook.id,
        "url": without_password(hook.url),
        "path": hook.path,
        "created_by": hook.created_by,
        "created_at": rfc3339(hook.created_at),
        "state": "disabled" if hook.is_disabled else "active" if status.error is None else "failing",
        "backlog": status.backlog,
        "last_error": status.error,
    }
