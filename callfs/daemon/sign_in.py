"""Construction of the resources for signing in with a password or OpenID Connect."""

from __future__ import annotations

import time
from typing import Any

from callfs.auth.attempts import Attempts
from callfs.auth.passwords import Passwords
from callfs.config.schema import Config
from callfs.fs.filesystem import Filesystem
from callfs.storage.context import StorageContext
from callfs.web.login.identities import Identities
from callfs.web.login.oidc_routes import OidcResource
from callfs.web.login.password_routes import PasswordResource
from callfs.web.login.provider import Provider


class SignIn:
    """
    The sign-in components of a node.

    :ivar resources: the resources to serve.
    """

    def __init__(self, config: Config, reactor: Any, filesystem: Filesystem, storage: StorageContext) -> None:
        self._reactor = reactor
        passwords = Passwords(storage.jobs, storage.background)
        self._attempts = Attempts(storage.metadata, filesystem, passwords, storage.metrics, time.monotonic)
        self._oidc = OidcResource(filesystem, Identities(filesystem), self._attempts)
        self.resources = (PasswordResource(filesystem, passwords, self._attempts), self._oidc)
        self.reload(config)

    def reload(self, config: Config) -> None:
        """Apply the provider and the rate limit of a configuration."""
        self._attempts.set_limit(config.limits.auth_failures)
        oidc, web_ui = config.auth.oidc, f"{config.external_url}/"
        self._oidc.provider = None if oidc.issuer is None else Provider(self._reactor, oidc.issuer, oidc, web_ui)
