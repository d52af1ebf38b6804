"""
The Raft lock service, which acquires and renews this node's locks and expires those of dead nodes.

To acquire locks, a caller appends a claim to the log. It holds the locks once this node's replica of the state
shows the claim as granted. A claim that is abandoned for any reason is released by a later entry.
"""

from collections.abc import Callable, Mapping

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.cluster.interfaces import IReplicator
from callfs.errors import MetadataUnavailable, ResourceLocked
from callfs.ids import TokenBytes
from callfs.locks.interfaces import ILease, ILockService
from callfs.locks.raft.batcher import CommandBatcher, QueuedCommand
from callfs.locks.raft.commands import EndSession, LockCommand, LockRequest, QueuePosition, Release, Renew
from callfs.locks.raft.table import LockChanges, LockTable
from callfs.raft.types import Role
from callfs.runtime.deferreds import returns_deferred, shielded, with_timeout


class SessionExpiry:
    """
    A tracker that finds sessions whose lease has expired, by this node's clock.

    A node that has just become leader, or was itself paused, gives every session a full lease period, because its
    state may be stale.

    :param lease_seconds: how long a session may go without renewal.
    :param heartbeat_seconds: the interval at which :meth:`expired_sessions` is called.
    """

    def __init__(self, clock: IReactorTime, lease_seconds: float, heartbeat_seconds: float) -> None:
        self._clock = clock
        self._lease_seconds = lease_seconds
        self._heartbeat_seconds = heartbeat_seconds
        self._last_renewal: dict[bytes, tuple[int, float]] = {}
        self._leader_term: int | None = None
        self._tracking_since = 0.0
        self._checked_at = clock.seconds()

    def applied(self, changes: LockChanges) -> None:
        """Record the sessions that were renewed or ended."""
        now = self._clock.seconds()
        if changes.all_claims is not None:
            self._last_renewal = {}
        for session in changes.ended:
            self._last_renewal.pop(session, None)
        self._last_renewal.update({session: (index, now) for session, index in changes.renewed.items()})

    def expired_sessions(self, term: int | None) -> Mapping[bytes, int]:
        """
        Return the sessions to end, each with the index of the entry that last renewed it.

        :param term: the term in which this node is leader, or ``None`` if it is not the leader.
        """
        now = self._clock.seconds()
        checked_at, self._checked_at = self._checked_at, now
        if self._leader_term != term or now - checked_at > 2 * self._heartbeat_seconds:
            self._leader_term, self._tracking_since = term, now
        cutoff = now - self._lease_seconds
        if term is None or self._tracking_since > cutoff:
            return {}
        return {session: index for session, (index, at) in self._last_renewal.items() if at < cutoff}


LOCKS = b"l"
"""The first byte of a log entry that holds lock commands."""

LEASE_SECONDS = 15.0
_ID_BYTES = 16
_HEARTBEATS_PER_LEASE = 3
_RETRY_SECONDS = 1.0
_RESPONSE_GRACE_SECONDS = 1.0
"""The extra time, beyond the requested wait, that a caller waits to learn whether the lock is free."""
_END_SESSION_SECONDS = 1.0


def _locked() -> ResourceLocked:
    return ResourceLocked("The path is in use by other requests. Try again.")


def _unavailable() -> MetadataUnavailable:
    return MetadataUnavailable("the cluster that stores the locks is not responding; nothing was changed")


@implementer(ILease)
class ReplicatedLease:
    """A lock on a key, held by a claim."""

    def __init__(self, service: ReplicatedLocks, claim: bytes, key: str, fencing: int) -> None:
        self.key = key
        self.fencing = fencing
        self._service = service
        self._claim = claim
        self._released = False

    @returns_deferred
    async def release(self) -> None:
        """See :meth:`ILease.release`. If the cluster does not respond, the release is retried later."""
        if not self._released:
            self._released = True
            await self._service.release(self._claim, self.key)


class _Waiter:
    """
    A caller that is waiting for its claim.

    :ivar granted: fires with the claim's position once the claim holds its keys, or fails if the wait ends first.
    :ivar expired: whether the wait timeout has passed.
    """

    def __init__(self, claim: bytes, keys: tuple[str, ...], expired: bool) -> None:
        self.claim = claim
        self.keys = keys
        self.expired = expired
        self.queued: QueuedCommand | None = None
        self.is_queued = False
        self.granted: Deferred[int] = Deferred()

    def on_applied(self, position: QueuePosition | None) -> None:
        """Handle the command's result, which means that the claim is in the log."""
        self.is_queued = True
        if position is not None and position.held:
            self.grant(position.number)
        elif self.expired:
            self.fail(_locked())

    def grant(self, position: int) -> None:
        """Notify the caller that it holds its keys."""
        if not self.granted.called:
            self.granted.callback(position)

    def fail(self, error: Exception | Failure) -> None:
        """Notify the caller that it will not get its keys."""
        if not self.granted.called:
            self.granted.errback(error)


