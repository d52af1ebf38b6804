"""The rules that keep content inside a firm directory or a versioned bucket, which retain all that is displaced."""

from collections.abc import Sequence

from callfs import paths
from callfs.errors import Conflict, DirectoryNotEmpty, PermissionDenied
from callfs.metadata.buckets.versioning import VERSIONS, versioning_of
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.history.items import BY_PATH
from callfs.metadata.history.policy import firm_keep
from callfs.metadata.records import truncated
from callfs.model import Inode, Level
from callfs.permissions import OTHERS_MAY_READ, Access


def check_stays_inside(source: Sequence[Inode], destination: str, at: int) -> None:
    """Refuse to take the last inode of a chain, or content that was retained there, out of its protection."""
    if firm_keep(source, at) and not destination.startswith(paths.subtree_start(top := source[1].path)):
        raise Conflict(f"{top} has firm retention, so neither it nor its content can move out; copy it instead")


def check_not_protected(chain: Sequence[Inode], at: int, action: str) -> None:
    """Refuse an action on a protected directory or its content."""
    if firm_keep(chain, at):
        raise Conflict(f"{chain[1].path} has firm retention, so {chain[-1].path} can't be {action}")


def check_protection_may_end(facts: Facts, directory: Inode) -> None:
    """Refuse to remove a protected directory that has entries or history."""
    if facts.has_children(directory.id) or BY_PATH.scan(facts, paths.subtree_start(directory.path), 1):
        raise Conflict(
            f"{directory.path} has firm retention, so it can be removed only when it is empty and its history has "
            "expired; its entries can be deleted"
        )


def check_not_versioned(chain: Sequence[Inode], problem: str) -> None:
    """Refuse an action that could not add a version or a delete marker for each file that it affects."""
    if versioning_of(chain) is not None:
        raise Conflict(f"{chain[1].path} is a bucket with S3 versioning, so {problem}")


def has_versions_below(facts: Facts, chain: Sequence[Inode]) -> bool:
    """Return whether a path below the last directory of a chain has a noncurrent version or a delete marker."""
    prefix = truncated(paths.subtree_start(chain[-1].path))
    return versioning_of(chain) is not None and bool(VERSIONS.scan(facts, prefix, 1))


def check_guards_no_versions(facts: Facts, chain: Sequence[Inode]) -> None:
    """Refuse to remove a bucket or a closed directory while it decides who may access some versions."""
    directory = chain[-1]
    if (len(chain) == 2 or not directory.mode & OTHERS_MAY_READ) and has_versions_below(facts, chain):
        raise DirectoryNotEmpty(
            f"{directory.path} still has S3 object versions or delete markers; delete them first"
        )


def check_may_regulate(facts: Facts, access: Access, chain: Sequence[Inode]) -> None:
    """
    Refuse to change who can access the last directory of a chain, if it has versions and only ownership allows it.

    Anybody could otherwise recreate a pruned directory, and take over or hide the versions below it.
    """
    if access.by_grants < Level.MANAGE and len(chain) > 2 and has_versions_below(facts, chain):
        raise PermissionDenied(
            f"{chain[-1].path} has S3 object versions, so changing its access needs a manage grant"
        )
