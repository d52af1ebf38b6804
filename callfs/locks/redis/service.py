"""
The Redis lock service, which locks paths across all nodes.

Within a node, acquisitions wait in a queue per key, and only the first in the queue contacts Redis. Nodes therefore
take turns, and each node's waiters are served in arrival order.

A lease is renewed at least three times per TTL. If the server is unreachable for longer than the TTL, the lease is
lost. Its holder is not interrupted, because a lock only avoids wasted work and the metadata command guarantees
correctness.
"""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import MetadataUnavailable, ResourceLocked
from callfs.ids import TokenBytes
from callfs.locks.interfaces import ILease, ILockService
from callfs.locks.redis.lease import Lease, PendingReleases, WaitQueue
from callfs.locks.redis.notifications import ReleaseNotifications
from callfs.locks.redis.renewal import LeaseRenewal
from callfs.locks.redis.scripts import ACQUIRE, RELEASE
from callfs.redis.access import RedisAccess
from callfs.redis.errors import RedisFault
from callfs.redis.pool import RedisPool
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.telemetry.metrics import Metrics

_POLL_SECONDS = 0.1
_TICKET_SECONDS = 3.0
_MIN_REQUEST_TIMEOUT_SECONDS = 1.0
_RELEASE_BATCH_SIZE = 500
_MAX_TICK_SECONDS = 2.0
_ROLLBACK_WAIT_SECONDS = 0.25
"""How long a failed acquisition waits for its rollback, which then continues in the background."""


def _locked() -> ResourceLocked:
    return ResourceLocked("The path is in use by other requests. Try again.")


def _unavailable() -> MetadataUnavailable:
    return MetadataUnavailable("the Redis lock server is not responding; nothing was changed")


