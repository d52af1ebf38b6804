"""The routes for this node's part of ``/v1/status``, of ``/v1/nodes`` and of the notifications."""

from klein import Klein

from callfs.jobs.health.inspector import Reports, SelfReport
from callfs.jobs.notifications.notifier import Notifier, Reported, SenderState
from callfs.web.messages import Request
from callfs.web.parameters import parse_boolean
from callfs.web.routing import Access, route

SELF_REPORT = "/v1/internal/self-report"
SENDER_STATE = "/v1/internal/notifications"


class SelfReportResource:
    """This node's report on itself."""

    router = Klein()

    def __init__(self, reports: Reports, notifier: Notifier) -> None:
        self._notifier = notifier
        self._reports = reports

    @route(router, SELF_REPORT, access=Access.INTERNAL)
    async def report(self, request: Request) -> SelfReport:
        """Return this node's version and time, and with ``checks=true`` the results of its own checks."""
        with_checks, cached = (parse_boolean(name, request.query(name)) for name in ("checks", "cached"))
        return await self._reports.own(with_checks, cached)

    @route(router, SENDER_STATE, access=Access.INTERNAL)
    async def sender_state(self, request: Request) -> SenderState:
        """Return what this node knows to have been sent. This works before the node is ready."""
        return self._notifier.state()

    @route(router, "/v1/internal/notify", methods=("POST",), access=Access.INTERNAL)
    async def notify(self, request: Request) -> Reported:
        """Send any new problem at once."""
        return await self._notifier.report_now()
