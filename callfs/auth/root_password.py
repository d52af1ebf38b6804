"""
The root password, which is an API key that a person may have chosen, and that can therefore be guessed.

While an address is over the limit on invalid credentials, the password is treated as wrong unless that address has
recently used it. So each guess costs one allowed failure, and failures do not lock out a working application.
"""

import hmac
from collections.abc import Callable, Sequence

from callfs.auth.rate_limit import RateLimiter, client_key
from callfs.metadata.accounts import digest_of

RECENT_SECONDS = 7 * 86_400
"""How long a success exempts an address from the limit."""

_REFRESH_SECONDS = 60
_MAX_CACHED = 10_000


class RootPassword:
    """
    The root user's credentials, and the addresses that have used them.

    :param failures: the limit on invalid credentials.
    :param new_limiter: creates a node-wide limiter from a rate and a burst.
    :param seconds: the clock of ``failures``.
    :ivar user: the root user, or ``None`` if there is none.
    :ivar tags: the values of :attr:`callfs.metadata.accounts.Key.root_tag` that are valid. New sessions get the
        first.
    """

    def __init__(
        self, failures: RateLimiter, new_limiter: Callable[[float, int], RateLimiter], seconds: Callable[[], float]
    ) -> None:
        self._failures = failures
        # An empty bucket records a success for all processes, until it has refilled.
        self._successes = new_limiter(1 / RECENT_SECONDS, 1)
        self._seconds = seconds
        self.replace(None, "", ())

    def replace(self, user: str | None, password: str, secrets: Sequence[bytes]) -> None:
        """
        Replace the credentials after a configuration reload.

        :param secrets: the secrets shared by all nodes. Without them, a stored tag cannot confirm a guess.
        """
        self.user = user
        self._digest = digest_of(password)
        text = f"callfs root session\0{user}\0{password}".encode()
        self.tags = [] if user is None else [hmac.digest(secret, text, "sha256") for secret in secrets]
        self._refresh_at: dict[str, float] = {}  # by address; spares most requests the shared tables

    def matches(self, user: str, password: str) -> bool:
        """Return whether these are the root user's credentials. The caller limits the attempts."""
        return user == self.user and hmac.compare_digest(digest_of(password), self._digest)

    def is_open_to(self, address: str) -> bool:
        """Return whether to accept the correct password from an address, and remember the address if so."""
        now = self._seconds()
        if now < self._refresh_at.get(address, now):
            return True
        client = f"{self._digest.hex()} {client_key(address)}"  # knowing an earlier password does not count
        if self._failures.is_exhausted(address, now) and not self._successes.is_exhausted(client, now):
            return False
        self._successes.exhaust(client, now)
        if len(self._refresh_at) >= _MAX_CACHED:
            self._refresh_at.clear()
        self._refresh_at[address] = now + _REFRESH_SECONDS
        return True
