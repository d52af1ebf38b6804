"""
The evidence by which a process notices that a database server has lost commands that it had acknowledged.

The server records the outcome of each command for an hour, and can lose only the end of its log. One connection
leads to one server and commits in order, so its latest command stands for all earlier ones. A command on another
connection does not, because that may already lead to the server's successor.
"""

from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence
from typing import Any, NamedTuple

from callfs.metadata.buckets.directories import PruneDirectory
from callfs.metadata.buckets.multipart import AbortUpload, BeginUpload, CompleteUpload, PutPart
from callfs.metadata.commands import (
    Command,
    CreateDirectory,
    CreateFile,
    LockPath,
    MarkDraining,
    Move,
    PutFile,
    RefreshLock,
    ReleaseLease,
    Remove,
    RenewLease,
    Restore,
    SetEncryption,
    SettleClaim,
    UnlockPath,
    WriteRecords,
)
from callfs.metadata.records import DropRecords, SetRecord

WITNESSED_SECONDS = 60.0
"""The age at which a receipt is no longer needed, because the witnesses cover its command."""
RELIABLE_SECONDS = 1800.0
"""The age up to which a missing outcome proves a loss: half the time for which the server keeps outcomes."""

LookUp = Callable[[Sequence[bytes]], Awaitable[tuple[float, Collection[bytes]]]]
"""Takes command IDs, and returns the server's time in seconds and the IDs of the commands that it has applied."""

_IN_FEED = (CreateFile, PutFile, CreateDirectory, Remove, Move, Restore, CompleteUpload, PruneDirectory)
_TRANSIENT = (LockPath, RefreshLock, UnlockPath, RenewLease, ReleaseLease, BeginUpload, PutPart, AbortUpload)
"""The commands whose loss a client notices by itself, or that expire."""


def bypasses_feed(command: Command[Any]) -> bool:
    """Return whether a command may make a lasting change without a feed entry. A user's command does by default."""
    if isinstance(command, WriteRecords):
        return command.lock == "accounts" or any(map(_changes_webhook, command.writes))
    if getattr(command, "principal", None) is not None:
        return type(command) not in _IN_FEED and type(command) not in _TRANSIENT
    return isinstance(command, SettleClaim | SetEncryption | MarkDraining)


def _changes_webhook(write: SetRecord | DropRecords) -> bool:
    return (write.key if isinstance(write, SetRecord) else write.start).startswith("hook/")


class Receipt(NamedTuple):
    """An acknowledged command, with the time on the server's clock at which it began."""

    command_id: bytes
    server_seconds: float


class Receipts:
    """
    The latest acknowledged command of each connection. Heartbeats and other bookkeeping are ignored.

    :ivar on_feed_bypassed: the listeners to call after each command for which :func:`bypasses_feed` holds.
    """

    def __init__(self, look_up: LookUp) -> None:
        self.on_feed_bypassed: list[Callable[[], None]] = []
        self._look_up = look_up
        self._latest: dict[Hashable, Receipt] = {}

    def add(self, command: Command[Any], connection: Hashable, receipt: Receipt) -> Receipt | None:
        """
        Record an acknowledgment, and return the receipt that is not needed any more, if there is one.

        :param connection: identifies the connection on which the server confirmed the command.
        """
        if bypasses_feed(command):
            for listener in self.on_feed_bypassed:
                listener()
        elif getattr(command, "principal", None) is None:
            return receipt
        superseded = self._latest.get(connection)
        self._latest[connection] = receipt
        return superseded

    def outstanding(self) -> list[Receipt]:
        """Return the receipts that are still needed, for the process that takes over from this one."""
        return list(self._latest.values())

    def take_over(self, receipts: Collection[Receipt]) -> None:
        """Add the receipts of another process."""
        self._latest.update({each.command_id: each for each in receipts})

    async def proves_loss(self, receipts: Collection[Receipt]) -> bool:
        """Like :meth:`find_loss`, but for receipts that are kept elsewhere."""
        others = Receipts(self._look_up)
        others.take_over(receipts)
        return await others.find_loss()

    async def find_loss(self) -> bool:
        """
        Return whether the server lacks an acknowledged command. Each loss is reported once.

        :raises callfs.errors.MetadataUnavailable: the server is unavailable. The receipts are kept.
        """
        if not (asked := dict(self._latest)):
            return False
        server_seconds, applied = await self._look_up([each.command_id for each in asked.values()])
        has_lost = False
        for connection, receipt in asked.items():
            if self._latest.get(connection) is not receipt:
                continue  # its outcome may have been deleted before the lookup
            age = server_seconds - receipt.server_seconds
            is_missing = receipt.command_id not in applied
            if is_missing or age >= WITNESSED_SECONDS:
                del self._latest[connection]
            has_lost |= is_missing and age < RELIABLE_SECONDS
        return has_lost
