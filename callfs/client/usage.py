"""The usage of directories and users: the values that describe it, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.usage"]

from collections.abc import Iterator, Mapping
from dataclasses import fields
from typing import Any
from urllib.parse import quote, urlencode

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient
from callfs.client.connections import Request
from callfs.client.values.usage import HistoryUsage, Usage, UsageByUser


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