@implementer(ILockService)
class RedisLocks:
    """
    A lock service that acquires, renews and releases locks in Redis.

    :param access: the server's connection settings.
    :param token_bytes: generates the tokens that identify holders.
    :param op_timeout_seconds: the timeout for one request to the server.
    :param lease_seconds: the time after which a dead node's locks are released.
    :param pool_size: the number of connections, not counting the one for release notifications.
    :param key_prefix: the prefix of all keys.
    :param clock: the clock used for wait timeouts and leases. Defaults to the reactor.
    :param observer: the metrics that count faults and lost leases.
    """

    _log = Logger()

    def __init__(
        self,
        access: RedisAccess,
        *,
        reactor: Any,
        token_bytes: TokenBytes,
        op_timeout_seconds: float = 5.0,
        lease_seconds: float = 15.0,
        pool_size: int = 2,
        db: int = 0,
        key_prefix: str = "callfs:",
        clock: IReactorTime | None = None,
        observer: Metrics | None = None,
    ) -> None:
        self._clock = IReactorTime(reactor) if clock is None else clock
        self._token_bytes = token_bytes
        self._lease_seconds = lease_seconds
        self._lease_milliseconds = int(lease_seconds * 1000)
        self._tick_seconds = min(lease_seconds / 3, _MAX_TICK_SECONDS)
        self._observer = Metrics() if observer is None else observer
        self._keys = (key_prefix + "{locks}:",)
        self._channel = key_prefix + "{locks}:freed"
        self._pool = RedisPool(
            access,
            reactor=reactor,
            clock=None,
            size=pool_size,
            op_timeout_seconds=op_timeout_seconds,
            db=db,
            component="locks",
            observer=self._observer,
        )
        self._notifications = ReleaseNotifications(
            access,
            reactor=reactor,
            connect_seconds=op_timeout_seconds,
            channel=self._channel,
            received=self._on_released,
        )
        self._queues: dict[str, WaitQueue] = {}
        self._held: dict[str, Lease] = {}
        self._renewal = LeaseRenewal(
            self._held,
            pool=self._pool,
            keys=self._keys,
            lease_seconds=lease_seconds,
            clock=self._clock,
            observer=self._observer,
        )
        self._pending_releases = PendingReleases()
        self._acquiring: set[Deferred[Any]] = set()
        self._rollbacks: set[Deferred[Any]] = set()
        self._next_tick: IDelayedCall | None = None
        self._started = False
        self._closed = False

    def start(self) -> None:
        """Start connecting. The first :meth:`acquire` does this automatically."""
        if not self._started:
            self._started = True
            self._pool.start()
            self._notifications.start()
            self._next_tick = self._clock.callLater(self._tick_seconds, self._tick)

    def acquire(self, keys: tuple[str, ...], wait_seconds: float) -> Deferred[tuple[ILease, ...]]:
        """
        See :meth:`ILockService.acquire`. The leases are sorted by key.

        :raises callfs.errors.MetadataUnavailable: the server is unavailable.
        """
        if self._closed:
            refused: Deferred[tuple[ILease, ...]] = Deferred()
            refused.errback(Failure(_locked()))
            return refused
        self.start()
        deadline = self._clock.seconds() + wait_seconds if wait_seconds > 0 else None
        work = Deferred.fromCoroutine(self._acquire(tuple(sorted(set(keys))), deadline))
        timed_out: list[bool] = []
        timer: IDelayedCall | None = None
        if deadline is not None and not work.called:

            def expire() -> None:
                timed_out.append(True)
                work.cancel()

            timer = self._clock.callLater(wait_seconds, expire)
        self._acquiring.add(work)

        def on_finished(result: Any) -> Any:
            self._acquiring.discard(work)
            if timer is not None and timer.active():
                timer.cancel()
            if isinstance(result, Failure) and result.check(CancelledError) and (timed_out or self._closed):
                return Failure(_locked() if self._closed or self._pool.is_connected else _unavailable())
            return result

        return work.addBoth(on_finished)

    @returns_deferred
    async def check(self) -> None:
        self.start()
        try:
            await self._pool.send_request("PING", deadline=self._pool.deadline())
        except RedisFault as fault:
            raise _unavailable() from fault

    async def _acquire(self, keys: tuple[str, ...], deadline: float | None) -> tuple[ILease, ...]:
        leases: list[Lease] = []
        try:
            for key in keys:
                leases.append(await self._acquire_one(key, deadline))
        except MetadataUnavailable:
            # The server is not responding. Release the held keys later instead of making the caller wait.
            for lease in leases:
                self._held.pop(lease.token, None)
                self._release_later(lease.key, lease.token)
                self._leave_queue(lease.key, lease.token)
            raise
        except BaseException:
            await self._wait_briefly(DeferredList([self.release(lease) for lease in leases], consumeErrors=True))
            raise
        return tuple(leases)

    async def _acquire_one(self, key: str, deadline: float | None) -> Lease:
        """Wait in the local queue, then poll Redis until the key is acquired. Roll back on failure."""
        token = self._token_bytes(16).hex()
        await self._enter_queue(key, token, deadline is not None)
        work: Deferred[int] | None = None
        try:
            while True:
                sent_at = self._clock.seconds()
                work = Deferred.fromCoroutine(self._try_acquire(key, token, deadline))
                fencing = await shielded(work)
                if fencing:
                    break
                if deadline is None:
                    raise _locked()
                await self._wait_for_release(key)
        except MetadataUnavailable:
            self._release_later(key, token)
            self._leave_queue(key, token)
            raise
        except BaseException:
            await self._wait_briefly(Deferred.fromCoroutine(self._roll_back(key, token, work)))
            raise
        lease = Lease(self, key, token, fencing, sent_at + self._lease_seconds)
        self._held[token] = lease
        return lease

    async def _roll_back(self, key: str, token: str, work: Deferred[int] | None) -> None:
        """
        Release a key that may have been granted.

        This waits for the acquire request to finish first, because requests on different connections are not
        ordered.
        """
        try:
            if work is not None:
                await _when_done(work)
            await self._release_token(key, token)
        finally:
            self._leave_queue(key, token)

    async def _wait_briefly(self, work: Deferred[Any]) -> None:
        """Wait briefly for ``work``. If it takes longer, it continues in the background."""
        self._rollbacks.add(work)
        done = _when_done(work).addCallback(lambda _: self._rollbacks.discard(work))
        pause = self._pool.pause(_ROLLBACK_WAIT_SECONDS)
        either = DeferredList([shielded(done), pause], fireOnOneCallback=True, consumeErrors=True)
        try:
            await either
        except CancelledError:
            pass  # the caller is about to re-raise the exception that triggered this rollback
        finally:
            pause.cancel()

    async def _try_acquire(self, key: str, token: str, deadline: float | None) -> int:
        ticket_ttl = 0 if deadline is None else int(_TICKET_SECONDS * 1000)
        seconds = self._pool.op_timeout_seconds
        if deadline is not None:
            seconds = min(seconds, max(deadline - self._clock.seconds(), _MIN_REQUEST_TIMEOUT_SECONDS))
        try:
            reply = await self._pool.run_idempotent(
                ACQUIRE,
                self._keys,
                key,
                token,
                self._lease_milliseconds,
                ticket_ttl,
                deadline=self._pool.clock.seconds() + seconds,
            )
        except RedisFault as fault:
            self._observer.error("locks", type(fault).__name__.lower())
            raise MetadataUnavailable("the Redis lock server is not responding; nothing was changed") from fault
        return int(reply or 0)

    async def _wait_for_release(self, key: str) -> None:
        """Wait for a release notification, but at most one poll interval, because the notification may be lost."""
        queue = self._queues[key]
        queue.wake = Deferred()
        timer = self._clock.callLater(_POLL_SECONDS, self._on_released, key)
        try:
            await queue.wake
        finally:
            queue.wake = None
            if timer.active():
                timer.cancel()

    def _on_released(self, key: str) -> None:
        queue = self._queues.get(key)
        if queue is not None and queue.wake is not None and not queue.wake.called:
            queue.wake.callback(None)

    async def _enter_queue(self, key: str, token: str, may_wait: bool) -> None:
        queue = self._queues.setdefault(key, WaitQueue())
        turn: Deferred[None] = Deferred()
        if queue.waiting and not may_wait:
            raise _locked()
        queue.waiting[token] = turn
        if len(queue.waiting) == 1:
            return
        try:
            await turn
        except BaseException:
            self._leave_queue(key, token)
            raise

    def _leave_queue(self, key: str, token: str) -> None:
        queue = self._queues.get(key)
        if queue is None or token not in queue.waiting:
            return
        was_first = next(iter(queue.waiting)) == token
        del queue.waiting[token]
        if not queue.waiting:
            del self._queues[key]
        elif was_first:
            turn = next(iter(queue.waiting.values()))
            if not turn.called:
                turn.callback(None)

    @returns_deferred
    async def release(self, lease: Lease) -> None:
        """Release a lease's key. Do nothing if the lease is no longer held."""
        if self._held.pop(lease.token, None) is None:
            return
        try:
            await self._release_token(lease.key, lease.token)
        finally:
            self._leave_queue(lease.key, lease.token)

    async def _release_token(self, key: str, token: str) -> None:
        """
        Remove a token from Redis, as a holder or as a waiter.

        If there is no connection, the release is sent later without making the caller wait. The lease may expire
        first.
        """
        if not self._pool.is_connected:
            self._release_later(key, token)
            return
        try:
            await shielded(Deferred.fromCoroutine(self._send_releases({token: key})))
        except RedisFault:
            self._release_later(key, token)

    def _release_later(self, key: str, token: str) -> None:
        """Queue a release until the server is reachable or the lease has expired."""
        self._pending_releases.add(key, token, self._clock.seconds() + self._lease_seconds)

    async def _send_releases(self, tokens: dict[str, str]) -> None:
        args = [arg for token, key in tokens.items() for arg in (key, token)]
        await self._pool.run_idempotent(RELEASE, self._keys, self._channel, *args, deadline=self._pool.deadline())

    def _tick(self) -> None:
        """Renew the held leases and send the pending releases. Called periodically."""
        self._next_tick = self._clock.callLater(self._tick_seconds, self._tick)
        self._renewal.renew()
        self._pending_releases.drop_expired(self._clock.seconds())
        if self._pending_releases and self._pool.is_connected:
            Deferred.fromCoroutine(self._send_pending_releases())

    async def _send_pending_releases(self) -> None:
        tokens = self._pending_releases.first(_RELEASE_BATCH_SIZE)
        try:
            await self._send_releases(tokens)
        except RedisFault:
            return
        self._pending_releases.mark_sent(tokens)

    @returns_deferred
    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if not self._started:
            return
        if self._next_tick is not None and self._next_tick.active():
            self._next_tick.cancel()
        acquiring = list(self._acquiring)
        for work in acquiring:
            work.cancel()
        await DeferredList([_when_done(work) for work in acquiring])
        await DeferredList([_when_done(work) for work in self._rollbacks])
        await DeferredList([self.release(lease) for lease in list(self._held.values())])
        await self._notifications.stop()
        await self._pool.stop()


def _when_done(deferred: Deferred[Any]) -> Deferred[None]:
    """Return a Deferred that fires with ``None`` when ``deferred`` does, without consuming its result."""
    done: Deferred[None] = Deferred()

    def notify(result: Any) -> Any:
        done.callback(None)
        return result

    deferred.addBoth(notify)
    return done
