"""Locks that a thread renews, and that the server ends if their holder dies or pauses."""

import math
import os
import threading
import time
import uuid
from contextlib import closing
from types import TracebackType
from typing import Self

from callfs.client import calls
from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient, path_target
from callfs.client.connections import Request
from callfs.client.errors import (
    AuthenticationFailed,
    CallFSError,
    LockLost,
    OutcomeUnknown,
    PermissionDenied,
    ResourceLocked,
)
from callfs.client.retries import may_have_executed, may_retry

DEFAULT_TTL_SECONDS = 30
MAX_TTL_SECONDS = 3600

_LOCKS = "/v1/locks"
_MAX_WAIT_SECONDS = 25.0
"""How long one request waits. Many proxies end a request after 30 or 60 seconds."""
_RENEWALS_PER_TTL = 3
_MAX_RETRY_SECONDS = 1.0
_MAX_TIMEOUT_SECONDS = 10.0
_PAUSED = "this process was paused, or the server did not respond"
_ENDED = "it has expired, or was released by another client"


class Lock[C: BaseClient]:
    """
    A lock for ``with``, which takes it, renews it in a thread, and releases it.

    If the lock was lost and the block raises nothing else, leaving it raises :class:`~callfs.client.LockLost`.

    :ivar path: the locked path.
    """

    def __init__(self, client: C, path: str, wait_seconds: float, ttl_seconds: int, create: bool) -> None:
        self.path = path
        self._client = client
        self._wait_seconds = wait_seconds
        self._ttl_seconds = ttl_seconds
        self._create = create
        self._id = ""
        self._pid = os.getpid()
        self._valid_until = math.inf
        """The monotonic time before which the server cannot expire the lock."""
        self._loss: str | None = None
        """Why the lock is lost. It is never reset."""
        self._failure = _PAUSED
        """Why the lock has not been renewed yet."""
        self._is_ending = threading.Event()
        self._is_abandoned = False
        self._renewal = calls.Call()

    @property
    def id(self) -> str:
        """The lock's ID, which other programs send in the header ``X-CallFS-Lock``."""
        if not self._id:
            raise RuntimeError(f"the lock on {self.path} has not been taken; use it in a 'with' statement")
        return self._id

    @property
    def files(self) -> C:
        """A client whose changes all name this lock. They raise ``LockLost`` once it has ended."""
        return self._client._naming(self.id)

    @property
    def is_lost(self) -> bool:
        """Whether the server has ended the lock, or may have because no renewal has succeeded in time."""
        if self._loss is None and not self._is_ending.is_set() and time.monotonic() >= self._valid_until:
            self._loss = f"it was not renewed for {self._ttl_seconds} s, because {self._failure}"
        return self._loss is not None

    def check(self) -> None:
        """Raise :class:`~callfs.client.LockLost` if :attr:`is_lost`. This sends no request."""
        if self.is_lost:
            raise LockLost(f"the lock on {self.path} was lost: {self._loss}")

    def __enter__(self) -> Self:
        if self._id:
            raise RuntimeError(f"this lock on {self.path} has been used; call lock() again")
        deadline = time.monotonic() + self._wait_seconds
        lock_id = None
        while lock_id is None:
            try:
                lock_id = self._client._retries.run(lambda: self._take(deadline), self._may_take_again)
            except ResourceLocked:
                if time.monotonic() >= deadline:
                    raise
        self._id, self._pid = lock_id, os.getpid()
        threading.Thread(target=self._keep_renewing, name="callfs-lock", daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if os.getpid() != self._pid:  # the lock stays with the parent of a fork
            return
        self._end()
        if kind is None:
            self.check()

    def _take(self, deadline: float) -> str | None:
        """
        Ask for the lock once. Return its ID, or ``None`` if it has expired before the response arrived.

        Each attempt has its own ID, so that a delayed one cannot disturb a later one.
        """
        lock_id, sent_seconds = str(uuid.uuid4()), time.monotonic()
        wait_seconds = min(max(deadline - sent_seconds, 0.0), _MAX_WAIT_SECONDS)
        query = {"id": lock_id, "ttl": str(self._ttl_seconds), "wait": f"{wait_seconds:.3f}"}
        target = path_target(self.path, query | ({"create": "true"} if self._create else {}), _LOCKS)
        request = Request(
            method="POST", target=target, headers=self._client._lock_headers(), wait_seconds=wait_seconds
        )
        is_granted = False
        try:
            self._take_once(request)
            is_granted, self._valid_until = True, sent_seconds + self._ttl_seconds
            # The server may have granted the lock at any time since the request was sent.
            if time.monotonic() - sent_seconds > self._ttl_seconds / _RENEWALS_PER_TTL and not self._renew(lock_id):
                return None
        except BaseException as error:
            if is_granted or not isinstance(error, CallFSError) or _is_uncertain(error):
                self._release(lock_id)
            raise
        return lock_id

    def _take_once(self, request: Request) -> None:
        """Send the request with the timeout of a read, so that a node that hangs does not hold it for an hour."""
        connections = self._client._connections
        with closing(self._client._impatient(connections.timeout_seconds)) as client:
            try:
                client._send_once(request).read()
            finally:
                connections.has_responded |= client._connections.has_responded

    def _may_take_again(self, error: CallFSError) -> bool:
        if isinstance(error, ResourceLocked) or not self._client._connections.has_responded:
            return False
        return isinstance(error, OutcomeUnknown) or may_retry(error, idempotent=True)

    def _renew(self, lock_id: str) -> bool:
        """Renew the lock once, and return whether the server still had it."""
        sent_seconds = time.monotonic()
        try:
            self._send("PATCH", {"id": lock_id, "ttl": str(self._ttl_seconds)})
        except LockLost:
            return False
        self._valid_until = sent_seconds + self._ttl_seconds
        return True

    def _keep_renewing(self) -> None:
        calls.current.set(self._renewal)
        interval = self._ttl_seconds / _RENEWALS_PER_TTL
        delay = self._valid_until - self._ttl_seconds + interval - time.monotonic()
        while not self._is_ending.wait(delay) and not self.is_lost:
            try:
                if not self._renew(self._id) and not self._is_ending.is_set():
                    self._loss = _ENDED
                delay, self._failure = interval, _PAUSED
            except (AuthenticationFailed, PermissionDenied) as error:
                self._loss = str(error)
            except CallFSError as error:
                delay, self._failure = min(interval / 4, _MAX_RETRY_SECONDS), f"of this error: {error}"
            except calls.Canceled:
                break
        if self._is_abandoned:
            self._release(self._id)

    def _abandon(self) -> None:
        """Have the renewing thread release the lock, now or as soon as it starts. This does not block."""
        self._is_abandoned = True
        self._is_ending.set()
        self._renewal.cancel()

    def _end(self) -> None:
        """Stop the renewals and release the lock."""
        was_lost = self.is_lost
        self._is_ending.set()
        self._renewal.cancel()
        if not self._release(self._id) and not was_lost:
            self._loss = _ENDED

    def _release(self, lock_id: str) -> bool:
        """Try to release a lock, which otherwise expires. Return false if it is known to have ended earlier."""
        is_uncertain = False
        with calls.shielded():
            for _ in range(2):  # a second connection may reach another node
                try:
                    self._send("DELETE", {"id": lock_id})
                except LockLost:
                    return is_uncertain
                except AuthenticationFailed:
                    return False  # a lock ends with its key
                except CallFSError as error:
                    is_uncertain |= _is_uncertain(error)
                else:
                    break
        return True

    def _send(self, method: str, query: dict[str, str]) -> None:
        """Send a request on a new connection. A node that hangs leaves the time to reach another one."""
        timeout_seconds = min(self._ttl_seconds / _RENEWALS_PER_TTL, _MAX_TIMEOUT_SECONDS)
        with closing(self._client._impatient(max(timeout_seconds, 1.0))) as client:
            client._send_once(Request(method=method, target=path_target(self.path, query, _LOCKS))).read()


def _is_uncertain(error: CallFSError) -> bool:
    return may_have_executed(error) or isinstance(error, OutcomeUnknown)


class LockMethods(BaseClient):
    """The method of :class:`~callfs.client.Client` for locks."""

    def lock(
        self,
        path: ServerPath,
        *,
        wait_seconds: float | None = None,
        ttl_seconds: int = DEFAULT_TTL_SECONDS,
        create: bool = False,
    ) -> Lock[Self]:
        """
        Return a lock on a file, or on a directory and its contents, for use in a ``with`` statement.

        Make all changes that depend on the lock through its :attr:`~callfs.client.Lock.files`.

        :param wait_seconds: how long to wait for another holder, by default forever. After that, ``with`` raises
            :class:`~callfs.client.ResourceLocked`.
        :param ttl_seconds: how long the lock outlasts a holder that has died or cannot reach the server.
        :param create: whether to create an empty file if the path does not exist. Otherwise, ``with`` raises
            :class:`~callfs.client.FileNotFound`, also if the previous holder has moved or deleted the entry.
        """
        if type(ttl_seconds) is not int or not 1 <= ttl_seconds <= MAX_TTL_SECONDS:
            raise ValueError(f"ttl_seconds must be an integer from 1 to {MAX_TTL_SECONDS}, not {ttl_seconds!r}")
        if wait_seconds is not None and not wait_seconds >= 0:
            raise ValueError(f"wait_seconds must be at least 0, or None to wait forever, not {wait_seconds!r}")
        return Lock(self, path_text(path), math.inf if wait_seconds is None else wait_seconds, ttl_seconds, create)
