"""The rules about who may publish, which grants, bucket policies and ACLs share."""

from collections.abc import Sequence

from callfs import paths
from callfs.errors import S3_CODE, Conflict, PermissionDenied
from callfs.metadata.buckets.publishing import REQUEST_OF_MANAGER, first_private, is_public, seal_of
from callfs.metadata.system_attributes import ARRIVED, PUBLIC, with_attribute
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access
from callfs.publishing import PUBLISHED_ATTRIBUTE, Ownership, Publishers, publication_of


def may_publish(principal: Principal, chain: Sequence[Inode], managers_may_publish: bool) -> bool:
    """Return whether a principal may publish what they can change in the bucket of a chain."""
    if principal.is_admin or len(chain) < 2:
        return principal.is_admin
    publishers = publication_of(chain[1]).publishers
    is_allowed = managers_may_publish if publishers is None else publishers is not Publishers.ADMINISTRATORS
    return is_allowed and Access.along(principal, chain[:2]).level_at(chain[1].path) >= Level.MANAGE


def check_may_publish(
    principal: Principal, chain: Sequence[Inode], managers_may_publish: bool, by_acl: bool = False
) -> None:
    """Raise :class:`PermissionDenied` unless :func:`may_publish`."""
    if not may_publish(principal, chain, managers_may_publish):
        raise not_a_publisher(chain[:2][-1].path, "managers", by_acl)


def not_a_publisher(bucket: str, publishers: str, by_acl: bool) -> PermissionDenied:
    """Return the error for a principal who may not publish, unless the bucket allows it to ``publishers``."""
    details = {S3_CODE: "AccessControlListNotSupported"} if by_acl else {}  # as in a bucket whose ACLs are disabled
    message = "only administrators may make a directory public"
    if bucket != paths.ROOT:
        level = " and with the level manage, also in their key" * (publishers == Publishers.MANAGERS)
        message = (
            "you may not make this public. Only administrators may, and other users after "
            f"'callfs policy set {bucket} --may-publish {publishers}'{level}"
        )
    return PermissionDenied(message, **details)


def blocked(bucket: Inode, flag: str) -> PermissionDenied:
    """Return the error for a request that a flag of the public access block forbids."""
    return PermissionDenied(f"the public access block of {bucket.path} has {flag} set")


def acls_disabled(bucket: Inode) -> PermissionDenied:
    """Return the error for ``public-read`` in a bucket whose object ownership is enforced."""
    message = f"ACLs are disabled, because the object ownership of {bucket.path} is {Ownership.ENFORCED}"
    return PermissionDenied(message, s3_code="AccessControlListNotSupported")


def object_acl_refusal(
    principal: Principal, chain: Sequence[Inode], managers_may_publish: bool
) -> PermissionDenied | None:
    """Return why a principal who may write an object in the bucket of a chain may not give it ``public-read``."""
    publication = publication_of(chain[1])
    if publication.blocks.block_public_acls:
        return blocked(chain[1], "BlockPublicAcls")
    if publication.ownership is Ownership.ENFORCED:
        return acls_disabled(chain[1])
    if publication.publishers is Publishers.WRITERS:
        return None
    is_allowed = may_publish(principal, chain, managers_may_publish)
    return None if is_allowed else not_a_publisher(chain[1].path, "writers", by_acl=True)


def check_not_private(chain: Sequence[Inode]) -> None:
    """Refuse ``public-read`` for the end of a chain if a private entry would keep it from taking effect."""
    if (private := first_private(chain)) is not None:
        raise Conflict(f"public-read has no effect, because {private.path} is private", s3_code="AccessDenied")


def with_public_acl(principal: Principal, chain: Sequence[Inode], request: str) -> Inode:
    """
    Return the file at the end of a chain with the ACL ``public-read``.

    Any writer may ask for that ACL on a file that is public anyway. The file then does not get it.
    """
    file, bucket = with_attribute(chain[-1], PUBLIC, None), chain[1]
    refusal = object_acl_refusal(principal, chain, request == REQUEST_OF_MANAGER)
    is_blocked = publication_of(bucket).blocks.block_public_acls
    if (refusal or first_private(chain)) and not is_blocked and is_public(chain):
        return chain[-1]
    if refusal is not None:
        raise refusal
    check_not_private(chain)
    if (seal := seal_of(chain)) is None:
        raise Conflict(f"the public access to {bucket.path} was ended during this request")
    return with_attribute(file, PUBLIC, seal)


def check_publication_may_end(bucket: Inode, destination: str) -> None:
    """Refuse a move by which a bucket would lose a restriction of its public access."""
    if publication_of(bucket).blocks.restrict_public_buckets:
        raise Conflict(f"a bucket with a public access block cannot move to {destination}; delete the block first")
    if publication_of(bucket).publishers is Publishers.ADMINISTRATORS:  # a manager could move it back without that
        raise Conflict(f"this bucket cannot move to {destination} until an administrator unsets its may-publish")


def after_move(inode: Inode, destination: str, ancestors: Sequence[Inode]) -> Inode:
    """
    Return an entry without what a move ends: the ACLs at and below it, or the publication of a former bucket.

    :param ancestors: the existing ancestors of the destination.
    """
    if destination == inode.path or (inode.is_directory and paths.depth(destination) == 1):
        return inode
    if not inode.is_directory:
        return with_attribute(inode, PUBLIC, None)
    check_publication_may_end(inode, destination)
    if any(publication_of(bucket).acl_token for bucket in ancestors[1:2]):
        inode = with_attribute(inode, ARRIVED, str(inode.generation))
    return with_attribute(inode, PUBLISHED_ATTRIBUTE, None)
