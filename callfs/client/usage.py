"""The usage of directories and users: the values that describe it, and the client's methods."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields
from typing import Any
from urllib.parse import quote, urlencode

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient
from callfs.client.connections import Request


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryUsage:
    """
    The deleted files and old versions of a path or user.

    :ivar firm_bytes: the part of ``bytes`` that is under firm retention. Likewise ``firm_files``.
    :ivar complete: false if the server did not add up all items, so that the figures are lower bounds.
    :ivar s3_bytes: the further size of a path's noncurrent S3 versions and parts of uploads. Likewise ``s3_files``.
        For a user and for the whole store, they count as firm.
    """

    files: int
    bytes: int
    firm_files: int
    firm_bytes: int
    complete: bool
    s3_files: int = 0
    s3_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """
    The files at or below a path, or those that are charged to a user.

    :ivar bytes: the sum of the files' sizes, without the history.
    :ivar quota_bytes: the limit of the directory or user itself, if any. Likewise ``quota_files``. It can come from
        the parent's child quota.
    :ivar accuracy: ``current``, ``behind`` if recent changes are missing, or ``recounting`` if a part of the tree
        has not been counted yet.
    :ivar history: the history, or ``None`` if it was not requested or the key may not see it.
    """

    files: int
    bytes: int
    quota_bytes: int | None
    quota_files: int | None
    accuracy: str
    history: HistoryUsage | None


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageByUser:
    """
    The usage of all users who have files.

    :ivar accuracy: as in :class:`Usage`. Unless it is ``current``, users can be missing.
    """

    users: Mapping[str, Usage]
    accuracy: str


class UsageMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for usage."""

    def usage(self, path: ServerPath = "/", *, history: bool = True) -> Usage:
        """
        Return the usage of a directory or file.

        :param history: whether to add up its history too. Without it, the time is constant.
        """
        target = "/v1/usage" + quote(path_text(path), errors="surrogateescape")
        return _parse(self._get_usage(target if history else target + "?history=false"))

    def child_usage(self, path: ServerPath) -> Iterator[tuple[str, Usage]]:
        """
        Yield the path and usage of each subdirectory, sorted by name and without the history.

        This needs ``manage`` on a directory with a child quota. Administrators can list any directory.
        """
        target, query = "/v1/child-usage" + quote(path_text(path), errors="surrogateescape"), ""
        while True:
            page = self._get_usage(target + query)
            yield from ((each["path"], _parse(each)) for each in page["children"])
            if "next_cursor" not in page:
                return
            query = "?" + urlencode({"cursor": page["next_cursor"]})

    def user_usage(self, user: str | None = None) -> Usage:
        """Return your own usage and quota. Administrators can specify any user."""
        return _parse(self._get_usage("/v1/me/usage" if user is None else f"/v1/users/{quote(user, '')}/usage"))

    def usage_by_user(self) -> UsageByUser:
        """Return the usage of all users who have files. Only administrators can do this."""
        response = self._get_usage("/v1/user-usage")
        users = {each["user"]: _parse(each) for each in response["users"]}
        return UsageByUser(users=users, accuracy=response["accuracy"])

    def _get_usage(self, target: str) -> Any:
        return self._json(Request(method="GET", target=target, repeatable=True))


def _parse(response: Mapping[str, Any]) -> Usage:
    history = response["history"]
    return Usage(
        files=response["files"],
        bytes=response["bytes"],
        quota_bytes=response["quota"]["bytes"],
        quota_files=response["quota"]["files"],
        accuracy=response["accuracy"],
        history=history
        and HistoryUsage(**{field.name: history.get(field.name, 0) for field in fields(HistoryUsage)}),
    )
