"""The routes that describe and manage users: ``/v1/whoami``, ``/v1/me``, ``/v1/users`` and ``/v1/accounts``."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from klein import Klein
from msgspec import UNSET, UnsetType
from msgspec.structs import asdict, replace

from callfs.errors import Conflict
from callfs.fs.accounts.registry import Accounts
from callfs.fs.users import Users
from callfs.metadata.accounts import User
from callfs.metadata.quotas import NO_QUOTA, changed_quota
from callfs.web.bodies import reject_body
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import NO_BODY, UNCACHED, audited, read_json, require_administrator
from callfs.web.rest.accounts.keys import describe_new_key
from callfs.web.routing import route


class _Settings(msgspec.Struct, frozen=True, kw_only=True):
    is_admin: bool | UnsetType = UNSET
    is_restricted: bool | UnsetType = UNSET
    is_disabled: bool | UnsetType = UNSET
    quota: dict[str, int | None] = {}

    def apply(self, user: User) -> User:
        """Return the record with these settings."""
        flags = {name: value for name, value in asdict(self).items() if isinstance(value, bool)}
        quota = changed_quota(user.quota or NO_QUOTA, self.quota)
        return replace(user, **flags, quota=None if quota == NO_QUOTA else quota)


class _NewUser(_Settings, frozen=True, kw_only=True):
    user: str


class _Rotation(msgspec.Struct, frozen=True):
    now: bool = False


class UserResource:
    """
    The caller's identity, and the management of users for administrators.

    :param configured_keys: returns the number of keys that a user has in the configuration.
    """

    router = Klein()

    def __init__(self, users: Users, accounts: Accounts, configured_keys: Callable[[str], int]) -> None:
        self._users = users
        self._accounts = accounts
        self._configured_keys = configured_keys

    @route(router, "/v1/whoami", methods=("GET",))
    async def whoami(self, request: Request) -> Response:
        """Return the user that the API key belongs to."""
        principal = request.principal
        return json_response(request, {"user": principal.user, "is_admin": principal.is_admin}, headers=UNCACHED)

    @route(router, "/v1/me", methods=("GET",))
    async def me(self, request: Request) -> Response:
        """Return the caller's role, groups and quota, and the limits of their key."""
        principal = request.principal
        body = {
            "user": principal.user,
            "is_admin": principal.is_admin,
            "is_restricted": principal.is_restricted,
            "groups": principal.groups,
            "quota": principal.quota or NO_QUOTA,
            "key_id": principal.key_id,
            "level": principal.level.label,
            "path": principal.scope,
        }
        return json_response(request, body, headers=UNCACHED)

    @route(router, "/v1/users", methods=("GET",))
    async def list(self, request: Request) -> Response:
        """Return the names and roles of all users, ordered by name."""
        require_administrator(request, "list users")
        found = (await self._accounts.all()).items()
        users = [{"user": name, "is_admin": self._is_admin(name, user)} for name, user in found]
        return json_response(request, {"users": users}, headers=UNCACHED)

    @route(router, "/v1/accounts", methods=("GET",))
    async def list_in_full(self, request: Request) -> Response:
        """Return all users with their settings, ordered by name."""
        require_administrator(request, "list users")
        found = [self._describe(name, user) for name, user in (await self._accounts.all()).items()]
        return json_response(request, {"accounts": found}, headers=UNCACHED)

    @route(router, "/v1/users", methods=("POST",))
    async def add(self, request: Request) -> Response:
        """Add a user, and return their first key."""
        require_administrator(request, "add users")
        body = await read_json(request, _NewUser)
        new = await self._accounts.add(audited(request, "user", body.user), body.apply)
        more = {"key": new.token, "home": new.home, "warning": new.warning}
        return json_response(request, self._describe(body.user, new.user) | more, 201, UNCACHED)

    @route(router, "/v1/users/{name}", methods=("GET",))
    async def read(self, request: Request) -> Response:
        """Return a user's settings."""
        name = _managed_user(request)
        return json_response(request, self._describe(name, await self._accounts.get(name)), headers=UNCACHED)

    @route(router, "/v1/users/{name}", methods=("PATCH",))
    async def change(self, request: Request) -> Response:
        """Change a user's settings."""
        name = _managed_user(request)
        settings = await read_json(request, _Settings)
        if settings.is_disabled is True or settings.is_admin is False:
            _refuse_lockout(request, name)
        configured = self._users.configured(name)
        if configured is not None and settings.is_admin is not UNSET:
            raise Conflict(f"{name} is defined in the configuration; change their role in auth.admins")

        def change(user: User) -> User:
            return settings.apply(user.without_sessions() if settings.is_disabled is True else user)

        return json_response(request, self._describe(name, await self._accounts.change(name, change)))

    @route(router, "/v1/users/{name}", methods=("DELETE",))
    async def remove(self, request: Request) -> Response:
        """Remove a user."""
        name = _managed_user(request)
        await reject_body(request, NO_BODY)
        _refuse_lockout(request, name)
        await self._accounts.remove(name)
        return Response(status=204)

    @route(router, "/v1/users/{name}/rotate", methods=("POST",))
    async def rotate(self, request: Request) -> Response:
        """Give a user's first key a new secret."""
        name = _managed_user(request)
        new = await self._accounts.keys.rotate(name, (await read_json(request, _Rotation)).now)
        return json_response(request, describe_new_key(new), headers=UNCACHED)

    def _is_admin(self, name: str, user: User) -> bool:
        return (self._users.configured(name) or user).is_admin

    def _describe(self, name: str, user: User) -> dict[str, object]:
        return {
            "user": name,
            "is_admin": self._is_admin(name, user),
            "is_restricted": user.is_restricted,
            "is_disabled": user.is_disabled,
            "groups": user.groups,
            "quota": user.quota or NO_QUOTA,
            "stored_keys": len(user.keys),
            "configured_keys": self._configured_keys(name),
        }


def _managed_user(request: Request) -> str:
    require_administrator(request, "manage users")
    return audited(request, "user", request.captured["name"])


def _refuse_lockout(request: Request, name: str) -> None:
    if name == request.principal.user:
        raise Conflict("you cannot remove, disable or demote yourself; ask another administrator")