@implementer(ILockService)
class ReplicatedLocks:
    """
    The lock service of a cluster node.

    :param replicator: the Raft node that replicates the commands.
    :param table: the lock tables in this node's replica of the state.
    :param token_bytes: generates session and claim IDs.
    :param clock: a monotonic clock for timeouts and leases.
    :param lease_seconds: the time after which a dead node's locks are released.
    :param lost: called if this node's session is ended while it holds locks.
    """

    _log = Logger()

    def __init__(
        self,
        replicator: IReplicator,
        table: LockTable,
        *,
        token_bytes: TokenBytes,
        clock: IReactorTime,
        lease_seconds: float = LEASE_SECONDS,
        lost: Callable[[], None] = lambda: None,
    ) -> None:
        self._replicator = replicator
        self._token_bytes = token_bytes
        self._clock = clock
        self._heartbeat_seconds = lease_seconds / _HEARTBEATS_PER_LEASE
        self._lost = lost
        self._session = token_bytes(_ID_BYTES)
        self._queue = CommandBatcher(self._propose)
        self._held: dict[bytes, set[str]] = {}
        self._waiting: dict[bytes, _Waiter] = {}
        self._unsent: list[LockCommand] = []
        self._sessions = SessionExpiry(clock, lease_seconds, self._heartbeat_seconds)
        self._heartbeat: IDelayedCall | None = None
        self._retry: IDelayedCall | None = None
        self._closed = False
        table.changed = self._changed

    def start(self) -> None:
        """Start renewing this node's session, and expiring other sessions whenever this node is the leader."""
        if self._heartbeat is None and not self._closed:
            self._heartbeat = self._clock.callLater(self._heartbeat_seconds, self._on_heartbeat)

    @returns_deferred
    async def acquire(self, keys: tuple[str, ...], wait_seconds: float) -> tuple[ILease, ...]:
        """See :meth:`ILockService.acquire`. All leases from one call have the same fencing token."""
        if self._closed:
            raise _locked()
        unique_keys = tuple(dict.fromkeys(keys))
        if not unique_keys:
            return ()
        self.start()
        waiter = _Waiter(self._token_bytes(_ID_BYTES), unique_keys, expired=wait_seconds <= 0)
        timer = None if waiter.expired else self._clock.callLater(wait_seconds, self._expired, waiter)
        try:
            position = await self._wait_for_claim(waiter)
        finally:
            if timer is not None and timer.active():
                timer.cancel()
        self._held[waiter.claim] = set(unique_keys)
        return tuple(ReplicatedLease(self, waiter.claim, key, position) for key in unique_keys)

    async def _wait_for_claim(self, waiter: _Waiter) -> int:
        """Return the claim's position once it holds its keys. Release the claim on failure."""
        self._waiting[waiter.claim] = waiter
        waiter.queued = self._queue.add(LockRequest(self._session, waiter.claim, waiter.keys))
        waiter.queued.result.addCallbacks(waiter.on_applied, waiter.fail)
        try:
            return await waiter.granted
        except ResourceLocked:
            # Leave the queue before reporting the failure, unless that takes too long.
            await with_timeout(self._withdraw(waiter), _RESPONSE_GRACE_SECONDS, self._clock, _locked)
            raise
        except BaseException:
            self._withdraw(waiter)
            raise
        finally:
            self._waiting.pop(waiter.claim, None)

    def _withdraw(self, waiter: _Waiter) -> Deferred[None]:
        """Release a claim. The cancelable Deferred fires when that is done or has been scheduled for a retry."""
        assert waiter.queued is not None
        if self._queue.withdraw(waiter.queued) or self._closed:
            done: Deferred[None] = Deferred()
            done.callback(None)
            return done
        return shielded(self._send(Release(waiter.claim, waiter.keys)))

    def _expired(self, waiter: _Waiter) -> None:
        """End the wait for a lock. A claim that is in flight to the log may still get its keys immediately."""
        waiter.expired = True
        assert waiter.queued is not None
        if waiter.is_queued or not waiter.queued.sent:
            waiter.fail(_locked())
        else:
            timer = self._clock.callLater(_RESPONSE_GRACE_SECONDS, waiter.fail, _unavailable())
            waiter.granted.addBoth(_cancel_timer, timer)

    def release(self, claim: bytes, key: str) -> Deferred[None]:
        """Release one key of a claim."""
        held = self._held.get(claim, set())
        held.discard(key)
        if not held:
            self._held.pop(claim, None)
        if self._closed:
            done: Deferred[None] = Deferred()
            done.callback(None)
            return done
        return shielded(self._send(Release(claim, (key,))))

    @returns_deferred
    async def _send(self, command: LockCommand) -> None:
        """Submit a command, and retry it in the background if it fails."""
        try:
            await self._queue.add(command).result
        except Exception:  # CommandBatcher has already logged unexpected errors
            if not self._closed:
                self._retry_later(command)

    def _retry_later(self, command: LockCommand) -> None:
        self._unsent.append(command)
        if self._retry is None:
            self._retry = self._clock.callLater(_RETRY_SECONDS, self._on_retry)

    def _on_retry(self) -> None:
        self._retry = None
        unsent, self._unsent = self._unsent, []
        for command in unsent:
            self._send(command)

    def _propose(self, commands: bytes) -> Deferred[bytes]:
        return self._replicator.propose(LOCKS + commands).addCallback(lambda applied: applied.result)

    # Changes applied to this node's replica

    def _changed(self, changes: LockChanges) -> None:
        self._sessions.applied(changes)
        if self._session in changes.ended:
            self._claims_ended(frozenset())
        if changes.all_claims is not None:
            self._claims_ended(changes.all_claims)
        for claim, position in changes.held.items():
            waiter = self._waiting.get(claim)
            if waiter is not None:
                waiter.grant(position)

    def _claims_ended(self, all_claims: frozenset[bytes]) -> None:
        """
        Abandon every claim that is not in ``all_claims``. It has left the queues, so it would never be granted.
        """
        lost = self._held.keys() - all_claims
        dropped_waiters = [
            waiter
            for claim, waiter in self._waiting.items()
            if claim not in all_claims and waiter.queued is not None and waiter.queued.sent
        ]
        for claim in lost:
            del self._held[claim]
        if lost:
            self._log.error("the leases on this node's locks expired", event="lock_lease_lost", count=len(lost))
            self._lost()
        for waiter in dropped_waiters:
            waiter.fail(
                MetadataUnavailable(
                    "the cluster considered this node dead and ended its lock session; nothing was changed"
                )
            )

    def _on_heartbeat(self) -> None:
        self._heartbeat = self._clock.callLater(self._heartbeat_seconds, self._on_heartbeat)
        if self._held or self._waiting:
            self._try_once(Renew(self._session))
        status = self._replicator.status().raft
        is_leader = status.role is Role.LEADER
        for session, renewed_index in self._sessions.expired_sessions(status.term if is_leader else None).items():
            self._try_once(EndSession(session, renewed_index))

    @returns_deferred
    async def _try_once(self, command: LockCommand) -> None:
        """Submit a command without retrying. The next heartbeat repeats it if necessary."""
        try:
            await self._queue.add(command).result
        except MetadataUnavailable as error:
            self._log.debug("the lock heartbeat failed: {reason}", reason=error.message)
        except Exception as error:
            self._log.debug("the lock heartbeat failed: {reason}", reason=str(error))

    @returns_deferred
    async def check(self) -> None:
        await self._replicator.read_barrier()

    @returns_deferred
    async def close(self) -> None:
        """See :meth:`ILockService.close`. If the cluster does not respond, the session is left to expire."""
        if self._closed:
            return
        self._closed = True
        for timer in (self._heartbeat, self._retry):
            if timer is not None and timer.active():
                timer.cancel()
        waiting, self._waiting = self._waiting, {}
        for waiter in waiting.values():
            waiter.fail(_locked())
        self._held.clear()
        ending = shielded(self._try_once(EndSession(self._session, None)))
        try:
            await with_timeout(ending, _END_SESSION_SECONDS, self._clock, _locked)
        except ResourceLocked:
            self._log.info(
                "this node's locks could not be released and will expire automatically", event="locks_left"
            )


def _cancel_timer(result: int | Failure, timer: IDelayedCall) -> int | Failure:
    if timer.active():
        timer.cancel()
    return result
