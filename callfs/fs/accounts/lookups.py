"""Limits the load that unknown keys put on the metadata store."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from twisted.internet.interfaces import IReactorTime

from callfs.errors import RateLimited
from callfs.fs.users import Credential, Users
from callfs.runtime.deferreds import Mutex

MISS_SECONDS = 0.05
"""The minimum time between two unsuccessful lookups for one suspected client, in one process."""

SUSPECT_SECONDS = 60.0
"""How long a client is suspected after it last exceeded the limit on invalid keys."""

MAX_WAITING = 40

_MAX_SUSPECTS = 10_000


@dataclass
class _Suspect:
    until: float = 0.0
    queue: Mutex = field(default_factory=Mutex)


class KeyLookups:
    """
    The lookups of keys that are not cached. Each client that sent too many invalid keys gets its own slow queue.

    A client is identified as by the rate limit. A valid key is refused only if it is not cached and
    :data:`MAX_WAITING` lookups of the same client are waiting.

    :param clock: the clock that paces the queues, or ``None`` for no queues.
    """

    def __init__(self, users: Users, clock: IReactorTime | None) -> None:
        self._users = users
        self._clock = clock
        self._suspects: dict[str, _Suspect] = {}

    def suspect(self, client: str) -> None:
        """Record that a client has exceeded the limit on invalid keys."""
        if self._clock is None:
            return
        if len(self._suspects) >= _MAX_SUSPECTS:
            self._suspects.clear()
        self._suspects.setdefault(client, _Suspect()).until = self._clock.seconds() + SUSPECT_SECONDS

    async def find(self, key_id: str, client: str) -> Credential | None:
        """
        Return the result of :meth:`callfs.fs.users.Users.credential`.

        :raises RateLimited: the client's queue is full.
        """
        if self._users.has_seen(key_id):
            return await self._users.credential(key_id)
        return await self._paced(client, lambda: self._users.credential(key_id))

    async def find_ssh(self, user: str, fingerprint: str, client: str) -> Credential | None:
        """
        Return the result of :meth:`callfs.fs.users.Users.ssh_credential`.

        :raises RateLimited: the client's queue is full.
        """
        seen = await self._users.seen_ssh_credential(user, fingerprint)
        return seen or await self._paced(client, lambda: self._users.ssh_credential(user, fingerprint))

    async def _paced(self, client: str, look_up: Callable[[], Awaitable[Credential | None]]) -> Credential | None:
        suspect, clock = self._suspects.get(client), self._clock
        if suspect is None or clock is None or suspect.until <= clock.seconds():
            return await look_up()
        if len(suspect.queue.waiting) >= MAX_WAITING:
            raise RateLimited(
                "too many invalid API keys from this address; try again later",
                retry_after_seconds=MAX_WAITING * MISS_SECONDS,
            )
        await suspect.queue.acquire()
        found = None
        try:
            found = await look_up()
        finally:
            # A timer also keeps a long queue from being released recursively.
            clock.callLater(0 if found else MISS_SECONDS, suspect.queue.release)
        return found
