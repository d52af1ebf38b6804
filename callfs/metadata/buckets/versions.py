"""The commands that configure a bucket's versioning, and that delete and change single versions."""

import msgspec

from callfs.metadata.buckets.versioning import DefaultRetention, Period
from callfs.metadata.commands import Command
from callfs.model import NO_PRECONDITIONS, Inode, Preconditions, Principal


class SetVersioning(Command[None], omit_defaults=True, frozen=True, kw_only=True, tag="set_versioning"):
    """
    Enable or suspend the versioning of a bucket, or configure its object lock. The principal must manage it.

    :param is_suspended: the new state, or ``None`` to keep it.
    :param has_lock: whether to enable object lock and set its ``default``.
    :param managers_may_lock: whether a principal who is not an administrator may enable object lock.
    :raises callfs.errors.Conflict: the bucket would have object lock without enabled versioning.
    """

    principal: Principal
    path: str
    is_suspended: bool | None = None
    has_lock: bool = False
    default: DefaultRetention | None = None
    managers_may_lock: bool = False

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class Deleted(msgspec.Struct, frozen=True):
    """
    The result of deleting an object.

    :param version_id: the version that was deleted, or the marker that was added.
    :param is_marker: whether a marker was added or deleted.
    """

    version_id: str | None = None
    is_marker: bool = False


class DeleteObject(Command[Deleted], omit_defaults=True, frozen=True, kw_only=True, tag="delete_object"):
    """
    Delete a file in a bucket, or one of its versions.

    Without ``version_id``, a versioned bucket gets a delete marker, even if the file does not exist. Deleting the
    newest version or marker promotes the next one. It is not an error if the file or version does not exist.

    :param parent_ids: inode IDs for the missing parents of a promoted version.
    :param bypass_governance: whether to delete a version despite a retention period in governance mode.
    :param unchanged: makes the command an expiry. The target must still have this :func:`fingerprint`, or for a
        marker this position. A marker must also not hide any version.
    :param reached_at: makes it an expiry by a directory's policy, which must be due at this time; see
        :func:`callfs.metadata.decisions.namespace.expiry.check_expired`.
    :raises callfs.errors.FileNotFound: the bucket does not exist, or ``unchanged`` does not hold.
    :raises callfs.errors.PermissionDenied: the principal lacks the permission, or the version is locked.
    :raises callfs.errors.PreconditionFailed: a precondition does not hold.
    :raises callfs.errors.Conflict: the version to promote has a file as an ancestor, or a directory at its path.
    """

    principal: Principal
    path: str
    parent_ids: tuple[str, ...]
    garbage_not_before_at: int
    version_id: str | None = None
    preconditions: Preconditions = NO_PRECONDITIONS
    bypass_governance: bool = False
    unchanged: str | None = None
    reached_at: int | None = None

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


def fingerprint(file: Inode) -> str:
    """Return text that changes whenever a live or noncurrent file does."""
    return f"{file.id} {file.generation}"


class SetVersionAttributes(
    Command[Inode], omit_defaults=True, frozen=True, kw_only=True, tag="set_version_attributes"
):
    """
    Change the tags or the object lock of a version, by default the current one.

    :param headers: changes to the tags; see :class:`callfs.metadata.commands.AttributeChanges`.
    :param period: the new retention period, or ``None`` to remove it.
    :param bypass_governance: whether to weaken a retention period in governance mode.
    :return: the version, with the path of its object.
    :raises callfs.errors.FileNotFound: there is no such version.
    :raises callfs.errors.PermissionDenied: the principal lacks the permission, or the period may not be weakened.
    """

    principal: Principal
    path: str
    version_id: str | None = None
    headers: dict[str, str] | None = None
    period: Period | msgspec.UnsetType | None = msgspec.UNSET
    legal_hold: bool | None = None
    bypass_governance: bool = False

    def locks(self) -> tuple[str, ...]:
        return (self.path,)
