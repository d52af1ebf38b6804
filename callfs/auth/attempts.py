"""The steps that all sign-in methods share: the rate limits, the log events and the new session."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from twisted.logger import Logger

from callfs.auth.passwords import Passwords, check_length
from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RootPassword
from callfs.errors import AuthenticationFailed, CodeRequired, PermissionDenied, RateLimited
from callfs.fs.accounts.keys import NewKey, SessionTerms
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import User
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
        concurrent attempts. A refusal as busy counts too, because it reveals that a guess is not the root password.

        :param name: the user whose password is tried. It is not logged, because it may be a mistyped password.
        :raises RateLimited: too many attempts have failed. The block does not run.
        """
        self._take(self._by_address, address, "from this address")
        if name is not None:
            self._take(self._by_name, _name_key(name), "for this user")
        try:
            yield
        except CodeRequired:
            self._refund(address, name)  # the first step of a sign-in has succeeded
            raise
        except (AuthenticationFailed, PermissionDenied) as error:
            self._metrics.auth_failure()
            _log.warn(
                "a sign-in from {client_address} failed: {reason}",
                event="sign_in_failed",
                client_address=address,
                reason=error.message,
            )
            raise
        self._refund(address, name)

    def _refund(self, address: str, name: str | None) -> None:
        self._by_address.refund(address)
        if name is not None:
            self._by_name.refund(_name_key(name))

    def _take(self, limiter: RateLimiter, key: str, scope: str) -> None:
        if wait_seconds := limiter.take(key, self._seconds()):
            self._metrics.rate_limited("sign_in")
            raise RateLimited(
                f"too many failed sign-ins {scope}; try again later", retry_after_seconds=wait_seconds
            )

    async def sign_in_with_password(
        self, terms: SessionTerms, name: str, password: str, code: str | None = None
    ) -> NewKey:
        """
        Exchange a user's password, or the root password, for a session.

        :param code: a code of the user's second factor.
        :raises CodeRequired: the password is correct, but the code is missing.
        :raises AuthenticationFailed: the name, the password or the code is wrong. The first two take equally long
            to detect.
        """
        with self.counted(terms.address, name):
            tag = None
            if self._root.matches(name, password):
                tag = self._root.tags[0]  # before a reload can replace it
                user = await self._accounts.ensure_record(name)
            else:
                found = await self._users.record(name)
                is_correct = await self._passwords.matches(password, None if found is None else found.password)
                if found is None or not is_correct:
                    raise AuthenticationFailed("incorrect user name or password")
                user = found
            await self._check_second_factor(terms, name, user, code)
            return await self.open_session(terms, name, user, "password", tag)

    async def sign_in_with_invitation(
        self,
        terms: SessionTerms,
        token: str,
        password: str,
        code: str | None = None,
        display_name: str | None = None,
    ) -> NewKey:
        """
        Use up an invitation to set a user's password, and return a session.

        :raises CodeRequired: the invitation is valid, but the code is missing.
        :raises AuthenticationFailed: the invitation or the code is not valid. The password is unchanged.
        """
        check_length(password)
        if display_name is not None:
            display_name = self._accounts.display_names.parse(display_name)
        with self.counted(terms.address):
            name, user = await self._accounts.invitations.find(token)
            password_hash = await self._passwords.hash(password)
            await self._check_second_factor(terms, name, user, code)
            user = await self._accounts.invitations.accept(name, token, password_hash, display_name)
            return await self.open_session(terms, name, user, "invitation", root_tag=None)

    async def check_current_password(self, address: str, name: str, user: User, password: str) -> None:
        """Raise :class:`PermissionDenied` unless a user who is already authenticated has given their password."""
        with self.counted(address, name):
            if not await self._passwords.matches(password, user.password):
                raise PermissionDenied("the current password is incorrect")

    async def check_identity(self, address: str, name: str, password: str, code: str | None) -> None:
        """
        Repeat the checks of a sign-in for a user who is already authenticated.

        :raises PermissionDenied: the password or the code is wrong or missing. The caller's session stays valid.
        """
        user = await self._accounts.get(name)
        try:
            with self.counted(address, name):
                if not (
                    self._root.matches(name, password) or await self._passwords.matches(password, user.password)
                ):
                    raise PermissionDenied("the password is incorrect")
                await self._check_second_factor(SessionTerms(address), name, user, code)
        except AuthenticationFailed as error:
            raise PermissionDenied(error.message, **error.details) from None

    async def _check_second_factor(self, terms: SessionTerms, name: str, user: User, code: str | None) -> None:
        # Enabling a factor after the record was read also ends the session or invitation that rests on the record.
        if user.second_factor is None:
            return
        if user.is_disabled:
            raise AuthenticationFailed("this account is disabled")  # before a recovery code is used up
        if not code:
            _log.info(
                "{user} was asked for a code from {client_address}",
                event="code_required",
                user=name,
                client_address=terms.address,
            )
            raise CodeRequired
        await self._accounts.second_factors.verify(name, code)

    async def open_session(
        self, terms: SessionTerms, name: str, verified: User, method: str, root_tag: bytes | None
    ) -> NewKey:
        """Create a session for the user whose record was just verified."""
        session = await self._accounts.keys.create_session(name, verified, root_tag, terms)
        _log.info(
            "{user} signed in from {client_address}",
            event="signed_in",
            user=name,
            method=method,
            key_id=session.id,
            client_address=terms.address,
        )
        return session


def _name_key(name: str) -> str:
    return f"user {name[:_MAX_NAME_LENGTH]}"
