"""Signing in with a password, signing out, and setting passwords."""

from __future__ import annotations

import msgspec
from klein import Klein
from msgspec.structs import replace

from callfs.errors import AuthenticationFailed, BadRequest, Conflict, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import User, is_session
from callfs.web.login.attempts import NO_STORE, Attempts
from callfs.web.login.passwords import Passwords
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import audited, read_json, require_administrator
from callfs.web.routing import Access, route


class _Credentials(msgspec.Struct):
    user: str
    password: str


class _NewPassword(msgspec.Struct):
    password: str
    current_password: str | None = None


class PasswordResource:
    """The routes that exchange a password for a session, end a session, and set or remove a password."""

    router = Klein()

    def __init__(self, filesystem: Filesystem, passwords: Passwords, attempts: Attempts) -> None:
        self._users = filesystem.users
        self._accounts = filesystem.accounts
        self._passwords = passwords
        self._attempts = attempts

    @route(router, "/v1/login", methods=("GET",), access=Access.PUBLIC)
    async def check(self, request: Request) -> Response:
        """Confirm that a password may be sent on this connection. Otherwise the front end has refused."""
        return Response(status=204, headers=NO_STORE)

    @route(router, "/v1/login", methods=("POST",), access=Access.PUBLIC)
    async def sign_in(self, request: Request) -> Response:
        """Exchange a user's name and password for a session."""
        given = await read_json(request, _Credentials)
        with self._attempts.counted(request, given.user):
            user = await self._users.record(given.user)
            is_correct = await self._passwords.matches(given.password, None if user is None else user.password)
            if user is None or not is_correct:
                raise AuthenticationFailed("incorrect user name or password")
            return await self._attempts.open_session(request, given.user, user, "password")

    @route(router, "/v1/login", methods=("DELETE",))
    async def sign_out(self, request: Request) -> Response:
        """End the session that authenticates this request."""
        key_id = request.principal.key_id
        if key_id is None or not is_session(key_id):
            raise BadRequest("this is an API key, not a session; 'callfs key revoke' revokes a key")
        await self._accounts.keys.revoke(key_id)
        return Response(status=204)

    @route(router, "/v1/users/{name}/login", methods=("GET",))
    async def describe(self, request: Request) -> Response:
        """Return how a user can sign in."""
        user = await self._accounts.get(_own_or_managed_user(request))
        body = {"has_password": user.password is not None, "identity": user.identity}
        return json_response(request, body, headers=NO_STORE)

    @route(router, "/v1/users/{name}/password", methods=("PUT",))
    async def set_password(self, request: Request) -> Response:
        """Set a user's password, and end their sessions."""
        principal, name = request.principal, _own_or_managed_user(request)
        given = await read_json(request, _NewPassword)
        await self._accounts.keys.check_lifetime(principal, None)
        old = (await self._accounts.get(name)).password
        is_verified = old is not None and (given.current_password is not None or not principal.is_admin)
        if is_verified:
            if given.current_password is None:
                raise PermissionDenied("changing your password requires the current one as current_password")
            with self._attempts.counted(request, name):
                if not await self._passwords.matches(given.current_password, old):
                    raise PermissionDenied("the current password is incorrect")
        new = await self._passwords.hash(given.password)

        def change(user: User) -> User:
            if user.password != old and (is_verified or not principal.is_admin):
                raise Conflict("the password has just been changed by another request")
            return replace(user, password=new).without_sessions()

        await self._accounts.change(name, change)
        return Response(status=204)

    @route(router, "/v1/users/{name}/password", methods=("DELETE",))
    async def remove_password(self, request: Request) -> Response:
        """Remove a user's password, and end their sessions."""
        name = audited(request, "user", request.captured["name"])
        require_administrator(request, "remove a password")
        await self._accounts.change(name, lambda user: replace(user, password=None).without_sessions())
        return Response(status=204)


def _own_or_managed_user(request: Request) -> str:
    """Return the user that the URL names, if the caller may manage that user's credentials."""
    name = audited(request, "user", request.captured["name"])
    if request.principal.is_limited:
        raise PermissionDenied("managing a password requires a manage key that has no path")
    if name != request.principal.user:
        require_administrator(request, "manage the password of another user")
    return name
