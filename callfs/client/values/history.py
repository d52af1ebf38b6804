"""The values of the methods for the trash, versions and rollback."""

from dataclasses import dataclass
from datetime import datetime

from callfs.client.values import Entry


@dataclass(frozen=True, slots=True, kw_only=True)
class Device:
    """
    The credential that made a change.

    :ivar kind: ``key``, ``session``, ``config`` (a key in the configuration), ``link``, ``job`` or ``unknown``.
    :ivar key_id: the ID of a key or session, for :meth:`Client.rollback`.
    :ivar label: its label. Only its user and administrators get this and ``has_ended``.
    """

    user: str
    kind: str
    key_id: str | None = None
    label: str | None = None
    has_ended: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceActivity:
    """The number of a device's writes, moves and deletions, and the times of the first and last in UTC."""

    device: Device
    changes: int
    first_at: datetime
    last_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryItem:
    """
    A file or directory tree in the history. Times are in UTC.

    :ivar entry: the entry as it was, with its former path.
    :ivar version: identifies the item, together with that path.
    :ivar kind: ``deleted``, ``replaced`` (by a move or copy) or ``overwritten``.
    :ivar retained_by: the user who made that change.
    :ivar is_firm: whether the item cannot be purged before it expires.
    :ivar is_partial: whether a part of the tree has been purged.
    :ivar is_stranded: whether it is your file in another user's private directory. Its restore needs a destination.
    :ivar device: the credential that ``retained_by`` used.
    :ivar written_by: the credential that wrote this content, if it was recorded.
    :ivar written_at: when it did so, by the server's clock.
    :ivar first_written_at: when the file got its first content, likewise.
    """

    entry: Entry
    version: str
    kind: str
    retained_at: datetime
    retained_by: str
    expires_at: datetime
    is_firm: bool
    is_partial: bool
    is_stranded: bool = False
    device: Device | None = None
    written_by: Device | None = None
    written_at: datetime | None = None
    first_written_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """
    An item of the history, or an entry of a deleted tree, that was purged before it expired. Times are in UTC.

    :ivar path: the path that it had. The name ``?`` stands for entries whose names were dropped to save space.
    :ivar kind: see :class:`HistoryItem`.
    """

    path: str
    is_directory: bool
    size: int
    kind: str
    retained_at: datetime
    purged_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class WayIn:
    """
    A way in to a deleted or recovered entry.

    :ivar kind: ``grant``, ``link``, ``policy`` or ``acl``. ``private`` stands for all those within a private entry
        that you cannot read. ``owner`` is a member's right to copy their own files out of a private directory.
    :ivar description: a phrase for people.
    :ivar subject: the grantee, or the creator of a link.
    """

    kind: str
    path: str
    description: str
    subject: str | None
    level: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    """
    The result of a restore.

    :ivar is_partial: whether a part of the tree had been purged and is missing.
    :ivar reopened: the ways in that work again.
    :ivar lost: the ways in that led to the entry and no longer do.
    """

    entry: Entry
    is_partial: bool
    reopened: tuple[WayIn, ...] = ()
    lost: tuple[WayIn, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Purged:
    """
    The number of items that a purge destroyed and left.

    :ivar protected: the items that were left because of firm retention.
    :ivar denied: the items that were left because you lack the level ``manage``.
    :ivar withdrawn: how many of the items that were left are now private to you.
    """

    purged: int
    protected: int
    denied: int
    withdrawn: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackStep:
    """
    One restore of a rollback.

    :ivar problem: why the entry is not, or not completely, as it was. ``None`` means success.
    :ivar is_move: whether the entry was moved back to the path.
    :ivar displaced_to: the new path of the entry that was in the way of that move.
    :ivar kept: set if nothing was done because of somebody's later change, which it names.
    :ivar is_trashed: whether the file was moved to the trash.
    """

    path: str
    is_directory: bool
    version: str | None
    problem: str | None
    is_move: bool = False
    displaced_to: str | None = None
    kept: str | None = None
    is_trashed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollback:
    """
    The result of a rollback.

    :ivar newer: the number of files that were created after the time and left in place.
    :ivar newer_changed: the number of files that the user or key created after the time and then overwrote or
        deleted. Only a rollback to a later time restores them.
    :ivar warnings: the reasons why the history may lack changes, and a sentence for each lost way in.
    :ivar reopened: the ways in that work again.
    :ivar lost: the ways in that led to the recovered entries and no longer do.
    """

    steps: tuple[RollbackStep, ...]
    newer: int
    warnings: tuple[str, ...]
    reopened: tuple[WayIn, ...] = ()
    lost: tuple[WayIn, ...] = ()
    newer_changed: int = 0

    @property
    def is_complete(self) -> bool:
        """Whether there were no problems and no warnings."""
        return not self.warnings and all(step.problem is None for step in self.steps)
