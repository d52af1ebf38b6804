"""
Enables, verifies and removes the second factor of password sign-in.

The verdict on a code is committed to the user's record with a compare-and-set before it is reported. A code is
therefore accepted once, and every wrong one is counted, however many nodes and requests try at the same time.
"""

import math
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from callfs.errors import AuthenticationFailed, BadRequest, Conflict, RateLimited
from callfs.fs.accounts import codes
from callfs.fs.accounts.writer import Change, commit, read_account
from callfs.fs.context import FileContext
from callfs.metadata.accounts import SecondFactor, User
from callfs.storage.context import MICROSECONDS

FREE_FAILURES = 5
FIRST_DELAY_SECONDS = 30
MAX_DELAY_SECONDS = 3600
"""After :data:`FREE_FAILURES` wrong codes in a row, each further one doubles the delay, up to this limit."""


class SecondFactors:
    """
    The management of second factors. The caller checks permissions.

    A parameter ``verified`` is the record whose password the caller has just verified.

    :ivar masters: the secrets that decrypt TOTP secrets. The first one encrypts them. A reload replaces the list.
    """

    masters: Sequence[bytes] = ()

    def __init__(self, context: FileContext) -> None:
        self._context = context

    def new_secret(self, user: User) -> str:
        """Return a secret for :meth:`enable`, and raise the errors that it would. Nothing is stored."""
        self._check_can_enable(user)
        return codes.new_secret(self._context.token_bytes)

    async def enable(self, name: str, verified: User, secret: str, code: str) -> tuple[User, list[str]]:
        """
        Enable the second factor and end all sessions. Return the new record and the recovery codes.

        :raises BadRequest: the code does not belong to the secret.
        :raises Conflict: the user has no password, or already has a second factor.
        """
        step = codes.step_of(secret, code, self._context.credential_time() // MICROSECONDS)
        if step is None:
            raise BadRequest("the code is incorrect; enter the app's current code, and check the device's clock")
        recovery_codes, digests = self._new_recovery_codes(verified)

        def change(user: User) -> User:
            self._check_can_enable(user)
            factor = SecondFactor(sealed_secret=self._seal(user, secret), last_step=step, recovery_digests=digests)
            return replace(user, second_factor=factor).without_sessions()

        return await self._change(name, verified, change, ends_sessions=True), recovery_codes

    async def disable(self, name: str, verified: User) -> None:
        """Remove the second factor, if there is one."""
        await self._change(name, verified, lambda user: replace(user, second_factor=None))

    async def replace_recovery_codes(self, name: str, verified: User) -> list[str]:
        """
        Replace all recovery codes, and return the new ones.

        :raises Conflict: the user has no second factor.
        """
        recovery_codes, digests = self._new_recovery_codes(verified)

        def change(user: User) -> User:
            if user.second_factor is None:
                raise Conflict("you have no second factor; set one up first")
            return replace(user, second_factor=replace(user.second_factor, recovery_digests=digests))

        await self._change(name, verified, change)
        return recovery_codes

    async def verify(self, name: str, code: str) -> None:
        """
        Use up a code from the user's app, or a recovery code.

        :raises AuthenticationFailed: the code is wrong or was used before.
        :raises RateLimited: too many of the app's codes were wrong. Recovery codes still work.
        """

        async def plan() -> Change[bool]:
            account = await read_account(self._context, name)
            user, factor = account.user, account.user.second_factor
            if factor is None:
                raise Conflict("the second factor has just been removed; sign in again")
            spend = self._spend_totp if codes.is_totp(code) else _spend_recovery_code
            is_correct, factor = spend(user, factor, code)
            writes = tuple(account.replace(replace(user, second_factor=factor)))
            return Change(is_correct, writes, invalidates=False)

        if not await commit(self._context, plan):
            raise AuthenticationFailed("the code is incorrect or was already used")

    def _spend_totp(self, user: User, factor: SecondFactor, code: str) -> tuple[bool, SecondFactor]:
        """Return whether a code is accepted, and the factor to store."""
        now = self._context.credential_time()
        if wait := _seconds_to_wait(factor, now):
            raise RateLimited(
                f"too many incorrect codes; try again in {math.ceil(wait / 60)} min, or use a recovery code",
                retry_after_seconds=wait,
            )
        secret = codes.unseal(self.masters, user.id, factor.sealed_secret)
        if secret is None:
            raise AuthenticationFailed(
                "the server cannot check your app's codes, because its secrets have changed; use a recovery code, "
                "or ask an administrator to reset your second factor"
            )
        step = codes.step_of(secret, code, now // MICROSECONDS)
        if step is None or step <= factor.last_step:
            return False, replace(factor, failures=factor.failures + 1, failed_at=now)
        # Encrypting it again moves the secret to the first master, so that the others can be retired.
        return True, replace(factor, last_step=step, failures=0, sealed_secret=self._seal(user, secret))

    def _check_can_enable(self, user: User) -> None:
        if user.password is None:
            raise Conflict("a second factor protects a password; set a password first")
        if user.second_factor is not None:
            raise Conflict("you already have a second factor; turn it off first")

    def _seal(self, user: User, secret: str) -> bytes:
        return codes.seal(self.masters[0], user.id, secret, self._context.token_bytes)

    def _new_recovery_codes(self, user: User) -> tuple[list[str], tuple[bytes, ...]]:
        new = codes.new_recovery_codes(self._context.token_bytes)
        return new, tuple(codes.recovery_digest(user.id, each) for each in new)

    async def _change(
        self, name: str, verified: User, change: Callable[[User], User], ends_sessions: bool = False
    ) -> User:
        async def plan() -> Change[User]:
            account = await read_account(self._context, name)
            if account.user.password != verified.password:
                raise Conflict("the password has just been changed by another request")
            user = change(account.user)
            return Change(user, tuple(account.replace(user)), invalidates=ends_sessions)

        return await commit(self._context, plan)


def _spend_recovery_code(user: User, factor: SecondFactor, code: str) -> tuple[bool, SecondFactor]:
    """Return whether a recovery code is accepted, and the factor to store."""
    digest = codes.recovery_digest(user.id, code)
    if digest not in factor.recovery_digests:
        return False, factor
    unused = tuple(each for each in factor.recovery_digests if each != digest)
    return True, replace(factor, recovery_digests=unused, failures=0)


def _seconds_to_wait(factor: SecondFactor, now: int) -> float:
    if factor.failures < FREE_FAILURES:
        return 0
    delay = min(FIRST_DELAY_SECONDS << (factor.failures - FREE_FAILURES), MAX_DELAY_SECONDS)
    # The distance counts, so that a clock that was far ahead does not lock the user out.
    return max(0, delay - abs(now - factor.failed_at) / MICROSECONDS)
