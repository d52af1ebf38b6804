"""Hashing of users' passwords with Argon2id."""

import unicodedata

lazy from argon2 import PasswordHasher
lazy from argon2.exceptions import VerifyMismatchError

from callfs.account_rules import MAX_PASSWORD_LENGTH, MIN_PASSWORD_LENGTH
from callfs.errors import BadRequest
from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.fair_queue import FairQueue, Queues
from callfs.runtime.queued_jobs import QueuedJobs
from callfs.runtime.threads import JobRunner

MIN_LENGTH, MAX_LENGTH = MIN_PASSWORD_LENGTH, MAX_PASSWORD_LENGTH


def check_length(password: str) -> None:
    """Raise :class:`BadRequest` if a new password is too short or too long."""
    if not MIN_LENGTH <= len(password) <= MAX_LENGTH:
        raise BadRequest(f"a password must be {MIN_LENGTH} to {MAX_LENGTH} characters long")


class Passwords:
    """
    A hasher that works in threads, ``concurrency`` at a time.

    The coroutines raise :class:`callfs.errors.ServerBusy` if their client gets no turn.
    """

    def __init__(self, queues: Queues, jobs: JobRunner, background: BackgroundTasks, concurrency: int) -> None:
        queue = FairQueue(queues, "passwords", "capacity for checking passwords", concurrency)
        self._jobs = QueuedJobs(queue, jobs, background)

    async def hash(self, password: str) -> str:
        """
        Return the hash of a new password.

        :raises BadRequest: the password is too short or too long.
        """
        check_length(password)
        return await self._jobs.run(_hash, password)

    async def matches(self, password: str, stored: str | None) -> bool:
        """Return whether a password is correct. This takes equally long if there is no stored hash."""
        return await self._jobs.run(_matches, password, stored)


def _hasher() -> PasswordHasher:
    # The second recommendation of RFC 9106, section 4, but in one thread.
    return PasswordHasher(time_cost=3, memory_cost=64 * 1024, parallelism=1)


def _normalized(password: str) -> str:
    """Return the same text however a keyboard encodes accents and wide letters."""
    return unicodedata.normalize("NFKC", password)


def _hash(password: str) -> str:
    return _hasher().hash(_normalized(password))


def _matches(password: str, stored: str | None) -> bool:
    if stored is None:
        _hash(password)
        return False
    try:
        return _hasher().verify(stored, _normalized(password))
    except VerifyMismatchError:
        return False
