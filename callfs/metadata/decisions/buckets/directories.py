"""The decisions that create buckets, and that add and remove the directories within them."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, PermissionDenied
from callfs.grants import ACCESS_ATTRIBUTE, MAX_GRANTS_PER_SUBJECT, USER, DirectoryAccess, encode_settings
from callfs.metadata.buckets.directories import (
    CreateBucket,
    DropDirectoryMarker,
    PruneDirectory,
    PutDirectoryMarker,
)
from callfs.metadata.buckets.objects import is_implicit
from callfs.metadata.commands import Command, CreateDirectory, Remove, Written
from callfs.metadata.decisions.effects import (
    AddInode,
    ChangeInode,
    Decision,
    RemoveInode,
    Retention,
    TouchDirectory,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.create import create_directory
from callfs.metadata.decisions.namespace.expiry import check_expired, is_plain_directory
from callfs.metadata.decisions.namespace.grants import index, is_at_limit
from callfs.metadata.decisions.namespace.remove import remove
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.lookup import (
    already_exists_error,
    check_may_create,
    check_may_write,
    existing_entry,
    resolve_path,
)
from callfs.metadata.decisions.tree.preconditions import check_inside, check_preconditions
from callfs.metadata.decisions.tree.properties import with_new_headers
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.lineage import has_only_stays
from callfs.metadata.system_attributes import (
    ARRIVED,
    EDITS,
    IMPLICIT,
    IMPORTED,
    LAST_MOVE,
    LINEAGE,
    RESTORED,
    with_attribute,
)
from callfs.model import NO_PRECONDITIONS, Inode, Level
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.publishing import PUBLISHED_ATTRIBUTE, AccessBlock, Publication, PublicPolicy

_CLOSED_MODE = 0o700
_DOWNLOADS = Publication(policy=PublicPolicy(downloads=("*",)))
_IGNORED_ACLS = Publication(block=AccessBlock(ignore_public_acls=True))


def create_bucket(command: CreateBucket, facts: Facts) -> Decision:
    """Decide :class:`CreateBucket`."""
    principal, subject = command.principal, USER + command.principal.user
    if (existing := resolve_path(facts, command.path, principal).inode) is not None:
        raise already_exists_error(existing)
    creation = CreateDirectory(
        at=command.at,
        principal=principal,
        path=command.path,
        inode_id=command.inode_id,
        parent_ids=(),
        mode=_CLOSED_MODE,
    )
    access, headers = DirectoryAccess({subject: Level.MANAGE}), {}
    if command.is_public:
        if not principal.is_admin:
            raise PermissionDenied("only administrators may create a public bucket")
        access, headers = replace(access, others_may_create=False), {PUBLISHED_ATTRIBUTE: _DOWNLOADS.encode() or ""}
    elif command.ignores_acls:
        headers[PUBLISHED_ATTRIBUTE] = _IGNORED_ACLS.encode() or ""
    headers[ACCESS_ATTRIBUTE] = encode_settings(access) or ""
    decision = _with_headers(create_directory(creation, facts), headers)
    if not principal.is_admin and is_at_limit(subject, facts):
        message = f"{principal.user} already has grants on {MAX_GRANTS_PER_SUBJECT} directories"
        raise BadRequest(message, s3_code="TooManyBuckets")
    return Decision(decision.result.inode, (*decision.effects, index(decision.result.inode, subject)))


def _with_headers(creation: Decision, headers: Mapping[str, str]) -> Decision:
    """Return the decision that creates a directory, changed so that the directory has stored headers."""
    inode = replace(creation.result.inode, headers={**(creation.result.inode.headers or {}), **headers} or None)
    plain = AddInode(creation.result.inode)
    effects = tuple(AddInode(inode) if effect == plain else effect for effect in creation.effects)
    return Decision(Written(inode, created=True), effects)


def put_directory_marker(command: PutDirectoryMarker, facts: Facts) -> Decision:
    """Decide :class:`PutDirectoryMarker`."""
    lookup = resolve_path(facts, command.path, command.principal)
    check_inside(lookup.chain, command.path, command.preconditions)
    if (old := lookup.inode) is None or not old.is_directory:
        return _with_headers(create_directory(command, facts), command.headers)
    new = _as_marker(old, command.headers or None)
    if new == with_attribute(old, IMPORTED, None):
        new = old  # no client can send the mark of an import, so it is no difference
    # Clients write the markers of all parents before each upload, which must work for anyone who may upload.
    if new == with_attribute(old, IMPLICIT, None):
        check_may_create(lookup.access, paths.join(command.path, "*"))
    else:
        check_may_write(lookup.access)
    check_preconditions(None if is_implicit(old) else old, command.preconditions)
    if new != old:
        new = replace(new, mtime=command.at)  # lifecycle rules count the key's age from this
    changed = _change(command, lookup.access, new, facts)
    return Decision(Written(changed.result, created=False), changed.effects)


def drop_directory_marker(command: DropDirectoryMarker, facts: Facts) -> Decision:
    """Decide :class:`DropDirectoryMarker`."""
    access = existing_entry(facts, command.path, command.principal, directory_expected=True)
    check_may_write(access)
    old = access.inode
    if not is_implicit(old):
        check_preconditions(old, command.preconditions, access.chain[:-1])
    return Decision(None, _change(command, access, without_marker(old), facts).effects)


def without_marker(directory: Inode) -> Inode:
    """Return a directory as it is after :class:`DropDirectoryMarker`."""
    return with_attribute(_as_marker(directory, None), IMPLICIT, "1")


def _as_marker(directory: Inode, headers: dict[str, str] | None) -> Inode:
    """Return an explicit directory with the stored headers of a marker. Unlike a file, it starts no new period."""
    new = with_attribute(replace(directory, headers=with_new_headers(directory, headers)), IMPLICIT, None)
    for name in (RESTORED, EDITS):
        new = with_attribute(new, name, (directory.headers or {}).get(name))
    return new


def _change(
    command: PutDirectoryMarker | DropDirectoryMarker, access: Access, new: Inode, facts: Facts
) -> Decision:
    at, principal, old, ancestors = command.at, command.principal, access.inode, access.chain[:-1]
    if new == old:
        return Decision(old)
    check_locks(facts, access.chain, command.path, at, principal, NO_PRECONDITIONS)
    new = replace(new, ctime=at, generation=old.generation + 1)
    appends = changes.record(facts, ChangeKind.ATTRIBUTES, at, principal.user, (old, ancestors), (new, ancestors))
    return Decision(new, (ChangeInode(new), *appends))


def is_prunable(directory: Inode) -> bool:
    """Return whether a directory is implicit and has nothing of its own that pruning would lose."""
    own = (directory.headers or {}).keys() - {ARRIVED, EDITS, LAST_MOVE, LINEAGE}
    is_plain = own == {IMPLICIT} and has_only_stays(directory)
    return is_plain and bool(directory.mode & OTHERS_MAY_READ) and paths.depth(directory.path) > 1


def prune_directory(command: PruneDirectory, facts: Facts) -> Decision:
    """Decide :class:`PruneDirectory`."""
    access = Access.along(command.principal, facts.chain(command.path))
    *ancestors, directory = access.chain
    is_eligible = is_prunable(directory) if command.reached_at is None else is_plain_directory(directory)
    if directory.path != command.path or not is_eligible or not access.may_delete():
        return Decision(False)
    if facts.has_children(directory.id) or facts.links_of(directory.id):
        return Decision(False)
    if command.reached_at is not None:
        check_expired(access, command.path, command.reached_at, facts)
        at = command.at
        removal = Remove(at=at, principal=command.principal, path=command.path, garbage_not_before_at=at)
        return Decision(True, remove(removal, facts).effects)
    entries = ForeignEntries(facts)
    entries.change(ancestors, entries.is_foreign(directory, ancestors[-1]), after=False)
    effects = (
        RemoveInode(directory, Retention(command.at, command.at)),
        *changes.record(facts, ChangeKind.DELETE, command.at, command.principal.user, (directory, ancestors), None),
        TouchDirectory(ancestors[-1].id, command.at),
        *entries.effects(),
    )
    return Decision(True, effects)


DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = {
    CreateBucket: create_bucket,
    PutDirectoryMarker: put_directory_marker,
    DropDirectoryMarker: drop_directory_marker,
    PruneDirectory: prune_directory,
}
