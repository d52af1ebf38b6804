"""The steps that all sign-in methods share: the rate limits, the log events and the new session."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from msgspec import Struct
from twisted.logger import Logger

from callfs.auth.rate_limit import RateLimiter
from callfs.errors import AuthenticationFailed, PermissionDenied, RateLimited
from callfs.fs.accounts.keys import Keys
from callfs.metadata.accounts import User
from callfs.metadata.features import Feature, require
from callfs.metadata.interfaces import IMetadataStore
from callfs.telemetry.metrics import Metrics
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.schemas import DateTime
from callfs.web.semantics.dates import rfc3339

NO_STORE = {"Cache-Control": "no-store"}

_MAX_NAME_LENGTH = 64
_log = Logger()


class NewSession(Struct):
    """The session. Its key is a bearer token for 12 hours."""

    user: str
    key: str
    expires_at: DateTime


class Attempts:
    """
    The accounting of sign-in attempts.

    :param seconds: a monotonic clock.
    """

    def __init__(
        self, metadata: IMetadataStore, keys: Keys, metrics: Metrics, seconds: Callable[[], float]
    ) -> None:
        self._metadata = metadata
        self._keys = keys
        self._metrics = metrics
        self._seconds = seconds
        self._by_address, self._by_name = RateLimiter(1, 1), RateLimiter(1, 1)

    def set_limit(self, failures_per_minute: int) -> None:
        """Set how many attempts may fail, for each address and for each name."""
        for limiter in (self._by_address, self._by_name):
            limiter.replace(failures_per_minute / 60, failures_per_minute)

    @contextmanager
    def counted(self, request: Request, name: str | None = None) -> Iterator[None]:
        """
        Count the block as a failed attempt unless it completes. It counts from its start, which also limits
        concurrent attempts.

        :param name: the user whose password is tried. It is not logged, because it may be a mistyped password.
        :raises RateLimited: too many attempts have failed. The block does not run.
        """
        require(self._metadata, Feature.FORMAT_3, "signing in without an API key")
        address, name_key = request.client_address, f"user {(name or '')[:_MAX_NAME_LENGTH]}"
        self._take(self._by_address, address, "from this address")
        if name is not None:
            self._take(self._by_name, name_key, "for this user")
        try:
            yield
        except (AuthenticationFailed, PermissionDenied) as error:
            self._metrics.auth_failure()
            _log.warn(
                "a sign-in from {client_address} failed: {reason}",
                event="sign_in_failed",
                client_address=address,
                reason=error.message,
            )
            raise
        self._by_address.refund(address)
        if name is not None:
            self._by_name.refund(name_key)

    def _take(self, limiter: RateLimiter, key: str, scope: str) -> None:
        if wait_seconds := limiter.take(key, self._seconds()):
            self._metrics.rate_limited("sign_in")
            raise RateLimited(
                f"too many failed sign-ins {scope}; try again later", retry_after_seconds=wait_seconds
            )

    async def open_session(self, request: Request, name: str, verified: User, method: str) -> Response:
        """Create a session for the user whose record was just verified, and return the response with its key."""
        session = await self._keys.create_session(name, verified)
        request.audit.subject = f"user:{name}"
        _log.info(
            "{user} signed in from {client_address}",
            event="signed_in",
            user=name,
            method=method,
            key_id=session.id,
            client_address=request.client_address,
        )
        body = NewSession(name, session.token, rfc3339(session.key.expires_at or 0))
        return json_response(request, body, 201, NO_STORE)
