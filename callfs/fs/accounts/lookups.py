"""Limits the load that unknown keys put on the metadata store, without refusing any valid key."""

from __future__ import annotations

from twisted.internet.defer import DeferredLock
from twisted.internet.interfaces import IReactorTime

from callfs.fs.users import Credential, Users

MISS_SECONDS = 0.05
"""The minimum time between two unsuccessful lookups for suspected addresses, in one process."""

_MAX_SUSPECTS = 10_000


class KeyLookups:
    """
    The lookups of keys that are not cached. Addresses that sent too many invalid keys share one slow queue.

    :param clock: the clock that paces that queue, or ``None`` for no queue.
    """

    def __init__(self, users: Users, clock: IReactorTime | None) -> None:
        self._users = users
        self._clock = clock
        self._suspects: set[str] = set()
        self._queue = DeferredLock()

    def suspect(self, address: str) -> None:
        """Record that an address has exceeded the limit on invalid keys."""
        if len(self._suspects) >= _MAX_SUSPECTS:
            self._suspects.clear()
        self._suspects.add(address)

    async def find(self, key_id: str, address: str) -> Credential | None:
        """Return the result of :meth:`callfs.fs.users.Users.credential`."""
        if address not in self._suspects or self._clock is None or self._users.has_seen(key_id):
            return await self._users.credential(key_id)
        await self._queue.acquire()
        found = None
        try:
            found = await self._users.credential(key_id)
        finally:
            # A timer also keeps a long queue from being released recursively.
            self._clock.callLater(0 if found else MISS_SECONDS, self._queue.release)
        return found
