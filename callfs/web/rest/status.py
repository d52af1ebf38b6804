"""The health of the cluster and its nodes, for administrators: ``/v1/status`` and ``/v1/nodes``."""

from __future__ import annotations

from klein import Klein

from callfs.jobs.health.inspector import Inspector
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import UNCACHED, require_administrator
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339


class StatusResource:
    """The routes that report the health of the cluster and list its nodes."""

    router = Klein()

    def __init__(self, inspector: Inspector) -> None:
        self._inspector = inspector

    @route(router, "/v1/status")
    async def status(self, request: Request) -> Response:
        """Run all checks, and return the verdict with the findings."""
        require_administrator(request, "read the status")
        body = (await self._inspector.assess()).as_json()
        return json_response(request, body, headers=UNCACHED)

    @route(router, "/v1/nodes")
    async def nodes(self, request: Request) -> Response:
        """Probe the nodes, and return their state, space, version and role."""
        require_administrator(request, "list nodes")
        nodes = [each | {"last_seen_at": rfc3339(each["last_seen_at"])} for each in await self._inspector.nodes()]
        return json_response(request, {"nodes": nodes}, headers=UNCACHED)
