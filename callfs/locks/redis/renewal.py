"""Renews the leases that a node holds in Redis, and detects those that have expired."""

from collections.abc import Mapping
from itertools import batched

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.locks.redis.lease import Lease
from callfs.locks.redis.scripts import RENEW
from callfs.redis.errors import RedisFault
from callfs.redis.pool import RedisPool
from callfs.telemetry.metrics import Metrics

_RENEW_BATCH_SIZE = 500


class LeaseRenewal:
    """
    The batched renewal of all of a node's leases.

    :param held: the leases by token. The lock service keeps this mapping up to date.
    :param keys: the ``KEYS`` argument of every script.
    :param observer: the metrics that count lost leases.
    """

    _log = Logger()

    def __init__(
        self,
        held: Mapping[str, Lease],
        *,
        pool: RedisPool,
        keys: tuple[str, ...],
        lease_seconds: float,
        clock: IReactorTime,
        observer: Metrics,
    ) -> None:
        self._held = held
        self._pool = pool
        self._keys = keys
        self._lease_seconds = lease_seconds
        self._clock = clock
        self._observer = observer

    def renew(self) -> None:
        """Start renewing every lease that has not been lost."""
        leases = [lease for lease in self._held.values() if not lease.lost]
        for batch in batched(leases, _RENEW_BATCH_SIZE, strict=False):
            Deferred.fromCoroutine(self._renew_batch(list(batch)))

    async def _renew_batch(self, leases: list[Lease]) -> None:
        sent_at = self._clock.seconds()
        args = [arg for lease in leases for arg in (lease.key, lease.token)]
        try:
            reply = await self._pool.run_idempotent(
                RENEW, self._keys, int(self._lease_seconds * 1000), *args, deadline=self._pool.deadline()
            )
        except RedisFault:
            reply = b"?" * len(leases)
        for lease, status in zip(leases, reply.decode(), strict=True):
            if status == "1":
                lease.until = sent_at + self._lease_seconds
            elif status == "0" or self._clock.seconds() >= lease.until:
                self._mark_lost(lease)

    def _mark_lost(self, lease: Lease) -> None:
        if lease.token in self._held and not lease.lost:
            lease.lost = True
            self._observer.error("locks", "lease_lost")
            self._log.error("the lease on a lock expired: {lock}", event="lock_lease_lost", lock=lease.key)
