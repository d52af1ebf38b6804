"""The grants of directories: the values that describe access, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.grants"]

import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any
from urllib.parse import quote, urlencode

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient
from callfs.client.bodies import body_of
from callfs.client.connections import Request
from callfs.client.values.grants import Access, AccessKey, AccessLink, Grant, Owner, PrivateEntry, SharedDirectory


class GrantMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for grants."""

    def access(
        self, path: ServerPath, *, user: str | None = None, links: bool = True, copy_to: ServerPath | None = None
    ) -> Access:
        """
        Return who has access to a file or directory, and why.

        :param user: the user whose level to report instead of your own. You must manage the path.
        :param links: whether to look up the links.
        :param copy_to: a path on the same server, to learn whether a copy there would be private.
        """
        query = _query(
            user=user, links=None if links else "false", copy_to=None if copy_to is None else path_text(copy_to)
        )
        return _parse(self._json(Request(method="GET", target=_target(path) + query, repeatable=True)))

    def set_grants(self, path: ServerPath, grants: Mapping[str, str | None]) -> Access:
        """
        Change grants of a directory that you manage. The grants of other subjects stay.

        :param grants: the level of each subject, such as ``{"group:team": "write"}``. ``None`` revokes a grant.
        """
        body, headers = body_of(json.dumps({"grants": dict(grants)}).encode()), {"Content-Type": "application/json"}
        request = Request(method="PATCH", target=_target(path), headers=headers, body=body, repeatable=True)
        return _parse(self._json(request))

    def shared(self, *, user: str | None = None) -> list[SharedDirectory]:
        """Return the directories that have a grant for you, by path. Administrators can name another user."""
        items = self._json(Request(method="GET", target="/v1/shared" + _query(user=user), repeatable=True))["items"]
        return [SharedDirectory(path=each["path"], owner=each["owner"], level=each["level"]) for each in items]


def _target(path: ServerPath) -> str:
    return "/v1/grants" + quote(path_text(path), errors="surrogateescape")


def _query(**parameters: str | None) -> str:
    given = {name: value for name, value in parameters.items() if value is not None}
    return "?" + urlencode(given, quote_via=quote, errors="surrogateescape") if given else ""


def _link(item: Mapping[str, Any]) -> AccessLink:
    fields = {name: item[name] for name in ("id", "path", "created_by", "kind", "has_password")}
    return AccessLink(**fields, expires_at=datetime.fromisoformat(item["expires_at"]))


def _private(item: Mapping[str, str]) -> PrivateEntry:
    return PrivateEntry(path=item["path"], owner=item["owner"])


def _parse(response: Mapping[str, Any]) -> Access:
    grants = (
        Grant(
            subject=each["subject"],
            level=each["level"],
            directory=each["directory"],
            blocked_by=each["blocked_by"] and _private(each["blocked_by"]),
            **{name: each[name] for name in ("source", "allows", "description", "is_suspended") if name in each},
        )
        for each in response["grants"]
    )
    return Access(
        **{
            name: response[name]
            for name in ("path", "type", "owner", "user", "level", "owner_level", "others_level")
        },
        reasons=tuple(response["reasons"]),
        private=tuple(map(_private, response["private"])),
        grants=tuple(grants),
        owners=tuple(
            Owner(user=each["user"], path=each["path"], level=each["level"]) for each in response.get("owners", ())
        ),
        links=None if response.get("links") is None else tuple(map(_link, response["links"])),
        copy_is_private=response.get("copy_is_private"),
        copy_intent=response.get("copy_intent"),
        public_below=tuple(response.get("public_below", ())),
        signing_keys=tuple(
            AccessKey(id=each["id"], user=each["user"], level=each["level"])
            for each in response.get("signing_keys", ())
        ),
        has_access_as_other=response["has_access_as_other"],
    )
