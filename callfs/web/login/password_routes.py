"""Signing in with a password, signing out, and setting passwords."""

from __future__ import annotations

from typing import Annotated

from klein import Klein
from msgspec import Struct
from msgspec.structs import replace

from callfs.auth.attempts import Attempts
from callfs.auth.passwords import MAX_LENGTH, MIN_LENGTH, Passwords
from callfs.errors import BadRequest, Conflict, PermissionDenied
from callfs.fs.accounts.keys import NewKey
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import Identity, User, is_session
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, Operation, require_administrator, route
from callfs.web.schemas import DateTime, documented
from callfs.web.semantics.dates import rfc3339

_PASSWORD = "/v1/users/{name}/password"  # noqa: S105 - a URL pattern
_TLS_RULE = "Requests from other machines need TLS, unless server.basic_over_http is set."


class _Credentials(JsonBody, frozen=True):
    user: str
    password: str


class _NewPassword(JsonBody, frozen=True):
    password: Annotated[str, documented(minLength=MIN_LENGTH, maxLength=MAX_LENGTH)]
    current_password: str | None = None


class NewSession(Struct):
    """The session. Its key is a bearer token for 12 hours."""

    user: str
    key: str
    expires_at: DateTime


def session_response(request: Request, name: str, session: NewKey) -> Response:
    """Return the response to a successful sign-in."""
    request.audit.subject = f"user:{name}"
    return json_response(
        request, NewSession(name, session.token, rfc3339(session.key.expires_at or 0)), 201, NO_STORE
    )


class _SignInMethods(Struct):
    """Whether the user has a password, and their identity or null."""

    has_password: bool
    identity: Identity | None


def _require_self_or_administrator(request: Request) -> None:
    """Check that the caller may manage the credentials of the user that the URL names."""
    if request.principal.is_limited:
        raise PermissionDenied("managing a password requires a manage key that has no path")
    if request.captured["name"] != request.principal.user:
        require_administrator(request, "manage the password of another user")


class PasswordResource:
    """The routes that exchange a password for a session, end a session, and set or remove a password."""

    router = Klein()

    def __init__(self, filesystem: Filesystem, passwords: Passwords, attempts: Attempts) -> None:
        self._accounts = filesystem.accounts
        self._passwords = passwords
        self._attempts = attempts

    @route(router, "/v1/login", access=Access.PUBLIC, status=204)
    @Operation("checkLogin", "sign-in", "A password may be sent.", errors=(403,), description=_TLS_RULE)
    async def check(self, request: Request) -> Response:
        """Check that a password may be sent on this connection."""
        return Response(status=204, headers=NO_STORE)  # otherwise the front end has refused

    @route(router, "/v1/login", methods=("POST",), access=Access.PUBLIC, status=201)
    @Operation("login", "sign-in", errors=(401, 403, 429), description=_TLS_RULE, returns=NewSession)
    async def sign_in(self, request: Request, body: _Credentials) -> Response:
        """Exchange a password for a session."""
        session = await self._attempts.sign_in_with_password(request.client_address, body.user, body.password)
        return session_response(request, body.user, session)

    @route(router, "/v1/login", methods=("DELETE",))
    @Operation("logout", "sign-in", "The session has ended on all nodes.", errors=(400, 404))
    async def sign_out(self, request: Request) -> None:
        """End the session that authenticates this request."""
        key_id = request.principal.key_id
        if key_id is None or not is_session(key_id):
            raise BadRequest("this is an API key, not a session; 'callfs key revoke' revokes a key")
        await self._accounts.keys.revoke(key_id)

    @route(router, "/v1/users/{name}/login", subject="user", precheck=_require_self_or_administrator)
    @Operation("getSignInMethods", "sign-in", errors=(403, 404), description="For the user and for administrators.")
    async def describe(self, request: Request) -> _SignInMethods:
        """Get how a user can sign in."""
        user = await self._accounts.get(request.captured["name"])
        return _SignInMethods(user.password is not None, user.identity)

    @route(router, _PASSWORD, methods=("PUT",), subject="user", precheck=_require_self_or_administrator)
    @Operation("setPassword", "sign-in", "The password is set.", errors=(403, 404, 409, 429), description=_TLS_RULE)
    async def set_password(self, request: Request, body: _NewPassword) -> None:
        """
        Set a user's password, and end their sessions.

        Administrators can set anyone's. Other users must give their current one.
        """
        principal, name = request.principal, request.captured["name"]
        await self._accounts.keys.check_lifetime(principal, None)
        old = (await self._accounts.get(name)).password
        is_verified = old is not None and (body.current_password is not None or not principal.is_admin)
        if is_verified:
            if body.current_password is None:
                raise PermissionDenied("changing your password requires the current one as current_password")
            with self._attempts.counted(request.client_address, name):
                if not await self._passwords.matches(body.current_password, old):
                    raise PermissionDenied("the current password is incorrect")
        new = await self._passwords.hash(body.password)

        def change(user: User) -> User:
            if user.password != old and (is_verified or not principal.is_admin):
                raise Conflict("the password has just been changed by another request")
            return replace(user, password=new).without_sessions()

        await self._accounts.change(name, change)

    @route(router, _PASSWORD, methods=("DELETE",), access=Access.ADMIN, action="remove a password", subject="user")
    @Operation("removePassword", "sign-in", "The user has no password.", errors=(404,))
    async def remove_password(self, request: Request) -> None:
        """Remove a user's password, and end their sessions."""
        name = request.captured["name"]
        await self._accounts.change(name, lambda user: replace(user, password=None).without_sessions())
