"""The decisions for multipart uploads; see :mod:`callfs.metadata.buckets.multipart`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, Conflict, NotAFile, PayloadTooLarge
from callfs.metadata.buckets.multipart import (
    RESULTS,
    AbortUpload,
    BeginUpload,
    CompleteUpload,
    DeclareLength,
    PutPart,
    UploadResult,
    check_may_continue,
    check_may_inspect,
    check_may_store,
    check_offset,
    find_resumable,
    find_upload,
    no_such_upload,
    state_of,
    upload_path,
)
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.commands import Command, Written
from callfs.metadata.decisions.effects import AddInode, Decision, DetachTree, Effect, RemoveInode
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.purge import update_item
from callfs.metadata.decisions.history.retention import hidden_directory_effects
from callfs.metadata.decisions.namespace.create import put_file
from callfs.metadata.decisions.placement.goals import with_written_goal
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import check_parents, new_directory, resolve_path
from callfs.metadata.decisions.tree.preconditions import check_inside
from callfs.metadata.decisions.tree.quotas import check_demands, part_demands
from callfs.metadata.decisions.tree.replaced import replaced_retention, replaced_tree_mark
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.items import (
    FIRM_PATH,
    ITEM_DEPTH,
    Kind,
    Retained,
    retained_of,
    unindex_item,
    version_of,
)
from callfs.metadata.quotas import NOTHING, Totals, user_account
from callfs.metadata.storage.policy import NO_SHARDS, policy_of, with_policy
from callfs.metadata.system_attributes import RESUMABLE, RETAINED, UPLOAD, with_attribute
from callfs.model import FILE_MODE, FIRM_ID, ROOT_USER, Inode, InodeType, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ
from callfs.runtime.quantities import size_text


def add_upload(facts: Facts, directory: Inode, bucket: Inode, expires_at: int) -> tuple[Inode, list[Effect]]:
    """
    Return the item of a new upload, and the effects that add it.

    :param directory: a new directory with the path of the object. Its owner is the upload's user.
    """
    at, user = directory.created_at, directory.owner
    retained = Retained(directory.path, Kind.UPLOAD, at, user, expires_at, directory.id, (bucket.id,), ())
    item = replace(directory, path=paths.join(FIRM_PATH, version_of(directory.id, at)), parent_id=FIRM_ID)
    item = with_attribute(item, RETAINED, retained.encode())
    created = changes.record(facts, ChangeKind.CREATE, at, user, None, (item, ()))
    return item, [*hidden_directory_effects(facts, at), AddInode(item), *created]


def remove_upload(facts: Facts, item: Inode, at: int, user: str) -> list[Effect]:
    """Return the effects that end an upload. Its parts become a removed tree."""
    deleted = changes.record(facts, ChangeKind.DELETE, at, user, (item, ()), None)
    return [DetachTree(item), *deleted, *unindex_item(item)]


def begin_upload(command: BeginUpload, facts: Facts) -> Decision:
    """Decide :class:`BeginUpload`."""
    bucket, ancestors = _admit_upload(command, facts)
    inside = next((each.id for each in reversed(ancestors) if not each.mode & OTHERS_MAY_READ), None)
    state = replace(command.state, key_id=command.principal.key_id, inside=inside)
    directory = new_directory(command.path, command.inode_id, "", command.principal.user, command.at)
    # Parts with fewer copies than the object would keep their node from being stopped until the upload expires.
    policy = replace(policy_of(ancestors[1:]), shards=NO_SHARDS, s3_after=0)
    directory = with_policy(with_attribute(directory, UPLOAD, state.encode()), policy)
    if state.plan is not None:
        directory = with_attribute(directory, RESUMABLE, "1")
    item, effects = add_upload(facts, directory, bucket, command.expires_at)
    return Decision(item, tuple(effects))


def _admit_upload(command: BeginUpload, facts: Facts) -> tuple[Inode, Sequence[Inode]]:
    """Check a new upload. Return the directory that indexes it, and the existing ancestors of its object."""
    if command.state.plan is not None and command.path == paths.ROOT:
        return facts.chain(paths.ROOT)[0], ()
    lookup = resolve_path(facts, command.path, command.principal)
    chain = lookup.access.whole_chain
    bucket = bucket_of(chain, command.path) if command.state.plan is None else chain[0]
    check_parents(lookup)
    if lookup.inode is not None and lookup.inode.is_directory:
        raise NotAFile(f"{command.path} is a directory")
    check_may_store(lookup.access, command.path)
    return bucket, lookup.ancestors


def _continued(facts: Facts, principal: Principal, hidden: Sequence[Inode], path: str) -> Inode:
    """Return a resumable upload to ``path`` that the principal may continue."""
    item = find_resumable(hidden)
    if (item.owner, retained_of(item).path) != (principal.user, path):
        raise no_such_upload()
    if path != paths.ROOT:
        check_may_continue(resolve_path(facts, path, principal).access, item, path)
    return item


def put_part(command: PutPart, facts: Facts) -> Decision:
    """Decide :class:`PutPart`."""
    principal, hidden = command.principal, facts.chain(command.path)
    if command.offset is None:
        access = resolve_path(facts, command.object_path, principal).access
        item = find_upload(hidden, paths.name(paths.parent(command.path)), access.whole_chain, command.object_path)
        check_may_continue(access, item, command.object_path)
    else:
        item = _continued(facts, principal, hidden, command.object_path)
        check_offset(state_of(item), command.offset)
    old = hidden[-1] if hidden[-1].path == command.path else None
    growth = Totals(1, command.blob.size) + -(NOTHING if old is None else Totals(1, old.size))
    state = state_of(item)
    check_total(state.parts.bytes + growth.bytes, command.max_total if state.length is None else state.length)
    check_demands(principal, part_demands(principal, growth.bytes), command.usage or {})
    if facts.any_condemned([each.id for each in command.blob.stored_blobs()]):
        raise Conflict("the part stayed unfinished for too long and its data was discarded; upload it again")
    part = Inode(
        id=command.inode_id,
        path=command.path,
        parent_id=item.id,
        type=InodeType.FILE,
        mode=FILE_MODE if command.mode is None else command.mode,
        owner=item.owner,
        mtime=command.at,
        ctime=command.at,
        created_at=command.at,
        headers=command.headers,
        content_id=command.content_id,
        blob=command.blob,
    )
    part = with_written_goal(command, part, None, hidden[: ITEM_DEPTH + 1])
    effects: list[Effect] = []
    if old is not None:
        effects.append(RemoveInode(old, replaced_retention(facts, command.at, command.garbage_not_before_at)))
        effects += changes.record(facts, ChangeKind.DELETE, command.at, principal.user, (old, ()), None)
    effects.append(AddInode(part, command.content))
    effects += changes.record(facts, ChangeKind.CREATE, command.at, principal.user, None, (part, ()))
    if principal.key_id != state.last_key_id:
        state = replace(state, continued_by=principal.key_id or "")
    counted = with_attribute(item, UPLOAD, replace(state, parts=state.parts + growth).encode())
    retained = retained_of(item)
    # The item is rewritten only if its expiry changes, and the clocks of nodes differ.
    effects += update_item(counted, replace(retained, expires_at=max(retained.expires_at + 1, command.expires_at)))
    return Decision(Written(part, created=old is None), tuple(effects))


def check_total(size: int, max_total: int) -> None:
    """Check the total size of an upload's parts."""
    if size > max_total:
        raise PayloadTooLarge(f"the parts of the upload exceed the limit of {size_text(max_total)}")


