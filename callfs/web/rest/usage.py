"""The usage of files, directories and users."""

from typing import Annotated, Any
from urllib.parse import unquote

import msgspec
from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict

from callfs import model
from callfs.errors import BadRequest, NotADirectory
from callfs.fs.filesystem import Filesystem
from callfs.fs.usage.reader import Accuracy
from callfs.fs.usage_reports import HistoryTotals, Report
from callfs.metadata.accounts import is_name
from callfs.metadata.quotas import MAX_LIMIT, NO_QUOTA
from callfs.model import InodeType
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.rest.files.cursors import CURSOR, DEFAULT_LIMIT, LIMIT, next_cursor, position
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import any_of, documented

_HISTORY = Parameter("history", "false leaves out the history, which is faster.", bool, default=True)
_Limit = Annotated[int, documented(minimum=0, maximum=MAX_LIMIT)]
_Accuracy = Annotated[
    Accuracy,
    Meta(
        description="current if the totals include every acknowledged change, behind if recent changes are "
        "missing, or recounting if a part of the tree has not been counted yet."
    ),
]


class Quota(Struct, frozen=True, forbid_unknown_fields=True):
    """
    The limits of a quota. In a request, null removes a limit, and omitted limits are unchanged.

    :param bytes: the maximum total size of the files.
    :param files: the maximum number of files.
    """

    bytes: _Limit | UnsetType | None = UNSET
    files: _Limit | UnsetType | None = UNSET

    @classmethod
    def of(cls, quota: model.Quota | None) -> Quota:
        """Return the limits that are set."""
        return cls(**msgspec.to_builtins(quota or NO_QUOTA))


QuotaChange = Annotated[dict[str, int | None], any_of(Quota)]
"""Limits by name, which :func:`callfs.metadata.quotas.changed_quota` validates after the permission checks."""


class Limits(Struct):
    """
    A quota. null means no limit.

    :param bytes: the maximum total size of the files.
    :param files: the maximum number of files.
    """

    bytes: _Limit | None
    files: _Limit | None


class _HistoryUsage(Struct):
    """
    :param files: the number of deleted files and old versions.
    :param bytes: the sum of their sizes.
    :param firm_files: the number of those that are under firm retention.
    :param firm_bytes: the sum of their sizes.
    :param complete: false if not all items were added up, so that the figures are lower bounds.
    :param s3_files: the number of further files, if a path has any: noncurrent S3 versions and parts of uploads.
        For a user and for the whole store, they count as firm.
    :param s3_bytes: the sum of their sizes.
    """

    files: int
    bytes: int
    firm_files: int
    firm_bytes: int
    complete: bool
    s3_files: int | UnsetType = UNSET
    s3_bytes: int | UnsetType = UNSET


class _Usage(Struct, kw_only=True):
    """
    :param files: the number of files, without the history.
    :param bytes: the sum of their sizes, without replicas or parity.
    :param quota: its quota, which can come from its parent's child quota. Those of its ancestors also apply.
    :param history: null with history=false, and for a path if the key is below write.
    """

    files: int
    bytes: int
    quota: Limits
    accuracy: _Accuracy
    history: _HistoryUsage | None


class PathUsage(_Usage):
    """The totals of the files at or below a path."""

    path: str
    type: InodeType


class ChildUsageList(Struct):
    """
    The subdirectories, sorted by name.

    :param next_cursor: present if more entries follow.
    """

    children: list[PathUsage]
    next_cursor: str | UnsetType = UNSET


class UserUsage(_Usage):
    """The totals of the files that are charged to a user."""

    user: str


class UserUsageList(Struct):
    """The users, sorted by name."""

    users: list[UserUsage]
    accuracy: _Accuracy


class UsageResource:
    """The routes that report usage and quotas."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem) -> None:
        self._reports = filesystem.usage

    @route(router, "/v1/usage/{path}", parameters=(_HISTORY,))
    @Operation("readUsage", "directories", errors=(400, 403, 404))
    async def of_path(self, request: Request) -> PathUsage:
        """
        Read the number and total size of the files at or below a path.

        Private subdirectories are included. The history comprises the items that you may see, and only their number
        affects the time. For an administrator, that of the root is that of the whole store.
        """
        inode, report = await self._reports.of_path(request.principal, request.path, _HISTORY.of(request))
        if request.directory_expected and not inode.is_directory:
            raise NotADirectory(f"{inode.path} is a file; request it without the trailing slash")
        return PathUsage(inode.path, inode.type, **_fields(report))

    @route(router, "/v1/child-usage/{path}", parameters=(LIMIT, CURSOR))
    @Operation("listChildUsage", "directories", errors=(400, 403, 404))
    async def of_children(self, request: Request) -> ChildUsageList:
        """
        List the usage and quota of each subdirectory, without the history.

        This requires manage on a directory with a child quota. Administrators can list any directory. The files in
        it count toward the limit and are omitted, so a page can be short or empty although more follow.
        """
        path, limit = request.path, LIMIT.of(request) or DEFAULT_LIMIT
        page = await self._reports.of_children(request.principal, path, position(request, path, False), limit)
        children = [PathUsage(inode.path, inode.type, **_fields(report)) for inode, report in page.children]
        return ChildUsageList(children, next_cursor(path, False, page.after))

    @route(router, "/v1/me/usage")
    @Operation("readOwnUsage", "system")
    async def of_caller(self, request: Request) -> UserUsage:
        """Read your usage and quota."""
        user = request.principal.user
        return UserUsage(user, **_fields(await self._reports.of_user(request.principal, user)))

    @route(router, "/v1/users/{name}/usage")
    @Operation("readUserUsage", "system", errors=(400, 403, 404))
    async def of_user(self, request: Request) -> UserUsage:
        """
        Read the usage and quota of a user.

        Only administrators can read those of other users.
        """
        if not is_name(user := unquote(request.captured["name"])):
            raise BadRequest("a user name must be 1 to 64 of A-Z a-z 0-9 . _ @ -")
        return UserUsage(user, **_fields(await self._reports.of_user(request.principal, user)))

    @route(router, "/v1/user-usage", access=Access.ADMIN, action="list the usage of all users")
    @Operation("listUserUsage", "system")
    async def of_all_users(self, request: Request) -> UserUsageList:
        """List the usage of all users who have files."""
        reports, accuracy = await self._reports.of_all_users(request.principal)
        return UserUsageList([UserUsage(user, **_fields(report)) for user, report in reports.items()], accuracy)


def _fields(report: Report) -> dict[str, Any]:
    return {
        "files": report.totals.files,
        "bytes": report.totals.bytes,
        "quota": Limits(**asdict(report.quota)),
        "accuracy": report.accuracy,
        "history": None if report.history is None else _describe_history(report.history),
    }


def _describe_history(history: HistoryTotals) -> _HistoryUsage:
    total, firm = history.ordinary + history.firm, history.firm
    of_s3 = (history.of_s3.files, history.of_s3.bytes) if history.of_s3.files else (UNSET, UNSET)
    return _HistoryUsage(total.files, total.bytes, firm.files, firm.bytes, history.is_complete, *of_s3)
