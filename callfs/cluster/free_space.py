"""
Tracks whether the log and state are writable, and holds reserved space so that deletes work on a full disk.

If another program takes the reserve too, the node gives up leadership, and is not ready once it falls behind. A
node without space for the snapshot that it needs refuses all changes.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.cluster.interfaces import StateUnusable
from callfs.errors import CannotTakePart, InsufficientStorage
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.disk_space import SpaceReserve, describe_free_space, free_bytes
from callfs.runtime.sqlite_space import diagnose_directory

CHECK_SECONDS = 1.0
REFILL_SECONDS = 60.0
"""The interval between attempts to refill an incomplete reserve while the disk is otherwise writable."""
RELEASE_SECONDS = 3.0
"""The time allowed for pending writes to complete after part of the reserve is released."""

_MIN_FREE_BYTES = 1 << 20
"""The free space above which the disk no longer counts as full, even if the reserve is incomplete."""


class InThread(Protocol):
    """A callable that runs a blocking function in a thread."""

    def __call__(self, function: Callable[..., Any], *args: Any) -> Deferred[Any]: ...


class SpaceObserver(Protocol):
    """Callbacks for disk space events."""

    def raft_disk_full(self, full: bool) -> None:
        """Report whether this node's metadata disk is full."""

    def error(self, component: str, error_type: str) -> None:
        """Report an error that the operator should know about."""


