"""The usage of files, directories and users."""

from __future__ import annotations

from typing import Any
from urllib.parse import unquote

import msgspec
from klein import Klein

from callfs.errors import BadRequest, NotADirectory
from callfs.fs.usage_reports import HistoryTotals, Report, UsageReports
from callfs.metadata.accounts import is_name
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.routing import route

_NO_STORE = {"Cache-Control": "no-store"}
_HISTORY = Parameter("history", "false leaves out the history, which is faster.", boolean(), is_reserved=False)


class UsageResource:
    """The routes that report usage and quotas."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, reports: UsageReports) -> None:
        self._reports = reports

    @route(router, "/v1/usage/{path}", parameters=(_HISTORY,))
    async def of_path(self, request: Request) -> Response:
        """Return the number and total size of the files at or below a path."""
        with_history = parse_boolean("history", request.query("history"), default=True)
        inode, report = await self._reports.of_path(request.principal, request.path, with_history)
        if request.directory_expected and not inode.is_directory:
            raise NotADirectory(f"{inode.path} is a file; request it without the trailing slash")
        body = {"path": inode.path, "type": inode.type.value, **_describe(report)}
        return json_response(request, body, headers=_NO_STORE)

    @route(router, "/v1/me/usage")
    async def of_caller(self, request: Request) -> Response:
        """Return the caller's usage and quota."""
        return await self._of_user(request, request.principal.user)

    @route(router, "/v1/users/{name}/usage")
    async def of_user(self, request: Request) -> Response:
        """Return a user's usage and quota."""
        if not is_name(user := unquote(request.captured["name"])):
            raise BadRequest("a user name must be 1 to 64 of A-Z a-z 0-9 . _ @ -")
        return await self._of_user(request, user)

    @route(router, "/v1/user-usage")
    async def of_all_users(self, request: Request) -> Response:
        """Return the usage and quota of every user who has files."""
        reports, accuracy = await self._reports.of_all_users(request.principal)
        users = [{"user": user, **_describe(report)} for user, report in reports.items()]
        return json_response(request, {"users": users, "accuracy": accuracy.value}, headers=_NO_STORE)

    async def _of_user(self, request: Request, user: str) -> Response:
        report = await self._reports.of_user(request.principal, user)
        return json_response(request, {"user": user, **_describe(report)}, headers=_NO_STORE)


def _describe(report: Report) -> dict[str, Any]:
    return {
        "files": report.totals.files,
        "bytes": report.totals.bytes,
        "quota": msgspec.structs.asdict(report.quota),
        "accuracy": report.accuracy.value,
        "history": None if report.history is None else _describe_history(report.history),
    }


def _describe_history(history: HistoryTotals) -> dict[str, Any]:
    total = history.ordinary + history.firm
    return {
        "files": total.files,
        "bytes": total.bytes,
        "firm_files": history.firm.files,
        "firm_bytes": history.firm.bytes,
        "complete": history.is_complete,
    }
