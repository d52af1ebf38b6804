"""The commands that create buckets, and that add and remove the directories within them."""

from callfs.metadata.commands import Command, CreateDirectory
from callfs.model import Inode, Preconditions, Principal


class CreateBucket(Command[Inode], omit_defaults=True, frozen=True, kw_only=True, tag="create_bucket"):
    """
    Create a closed top-level directory with a ``manage`` grant for the principal.

    :param is_public: whether it gets a policy that lets anyone download its objects, but not list them.
    :param ignores_acls: whether a bucket that is not public starts with ``IgnorePublicAcls``.
    :raises callfs.errors.FileAlreadyExists: the path exists.
    :raises callfs.errors.BadRequest: the principal has too many grants.
    :raises callfs.errors.PermissionDenied: the bucket is to be public, and the principal is not an administrator.
    """

    principal: Principal
    path: str
    inode_id: str
    is_public: bool = False
    ignores_acls: bool = False

    needs_space = True

    def locks(self) -> tuple[str, ...]:
        return (self.path, f"grants of user:{self.principal.user}")


class PutDirectoryMarker(CreateDirectory, frozen=True, kw_only=True, tag="put_directory_marker"):
    """
    Create a directory or make it explicit, and replace its stored headers, tags and user metadata.

    The preconditions treat an implicit directory as missing.
    """

    headers: dict[str, str]


class DropDirectoryMarker(Command[None], frozen=True, kw_only=True, tag="drop_directory_marker"):
    """
    Make a directory implicit, and remove its stored headers, tags and user metadata.

    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    """

    principal: Principal
    path: str
    preconditions: Preconditions

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class PruneDirectory(Command[bool], omit_defaults=True, frozen=True, kw_only=True, tag="prune_directory"):
    """
    Remove an empty implicit directory within a bucket, without retaining it, and return whether it was removed.

    A directory stays if it is closed, if it has any other attribute or a link, or if the principal may not write to
    it.

    :param reached_at: as in :class:`callfs.metadata.buckets.versions.DeleteObject`. The directory then need not be
        implicit, follows the history policy, and can cause the errors of :class:`callfs.metadata.commands.Remove`.
    """

    principal: Principal
    path: str
    reached_at: int | None = None

    def locks(self) -> tuple[str, ...]:
        return (self.path,)
