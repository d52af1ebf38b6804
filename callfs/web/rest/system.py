"""Routes about the daemon itself: health, metrics and the OpenAPI description."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
from klein import Klein
from twisted.internet.defer import Deferred

from callfs.errors import PermissionDenied
from callfs.paths import ROOT
from callfs.web.messages import Request, Response
from callfs.web.openapi.document import document
from callfs.web.responses import json_response, small_response
from callfs.web.routing import Access, RouteEntry, entries_of, route
from callfs.web.semantics.representation import JSON
from callfs.web.websocket.handshake import ENTRY as WEBSOCKET

Readiness = Callable[[], Deferred[Mapping[str, Mapping[str, Any]]]]
Render = Callable[[], tuple[str, bytes] | Deferred[tuple[str, bytes]]]

_UNCACHED = {"Cache-Control": "no-store"}


class HealthResource:
    """
    The liveness and readiness checks.

    :param readiness: returns a Deferred that fires with the status of each component by name: a boolean ``ok`` and
        any further details.
    """

    router = Klein()

    def __init__(self, readiness: Readiness) -> None:
        self._readiness = readiness

    @route(router, "/health", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def alive(self, request: Request) -> Response:
        """Report that the process is alive."""
        return json_response(request, {"status": "ok"}, headers=_UNCACHED)

    @route(router, "/health/ready", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def ready(self, request: Request) -> Response:
        """Return 200 if every component is ready, otherwise 503 with the components that are not."""
        parts = await self._readiness()
        is_ready = all(part.get("ok") is True for part in parts.values())
        body = {"status": "ready" if is_ready else "unavailable", "parts": parts}
        return json_response(request, body, 200 if is_ready else 503, _UNCACHED)


class MetricsResource:
    """
    Prometheus metrics for authenticated users.

    :param render: returns the content type and the text of all series.
    """

    router = Klein()

    def __init__(self, render: Render) -> None:
        self._render = render

    @route(router, "/metrics", methods=("GET", "HEAD"))
    async def metrics(self, request: Request) -> Response:
        """Return all metrics in the Prometheus text format."""
        if request.principal.scope != ROOT:
            raise PermissionDenied("a key that is limited to a path cannot read the metrics")
        return await _exposition(request, self._render)


class PublicMetricsResource:
    """
    Prometheus metrics without authentication. This is the only resource served on ``metrics.listen_addr``.

    :param render: as for :class:`MetricsResource`.
    """

    router = Klein()

    def __init__(self, render: Render) -> None:
        self._render = render

    @route(router, "/metrics", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def metrics(self, request: Request) -> Response:
        """Return all metrics in the Prometheus text format."""
        return await _exposition(request, self._render)


class OpenAPIResource:
    """
    The OpenAPI description of the API.

    :param table: the routes of all other resources. This resource adds its own route and the WebSocket transfer
        route, which is not in the table because an upgraded connection no longer speaks HTTP.
    :param external_url: the base URL of the API.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, table: Sequence[RouteEntry], external_url: str) -> None:
        rows = [*table, *entries_of(self).values(), WEBSOCKET]
        self._body = msgspec.json.encode(document(rows, external_url))

    @route(router, "/v1/openapi.json", methods=("GET", "HEAD"))
    async def describe(self, request: Request) -> Response:
        """Return the OpenAPI 3.1 description of the API."""
        return small_response(request, self._body, JSON)


async def _exposition(request: Request, render: Render) -> Response:
    rendered = render()
    content_type, text = await rendered if isinstance(rendered, Deferred) else rendered
    return small_response(request, text, content_type, headers=_UNCACHED)
