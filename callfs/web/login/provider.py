"""The client of an OpenID Connect provider: discovery, and the authorization code flow with PKCE."""

import hashlib
import hmac
import math
from base64 import b64encode, urlsafe_b64encode
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.web.client import Agent, BrowserLikePolicyForHTTPS
from twisted.web.http_headers import Headers
lazy from treq import collect
lazy from treq.client import HTTPClient

from callfs import __version__
from callfs.config.addresses import is_secure_url
from callfs.config.schema import OidcConfig
from callfs.errors import AuthenticationFailed, ServiceUnavailable
from callfs.runtime.http.connections import Connections
from callfs.runtime.http.errors import explain, was_cancelled
from callfs.runtime.http.treq_agent import TreqAgent
from callfs.runtime.quantities import size_text
from callfs.runtime.tls_trust import SystemTrust
from callfs.web.login import id_tokens
from callfs.web.login.claims import USER_INFO_FAILED, is_complete, with_user_info

TIMEOUT_SECONDS = 10.0
MAX_RESPONSE_BYTES = 1024 * 1024
_DISCOVERY_SECONDS = 300.0
_HEADERS = {"Accept": "application/json", "User-Agent": f"CallFS/{__version__}"}
_log = Logger()


@dataclass(frozen=True)
class Flow:
    """
    One sign-in. Its values derive from a secret that only the browser stores, so any node can finish it.

    The provider and the URLs see only the derived values, which do not reveal the secret or each other.
    """

    secret: str

    def _derive(self, purpose: bytes) -> str:
        return _base64url(hmac.digest(self.secret.encode(), purpose, "sha256"))

    @property
    def state(self) -> str:
        """The value that binds the provider's response to this browser."""
        return self._derive(b"state")

    @property
    def nonce(self) -> str:
        """The value that binds the ID token to this sign-in."""
        return self._derive(b"nonce")

    @property
    def verifier(self) -> str:
        """The value that binds the authorization code to this sign-in (RFC 7636)."""
        return self._derive(b"verifier")


class _Discovery(msgspec.Struct, frozen=True):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _Tokens(msgspec.Struct, frozen=True):
    id_token: str | None = None
    access_token: str = ""
    error: str = "no ID token"


class _KeySet(msgspec.Struct, frozen=True):
    keys: list[dict[str, Any]]


class _TooLarge(Exception):
    """A response exceeds :data:`MAX_RESPONSE_BYTES`."""


