"""Users, groups and keys: the values that describe them, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.accounts"]

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import MISSING, fields
from datetime import datetime
from typing import Any
from urllib.parse import quote, unquote

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient
from callfs.client.bodies import body_of
from callfs.client.connections import Request
from callfs.client.values.accounts import Account, Key, Me, NewUser, User


class AccountMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for users, groups and keys."""

    def whoami(self) -> User:
        """Return the user that the API key belongs to."""
        return parse_user(self._json(Request(method="GET", target="/v1/whoami", repeatable=True)))

    def users(self) -> Sequence[User]:
        """Return the names and roles of all users. Only administrators can list them."""
        response = self._json(Request(method="GET", target="/v1/users", repeatable=True))
        return [parse_user(item) for item in response["users"]]

    def me(self) -> Me:
        """Return the user's role, groups and quota, and the limits of the client's key."""
        return _parse(Me, self._json(_get("/v1/me")))

    def display_names(self) -> Mapping[str, str]:
        """Return the display names by user name, for you and the users whom you can see."""
        return dict(self._json(_get("/v1/display-names"))["display_names"])

    def set_display_name(self, display_name: str) -> None:
        """Set your own display name. An empty one removes it."""
        self._execute(_send("PATCH", "/v1/me", True, display_name=display_name))

    def accounts(self) -> Sequence[Account]:
        """Return all users with their settings. Only administrators can manage users and groups."""
        return [_parse(Account, item) for item in self._json(_get("/v1/accounts"))["accounts"]]

    def account(self, name: str) -> Account:
        """Return a user's settings."""
        return _parse(Account, self._json(_get(_target("users", name))))

    def add_user(
        self,
        name: str,
        *,
        admin: bool = False,
        restricted: bool | None = None,
        quota: Mapping[str, int | None] | None = None,
        display_name: str | None = None,
        reuse_name: bool = False,
    ) -> NewUser:
        """
        Add a user with an API key and a home directory.

        :param restricted: whether only grants give the user access. This is the default, except for an
            administrator.
        :param quota: the limits, such as ``{"bytes": 2**30, "files": 1000}``.
        :param display_name: the name that the web UI shows, such as ``Zoë``.
        :param reuse_name: whether the user may take over the home, files and grants of a name that was used before.
        :raises Conflict: the user exists, or the name was used before.
        """
        flags = {"is_admin": admin, "is_restricted": restricted, "reuse_name": reuse_name or None}
        request = _send(
            "POST", "/v1/users", False, user=name, quota=dict(quota or {}), display_name=display_name, **flags
        )
        return _parse(NewUser, self._json(request))

    def set_user(
        self,
        name: str,
        *,
        admin: bool | None = None,
        restricted: bool | None = None,
        disabled: bool | None = None,
        quota: Mapping[str, int | None] | None = None,
        display_name: str | None = None,
    ) -> Account:
        """
        Change the given settings of a user.

        :param quota: the limits to change. ``None`` as a value removes that limit.
        :param display_name: an empty one removes it.
        """
        changes = {"is_admin": admin, "is_restricted": restricted, "is_disabled": disabled}
        request = _send(
            "PATCH", _target("users", name), True, quota=dict(quota or {}), display_name=display_name, **changes
        )
        return _parse(Account, self._json(request))

    def rotate_user(self, name: str, *, now: bool = False) -> Key:
        """
        Give a user's first key a new secret. The previous one works until :attr:`Key.previous_expires_at`.

        :param now: whether to revoke the previous secrets, remove the user's password and end their sessions.
        """
        return _parse(Key, self._json(_send("POST", _target("users", name) + "/rotate", now=now)))

    def remove_user(self, name: str) -> str | None:
        """
        Remove a user with their keys, memberships, links, locks and uploads. Their files and grants stay.

        :return: a warning that names what stays with the name, if anything.
        """
        return self._execute_for_warning(Request(method="DELETE", target=_target("users", name)))

    def groups(self) -> Mapping[str, Sequence[str]]:
        """Return the members of every group."""
        return {item["group"]: item["members"] for item in self._json(_get("/v1/groups"))["groups"]}

    def add_to_group(self, name: str, members: Iterable[str] = (), *, reuse_name: bool = False) -> str | None:
        """
        Create a group if it does not exist, and add members to it.

        :param reuse_name: whether a new group may take over the grants of a removed one.
        :return: a warning that names those grants.
        :raises Conflict: a removed group of this name has grants.
        """
        order = {"group": name, "members": _names(members), "reuse_name": reuse_name or None}
        return self._execute_for_warning(_send("POST", "/v1/groups", True, **order))

    def remove_from_group(self, name: str, members: Iterable[str]) -> None:
        """Remove members from a group."""
        self._execute(_send("POST", _target("groups", name) + "/remove-members", True, members=_names(members)))

    def remove_group(self, name: str) -> str | None:
        """Remove a group. Return a warning if it has grants, which stay with its name."""
        return self._execute_for_warning(Request(method="DELETE", target=_target("groups", name)))

    def _execute_for_warning(self, request: Request) -> str | None:
        return unquote(self._execute(request).headers.get("X-CallFS-Warning", "")) or None

    def create_key(
        self,
        *,
        level: str = "write",
        path: ServerPath = "/",
        expiry_seconds: int | None = None,
        label: str = "",
        user: str | None = None,
        s3: bool = False,
        ssh_public_key: str | None = None,
        signing: bool = False,
    ) -> Key:
        """
        Create an API key. Managing keys requires a key with the level ``manage`` and no path.

        :param level: the most that the key allows: ``read``, ``append``, ``write`` or ``manage``.
        :param path: the path to which the key is limited.
        :param expiry_seconds: the key's lifetime, or ``None`` if it does not expire.
        :param user: the key's user, if an administrator creates it for someone else.
        :param s3: whether to create an access key ID and secret for the S3 API instead. They work only there.
        :param ssh_public_key: the text of an SSH public key to register for SFTP instead. Its comment is the
            default label.
        :param signing: whether the key can also sign tokens; see :meth:`token`. Its level is at most ``write``.
        """
        limits = {"level": level, "path": path_text(path), "expiry_seconds": expiry_seconds}
        kind = {"s3": s3 or None, "ssh_public_key": ssh_public_key, "signing": signing or None}
        request = _send("POST", "/v1/keys", False, label=label, user=user, **kind, **limits)
        return _parse(Key, self._json(request))

    def endpoints(self) -> dict[str, Any]:
        """Return the addresses of the server's protocols and its SSH host keys, as ``GET /v1/endpoints`` does."""
        return dict(self._json(Request(method="GET", target="/v1/endpoints")))

    def keys(self, user: str | None = None) -> Sequence[Key]:
        """Return your stored keys, or as an administrator those of ``user``."""
        query = "" if user is None else f"?user={_quote(user)}"
        return [_parse(Key, item) for item in self._json(_get(f"/v1/keys{query}"))["keys"]]

    def revoke_key(self, key_id: str) -> None:
        """Revoke a key. Once this returns, no node accepts it."""
        self._execute(Request(method="DELETE", target=_target("keys", key_id)))


def _names(members: Iterable[str]) -> list[str]:
    if isinstance(members, str):
        raise TypeError("members must be a list of names, not one string")
    return list(members)


def _quote(name: str) -> str:
    return quote(name, safe="", errors="surrogateescape")


def _target(collection: str, name: str) -> str:
    return f"/v1/{collection}/{_quote(name)}"


def _get(target: str) -> Request:
    return Request(method="GET", target=target, repeatable=True)


def _send(method: str, target: str, repeatable: bool = False, **values: object) -> Request:
    body = body_of(json.dumps({name: value for name, value in values.items() if value is not None}).encode())
    headers = {"Content-Type": "application/json"}
    return Request(method=method, target=target, headers=headers, body=body, repeatable=repeatable)


def _parse[T](kind: type[T], item: Mapping[str, Any]) -> T:
    values = {
        each.name: item.get(each.name)
        for each in fields(kind)  # type: ignore[arg-type]
        if each.name in item or each.default is MISSING
    }
    times = {
        name: datetime.fromisoformat(value) for name, value in values.items() if name.endswith("_at") and value
    }
    return kind(**values | times)


def parse_user(item: Mapping[str, Any]) -> User:
    """Parse the description of a user."""
    return User(item["user"], item["is_admin"])
