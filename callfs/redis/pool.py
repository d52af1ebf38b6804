"""
Maintains persistent connections to one Redis server, and runs scripts on them.

The connections use txredisapi's protocol but not its pool. That pool gives up permanently after one rejected
password, waits indefinitely for a free connection, and allows only one request per connection at a time. This pool
pipelines requests on shared connections, which works because Redis replies in order.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from twisted.application.internet import ClientService
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.redis.access import RedisAccess
from callfs.redis.connection import Argument, Connection, ConnectionFactory, retry_seconds
from callfs.redis.errors import NotAsked, Refused, Unanswered
from callfs.runtime.deferreds import returns_deferred
from callfs.telemetry.metrics import Metrics
from callfs.telemetry.outage import OutageLog

_BUSY_RETRY_SECONDS = 0.05
_UNANSWERED_RETRY_SECONDS = 0.01

OnSend = Callable[[Connection], None] | None


@dataclass(frozen=True)
class Script:
    """
    A Lua script.

    :param body: the source code.
    :ivar digest: the SHA-1 digest that identifies the script in ``EVALSHA``.
    """

    body: str
    digest: str = field(init=False)

    def __post_init__(self) -> None:
        digest = hashlib.sha1(self.body.encode(), usedforsecurity=False).hexdigest()
        object.__setattr__(self, "digest", digest)


class RedisPool:
    """
    A small pool of connections that all commands share. Broken connections are reestablished automatically.

    :param access: the server's connection settings.
    :param clock: the clock used for timeouts. Defaults to the reactor.
    :param size: the number of connections.
    :param op_timeout_seconds: the operation timeout. A connection that is unresponsive for this long is aborted.
    :param db: the database number for ``SELECT``.
    :param component: the component label under which faults are reported.
    """

    _log = Logger()

    def __init__(
        self,
        access: RedisAccess,
        *,
        reactor: Any,
        clock: IReactorTime | None,
        size: int,
        op_timeout_seconds: float,
        db: int,
        component: str,
        observer: Metrics,
    ) -> None:
        self.clock = IReactorTime(reactor) if clock is None else clock
        self.op_timeout_seconds = op_timeout_seconds
        self.component = component
        self.connections_opened = 0
        self._access = access
        self._server = f"the Redis server at {access.address}"
        self.db = db
        self._observer = observer
        self._ready: list[Connection] = []
        self._waiters: list[Deferred[None]] = []
        self._all: set[Connection] = set()
        self._is_closed = False
        self._rejections = 0
        self._last_rejection: Refused | None = None
        self._last_actionable_message = ""
        self._outage = OutageLog(
            self._log, self._server, self.clock, "redis_unavailable", "redis_available", component=component
        )
        endpoint = access.endpoint(reactor, op_timeout_seconds)
        factory = ConnectionFactory(self.clock, self._on_connected, self._on_lost)
        self._services = [
            ClientService(endpoint, factory, retryPolicy=self._retry_seconds, clock=reactor) for _ in range(size)
        ]

    @property
    def is_connected(self) -> bool:
        """Whether a connection is open."""
        return bool(self._ready)

    def start(self) -> None:
        """Start connecting."""
        for service in self._services:
            service.startService()

    @returns_deferred
    async def stop(self) -> None:
        """Close all connections. Waiting and later commands fail with :class:`NotAsked`."""
        self._is_closed = True
        self._notify_waiters(NotAsked("the pool is closed"))
        stopped = [service.stopService() for service in self._services]
        for connection in self._all:
            # Abort rather than close, because an unresponsive server would never drain the write buffer.
            connection.transport.abortConnection()
        await DeferredList(stopped)

    def deadline(self) -> float:
        """Return the deadline for a request that starts now, in seconds on the clock."""
        return self.clock.seconds() + self.op_timeout_seconds

    async def send_request(self, *request: Argument, deadline: float, on_send: OnSend = None) -> Any:
        """
        Wait for a connection, then send one request and return its reply.

        :param deadline: the deadline on the pool's clock.
        :param on_send: called with the connection that carries the request.
        :raises callfs.redis.errors.RedisFault: the request was not sent, got no reply or was rejected.
        """
        connection = await self._connection(deadline)
        if on_send is not None:
            on_send(connection)
        try:
            return await connection.send_request(request, deadline - self.clock.seconds())
        except Unanswered:
            if self._close_if_silent(connection):
                self._check_idle()
            raise
        except Refused as refusal:
            if refusal.is_wrong_server:
                connection.transport.loseConnection()
                self._replace_idle(connection)
            raise

    def _close_if_silent(self, connection: Connection) -> bool:
        if connection.silent_seconds() < self.op_timeout_seconds * 0.9 or connection not in self._ready:
            return False
        self._report("silent", f"closing a connection to {self._server}: timed out waiting for a reply")
        self._ready.remove(connection)
        connection.transport.abortConnection()
        return True

    def _check_idle(self) -> None:
        """Close the idle connections that are silent too. Each would otherwise cost a request of its own."""

        def close_if_unanswered(failure: Failure, connection: Connection) -> None:
            if failure.check(Unanswered) and connection in self._ready:
                connection.transport.abortConnection()

        for connection in [each for each in self._ready if not each.pending_replies]:
            pinging = connection.send_request(("PING",), self.op_timeout_seconds / 4)
            pinging.addErrback(close_if_unanswered, connection)

    def _replace_idle(self, failed: Connection) -> None:
        """Close the idle connections after another has turned out to lead to the wrong server."""
        for connection in self._ready:
            if connection is not failed and not connection.pending_replies:
                connection.transport.abortConnection()
        self._ready = [each for each in self._ready if each is not failed and each.pending_replies]

    async def run(
        self, script: Script, keys: tuple[str, ...], *arguments: Argument, deadline: float, on_send: OnSend = None
    ) -> Any:
        """
        Run a script, loading it into the server on first use. Retry while the server is loading or busy.

        :raises callfs.redis.errors.RedisFault: the request was not sent, got no reply or was rejected.
        """
        request = ("EVALSHA", script.digest, len(keys), *keys, *arguments)
        has_reconnected = False
        while True:
            try:
                return await self.send_request(*request, deadline=deadline, on_send=on_send)
            except Refused as refusal:
                if refusal.code == "NOSCRIPT":
                    await self.send_request("SCRIPT", "LOAD", script.body, deadline=deadline)
                elif refusal.is_wrong_server and not has_reconnected:
                    has_reconnected = True  # the address may lead to the new primary by now
                elif not refusal.is_transient or self.clock.seconds() + _BUSY_RETRY_SECONDS >= deadline:
                    raise
                else:
                    await self.pause(_BUSY_RETRY_SECONDS)

    async def run_idempotent(
        self, script: Script, keys: tuple[str, ...], *arguments: Argument, deadline: float
    ) -> Any:
        """
        Run an idempotent script, retrying if the connection breaks.

        :raises callfs.redis.errors.RedisFault: the request was not sent, got no reply or was rejected.
        """
        while True:
            try:
                return await self.run(script, keys, *arguments, deadline=deadline)
            except Unanswered:
                if self._is_closed or self.clock.seconds() + _UNANSWERED_RETRY_SECONDS >= deadline:
                    raise
                await self.pause(_UNANSWERED_RETRY_SECONDS)

    def pause(self, seconds: float) -> Deferred[None]:
        """Return a Deferred that fires after ``seconds``."""
        pause: Deferred[None] = Deferred(lambda _: timer.cancel())
        timer = self.clock.callLater(seconds, lambda: pause.callback(None))
        return pause

    async def _connection(self, deadline: float) -> Connection:
        for connection in [each for each in self._ready if each.silent_seconds() > self.op_timeout_seconds]:
            self._close_if_silent(connection)  # its requests were canceled, or had short timeouts
        while not self._ready:
            if self._is_closed:
                raise NotAsked("the pool is closed")
            await self._wait_for_connection(deadline)
        return min(self._ready, key=lambda connection: connection.pending_replies)

    def _wait_for_connection(self, deadline: float) -> Deferred[None]:
        waiter: Deferred[None] = Deferred()
        self._waiters.append(waiter)

        def on_timeout() -> None:
            waiter.errback(
                NotAsked("timed out waiting for a connection")
                if self._last_rejection is None
                else self._last_rejection
            )

        timer = self.clock.callLater(max(deadline - self.clock.seconds(), 0.0), on_timeout)

        def clean_up(result: Failure | None) -> Failure | None:
            if waiter in self._waiters:
                self._waiters.remove(waiter)
            if timer.active():
                timer.cancel()
            return result

        return waiter.addBoth(clean_up)

    def _on_connected(self, connection: Connection) -> None:
        self._all.add(connection)
        Deferred.fromCoroutine(self._prepare(connection))

    async def _prepare(self, connection: Connection) -> None:
        """
        Initialize a new connection, or abort it if that fails.

        This does not use the ``prepareConnection`` hook of ``ClientService``, which breaks if the service is
        stopped while the hook is running.
        """
        try:
            if login := self._access.auth_command():
                await connection.send_request(login, self.op_timeout_seconds)
            if self.db:
                await connection.send_request(("SELECT", self.db), self.op_timeout_seconds)
            await self._ping(connection)
        except (Refused, Unanswered) as fault:
            self._on_rejected(fault, connection.tls_error)
            connection.transport.abortConnection()
            return
        if connection in self._all:
            self._rejections, self._last_rejection, self._last_actionable_message = 0, None, ""
            self._ready.append(connection)
            self.connections_opened += 1
            self._outage.end()
            self._notify_waiters(None)

    def _retry_seconds(self, attempt: int) -> float:
        """
        Return the reconnection delay, taking rejected connections into account.

        ``ClientService`` resets its attempt count on every connection, even one that turns out to be unusable.
        """
        if attempt > 1 and not self._all:
            self._report("unreachable", f"cannot connect to {self._server}; retrying")
        return retry_seconds(max(attempt, self._rejections))

    async def _ping(self, connection: Connection) -> None:
        """
        Send a ``PING``, because a server demands a password only in reply to a command. Accept a loading server.
        """
        try:
            await connection.send_request(("PING",), self.op_timeout_seconds)
        except Refused as refusal:
            if not refusal.is_transient and refusal.code != "MISCONF":
                raise

    def _on_rejected(self, fault: Refused | Unanswered, tls_error: str) -> None:
        """
        Report a new connection that cannot be used.

        An error reply will not resolve by itself, so it is passed on to the commands that are waiting for a
        connection.
        """
        self._rejections += 1
        self._last_rejection = fault if isinstance(fault, Refused) else None
        text = f"TLS failed: {tls_error}" if tls_error else self._access.redacted(str(fault))
        if self._access.tls and not tls_error and isinstance(fault, Unanswered):
            text += ". Does the server use TLS on this port, as redis_tls specifies?"
        kind = fault.code if isinstance(fault, Refused) else "silent"
        self._report(
            kind,
            f"{self._server} did not accept a connection: {text}",
            actionable=bool(self._last_rejection or tls_error),
        )
        if isinstance(fault, Refused) and not self._ready:
            self._notify_waiters(fault)

    def _on_lost(self, connection: Connection) -> None:
        self._all.discard(connection)
        if connection in self._ready:
            self._ready.remove(connection)
            if not self._ready and self._services[0].running:
                self._report("disconnected", f"all connections to {self._server} were lost; reconnecting")

    def _notify_waiters(self, outcome: Exception | None) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.called:
                waiter.callback(None if outcome is None else Failure(outcome))

    def _report(self, kind: str, message: str, actionable: bool = False) -> None:
        """
        Count a fault, and log once per outage that the server is unavailable.

        :param actionable: whether to log the message even during an ongoing outage, unless it repeats the last one.
            This is for rejected connections, which the operator can fix.
        """
        self._observer.error(self.component, kind)
        if (
            not self._outage.begin("{sentence}", sentence=message)
            and actionable
            and message != self._last_actionable_message
        ):
            self._log.error("{sentence}", sentence=message, event="redis_unavailable", component=self.component)
        self._last_actionable_message = message if actionable else self._last_actionable_message
