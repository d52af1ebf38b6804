"""The step that builds a node's verification of credentials, its rate limits and its sign-in."""

import secrets
import time
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from callfs.auth.attempts import Attempts
from callfs.auth.authenticator import PEPPER_BYTES, ApiKeys, Authenticator
from callfs.auth.passwords import Passwords
from callfs.auth.printed_guard import PrintedGuard
from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RootPassword
from callfs.config.schema import Config
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.peer_addresses import build_peer_addresses
from callfs.daemon.process import CLOCK, node_budget
from callfs.daemon.settings import (
    load_keys,
    load_root_password,
    master_secrets,
)
from callfs.fs.accounts.lookups import KeyLookups
from callfs.fs.filesystem import Filesystem
from callfs.storage.context import StorageContext
from callfs.web.credentials import RequestAuthenticator
from callfs.web.links.guard import embedded_limit
from callfs.web.login.identities import Identities
from callfs.web.login.invitation_routes import InvitationResource
from callfs.web.login.oidc_routes import OidcResource
from callfs.web.login.password_routes import PasswordResource
from callfs.web.login.provider import Provider
from callfs.web.login.second_factor_routes import SecondFactorResource
from callfs.web.login.session_routes import SessionListResource
from callfs.web.server.http.request_head import RequestHead
from callfs.web.tus.local import COLLECTION

_PATHS_WITHOUT_METADATA = ("/metrics", "/v1/status", "/v1/whoami", "/v1/session", "/v1/openapi.json")


class SignIn:
    """
    The sign-in components of a node.

    :ivar resources: the resources to serve.
    """

    def __init__(
        self,
        config: Config,
        reactor: Any,
        filesystem: Filesystem,
        storage: StorageContext,
        root: RootPassword,
        printed: PrintedGuard,
    ) -> None:
        self._reactor = reactor
        passwords = Passwords(
            filesystem.context.queues, storage.jobs, storage.background, node_budget(config).password_hashes
        )
        self._attempts = Attempts(storage.metadata, filesystem, passwords, root, storage.metrics, time.monotonic)
        self._oidc = OidcResource(filesystem, Identities(filesystem), self._attempts)
        self._second_factors = filesystem.accounts.second_factors
        url = config.external_url
        self.resources = (
            PasswordResource(filesystem, passwords, self._attempts, printed),
            # A colon would end the issuer in an authenticator app's label.
            SecondFactorResource(
                filesystem, self._attempts, root, (urlsplit(url).hostname or "").replace(":", "-")
            ),
            InvitationResource(filesystem, self._attempts, f"{url}/" if config.server.page else None),
            SessionListResource(filesystem),
            self._oidc,
        )
        self.reload(config)

    def reload(self, config: Config) -> None:
        """Apply the provider, the rate limit and the secrets of a configuration."""
        self._second_factors.masters = master_secrets(config)
        self._attempts.set_limit(config.limits.auth_failures)
        oidc, web_ui = config.auth.oidc, f"{config.external_url}/"
        self._oidc.provider = None if oidc.issuer is None else Provider(self._reactor, oidc.issuer, oidc, web_ui)


@dataclass(frozen=True, kw_only=True)
class RateLimits:
    """The rate limiters. A configuration reload updates their rates."""

    generate: RateLimiter
    download: RateLimiter
    embedded: RateLimiter
    auth_failures: RateLimiter


@dataclass(frozen=True, kw_only=True)
class Auth:
    """
    The components that decide who a client is.

    :param authenticator: verifies the credentials of all protocols.
    :param credentials: finds them in an HTTP request.
    """

    keys: ApiKeys
    root_password: RootPassword
    limits: RateLimits
    authenticator: Authenticator
    credentials: RequestAuthenticator
    sign_in: SignIn


def build_auth(config: Config, runtime: Runtime, storage: StorageContext, filesystem: Filesystem) -> Auth:
    """Build the authenticator with the keys and the root password of the configuration."""
    reactor, new_limiter, rates = runtime.reactor, runtime.processes.limiter, config.limits
    keys = ApiKeys(secrets.token_bytes(PEPPER_BYTES), {})
    keys.printed.peers = build_peer_addresses(config, reactor, storage.metadata)
    load_keys(keys, config)
    limits = RateLimits(
        generate=new_limiter(rates.link_generate_rate, rates.link_generate_burst),
        download=new_limiter(rates.download_rate, rates.download_burst),
        embedded=new_limiter(*embedded_limit(rates.download_rate, rates.download_burst)),
        auth_failures=new_limiter(rates.auth_failures / 60, rates.auth_failures),
    )
    root_password = RootPassword(limits.auth_failures, new_limiter, reactor.seconds)
    load_root_password(root_password, filesystem.users, config)
    authenticator = Authenticator(
        keys,
        CLOCK.for_credentials,
        users=filesystem.users,
        lookups=KeyLookups(filesystem.users, reactor),
        limit=limits.auth_failures,
        seconds=reactor.seconds,
        metrics=runtime.metrics,
        root=root_password,
        note_use=filesystem.accounts.last_use.note,
    )
    return Auth(
        keys=keys,
        root_password=root_password,
        limits=limits,
        authenticator=authenticator,
        credentials=RequestAuthenticator(authenticator, needs_account),
        sign_in=SignIn(config, reactor, filesystem, storage, root_password, keys.printed),
    )


def needs_account(head: RequestHead) -> bool:
    """Return whether a request needs its user's groups and quota. An existing upload reads them when it commits."""
    if head.path.startswith(COLLECTION):
        return head.method == "POST"
    return head.path not in _PATHS_WITHOUT_METADATA
