"""The decisions for the commands of :mod:`callfs.metadata.buckets.publishing`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, Conflict, NotAFile, PermissionDenied
from callfs.grants import ACCESS_ATTRIBUTE, encode_settings, settings_of
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.buckets.publishing import CreateAclToken, SetObjectAcl, SetPublication
from callfs.metadata.buckets.versioning import version_id_of
from callfs.metadata.commands import Command
from callfs.metadata.decisions.effects import ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import (
    check_may_create,
    check_may_manage,
    check_may_write,
    existing_entry,
    resolve_path,
)
from callfs.metadata.decisions.tree.publishing import (
    acls_disabled,
    blocked,
    check_may_publish,
    object_acl_refusal,
    with_public_acl,
)
from callfs.metadata.feed import ChangeKind
from callfs.metadata.system_attributes import PUBLIC, with_attribute
from callfs.model import Inode
from callfs.publishing import NO_POLICY, PUBLISHED_ATTRIBUTE, Ownership, Publication, publication_of

_FIELDS = ("policy", "is_listed", "block", "publishers", "ownership")


def set_publication(command: SetPublication, facts: Facts) -> Decision:
    """Decide :class:`SetPublication`."""
    access = existing_entry(facts, command.path, command.principal, directory_expected=True)
    bucket, old = access.inode, publication_of(access.inode)
    if paths.depth(command.path) != 1:
        raise BadRequest(f"only a top-level directory has this setting; {command.path} is not one")
    if command.publishers is not UNSET and not command.principal.is_admin:
        raise PermissionDenied("only administrators may change who may publish")
    check_may_manage(access, facts, "public access")
    new = replace(old, **{name: value for name in _FIELDS if (value := getattr(command, name)) is not UNSET})
    if command.policy and old.blocks.block_public_policy:
        raise blocked(bucket, "BlockPublicPolicy")
    if command.is_listed is True and old.blocks.block_public_acls:
        raise blocked(bucket, "BlockPublicAcls")
    if command.is_listed is True and old.ownership is Ownership.ENFORCED:
        raise acls_disabled(bucket)
    changed = with_attribute(bucket, PUBLISHED_ATTRIBUTE, new.encode())
    if _publishes_more(old, new, command.has_public_grants):
        check_may_publish(command.principal, access.chain, command.managers_may_publish, command.is_listed is True)
        closed = replace(
            settings_of(bucket), others_may_create=False
        )  # otherwise every user could publish files here
        changed = with_attribute(changed, ACCESS_ATTRIBUTE, encode_settings(closed))
    return _change(command, access.chain, changed, facts)


def _publishes_more(old: Publication, new: Publication, has_public_grants: bool) -> bool:
    if (new.policy or NO_POLICY).exceeds(old.policy or NO_POLICY) or new.is_listed > old.is_listed:
        return True
    resumes_policy = old.blocks.restrict_public_buckets > new.blocks.restrict_public_buckets
    resumes_acls = old.blocks.ignore_public_acls > new.blocks.ignore_public_acls
    return (resumes_policy and (has_public_grants or new.policy is not None)) or (
        resumes_acls and (new.is_listed or new.acl_token is not None)
    )


def create_acl_token(command: CreateAclToken, facts: Facts) -> Decision:
    """Decide :class:`CreateAclToken`."""
    lookup = resolve_path(facts, command.path, command.principal)
    chain = lookup.access.whole_chain
    bucket = bucket_of(chain, command.path)
    if lookup.inode is None:
        check_may_create(lookup.access, command.path)
    else:
        check_may_write(lookup.access)
    if refusal := object_acl_refusal(command.principal, chain, command.managers_may_publish):
        raise refusal
    old = publication_of(bucket)
    new = replace(old, acl_token=old.acl_token or command.token)
    return _change(command, chain[:2], with_attribute(bucket, PUBLISHED_ATTRIBUTE, new.encode()), facts)


def set_object_acl(command: SetObjectAcl, facts: Facts) -> Decision:
    """Decide :class:`SetObjectAcl`."""
    access = existing_entry(facts, command.path, command.principal)
    bucket_of(access.chain, command.path)
    check_may_write(access)
    if access.inode.is_directory:
        raise NotAFile(f"{command.path} is a directory")
    if command.version_id not in (None, version_id_of(access.inode)):
        raise Conflict(f"{command.path} was replaced during this request")
    if command.request is None:
        return _change(command, access.chain, with_attribute(access.inode, PUBLIC, None), facts)
    return _change(command, access.chain, with_public_acl(command.principal, access.chain, command.request), facts)


def _change(
    command: SetPublication | CreateAclToken | SetObjectAcl, chain: Sequence[Inode], new: Inode, facts: Facts
) -> Decision:
    old, ancestors = chain[-1], chain[:-1]
    if new == old:
        return Decision(None)
    new = replace(new, ctime=command.at, generation=old.generation + 1)
    before, after = (old, ancestors), (new, ancestors)
    appends = changes.record(facts, ChangeKind.ATTRIBUTES, command.at, command.principal.user, before, after)
    return Decision(None, (ChangeInode(new), *appends))


DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = {
    SetPublication: set_publication,
    CreateAclToken: create_acl_token,
    SetObjectAcl: set_object_acl,
}
