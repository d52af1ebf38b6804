"""Path resolution and the creation of missing parent directories."""

from collections.abc import Sequence
from typing import assert_never

import msgspec

from callfs import paths
from callfs.errors import FileAlreadyExists, FileNotFound, NotADirectory, ParentNotADirectory, PermissionDenied
from callfs.metadata.decisions.effects import AddInode, Effect, TouchDirectory
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.history.authors import Actor, as_created
from callfs.metadata.system_attributes import IMPLICIT, with_attribute
from callfs.model import (
    DIRECTORY_MODE,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    InodeType,
    Level,
    LocalPlacement,
    Placement,
    Principal,
    S3Placement,
)
from callfs.permissions import Access, check_scope


class PathLookup(msgspec.Struct, frozen=True):
    """
    The result of resolving a path.

    :param access: the principal's access to the inode, or else to ``nearest_ancestor``.
    :param inode: the inode at the path, or ``None`` if the path does not exist.
    :param nearest_ancestor: the deepest existing ancestor. For the root, this is the root itself.
    :param missing: the paths of the missing ancestors, topmost first.
    :param ancestors: the existing ancestors, root first.
    """

    path: str
    access: Access
    inode: Inode | None
    nearest_ancestor: Inode
    missing: tuple[str, ...] = ()
    ancestors: Sequence[Inode] = ()

    @property
    def chain(self) -> Sequence[Inode]:
        """The existing inodes along the path, root first."""
        return self.access.chain


def resolve_path(facts: Facts, path: str, principal: Principal) -> PathLookup:
    """
    Resolve ``path`` as the principal sees it.

    :raises callfs.errors.PermissionDenied: the principal's key does not cover the path.
    """
    check_scope(principal, path)
    access = Access.along(principal, facts.chain(path))
    chain = access.chain
    if chain[-1].path == path:
        return PathLookup(path, access, chain[-1], chain[-2] if len(chain) > 1 else chain[-1], ancestors=chain[:-1])
    existing = len(chain)
    missing = () if existing == paths.depth(path) else tuple(paths.ancestors(path))[existing:]
    return PathLookup(path, access, None, chain[-1], missing, chain)


def existing_entry(facts: Facts, path: str, principal: Principal, directory_expected: bool = False) -> Access:
    """
    Return the principal's access to the inode at ``path``, which includes the inode and its ancestors.

    :raises callfs.errors.FileNotFound: the path does not exist. This includes the case that an ancestor is a file.
    :raises callfs.errors.NotADirectory: ``directory_expected`` is set and the path is a file.
    """
    lookup = resolve_path(facts, path, principal)
    if lookup.inode is None:
        raise FileNotFound(f"{path} does not exist")
    if directory_expected and not lookup.inode.is_directory:
        raise NotADirectory(f"{path} is a file; request it without the trailing slash")
    return lookup.access


def check_may_create(access: Access, path: str) -> None:
    """Check that ``path`` may be created below the directory that ``access`` is about."""
    if not access.may_create(path):
        raise access.refusal(Level.APPEND, path, f"no permission to create entries in {access.inode.path}")


def check_may_write(access: Access) -> None:
    """Check that an inode's content and attributes may be changed."""
    if access.level < Level.WRITE:
        raise _not_writable(access)


def check_may_delete(access: Access) -> None:
    """Check that an entry may be removed, moved or replaced, apart from its descendants."""
    if not access.may_delete():
        raise _not_writable(access)


def check_may_manage(access: Access, facts: Facts, setting: str) -> None:
    """Check that a setting of a directory may be changed."""
    check_manages(access, facts.foreign_entries(access.inode.id), setting)


def check_manages(access: Access, foreign_entries: int, setting: str) -> None:
    """Like :func:`check_may_manage`, for a known foreign entry count."""
    path = access.inode.path
    if access.may_manage(foreign_entries):
        return
    if access.level >= Level.MANAGE:
        raise PermissionDenied(
            f"{path} contains entries of other users, so only an administrator can change its {setting}"
        )
    default = f"{path} belongs to another user; changing its {setting} needs the level manage"
    raise access.refusal(Level.MANAGE, path, default)


def _not_writable(access: Access) -> PermissionDenied:
    return access.refusal(Level.WRITE, access.inode.path, f"{access.inode.path} belongs to another user")


def check_parents(lookup: PathLookup) -> None:
    """
    Check that all existing ancestors of the path are directories.

    :raises callfs.errors.ParentNotADirectory: an ancestor is a file.
    """
    if not lookup.nearest_ancestor.is_directory:
        raise ParentNotADirectory(f"{lookup.nearest_ancestor.path} is a file, not a directory")


def already_exists_error(inode: Inode) -> FileAlreadyExists:
    """Return an error that identifies the existing entry and, for a file, the location of its content."""
    details = {"existing_path": inode.path}
    if inode.blob is not None:
        details |= _placement_details(inode.blob.placement)
    return FileAlreadyExists(f"a {inode.type.value} already exists at {inode.path}", **details)


def _placement_details(placement: Placement) -> dict[str, str]:
    match placement:
        case LocalPlacement(instance_id):
            return {"backend_type": "localfs", "instance_id": instance_id}
        case S3Placement():
            return {"backend_type": "s3"}
        case InlinePlacement():
            return {"backend_type": "inline"}
        case ErasurePlacement():
            return {"backend_type": "erasure"}
        case _:
            assert_never(placement)


def new_parents(
    facts: Facts, lookup: PathLookup, parent_ids: tuple[str, ...], actor: Actor, at: int
) -> tuple[tuple[Effect, ...], str]:
    """
    Create the missing ancestors as implicit directories, and touch the existing directory that gains a child.

    :param parent_ids: IDs for the new directories, topmost first.
    :param actor: the creator and owner of the new directories.
    :return: the effects, and the ID of the path's parent directory.
    """
    parent_id = lookup.nearest_ancestor.id
    if not lookup.missing:
        return (TouchDirectory(parent_id, at),), parent_id
    effects: list[Effect] = [TouchDirectory(parent_id, at)]
    for inode_id, path in zip(parent_ids, lookup.missing, strict=False):
        directory = as_created(new_directory(path, inode_id, parent_id, actor.user, at), actor, lookup.ancestors)
        effects.append(AddInode(with_attribute(directory, IMPLICIT, "1")))
        parent_id = inode_id
    return tuple(effects), parent_id


def new_directory(path: str, inode_id: str, parent_id: str, owner: str, at: int) -> Inode:
    """Return the inode for a new directory."""
    return Inode(
        id=inode_id,
        path=path,
        parent_id=parent_id,
        type=InodeType.DIRECTORY,
        mode=DIRECTORY_MODE,
        owner=owner,
        mtime=at,
        ctime=at,
        created_at=at,
    )
