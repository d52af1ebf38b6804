"""The commands that change policies, goals and damage marks."""

from __future__ import annotations

from callfs import paths
from callfs.metadata.commands import Command, Purged
from callfs.metadata.features import Feature
from callfs.metadata.history.policy import NO_HISTORY, HistoryPolicy
from callfs.metadata.storage.policy import NO_POLICY, StoragePolicy
from callfs.model import BlobRef, Inode, Principal


class SetDirectory(Command[Inode], omit_defaults=True, frozen=True, kw_only=True, tag="set_directory"):
    """
    Change the policy of a directory, which may be the root.

    A new storage policy also requests a walk that updates the goals of the directory's files.

    :param storage: the fields of the storage policy to set.
    :param unset: the names of the fields to inherit again.
    :param quota: the limits of the quota to set, by name. ``None`` removes a limit.
    :param history: the fields of the history policy to set. ``unset_history`` names those to inherit again.
    :raises callfs.errors.PermissionDenied: the principal does not manage the directory, or changes anything but
        ordinary history without being an administrator.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    :raises callfs.errors.BadRequest: a field is unknown or invalid.
    """

    principal: Principal
    path: str
    storage: StoragePolicy = NO_POLICY
    unset: tuple[str, ...] = ()
    quota: dict[str, int | None] = {}
    history: HistoryPolicy = NO_HISTORY
    unset_history: tuple[str, ...] = ()

    since = Feature.FORMAT_3

    def locks(self) -> tuple[str, ...]:
        return (self.path, "hidden directories") if self.history.keep else (self.path,)


class UpdateGoal(Command[Purged], omit_defaults=True, frozen=True, kw_only=True, tag="update_goal"):
    """
    Resolve a file's goal again from its policy. A task that format 2 queued for the file becomes part of the goal.

    :param path: where the file was found, possibly truncated.
    :param replica: a backend that should hold an additional copy.
    :return: 1 if anything changed, otherwise 0. It is not an error if the file no longer exists.
    :raises callfs.errors.Conflict: the file is no longer at ``path``.
    """

    inode_id: str
    path: str
    replica: str | None = None

    since = Feature.FORMAT_3

    def locks(self) -> tuple[str, ...]:
        return (self.path if self.path.startswith(paths.ROOT) else paths.ROOT,)


class MarkDamaged(Command[Purged], omit_defaults=True, frozen=True, kw_only=True, tag="mark_damaged"):
    """
    Set or clear damage marks. IDs that the file no longer references are ignored.

    :param damaged: the IDs of copies or shards that are missing or corrupt.
    :param intact: the IDs of those that have been read in full and match their digest.
    :return: the number of marks that changed.
    """

    inode_id: str
    damaged: tuple[str, ...] = ()
    intact: tuple[str, ...] = ()

    since = Feature.FORMAT_3

    def locks(self) -> tuple[str, ...]:
        return (f"inode {self.inode_id}",)


class RepairInline(Command[Purged], frozen=True, kw_only=True, tag="repair_inline"):
    """
    Rewrite a file's inline content and clear its damage mark, or set the mark if ``content`` is ``None``.

    The decision does not read the stored content, which differs between Raft nodes if it is damaged.

    :return: 0 if the file no longer has this inline content, and otherwise 1.
    :raises callfs.errors.Conflict: ``content`` does not match the file's digest.
    """

    inode_id: str
    blob_id: str
    content: bytes | None

    since = Feature.FORMAT_4

    def locks(self) -> tuple[str, ...]:
        return (f"inode {self.inode_id}",)


class AbandonBlobs(Command[None], frozen=True, kw_only=True, tag="abandon_blobs"):
    """Queue as garbage the blobs of a write that were never published and could not be deleted."""

    blobs: tuple[BlobRef, ...]
    not_before_at: int

    since = Feature.FORMAT_3
