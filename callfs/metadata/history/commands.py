"""The commands that restore and destroy retained items. Each locks the items that it names."""

from __future__ import annotations

import enum

import msgspec

from callfs.metadata.commands import Command
from callfs.metadata.features import Feature
from callfs.metadata.history.items import item_path
from callfs.metadata.quotas import Usage
from callfs.model import Inode, Principal

MAX_PURGE_PATHS = 50


class Restored(msgspec.Struct, frozen=True):
    """
    The inode after a restore.

    :param is_partial: whether it is a directory from a tree of which some entries have been purged.
    """

    inode: Inode
    is_partial: bool = False


class Restore(Command[Restored], omit_defaults=True, frozen=True, kw_only=True, tag="restore"):
    """
    Move an item, or an entry inside a retained tree, back into the tree. Missing parents are created.

    Raises the errors of :class:`callfs.metadata.commands.Move`, and also the following.

    :param item: the hidden path of the item.
    :param path: the former path of the item or entry.
    :param destination: where to put it, if not at ``path``.
    :param overwrite: whether to replace an existing file or empty directory, which is then always retained. A
        file that gets one of its own versions keeps its ID, links and locks.
    :param inode_id: a new ID for the replaced content.
    :raises callfs.errors.FileNotFound: there is no such entry, it has expired, or the principal may not see it.
    :raises callfs.errors.Conflict: firm content would leave its directory, or a private ancestor is missing and
        ``destination`` is not set.
    """

    principal: Principal
    item: str
    path: str
    inode_id: str
    parent_ids: tuple[str, ...]
    destination: str | None = None
    overwrite: bool = False
    usage: Usage | None = None

    since = Feature.FORMAT_3

    def locks(self) -> tuple[str, ...]:
        return (self.item, self.path, self.destination or self.path)


class PurgeReason(enum.Enum):
    """Why retained content is destroyed. The values are stored."""

    EXPIRED = "expired"
    """It applies only to items that have expired."""
    EARLY = "early"
    """Space or quota is short."""
    REQUESTED = "requested"
    """A principal who manages it asked for it."""
    LOST = "lost"
    """An operator on the host removes a file whose content is lost. Only this applies to firm items."""


class Destroyed(msgspec.Struct, frozen=True):
    """The hidden paths that a purge removed, and the total size of the files among them."""

    paths: tuple[str, ...]
    bytes: int


class Purge(Command[Destroyed], omit_defaults=True, frozen=True, kw_only=True, tag="purge"):
    """
    Destroy retained content. Paths that are missing, or that ``reason`` does not permit, are skipped.

    A restored entry is no longer at its hidden path, so a purge that races a restore cannot delete it.

    :param paths: at most :data:`MAX_PURGE_PATHS` hidden paths of items or of entries in them. A directory becomes a
        removed tree; see :class:`callfs.metadata.commands.TakeApart`.
    :param principal: who requests the purge, for :attr:`PurgeReason.REQUESTED`.
    :raises callfs.errors.BadRequest: there are too many paths, or one is not in an item.
    """

    paths: tuple[str, ...]
    garbage_not_before_at: int
    reason: PurgeReason
    principal: Principal | None = None

    since = Feature.FORMAT_3

    def locks(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(map(item_path, self.paths)))


class PostponeExpiry(Command[None], frozen=True, kw_only=True, tag="postpone_expiry"):
    """Make an item expire no earlier than ``expires_at``. It is not an error if the item no longer exists."""

    item: str
    expires_at: int

    since = Feature.FORMAT_3

    def locks(self) -> tuple[str, ...]:
        return (self.item,)
