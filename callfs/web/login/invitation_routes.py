"""Issuing and accepting invitations. The token travels in a URL fragment and in bodies, so no log contains it."""

from typing import Annotated

from klein import Klein
from msgspec import Meta, Struct

from callfs.auth.attempts import Attempts
from callfs.auth.passwords import MAX_LENGTH, MIN_LENGTH
from callfs.errors import Conflict
from callfs.fs.accounts.invitations import INVITATION_SECONDS, MAX_INVITATION_SECONDS
from callfs.fs.filesystem import Filesystem
from callfs.web.bodies import JsonBody
from callfs.web.login.access import TLS_RULE
from callfs.web.login.new_sessions import CONFIRM, NewSession, session_response, terms_of
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import DateTime, documented
from callfs.web.semantics.dates import rfc3339

_INVITATION = "/v1/users/{name}/invitation"
_INVITE = "invite a user"


class _InvitationOrder(JsonBody, frozen=True):
    expiry_seconds: Annotated[int, Meta(ge=1, le=MAX_INVITATION_SECONDS)] = INVITATION_SECONDS


class _Token(JsonBody, frozen=True):
    """:param token: the value of token in the fragment of the invitation's URL."""

    token: str


class _Acceptance(_Token, frozen=True):
    """
    :param password: the password to set.
    :param code: a code from the user's app or a recovery code, if the user has a second factor.
    :param stay_signed_in: whether the session lasts 30 days instead of 12 hours.
    :param display_name: replaces the user's display name. An empty one removes it.
    """

    password: Annotated[str, documented(minLength=MIN_LENGTH, maxLength=MAX_LENGTH)]
    code: str | None = None
    stay_signed_in: bool = False
    display_name: str | None = None


class NewInvitation(Struct):
    """
    The invitation.

    :param url: the page at which the user chooses a password. It is shown only once.
    """

    user: str
    url: str
    expires_at: DateTime


class _InvitedUser(Struct):
    """The invited user, and whether accepting needs a code of their second factor."""

    user: str
    needs_code: bool
    display_name: str


class InvitationResource:
    """
    The routes that issue, revoke, check and accept invitations.

    :param web_ui: the URL of the web UI, or ``None`` if it is disabled.
    """

    router = Klein()

    def __init__(self, filesystem: Filesystem, attempts: Attempts, web_ui: str | None) -> None:
        self._accounts = filesystem.accounts
        self._attempts = attempts
        self._web_ui = web_ui

    @route(router, _INVITATION, methods=("POST",), access=Access.ADMIN, action=_INVITE, subject="user", status=201)
    @Operation("inviteUser", "sign-in", errors=(404, 409), description=TLS_RULE, returns=NewInvitation)
    async def issue(self, request: Request, body: _InvitationOrder) -> Response:
        """Create a single-use link at which a user chooses a password. It replaces any earlier one."""
        if self._web_ui is None:
            raise Conflict("an invitation needs the web UI, which is disabled on this node")
        name = request.captured["name"]
        await self._accounts.keys.check_lifetime(request.principal, None)
        await self._accounts.sessions.check_confirmed(request.principal)
        token, invitation = await self._accounts.invitations.issue(
            name, body.expiry_seconds, request.principal.user
        )
        new = NewInvitation(name, f"{self._web_ui}#invitation?token={token}", rfc3339(invitation.expires_at))
        return json_response(request, new, 201, NO_STORE)

    @route(router, _INVITATION, methods=("DELETE",), access=Access.ADMIN, action=_INVITE, subject="user")
    @Operation("revokeInvitation", "sign-in", "The user has no invitation.", errors=(404, 409))
    async def revoke(self, request: Request) -> None:
        """Revoke a user's invitation."""
        await self._accounts.invitations.revoke(request.captured["name"])

    @route(router, "/v1/login/invitation", methods=("POST",), access=Access.PUBLIC)
    @Operation("checkInvitation", "sign-in", errors=(401, 403, 429), description=TLS_RULE)
    async def check(self, request: Request, body: _Token) -> _InvitedUser:
        """Get the user whom a token invites, without using it up."""
        with self._attempts.counted(request.client_address):
            name, user = await self._accounts.invitations.find(body.token)
        return _InvitedUser(name, user.second_factor is not None, user.display_name)

    @route(router, "/v1/login/invitation/accept", methods=("POST",), access=Access.PUBLIC, status=201)
    @Operation(
        "acceptInvitation",
        "sign-in",
        errors=(401, 403, 409, 429),
        description=TLS_RULE,
        headers=(CONFIRM,),
        returns=NewSession,
    )
    async def accept(self, request: Request, body: _Acceptance) -> Response:
        """Exchange an invitation and a new password for a session. The user's other sessions end."""
        terms = terms_of(request, body.stay_signed_in)
        session = await self._attempts.sign_in_with_invitation(
            terms, body.token, body.password, body.code, body.display_name
        )
        return session_response(request, session)
