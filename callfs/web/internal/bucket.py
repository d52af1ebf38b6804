"""The route through which a node tells its peers how it uses the bucket."""

import re

from klein import Klein

from callfs.errors import BadRequest
from callfs.jobs.bucket.reports import BucketReport, BucketReports
from callfs.web.messages import Request
from callfs.web.routing import Access, route

BUCKET_REPORT = "/v1/internal/bucket"


class BucketReportResource:
    """This node's report on the bucket."""

    router = Klein()

    def __init__(self, reports: BucketReports) -> None:
        self._reports = reports

    @route(router, BUCKET_REPORT, access=Access.PEER)
    async def report(self, request: Request) -> BucketReport:
        """Return the report. With ``probe``, it says whether this node sees that probe object."""
        probe = request.query("probe") or ""
        if re.fullmatch("[0-9a-f]{0,32}", probe) is None:
            raise BadRequest("probe must consist of at most 32 hexadecimal digits")
        return await self._reports.own(probe)
