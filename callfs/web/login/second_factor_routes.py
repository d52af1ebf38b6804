"""Setting up, turning off and resetting the second factor."""

from typing import Annotated

from klein import Klein
from msgspec import Meta, Struct
from msgspec.structs import replace

from callfs.auth.attempts import Attempts
from callfs.auth.root_password import RootPassword
from callfs.errors import Conflict
from callfs.fs.accounts.codes import SECRET_PATTERN, provisioning_uri
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import User, is_session
from callfs.web.bodies import JsonBody
from callfs.web.login.access import TLS_RULE, require_unlimited
from callfs.web.login.new_sessions import NewSession
from callfs.web.messages import Request, Response
from callfs.web.qr_codes import qr_rows
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, Operation, route

_OWN = "/v1/me/second-factor"
_ERRORS = (403, 404, 409, 429)


class _Confirmation(JsonBody, frozen=True):
    current_password: str


class _Activation(_Confirmation, frozen=True):
    """
    :param secret: the secret that was added to the authenticator app.
    :param code: the code that the app shows.
    """

    secret: Annotated[str, Meta(pattern=SECRET_PATTERN, max_length=32)]
    code: str


class _Enrollment(Struct):
    """
    A TOTP secret for an authenticator app.

    :param uri: the otpauth URI with the secret.
    :param qr_code: the rows of the URI's QR code, without a margin. 1 is a dark module, and 0 a light one.
    """

    secret: str
    uri: str
    qr_code: list[str]


class _RecoveryCodes(Struct):
    """The recovery codes. They are shown only once, and each replaces the app's code once."""

    recovery_codes: list[str]


class _Activated(_RecoveryCodes):
    """
    The recovery codes, which are shown only once.

    :param session: the session that replaces the caller's, or null if the caller used a key.
    """

    session: NewSession | None


class SecondFactorResource:
    """
    The routes with which users manage their second factor, and administrators reset it.

    :param host: the server's name, by which an authenticator app labels the account.
    """

    router = Klein()

    def __init__(self, filesystem: Filesystem, attempts: Attempts, root: RootPassword, host: str) -> None:
        self._accounts = filesystem.accounts
        self._factors = filesystem.accounts.second_factors
        self._attempts = attempts
        self._root = root
        self._host = host

    @route(router, f"{_OWN}/secret", methods=("POST",), precheck=require_unlimited)
    @Operation("newSecondFactorSecret", "sign-in", errors=_ERRORS, description=TLS_RULE, returns=_Enrollment)
    async def new_secret(self, request: Request) -> Response:
        """Generate a secret for an authenticator app. It has no effect until it is enabled."""
        name = request.principal.user
        self._refuse_root(name)
        secret = self._factors.new_secret(await self._accounts.get(name))
        uri = provisioning_uri(secret, f"{name}@{self._host}")
        return json_response(request, _Enrollment(secret, uri, qr_rows(uri)), 200, NO_STORE)

    @route(router, f"{_OWN}/enable", methods=("POST",), precheck=require_unlimited)
    @Operation("enableSecondFactor", "sign-in", errors=_ERRORS, description=TLS_RULE, returns=_Activated)
    async def enable(self, request: Request, body: _Activation) -> Response:
        """Require a code with the caller's password, and end their sessions."""
        name = request.principal.user
        self._refuse_root(name)
        verified = await self._verified(request, body)
        ended = await self._accounts.sessions.current(request.principal)
        user, recovery_codes = await self._factors.enable(name, verified, body.secret, body.code)
        session = None if ended is None else NewSession.of(await self._accounts.sessions.renew(ended, user))
        return json_response(request, _Activated(recovery_codes, session), 200, NO_STORE)

    @route(router, f"{_OWN}/disable", methods=("POST",), precheck=require_unlimited)
    @Operation("disableSecondFactor", "sign-in", "It is turned off.", errors=_ERRORS, description=TLS_RULE)
    async def disable(self, request: Request, body: _Confirmation) -> None:
        """Turn off the caller's second factor."""
        verified = await self._verified(request, body)
        await self._accounts.sessions.check_confirmed(request.principal)
        await self._factors.disable(request.principal.user, verified)

    @route(router, f"{_OWN}/recovery-codes", methods=("POST",), precheck=require_unlimited)
    @Operation("replaceRecoveryCodes", "sign-in", errors=_ERRORS, description=TLS_RULE, returns=_RecoveryCodes)
    async def replace_recovery_codes(self, request: Request, body: _Confirmation) -> Response:
        """Replace the caller's recovery codes."""
        verified = await self._verified(request, body)
        await self._accounts.sessions.check_confirmed(request.principal)
        recovery_codes = await self._factors.replace_recovery_codes(request.principal.user, verified)
        return json_response(request, _RecoveryCodes(recovery_codes), 200, NO_STORE)

    @route(
        router,
        "/v1/users/{name}/second-factor",
        methods=("DELETE",),
        access=Access.ADMIN,
        action="reset a second factor",
        subject="user",
    )
    @Operation("resetSecondFactor", "sign-in", "The user has no second factor.", errors=(404, 409))
    async def reset(self, request: Request) -> None:
        """Remove a user's second factor, and end their sessions."""
        name, principal = request.captured["name"], request.principal
        if name == principal.user and is_session(principal.key_id or ""):
            raise Conflict("a session cannot reset its own second factor; turn it off with your password instead")
        await self._accounts.change(name, lambda user: replace(user, second_factor=None).without_sessions())

    async def _verified(self, request: Request, body: _Confirmation) -> User:
        """Return the caller's record, after checking their password."""
        name = request.principal.user
        request.audit.subject = f"user:{name}"
        user = await self._accounts.get(name)
        await self._attempts.check_current_password(request.client_address, name, user, body.current_password)
        return user

    def _refuse_root(self, name: str) -> None:
        if name == self._root.user:
            raise Conflict(
                "the root password is also an API key, so a second factor cannot protect it; add an administrator "
                "for daily use, and set one up there"
            )
