"""A node's leases in Redis, its local wait queues, and the releases that it has yet to send."""

from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice
from typing import Protocol

from twisted.internet.defer import Deferred
from zope.interface import implementer

from callfs.locks.interfaces import ILease


class LeaseReleaser(Protocol):
    """The part of the lock service that releases leases."""

    def release(self, lease: Lease) -> Deferred[None]:
        """Release the lease's key."""


@implementer(ILease)
class Lease:
    """
    A held lock on one key.

    :ivar lost: whether the lease expired before it was released.
    """

    def __init__(self, service: LeaseReleaser, key: str, token: str, fencing: int, until: float) -> None:
        self.key = key
        self.token = token
        self.fencing = fencing
        self.until = until
        self.lost = False
        self._service = service

    def release(self) -> Deferred[None]:
        """
        See :meth:`ILease.release`. If the server is unreachable, the release is sent later or the lease expires.
        """
        return self._service.release(self)


class WaitQueue:
    """This node's acquisitions for one key. The first one holds the key or is requesting it from Redis."""

    def __init__(self) -> None:
        self.waiting: OrderedDict[object, Deferred[None]] = OrderedDict()
        self.wake: Deferred[None] | None = None


class PendingReleases:
    """Releases that could not be sent to Redis yet. Each is dropped once its lease has expired on the server."""

    def __init__(self) -> None:
        self._keys: OrderedDict[str, tuple[str, float]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: str, token: str, until: float) -> None:
        """Add a release. Releases must be added in order of their expiry time, ``until``."""
        self._keys[token] = (key, until)

    def drop_expired(self, now: float) -> None:
        """Drop the releases whose leases have expired."""
        while self._keys and next(iter(self._keys.values()))[1] <= now:
            self._keys.popitem(last=False)

    def first(self, count: int) -> dict[str, str]:
        """Return up to ``count`` of the oldest releases, as a mapping from token to key."""
        return {token: key for token, (key, _) in islice(self._keys.items(), count)}

    def mark_sent(self, tokens: Iterable[str]) -> None:
        """Drop releases that have been sent to Redis."""
        for token in tokens:
            self._keys.pop(token, None)