class Provider:
    """
    The configured provider. Its coroutines raise :class:`ServiceUnavailable` if it is unreachable or malfunctions.

    :param redirect_uri: the URL of the web UI, to which the provider sends the browser back.
    :ivar issuer: the provider's URL without a trailing slash, as identities store it.
    """

    def __init__(self, reactor: Any, issuer: str, settings: OidcConfig, redirect_uri: str) -> None:
        self._reactor = reactor
        self.issuer = issuer
        self.settings = settings
        self._client_id = settings.client_id or ""
        self._redirect_uri = redirect_uri
        self._discovery: _Discovery | None = None
        self._discovered_at = -math.inf

    async def authorization_url(self, flow: Flow) -> str:
        """Return the provider's page at which a user signs in."""
        endpoint = (await self._discover()).authorization_endpoint
        parameters = {
            "response_type": "code",
            "client_id": self._client_id,
            "redirect_uri": self._redirect_uri,
            "scope": " ".join(dict.fromkeys(("openid", *self.settings.scopes))),
            "state": flow.state,
            "nonce": flow.nonce,
            "code_challenge": _base64url(hashlib.sha256(flow.verifier.encode()).digest()),
            "code_challenge_method": "S256",
        }
        return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(parameters)}"

    async def redeem(self, flow: Flow, code: str) -> dict[str, Any]:
        """
        Exchange an authorization code for the verified claims of an ID token, completed from UserInfo.

        :raises AuthenticationFailed: the provider refuses the code, or the token is not valid.
        """
        discovery = await self._discover()
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": self._redirect_uri,
            "code_verifier": flow.verifier,
        }
        headers, secret = {}, self.settings.client_secret
        if secret is not None and "client_secret_basic" in discovery.token_endpoint_auth_methods_supported:
            pair = f"{quote(self._client_id, safe='')}:{quote(secret.reveal(), safe='')}"
            headers["Authorization"] = f"Basic {b64encode(pair.encode()).decode()}"
        else:
            form |= {"client_id": self._client_id} | ({} if secret is None else {"client_secret": secret.reveal()})
        tokens = await self._fetch(discovery.token_endpoint, _Tokens, form, headers)
        if tokens.id_token is None:
            raise AuthenticationFailed(f"the identity provider refused the sign-in: {tokens.error[:64]}")
        # The keys are not cached, so a new key works and a withdrawn one stops working immediately.
        keys = (await self._fetch(discovery.jwks_uri, _KeySet)).keys
        claims = id_tokens.verify(tokens.id_token, keys, discovery.issuer, self._client_id, flow.nonce)
        url = discovery.userinfo_endpoint
        if not url or not self.settings.userinfo or is_complete(claims, self.settings):
            return claims
        try:
            if not is_secure_url(url):
                raise _unavailable(url, "the UserInfo endpoint does not use https://")
            info = await self._fetch(
                url, dict[str, Any], headers={"Authorization": f"Bearer {tokens.access_token}"}
            )
        except ServiceUnavailable:
            return claims | {USER_INFO_FAILED: True}
        return with_user_info(claims, info)

    async def _discover(self) -> _Discovery:
        if self._discovery is None or self._reactor.seconds() > self._discovered_at + _DISCOVERY_SECONDS:
            url = f"{self.issuer}/.well-known/openid-configuration"
            found = await self._fetch(url, _Discovery)
            if found.issuer.rstrip("/") != self.issuer:
                raise _unavailable(url, f"it names the issuer {found.issuer[:200]}, which is not auth.oidc.issuer")
            if not all(map(is_secure_url, (found.authorization_endpoint, found.token_endpoint, found.jwks_uri))):
                raise _unavailable(url, "it names an endpoint that does not use https://")
            self._discovery, self._discovered_at = found, self._reactor.seconds()
        return self._discovery

    async def _fetch[T](
        self, url: str, kind: type[T], form: dict[str, str] | None = None, headers: dict[str, str] | None = None
    ) -> T:
        """GET a JSON document, or POST a form to get one. Redirects are not followed."""
        connections = Connections(self._reactor, BrowserLikePolicyForHTTPS(SystemTrust()), TIMEOUT_SECONDS)
        request = Deferred.fromCoroutine(self._request(connections, url, form, headers or {}))
        try:
            status, body = await request.addTimeout(TIMEOUT_SECONDS, self._reactor, _timed_out)
        except TimeoutError:
            raise _unavailable(url, f"no complete response within {TIMEOUT_SECONDS:g} s") from None
        except _TooLarge:
            raise _unavailable(url, f"the response is larger than {size_text(MAX_RESPONSE_BYTES)}") from None
        except Exception as error:
            if was_cancelled(error):
                raise CancelledError from error
            raise _unavailable(url, explain(error).text) from None
        finally:
            # treq may be in the middle of reporting an error, and would then fail on the lost connection.
            self._reactor.callLater(0, connections.close)
        # The token endpoint reports a refusal as JSON (RFC 6749, section 5.2).
        if status != 200 and (form is None or status not in (400, 401, 403)):
            raise _unavailable(url, f"it responded with status {status}")
        try:
            return msgspec.json.decode(body, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise _unavailable(url, f"its response with status {status} is malformed: {error}") from None

    async def _request(
        self, connections: Connections, url: str, form: dict[str, str] | None, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        response: Any = await HTTPClient(TreqAgent(Agent.usingEndpointFactory(self._reactor, connections))).request(
            "GET" if form is None else "POST",
            url,
            data=form,
            headers=Headers({name: [value] for name, value in (_HEADERS | headers).items()}),
            allow_redirects=False,
            unbuffered=True,
            reactor=self._reactor,
        )
        body = bytearray()

        def receive(chunk: bytes) -> None:
            if len(body) + len(chunk) > MAX_RESPONSE_BYTES:
                raise _TooLarge
            body.extend(chunk)

        await collect(response, receive)
        return response.code, bytes(body)


def _timed_out(_result: object, _seconds: float) -> tuple[int, bytes]:
    """Replace the various errors with which a canceled request fails."""
    raise TimeoutError


def _unavailable(url: str, reason: str) -> ServiceUnavailable:
    """Log why a request to the provider failed, and return the error for the anonymous client."""
    _log.error("the identity provider failed at {url}: {reason}", event="oidc_unavailable", url=url, reason=reason)
    return ServiceUnavailable("the identity provider is unavailable; the server's log has the reason", 10.0)


def _base64url(data: bytes) -> str:
    return urlsafe_b64encode(data, padded=False).decode()
