"""
Signing in with OpenID Connect, and attaching identities to users.

The provider redirects to the web UI, which posts the code together with the secret of its flow. The session's key
is returned in the response to that request, so it never appears in a URL.

The browser stores that random secret, from which ``state``, ``nonce`` and the PKCE verifier are derived. The server
keeps no state, so any node can finish a flow.
"""

import hmac
import secrets
from typing import Annotated

from klein import Klein
from msgspec import Meta, Struct
from msgspec.structs import replace

from callfs.auth.attempts import Attempts
from callfs.errors import AuthenticationFailed, Conflict
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import Identity, User, is_oidc_group
from callfs.web.bodies import JsonBody, read_json
from callfs.web.login.id_tokens import MAX_SUBJECT_LENGTH
from callfs.web.login.identities import Identities, with_claimed_groups
from callfs.web.login.new_sessions import CONFIRM, NewSession, session_response, terms_of
from callfs.web.login.provider import Flow, Provider
from callfs.web.messages import Request, Response
from callfs.web.routing import Access, Operation, route

_IDENTITY = "/v1/users/{name}/identity"
_MANAGE = "attach or detach an identity"


class _Callback(JsonBody, frozen=True):
    """
    :param stay_signed_in: whether the session lasts 30 days instead of 12 hours. It does not if the user has groups
        from the provider, or if auth.oidc.allowed_groups is set.
    """

    flow: str
    state: str
    code: str
    stay_signed_in: bool = False


class _Subject(JsonBody, frozen=True):
    """:param subject: the sub claim of the person's ID token."""

    subject: Annotated[str, Meta(min_length=1, max_length=MAX_SUBJECT_LENGTH)]


class _ProviderName(Struct):
    """The name is null if no provider is configured."""

    name: str | None


class _StartedFlow(Struct):
    """The page to open, and the secret to keep until the provider redirects to the web UI."""

    url: str
    flow: str


class OidcResource:
    """
    The routes that start and finish a sign-in at the provider, and that attach and detach identities.

    :ivar provider: the configured provider, or ``None``. A reload replaces it.
    """

    router = Klein()

    def __init__(self, filesystem: Filesystem, identities: Identities, attempts: Attempts) -> None:
        self._accounts = filesystem.accounts
        self._identities = identities
        self._attempts = attempts
        self.provider: Provider | None = None

    def _configured(self) -> Provider:
        if self.provider is None:
            raise Conflict("OpenID Connect is not configured on this node; set auth.oidc.issuer")
        return self.provider

    @route(router, "/v1/oidc", access=Access.PUBLIC)
    @Operation("getProvider", "sign-in")
    async def describe(self, request: Request) -> _ProviderName:
        """Get the name of the OpenID Connect provider."""
        return _ProviderName(None if self.provider is None else self.provider.settings.name)

    @route(router, "/v1/oidc/start", methods=("POST",), access=Access.PUBLIC)
    @Operation("startOidc", "sign-in", errors=(409, 429))
    async def start(self, request: Request) -> _StartedFlow:
        """Start a sign-in at the provider."""
        provider, flow = self._configured(), Flow(secrets.token_urlsafe(32))
        with self._attempts.counted(request.client_address):
            url = await provider.authorization_url(flow)
        return _StartedFlow(url, flow.secret)

    @route(router, "/v1/oidc/finish", methods=("POST",), access=Access.PUBLIC, status=201)
    @Operation(
        "finishOidc",
        "sign-in",
        errors=(400, 401, 403, 409, 413, 429),
        headers=(CONFIRM,),
        body=_Callback,
        returns=NewSession,
    )
    async def finish(self, request: Request) -> Response:
        """Exchange the provider's response for a session."""
        provider = self._configured()
        given = await read_json(request, _Callback)
        flow = Flow(given.flow)
        with self._attempts.counted(request.client_address):
            if not hmac.compare_digest(flow.state.encode(), given.state.encode()):
                raise AuthenticationFailed(
                    "this sign-in was not started here, or a newer one replaced it; try again"
                )
            claims = await provider.redeem(flow, given.code)
            name, user = await self._identities.user_of(provider.issuer, claims, provider.settings)
            # Only the next sign-in reveals that the provider has removed the user from a group.
            uses_groups = bool(provider.settings.allowed_groups) or any(map(is_oidc_group, user.groups))
            terms = terms_of(request, given.stay_signed_in and not uses_groups, "provider")
            session = await self._attempts.open_session(terms, name, user, "oidc", root_tag=None)
        return session_response(request, session)

    @route(router, _IDENTITY, methods=("PUT",), access=Access.ADMIN, action=_MANAGE, subject="user")
    @Operation("attachIdentity", "sign-in", "The identity is attached.", errors=(404, 409))
    async def attach(self, request: Request, body: _Subject) -> None:
        """Let a person at the provider sign in as this user."""
        await self._accounts.sessions.check_confirmed(request.principal)
        await self._set_identity(request.captured["name"], Identity(self._configured().issuer, body.subject))

    @route(router, _IDENTITY, methods=("DELETE",), access=Access.ADMIN, action=_MANAGE, subject="user")
    @Operation("detachIdentity", "sign-in", "The user has no identity.", errors=(404,))
    async def detach(self, request: Request) -> None:
        """Detach a user's identity, and end their sessions."""
        await self._set_identity(request.captured["name"], None)

    async def _set_identity(self, name: str, identity: Identity | None) -> None:
        """Replace a user's identity. A change ends their sessions and their ``oidc:`` groups."""

        def change(user: User) -> User:
            if user.identity == identity:
                return user
            return replace(with_claimed_groups(name, user, []), identity=identity).without_sessions()

        await self._accounts.change(name, change)
