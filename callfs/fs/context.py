"""The dependencies of every file operation, and the path locks."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field

from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import BadRequest
from callfs.fs.usage.reader import UsageReader
from callfs.fs.users import Users
from callfs.ids import new_inode_id, new_inode_ids
from callfs.locks.interfaces import ILease, ILockService
from callfs.metadata.quotas import Shortfall
from callfs.model import MAX_LINK_SECONDS, Link
from callfs.paths import depth
from callfs.runtime import requesters
from callfs.runtime.deferreds import is_settled
from callfs.runtime.failure_log import log_failed
from callfs.runtime.fair_queue import Queues
from callfs.storage.context import MICROSECONDS, StorageContext, do_nothing
from callfs.telemetry.waits import Cause, counted

_log = Logger()


@dataclass
class LinkLifetime:
    """
    The current value of ``limits.max_link_expiry``, which also applies to the links that already exist.

    :param max_seconds: replaced when the configuration is reloaded.
    """

    max_seconds: int

    def check(self, expiry_seconds: int) -> None:
        """Raise :class:`callfs.errors.BadRequest` unless a new link may have this lifetime."""
        if not 1 <= expiry_seconds <= self.max_seconds:
            raise BadRequest(f"expiry_seconds must be a whole number from 1 to {self.max_seconds}")

    def end_of(self, link: Link) -> int:
        """Return the time at which a link expires, which is earlier than stored if the limit has been lowered."""
        if self.max_seconds == MAX_LINK_SECONDS:
            return link.expires_at
        return min(link.expires_at, link.created_at + self.max_seconds * MICROSECONDS)


@dataclass(frozen=True, kw_only=True)
class FileContext(StorageContext):
    """
    The dependencies of every file operation.

    :param queues: the queues in which this process's requests wait.
    :param users: the users on whose behalf links and unfinished uploads exist.
    :param on_garbage_queued: called when a command may have queued garbage for this node.
    :param on_sha256_requested: called when this node has published a file that lacks its SHA-256.
    :param has_inline_space: a function that returns whether the metadata store's disk has space for inline content.
    :param free_inline_space: a function that purges history to make such space, and returns whether it has.
    :param free_allowance: the same for the history that a quota allows.
    :param session_began_at: replaces :meth:`began_at` in a session, whose requests have no requester.
    """

    locks: ILockService
    queues: Queues
    users: Users
    link_lifetime: LinkLifetime
    has_inline_space: Callable[[], bool]
    on_garbage_queued: Callable[[], None]
    on_sha256_requested: Callable[[], None] = do_nothing
    usage: UsageReader = field(default_factory=UsageReader)
    free_inline_space: Callable[[], Awaitable[bool]] | None = None
    free_allowance: Callable[[Shortfall], Awaitable[bool]] | None = None
    session_began_at: Callable[[], int] | None = None

    def began_at(self) -> int | None:
        """Return when the request that has started this work began, or ``None`` if no request has."""
        if self.session_began_at is not None:
            return self.session_began_at()
        origin = requesters.origin()
        return None if origin is None else origin.began_at(self.now)

    def parent_ids(self, path: str) -> tuple[str, ...]:
        """Return enough new inode IDs for all ancestors of ``path``."""
        return new_inode_ids(self.now(), self.token_bytes, depth(path))

    def new_ids(self, path: str) -> tuple[str, ...]:
        """Return a new inode ID for ``path``, followed by enough IDs for all its ancestors."""
        return new_inode_ids(self.now(), self.token_bytes, depth(path) + 1)

    def new_inode_id(self) -> str:
        """Return a new inode ID."""
        return new_inode_id(self.now(), self.token_bytes)


def locked(
    context: FileContext, *paths: str, requester: requesters.Requester | None = None
) -> AbstractAsyncContextManager[None]:
    """
    Return a context manager that holds the locks on ``paths``.

    :param requester: the request that waits for the locks. By default, it is the current one.
    :raises callfs.errors.ResourceLocked: the locks were not all acquired within ``file_op_timeout``.
    :raises callfs.runtime.requesters.ClientLeft: the client left during the wait.
    """
    return _Locks(context, paths, requester or requesters.current())


class _Locks(AbstractAsyncContextManager[None]):
    """
    An asynchronous context manager that holds path locks.

    This is not an ``asynccontextmanager``, because many writes take a lock and the generator would cost as much as
    the lock itself.
    """

    __slots__ = ("_context", "_leases", "_paths", "_requester")

    def __init__(
        self, context: FileContext, paths: tuple[str, ...], requester: requesters.Requester | None
    ) -> None:
        self._context = context
        self._requester = requester
        self._paths = paths
        self._leases: tuple[ILease, ...] = ()

    async def __aenter__(self) -> None:
        context = self._context
        acquiring = context.locks.acquire(self._paths, context.settings.file_op_timeout_seconds)
        if self._requester is None or is_settled(acquiring):
            self._leases = await counted(Cause.LOCK, acquiring)
            return
        self._leases = await self._requester.wait(acquiring, Cause.LOCK)
        if self._requester.is_abandoned:
            self._release(self._leases)
            raise requesters.ClientLeft

    async def __aexit__(self, *_exception: object) -> None:
        self._release(self._leases)

    def _release(self, leases: tuple[ILease, ...]) -> None:
        """Release the locks without waiting, so that an unresponsive lock server cannot delay the response."""
        for lease in leases:
            released = lease.release()
            # The release has usually completed already, and adding a callback would cost as much as the lock
            # itself.
            if not is_settled(released) or released.result is not None:
                self._context.background.shield(released.addErrback(_log_release_failure, lease.key))


def _log_release_failure(failure: Failure, key: str) -> None:
    # The lease will expire. Work done under it remains valid, because the command itself checks for conflicts.
    log_failed(_log, "the lock {lock} could not be released", failure, event="lock_release_failed", lock=key)