def complete_upload(command: CompleteUpload, facts: Facts) -> Decision:
    """Decide :class:`CompleteUpload`."""
    principal, hidden = command.principal, facts.chain(upload_path(command.upload_id))
    access = resolve_path(facts, command.path, principal).access
    if command.is_resumable:
        item = _continued(facts, principal, hidden, command.path)
    else:
        item = find_upload(hidden, command.upload_id, access.whole_chain, command.path)
        check_may_continue(access, item, command.path)
    consumed = [
        _continued(facts, principal, facts.chain(upload_path(each)), paths.ROOT) for each in command.consumed
    ]
    check_inside(access.whole_chain, command.path, Preconditions(inside=state_of(item).inside))
    usage, account = command.usage or {}, user_account(principal.user)
    if (used := usage.get(account)) is not None:
        for parts in (state_of(each).parts for each in consumed):
            used += -Totals(min(parts.files, 1), parts.bytes)  # another upload counts as one file
        command = replace(command, usage=usage | {account: used + -state_of(item).parts})
    written = put_file(command, facts)
    effects = list(written.effects)
    for each in (item, *consumed):
        effects += remove_upload(facts, each, command.at, principal.user)
        effects += replaced_tree_mark(facts, each)
    if command.is_resumable:
        file = cast(Written, written.result)
        effects += RESULTS.put(
            command.upload_id, UploadResult(state_of(item), command.at, file.inode.mode, file.was_closed)
        )
    return Decision(written.result, tuple(effects))


def declare_length(command: DeclareLength, facts: Facts) -> Decision:
    """Decide :class:`DeclareLength`."""
    item = find_resumable(facts.chain(upload_path(command.upload_id)))
    state, retained = state_of(item), retained_of(item)
    check_offset(state, command.offset)
    if state.length not in (None, command.length):
        raise BadRequest(f"the upload's length is {state.length} and cannot be changed")
    item = with_attribute(item, UPLOAD, replace(state, length=command.length).encode())
    # The item is rewritten only if its expiry changes.
    return Decision(item, update_item(item, replace(retained, expires_at=retained.expires_at + 1)))


def abort_upload(command: AbortUpload, facts: Facts) -> Decision:
    """Decide :class:`AbortUpload`."""
    principal, hidden = command.principal, facts.chain(upload_path(command.upload_id))
    if principal is None:
        if len(hidden) <= ITEM_DEPTH or retained_of(hidden[-1]).kind is not Kind.UPLOAD:
            raise no_such_upload()
        return Decision(None, tuple(remove_upload(facts, hidden[-1], command.at, ROOT_USER)))
    access = resolve_path(facts, command.path, principal).access
    item = find_upload(hidden, command.upload_id, access.whole_chain, command.path)
    check_may_inspect(access, item, command.path)
    return Decision(None, tuple(remove_upload(facts, item, command.at, principal.user)))


DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = {
    BeginUpload: begin_upload,
    PutPart: put_part,
    CompleteUpload: complete_upload,
    DeclareLength: declare_length,
    AbortUpload: abort_upload,
}
