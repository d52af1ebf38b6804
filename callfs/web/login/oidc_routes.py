"""
Signing in with OpenID Connect, and attaching identities to users.

The provider redirects to the web UI, which posts the code together with the secret of its flow. The session's key
is returned in the response to that request, so it never appears in a URL.

The browser stores that random secret, from which ``state``, ``nonce`` and the PKCE verifier are derived. The server
keeps no state, so any node can finish a flow.
"""

from __future__ import annotations

import hmac
import secrets

import msgspec
from klein import Klein
from msgspec.structs import replace

from callfs.errors import AuthenticationFailed, BadRequest, Conflict
from callfs.fs.accounts.registry import Accounts
from callfs.metadata.accounts import Identity, User
from callfs.web.login.attempts import NO_STORE, Attempts
from callfs.web.login.id_tokens import MAX_SUBJECT_LENGTH
from callfs.web.login.identities import Identities, with_claimed_groups
from callfs.web.login.provider import Flow, Provider
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import audited, read_json, require_administrator
from callfs.web.routing import Access, route


class _Callback(msgspec.Struct):
    flow: str
    state: str
    code: str


class _Subject(msgspec.Struct):
    subject: str


class OidcResource:
    """
    The routes that start and finish a sign-in at the provider, and that attach and detach identities.

    :ivar provider: the configured provider, or ``None``. A reload replaces it.
    """

    router = Klein()

    def __init__(self, accounts: Accounts, identities: Identities, attempts: Attempts) -> None:
        self._accounts = accounts
        self._identities = identities
        self._attempts = attempts
        self.provider: Provider | None = None

    def _configured(self) -> Provider:
        if self.provider is None:
            raise Conflict("OpenID Connect is not configured on this node; set auth.oidc.issuer")
        return self.provider

    @route(router, "/v1/oidc", methods=("GET",), access=Access.PUBLIC)
    async def describe(self, request: Request) -> Response:
        """Return the provider's name for the sign-in button."""
        name = None if self.provider is None else self.provider.settings.name
        return json_response(request, {"name": name}, headers=NO_STORE)

    @route(router, "/v1/oidc/start", methods=("POST",), access=Access.PUBLIC)
    async def start(self, request: Request) -> Response:
        """Return the provider's sign-in page, and the secret that the browser needs to finish."""
        provider, flow = self._configured(), Flow(secrets.token_urlsafe(32))
        with self._attempts.counted(request):
            url = await provider.authorization_url(flow)
        return json_response(request, {"url": url, "flow": flow.secret}, headers=NO_STORE)

    @route(router, "/v1/oidc/finish", methods=("POST",), access=Access.PUBLIC)
    async def finish(self, request: Request) -> Response:
        """Exchange the provider's response for a session."""
        provider = self._configured()
        given = await read_json(request, _Callback)
        flow = Flow(given.flow)
        with self._attempts.counted(request):
            if not hmac.compare_digest(flow.state.encode(), given.state.encode()):
                raise AuthenticationFailed(
                    "this sign-in was not started here, or a newer one replaced it; try again"
                )
            claims = await provider.redeem(flow, given.code)
            name, user = await self._identities.user_of(provider.issuer, claims, provider.settings)
            return await self._attempts.open_session(request, name, user, "oidc")

    @route(router, "/v1/users/{name}/identity", methods=("PUT", "DELETE"))
    async def set_identity(self, request: Request) -> Response:
        """Attach an identity to a user, or detach it. A change ends their sessions and their ``oidc:`` groups."""
        name, identity = audited(request, "user", request.captured["name"]), None
        require_administrator(request, "attach or detach an identity")
        if request.method == "PUT":
            subject = (await read_json(request, _Subject)).subject
            if not 1 <= len(subject) <= MAX_SUBJECT_LENGTH:
                raise BadRequest(f"a subject must be 1 to {MAX_SUBJECT_LENGTH} characters long")
            identity = Identity(self._configured().issuer, subject)

        def change(user: User) -> User:
            if user.identity == identity:
                return user
            return replace(with_claimed_groups(name, user, []), identity=identity).without_sessions()

        await self._accounts.change(name, change)
        return Response(status=204)
