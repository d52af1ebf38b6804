"""The client's methods for share links."""

__lazy_modules__ = ["callfs.client.values.links"]

from collections.abc import Sequence
from datetime import datetime
from urllib.parse import quote

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient, json_request
from callfs.client.connections import Request
from callfs.client.errors import NotAFile
from callfs.client.values.links import Link, OwnLink, parse_own_link

_LINKS = "/v1/links"


class LinkMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for share links."""

    def share(
        self,
        path: ServerPath,
        *,
        seconds: int = 86_400,
        max_uses: int | None = None,
        password: str | None = None,
        upload: bool = False,
        include_private: bool | None = None,
    ) -> Link:
        """
        Create a share link, which works without an API key.

        By default the link allows one download. A directory can be browsed, or downloaded as a ZIP archive.

        :param seconds: how long the link is valid, at most a year. More than a day requires write permission.
        :param max_uses: how many times the link can be used. 0 means unlimited, and requires write permission.
        :param password: a password that is required before the link reveals or serves anything.
        :param upload: whether to create an upload link. It lets others upload any number of files to the directory
            without seeing its contents.
        :param include_private: whether a download link to a directory shows your private entries in it. By default,
            it does not.
        """
        payload = {"path": path_text(path), "expiry_seconds": seconds, "max_uses": max_uses, "password": password}
        if include_private is not None:
            payload |= {"kind": "download", "include_private": include_private}
        if upload:
            payload["kind"] = "upload"
        payload = {name: value for name, value in payload.items() if value is not None}
        try:
            response = self._json(json_request("POST", f"{_LINKS}/generate", payload))
        except NotAFile:
            response = self._json(json_request("POST", f"{_LINKS}/generate", payload | {"kind": "download"}))
        return Link(response["url"], response["token"], datetime.fromisoformat(response["expires_at"]))

    def links(self, *, all_users: bool = False, path: ServerPath = "/") -> Sequence[OwnLink]:
        """
        Return the caller's links, and those to and into the entries that the caller manages, ordered by expiry.

        :param all_users: whether to include those of all users. Only administrators can list them.
        :param path: selects the links to this path and its descendants, including deleted ones. A link whose
            target is no longer visible belongs to the root.
        """
        query = {"all": "true"} if all_users else {}
        if path_text(path).strip("/"):
            query["path"] = path_text(path)
        return [parse_own_link(item) for item in self._pages(_LINKS, query, "links")]

    def link_address(self, link_id: str) -> str:
        """
        Return the URL of one of the caller's links again.

        It requires the key that created the link, a session, or a key that has no limits and no expiry.
        """
        return str(self._json(Request(method="POST", target=f"{_LINKS}/{quote(link_id)}/address"))["url"])

    def unshare(self, link_id: str) -> None:
        """Revoke one of the links that :meth:`links` returns."""
        self._execute(Request(method="DELETE", target=f"{_LINKS}/{quote(link_id)}"))
