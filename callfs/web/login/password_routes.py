"""Signing in with a password, signing out, and setting passwords."""

from typing import Annotated

from klein import Klein
from msgspec import Struct
from msgspec.structs import replace

from callfs.auth.attempts import Attempts
from callfs.auth.passwords import MAX_LENGTH, MIN_LENGTH, Passwords
from callfs.auth.printed_guard import PrintedGuard
from callfs.errors import BadRequest, Conflict, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import Identity, User, is_session
from callfs.web.bodies import JsonBody
from callfs.web.login.access import TLS_RULE, require_self_or_administrator, require_unlimited
from callfs.web.login.new_sessions import CONFIRM, NewSession, session_response, terms_of
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import Count, DateTime, documented
from callfs.web.semantics.dates import rfc3339

_PASSWORD = "/v1/users/{name}/password"  # noqa: S105 - a URL pattern


class _Credentials(JsonBody, frozen=True):
    """
    :param code: a code from the user's app or a recovery code. If the user has a second factor and this is missing,
        the response is 401 with needs_code set to true.
    :param stay_signed_in: whether the session lasts 30 days instead of 12 hours.
    """

    user: str
    password: str
    code: str | None = None
    stay_signed_in: bool = False


class _Proof(JsonBody, frozen=True):
    """:param code: a code from the user's app or a recovery code, if the user has a second factor."""

    password: str
    code: str | None = None


class _NewPassword(JsonBody, frozen=True):
    password: Annotated[str, documented(minLength=MIN_LENGTH, maxLength=MAX_LENGTH)]
    current_password: str | None = None


class _SignInMethods(Struct):
    """
    The ways in which the user can sign in.

    :param recovery_codes_left: the number of unused recovery codes.
    :param invited_until: when the user's invitation expires, or null if there is none.
    """

    has_password: bool
    identity: Identity | None
    has_second_factor: bool
    recovery_codes_left: Count
    invited_until: DateTime | None


