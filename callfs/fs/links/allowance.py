"""
The limit on the number of a user's lasting links, enforced without reading them for each new one.

A stored counter could not be exact, because links also end by time, with their key and with their target. Instead,
a node's main process reads a user's links once, and then tracks those that the node creates and revokes. It learns
of other changes by reading them again after many creations, and before it refuses a link on an old count.
"""

from array import array
from bisect import bisect_right, insort
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass

from msgspec import msgpack
from twisted.internet.defer import Deferred, succeed

from callfs.errors import CallFSError, Conflict, MetadataUnavailable
from callfs.runtime.deferreds import Mutex, returns_deferred
from callfs.runtime.ipc import Procedure
from callfs.storage.context import microseconds

MAX_LASTING_LINKS = 10_000
"""The maximum number of one user's links that last more than a day or have unlimited uses."""
RECOUNT_LINKS = 1000
"""The number of creations between counts. Each further node can exceed the limit by this number."""
RECOUNT_SECONDS = 10
"""The age up to which a count can refuse a link."""

_TAKEN, _FULL, _UNKNOWN = b"taken", b"full", b"unknown"
_decode = msgpack.Decoder(tuple[str, int]).decode


@dataclass
class _Count:
    """
    :param expiries: the expiry of each lasting link of a user, in ascending order.
    :param read_at: the time at which they were read from the store.
    :param added: the number of links added since then.
    """

    expiries: array[int]
    read_at: int
    added: int = 0

    def is_full(self, now: int) -> bool:
        return len(self.expiries) - bisect_right(self.expiries, now) >= MAX_LASTING_LINKS

    def is_outdated(self, now: int) -> bool:
        is_old = abs(now - self.read_at) >= microseconds(RECOUNT_SECONDS)
        return self.added >= RECOUNT_LINKS or (is_old and self.is_full(now))


class LinkAllowance:
    """
    A node's counts of lasting links.

    :param read_expiries: yields the expiries of a user's lasting links from the store.
    :param now: returns the time by which links expire.
    :param in_main_process: see :meth:`callfs.daemon.process_model.ProcessModel.procedure`.
    """

    def __init__(
        self,
        read_expiries: Callable[[str], AsyncIterator[int]],
        now: Callable[[], int],
        in_main_process: Callable[[str, Procedure], Procedure],
    ) -> None:
        self._read_expiries = read_expiries
        self._now = now
        self._counts: dict[str, _Count] = {}
        self._locks: defaultdict[str, Mutex] = defaultdict(Mutex)
        self._take = in_main_process("take_link", self._handle_take)
        self._release = in_main_process("release_link", self._handle_release)

    async def take(self, user: str, expires_at: int) -> None:
        """
        Count a link that is about to be created.

        :raises Conflict: the user already has :data:`MAX_LASTING_LINKS`.
        """
        reply = await self._take(msgpack.encode((user, expires_at)))
        if reply == _UNKNOWN:
            raise MetadataUnavailable("your links could not be counted; retry later")
        if reply == _FULL:
            raise Conflict(
                f"you already have {MAX_LASTING_LINKS:,} links that last more than a day or have unlimited uses; "
                "revoke some first"
            )

    async def release(self, user: str, expires_at: int) -> None:
        """Stop counting a link that has been revoked."""
        with suppress(CallFSError):  # the next count corrects it
            await self._release(msgpack.encode((user, expires_at)))

    @returns_deferred
    async def _handle_take(self, request: bytes) -> bytes:
        user, expires_at = _decode(request)
        async with self._locks[user]:
            try:
                count = await self._current_count(user)
            except CallFSError:
                return _UNKNOWN
            if count.is_full(self._now()):
                return _FULL
            insort(count.expiries, expires_at)
            count.added += 1
            return _TAKEN

    async def _current_count(self, user: str) -> _Count:
        count = self._counts.get(user)
        if count is None or count.is_outdated(self._now()):
            expiries = [each async for each in self._read_expiries(user)]
            count = self._counts[user] = _Count(array("q", sorted(expiries)), self._now())
        return count

    def _handle_release(self, request: bytes) -> Deferred[bytes]:
        user, expires_at = _decode(request)
        with suppress(KeyError, ValueError):  # this node has not counted the link
            self._counts[user].expiries.remove(expires_at)
        return succeed(b"")
