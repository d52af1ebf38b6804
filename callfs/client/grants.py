"""The grants of directories: the values that describe access, and the client's methods."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from urllib.parse import quote, urlencode

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient
from callfs.client.bodies import body_of
from callfs.client.connections import Request


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivateEntry:
    """A file or directory whose mode denies access to other users."""

    path: str
    owner: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """
    A grant on a path or on one of its ancestors.

    :ivar subject: ``user:NAME``, ``group:NAME`` or ``anyone``.
    :ivar directory: the directory that has the grant.
    :ivar blocked_by: the private entry that keeps the grant from reaching the path, except for that entry's owner.
    :ivar source: ``grant``, or for ``anyone`` also ``policy`` or ``acl``. A file's ACL has it as the directory.
    :ivar allows: ``all``, or the part of the level that a policy or an ACL gives: ``download`` or ``list``.
    :ivar description: what a policy or an ACL lets anyone do.
    :ivar is_suspended: whether the public access block keeps clients without credentials out.
    """

    subject: str
    level: str
    directory: str
    blocked_by: PrivateEntry | None
    source: str = "grant"
    allows: str = "all"
    description: str | None = None
    is_suspended: bool = False

    @property
    def covers_new_files(self) -> bool:
        """Whether it can let others read a file that is added at the path. ACLs and listings do not."""
        return self.source == "grant" or (self.source, self.allows, self.is_suspended) == (
            "policy",
            "download",
            False,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The owner of a path or of the private directory ``path`` above it, and their level by all rules."""

    user: str
    path: str
    level: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessLink:
    """
    A link that leads to a path. It does not include the link's secret.

    :ivar id: the ID for revoking the link, or ``None`` unless you created it or are an administrator.
    :ivar path: the link's target: the path itself, or a directory above it.
    :ivar kind: ``download`` or ``upload``.
    """

    id: str | None
    path: str
    created_by: str
    kind: str
    expires_at: datetime
    has_password: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessKey:
    """A signing key whose tokens can reach a path, and the highest level that they can have there."""

    id: str
    user: str
    level: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """
    The access to a path. A level is ``none``, ``read``, ``append``, ``write`` or ``manage``.

    :ivar user: the user that ``level`` and ``reasons`` are about.
    :ivar owner_level: the level that ownership gives to the owner.
    :ivar others_level: the level of unrestricted users without a grant.
    :ivar private: the private entries among the path and its ancestors.
    :ivar links: the working links of all users, or ``None`` if they were not requested.
    :ivar copy_is_private: the answer to ``copy_to``, or ``None`` without it.
    :ivar copy_intent: the same for ``readers="source"``: ``keep``, ``private``, or ``source`` if the copy
        leaves a home or a share, and gets the readers of its destination.
    :ivar public_below: the descendants that have their own grant to ``anyone``. They are looked up with the links.
    :ivar signing_keys: the keys whose tokens can reach the path. They are looked up with the links too.
    :ivar has_access_as_other: whether ``user`` needs no grant because the path is not private and they are not
        restricted. It is false for the owner and for administrators.
    """

    path: str
    type: str
    owner: str
    user: str
    level: str
    reasons: tuple[str, ...]
    owner_level: str
    others_level: str
    private: tuple[PrivateEntry, ...]
    grants: tuple[Grant, ...]
    owners: tuple[Owner, ...] = ()
    links: tuple[AccessLink, ...] | None = None
    copy_is_private: bool | None = None
    copy_intent: str | None = None
    public_below: tuple[str, ...] = ()
    signing_keys: tuple[AccessKey, ...] = ()
    has_access_as_other: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedDirectory:
    """A directory that is shared with you, and your level on it."""

    path: str
    owner: str
    level: str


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
