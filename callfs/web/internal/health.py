"""The route at which another node requests this node's part of ``/v1/status`` and ``/v1/nodes``."""

from __future__ import annotations

from klein import Klein

from callfs.jobs.health.inspector import Reports, SelfReport
from callfs.web.messages import Request
from callfs.web.parameters import parse_boolean
from callfs.web.routing import Access, route

SELF_REPORT = "/v1/internal/self-report"


class SelfReportResource:
    """This node's report on itself."""

    router = Klein()

    def __init__(self, reports: Reports) -> None:
        self._reports = reports

    @route(router, SELF_REPORT, access=Access.INTERNAL)
    async def report(self, request: Request) -> SelfReport:
        """Return this node's version and time, and with ``checks=true`` the results of its own checks."""
        with_checks, cached = (parse_boolean(name, request.query(name)) for name in ("checks", "cached"))
        return await self._reports.own(with_checks, cached)