class PasswordResource:
    """The routes that exchange a password for a session, end a session, and set or remove a password."""

    router = Klein()

    def __init__(
        self, filesystem: Filesystem, passwords: Passwords, attempts: Attempts, printed: PrintedGuard
    ) -> None:
        self._printed = printed
        self._accounts = filesystem.accounts
        self._passwords = passwords
        self._attempts = attempts

    @route(router, "/v1/login", access=Access.PUBLIC, status=204)
    @Operation("checkLogin", "sign-in", "A password may be sent.", errors=(403,), description=TLS_RULE)
    async def check(self, request: Request) -> Response:
        """Check that a password may be sent on this connection."""
        return Response(status=204, headers=NO_STORE)  # otherwise the front end has refused

    @route(router, "/v1/login", methods=("POST",), access=Access.PUBLIC, status=201)
    @Operation(
        "login",
        "sign-in",
        errors=(401, 403, 409, 429),
        description=TLS_RULE,
        headers=(CONFIRM,),
        returns=NewSession,
    )
    async def sign_in(self, request: Request, body: _Credentials) -> Response:
        """Exchange a password for a session."""
        # The root password is a key in the configuration.
        self._printed.check(body.password, request.client_address, request.headers)
        terms = terms_of(request, body.stay_signed_in)
        session = await self._attempts.sign_in_with_password(terms, body.user, body.password, body.code)
        return session_response(request, session)

    @route(router, "/v1/login", methods=("DELETE",))
    @Operation("logout", "sign-in", "The session has ended on all nodes.", errors=(400, 404))
    async def sign_out(self, request: Request) -> None:
        """End the session that authenticates this request."""
        key_id = request.principal.key_id
        if key_id is None or not is_session(key_id):
            raise BadRequest("this is an API key, not a session; 'callfs key revoke' revokes a key")
        await self._accounts.keys.revoke(key_id)

    @route(router, "/v1/me/confirmation", methods=("POST",))
    @Operation("confirmIdentity", "sign-in", "It is confirmed.", errors=(403, 409, 429), description=TLS_RULE)
    async def confirm(self, request: Request, body: _Proof) -> None:
        """
        Prove the caller's identity again, so that a session of the web UI can create keys for five minutes.

        Adding or inviting a user, setting a password without the current one, turning off the second factor and
        replacing recovery codes need this too. Wrong answers count as failed sign-ins.
        """
        principal = request.principal
        if not is_session(principal.key_id or ""):
            raise BadRequest("this is an API key, not a session; it needs no confirmation")
        request.audit.subject = f"user:{principal.user}"
        await self._attempts.check_identity(request.client_address, principal.user, body.password, body.code)
        await self._accounts.sessions.confirm(principal)

    @route(router, "/v1/users/{name}/login", subject="user", precheck=require_self_or_administrator)
    @Operation("getSignInMethods", "sign-in", errors=(403, 404), description="For the user and for administrators.")
    async def describe(self, request: Request) -> _SignInMethods:
        """Get how a user can sign in."""
        user = await self._accounts.get(request.captured["name"])
        factor, invitation = user.second_factor, await self._accounts.invitations.pending(user)
        return _SignInMethods(
            has_password=user.password is not None,
            identity=user.identity,
            has_second_factor=factor is not None,
            recovery_codes_left=0 if factor is None else len(factor.recovery_digests),
            invited_until=None if invitation is None else rfc3339(invitation.expires_at),
        )

    @route(router, _PASSWORD, methods=("PUT",), subject="user", precheck=require_self_or_administrator)
    @Operation("setPassword", "sign-in", "The password is set.", errors=(403, 404, 409, 429), description=TLS_RULE)
    async def set_password(self, request: Request, body: _NewPassword) -> None:
        """
        Set a user's password, and end their sessions.

        Administrators can set anyone's. Other users must give their current one.
        """
        await self._set_password(request, request.captured["name"], body)

    @route(router, "/v1/me/password", methods=("POST",), precheck=require_unlimited, status=201)
    @Operation("changeOwnPassword", "sign-in", errors=(403, 409, 429), description=TLS_RULE, returns=NewSession)
    async def change_own_password(self, request: Request, body: _NewPassword) -> Response:
        """Set the caller's password, end their sessions, and replace the one that authenticates this request."""
        ended = await self._accounts.sessions.current(request.principal)
        if ended is None:
            raise BadRequest("this is an API key, not a session; use PUT /v1/users/NAME/password")
        user = await self._set_password(request, ended.user, body)
        return session_response(request, await self._accounts.sessions.renew(ended, user))

    async def _set_password(self, request: Request, name: str, body: _NewPassword) -> User:
        principal = request.principal
        await self._accounts.keys.check_lifetime(principal, None)
        before = await self._accounts.get(name)
        old = before.password
        is_verified = old is not None and (body.current_password is not None or not principal.is_admin)
        if is_verified:
            if body.current_password is None:
                raise PermissionDenied("changing your password requires the current one as current_password")
            await self._attempts.check_current_password(request.client_address, name, before, body.current_password)
        else:
            # Otherwise a stolen session could choose a password, and then confirm itself or sign in with it.
            await self._accounts.sessions.check_confirmed(principal)
        new = await self._passwords.hash(body.password)

        def change(user: User) -> User:
            if user.password != old and (is_verified or not principal.is_admin):
                raise Conflict("the password has just been changed by another request")
            return replace(user, password=new).without_sessions()

        return await self._accounts.change(name, change)

    @route(router, _PASSWORD, methods=("DELETE",), access=Access.ADMIN, action="remove a password", subject="user")
    @Operation("removePassword", "sign-in", "The user has no password.", errors=(404,))
    async def remove_password(self, request: Request) -> None:
        """Remove a user's password, and end their sessions."""
        name = request.captured["name"]
        await self._accounts.change(name, lambda user: replace(user, password=None).without_sessions())
