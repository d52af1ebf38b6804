"""The steps that all sign-in methods share: the rate limits, the log events and the new session."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from twisted.logger import Logger

from callfs.auth.passwords import Passwords
from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RootPassword
from callfs.errors import AuthenticationFailed, PermissionDenied, RateLimited
from callfs.fs.accounts.keys import NewKey
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import User
from callfs.metadata.features import Feature, require
from callfs.metadata.interfaces import IMetadataStore
from callfs.telemetry.metrics import Metrics

_MAX_NAME_LENGTH = 64
_log = Logger()


class Attempts:
    """
    The accounting of sign-in attempts.

    A successful attempt yields a session. Its key authenticates like any other, so a server of any protocol gets
    the principal from :class:`callfs.auth.authenticator.Authenticator`, and notices when the session ends.

    :param seconds: a monotonic clock.
    """

    def __init__(
        self,
        metadata: IMetadataStore,
        filesystem: Filesystem,
        passwords: Passwords,
        root: RootPassword,
        metrics: Metrics,
        seconds: Callable[[], float],
    ) -> None:
        self._metadata = metadata
        self._users = filesystem.users
        self._accounts = filesystem.accounts
        self._root = root
        self._passwords = passwords
        self._metrics = metrics
        self._seconds = seconds
        self._by_address, self._by_name = RateLimiter(1, 1), RateLimiter(1, 1)

    def set_limit(self, failures_per_minute: int) -> None:
        """Set how many attempts may fail, for each address and for each name."""
        for limiter in (self._by_address, self._by_name):
            limiter.replace(failures_per_minute / 60, failures_per_minute)

    @contextmanager
    def counted(self, address: str, name: str | None = None) -> Iterator[None]:
        """
        Count the block as a failed attempt unless it completes. It counts from its start, which also limits
        concurrent attempts.

        :param name: the user whose password is tried. It is not logged, because it may be a mistyped password.
        :raises RateLimited: too many attempts have failed. The block does not run.
        """
        require(self._metadata, Feature.FORMAT_3, "signing in without an API key")
        name_key = f"user {(name or '')[:_MAX_NAME_LENGTH]}"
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

    async def sign_in_with_password(self, address: str, name: str, password: str) -> NewKey:
        """
        Exchange a user's password, or the root password, for a session.

        :raises AuthenticationFailed: the name or the password is wrong. Both take equally long to detect.
        """
        with self.counted(address, name):
            if self._root.matches(name, password):
                # An older node would keep accepting the session after a change of the password.
                require(self._metadata, Feature.FORMAT_4, "signing in with the root password")
                tag = self._root.tags[0]  # before a reload can replace it
                root = await self._accounts.ensure_record(name)
                return await self.open_session(address, name, root, "password", tag)
            user = await self._users.record(name)
            is_correct = await self._passwords.matches(password, None if user is None else user.password)
            if user is None or not is_correct:
                raise AuthenticationFailed("incorrect user name or password")
            return await self.open_session(address, name, user, "password")

    async def open_session(
        self, address: str, name: str, verified: User, method: str, root_tag: bytes | None = None
    ) -> NewKey:
        """Create a session for the user whose record was just verified."""
        session = await self._accounts.keys.create_session(name, verified, root_tag)
        _log.info(
            "{user} signed in from {client_address}",
            event="signed_in",
            user=name,
            method=method,
            key_id=session.id,
            client_address=address,
        )
        return session