class FreeSpaceMonitor:
    """
    The monitor that decides which commands this node accepts when its disk is full.

    ============================  =======================  =============  =================================
    Disk                          Reserve                  Log and state  Local commands accepted
    ============================  =======================  =============  =================================
    has free space                held                     written        all
    full                          released step by step    written        all except those that need space
    full, including the reserve   exhausted                writes wait    none
    too full for a snapshot       held                     written        none
    ============================  =======================  =============  =================================

    :param directory: ``raft.data_dir``.
    :param reserve: reserved space on the same file system, or ``None`` to run without a reserve.
    :param clock: a monotonic clock.
    :param in_thread: runs file operations in a thread.
    :ivar writable_changed: called with the new value when :attr:`is_writable` changes.
    """

    _log = Logger()

    def __init__(
        self,
        directory: Path,
        reserve: SpaceReserve | None,
        *,
        clock: IReactorTime,
        in_thread: InThread,
        observer: SpaceObserver,
    ) -> None:
        self._directory = directory
        self._reserve = reserve
        self._clock = clock
        self._in_thread = in_thread
        self._observer = observer
        self._obstacles: dict[str, str] = {}
        self._lacks_snapshot = False
        self._checked_at = clock.seconds()
        self._released_until = 0.0
        self._checking = DeferredLock()
        self._reserve_incomplete = False
        self._has_failed = False
        self.writable_changed: Callable[[bool], None] = lambda _writable: None
        self.obstacle = ""
        """The reason this node is out of space, for the operator, or an empty string if it has space."""

    @property
    def is_writable(self) -> bool:
        """Whether the log and the state machine can be written."""
        return not self._obstacles

    @property
    def can_catch_up(self) -> bool:
        """Whether there is space for the changes that this node lacks."""
        return self.is_writable and not self._lacks_snapshot

    def accepts(self, needs_space: bool) -> bool:
        """Return whether a local command can be accepted now."""
        if not self.obstacle:
            return True
        if needs_space or self._lacks_snapshot:
            return False
        return self.is_writable or self._clock.seconds() < self._released_until

    def prepare(self) -> Deferred[None]:
        """Release as much of the reserve as is needed to open the log and the state machine."""
        if self._reserve is None:
            return succeed(None)
        return self._in_thread(self._make_writable).addErrback(self._on_reserve_failed)

    @returns_deferred
    async def open_with_retry[T](self, attempt: Callable[[], Deferred[T]], wait_for_space: bool) -> T:
        """
        Open the log or the state machine, retrying as long as the only problem is a full or read-only disk.

        :param wait_for_space: whether to retry. If false, fail immediately.
        :raises callfs.errors.CannotTakePart: opening failed for another reason.
        """
        while True:
            try:
                return await attempt()
            except (CannotTakePart, InsufficientStorage) as error:
                obstacle = await self._in_thread(diagnose_directory, self._directory)
                if obstacle is None and isinstance(error, CannotTakePart):
                    raise
                obstacle = obstacle or str(error)
                if not wait_for_space:
                    raise StateUnusable(f"the metadata of this node can't be opened: {obstacle}") from error
            self._report_disk_full(obstacle)
            await deferLater(self._clock, CHECK_SECONDS)

    def begin(self) -> Deferred[None]:
        """
        Allocate the reserve and check the remaining free space. Call this after opening the log and the state.
        """
        return succeed(None) if self._reserve is None else self._check()

    def set_obstacle(self, part: str, obstacle: str | None) -> None:
        """Record why the log or the state machine is currently unwritable, or ``None`` if it is writable again."""
        was_writable = self.is_writable
        if obstacle is None:
            self._obstacles.pop(part, None)
        else:
            self._obstacles[part] = obstacle
            self._report_disk_full(obstacle)
        if self.is_writable != was_writable:
            # Until a check shows otherwise, assume that the reserve has space for the pending writes.
            self._released_until = 0.0 if self._reserve is None else self._clock.seconds() + RELEASE_SECONDS
            self.writable_changed(self.is_writable)
            self._check()

    def set_snapshot_obstacle(self, obstacle: str | None) -> None:
        """
        Record why a needed snapshot cannot be stored, or ``None`` once the node has advanced.

        The reserve is not released for a snapshot, because votes and restarts depend on it.
        """
        lacked_snapshot, self._lacks_snapshot = self._lacks_snapshot, obstacle is not None
        if obstacle is not None:
            self._report_disk_full(obstacle)
        elif lacked_snapshot:
            self._check()

    def check(self) -> None:
        """Release more of the reserve, or refill it, if a check is due. This is called frequently."""
        seconds = CHECK_SECONDS if self.obstacle else REFILL_SECONDS
        is_due = self._clock.seconds() - self._checked_at >= seconds
        if is_due and (self.obstacle or self._reserve_incomplete) and not self._checking.locked:
            self._check()

    def _check(self) -> Deferred[None]:
        # Serialize the checks: releasing in one thread while another allocates would leave a hole in the reserve.
        return self._checking.run(self._check_locked)

    def _check_locked(self) -> Deferred[None]:
        work = self._refill_reserve if self.is_writable else self._release
        return self._in_thread(work).addCallbacks(self._on_checked, self._on_reserve_failed)

    def _on_checked(self, result: str | bool | None) -> None:
        self._has_failed = False
        self._checked_at = self._clock.seconds()
        if isinstance(result, bool):
            self._released_until = self._checked_at + RELEASE_SECONDS if result else 0.0
        elif isinstance(result, str):
            self._report_disk_full(result)
        elif result is None and self.obstacle and self.can_catch_up:
            self.obstacle = ""
            self._observer.raft_disk_full(False)
            self._log.info("the metadata disk of this node has free space again", event="raft_disk_has_room")

    def _on_reserve_failed(self, failure: Failure) -> None:
        """Continue without the reserve. A faulty disk is detected when the log is written."""
        self._checked_at = self._clock.seconds()
        if not self._has_failed:
            self._has_failed = True
            self._log.failure(
                "can't use the reserved space on the metadata disk", failure, event="raft_reserve_failed"
            )

    def _report_disk_full(self, obstacle: str) -> None:
        is_new, self.obstacle = not self.obstacle, obstacle
        if is_new:
            self._observer.error("raft", "disk_full")
            self._observer.raft_disk_full(True)
            self._log.error(
                "no space for the metadata of this node: {reason}. Free up space; the node then resumes "
                "automatically",
                event="raft_disk_full",
                reason=obstacle,
            )

    # The methods below run in a thread.

    def _make_writable(self) -> None:
        while diagnose_directory(self._directory) is not None and self._release():
            pass

    def _release(self) -> bool:
        return self._reserve is not None and self._reserve.release()

    def _refill_reserve(self) -> str | None:
        """Allocate the reserve. Return the reason if the disk is too full, otherwise ``None``."""
        self._reserve_incomplete = self._reserve is not None and not self._reserve.refill(
            leave_bytes=_MIN_FREE_BYTES
        )
        if not self._reserve_incomplete:
            return None
        obstacle = diagnose_directory(self._directory)
        if obstacle is None and free_bytes(self._directory) <= _MIN_FREE_BYTES:
            return f"the disk of {self._directory} is nearly full ({describe_free_space(self._directory)})"
        return obstacle
