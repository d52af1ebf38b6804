"""The decision for ``Restore``."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, FileAlreadyExists, FileNotFound, PermissionDenied
from callfs.grants import ANYONE, settings_of, without_grant
from callfs.metadata.buckets.versioning import NO_LOCK, outlives_replacement
from callfs.metadata.commands import AttributeChanges, Move, Restore, Restored
from callfs.metadata.decisions.effects import (
    AddInode,
    ChangeInode,
    Decision,
    Effect,
    RemoveInode,
    ReplaceBlob,
    Retention,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import check_not_versioned, check_stays_inside, has_versions_below
from callfs.metadata.decisions.history.retention import retain_content, retained_inside
from callfs.metadata.decisions.history.tracking import as_moved, record_fate, track_move
from callfs.metadata.decisions.history.versions import with_new_version
from callfs.metadata.decisions.namespace.directory_succession import take_back_settings
from callfs.metadata.decisions.namespace.expiry import check_may_move_in
from callfs.metadata.decisions.namespace.grants import SHARED, blocking_flag, unindex
from callfs.metadata.decisions.namespace.moving_out import check_may_move_out
from callfs.metadata.decisions.namespace.rename import check_destination, check_destination_locks, move_effects
from callfs.metadata.decisions.placement.goals import with_current_goal
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.charges import charge_mover
from callfs.metadata.decisions.tree.lookup import PathLookup, check_may_delete, check_may_write, resolve_path
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.quotas import check_move_fits
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.access import ItemAccess, access_to_item, is_own_upload
from callfs.metadata.history.authors import actor_of, as_restored, is_supplanted, with_last_move
from callfs.metadata.history.items import (
    HIDDEN_DIRECTORIES,
    HISTORY_KINDS,
    ITEM_DEPTH,
    Kind,
    Retained,
    is_unfinished,
    retained_of,
    unindex_item,
)
from callfs.metadata.history.lineage import Lineage, Stay, document_id, lineage_of, stay_of, with_lineage
from callfs.metadata.history.periods import first_since, overwrites_of, with_inherited_gaps, with_new_period
from callfs.metadata.history.places import Place, locate, successor_of
from callfs.metadata.history.policy import SECOND, rule_of
from callfs.metadata.history.series import outdated_in
from callfs.metadata.history.traces import Cause, add_trace
from callfs.metadata.quotas import charged_to, charged_user, writer_of
from callfs.metadata.records import SEPARATOR
from callfs.metadata.storage.policy import policy_of
from callfs.metadata.storage.topology import NO_TOPOLOGY, topology_of
from callfs.metadata.system_attributes import (
    UNFINISHED,
    Trait,
    names_with,
    with_attribute,
)
from callfs.model import FIRM_ID, NO_PRECONDITIONS, Inode, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, Access, owns
from callfs.sharing import is_private

NEEDS_COPY = "needs_copy"
NEEDS_SINGLE_FILES = "needs_single_files"
"""The details of a ``Conflict`` that :mod:`callfs.fs.history.restoring` resolves with several commands."""


def restore(command: Restore, facts: Facts) -> Decision:
    """Decide :class:`Restore`. It is checked as a move from the item's place."""
    hidden, retained, access = _find(command, facts)
    place = access.place
    if outdated_in(hidden[-1]) is not None:
        check_may_write(access.now)  # as for the move that has replaced it
    elif not is_own_upload(command.principal, place):
        check_may_delete(access.now)
    if access.level < Level.WRITE and place.file is not None and place.file[-1].owner != hidden[-1].owner:
        raise PermissionDenied(f"{command.path} is private to {place.file[-1].owner}, and so are its versions")
    destination, live = command.destination or command.path, facts.chain(command.path)
    if hidden[1].id == FIRM_ID:
        check_stays_inside(live, destination, command.at)
    if command.destination is None:
        check_private_ancestors(command.path, place, live)
    lookup, is_in_place = resolve_path(facts, destination, command.principal), destination in place.all_paths
    if not hidden[-1].is_directory or not is_in_place:
        _check_free(command, hidden[-1], lookup)
    check_preconditions(lookup.inode, Preconditions(if_match=command.if_match))
    inode, attributes = hidden[-1], AttributeChanges()
    inheriting: Sequence[Effect] = ()
    if outdated_in(inode) is not None:  # it has the owner of its successor, and is as private
        inode, attributes = replace(inode, mode=place.slot[-1].mode), AttributeChanges(owner=place.slot[-1].owner)
        if is_in_place and (deleted := _deleted_successor(facts, command.principal, inode)) is not None:
            inode, inheriting = take_back_settings(facts, command.at, inode, deleted)
    for name in names_with(Trait.REMOVED_BY_RESTORE):
        inode = with_attribute(inode, name, None)
    if is_in_place:
        inode = with_new_period(with_inherited_gaps(inode, hidden[:-1]), retained.at, command.at)
    versioned: Sequence[Effect] = ()
    revoked: Sequence[Effect] = ()
    if not inode.is_directory:
        new, versioned = with_new_version(
            facts,
            command.at,
            command.principal,
            lookup.chain,
            replace(inode, path=destination),
            NO_LOCK,
            may_replace=True,
        )
        inode = replace(new, path=inode.path)
    else:
        _check_directory(command, facts, inode, lookup, is_in_place)
        if blocking_flag(lookup.ancestors) or blocking_flag(place.chain[:-1]):
            inode, revoked = _without_public_grants(facts, inode)
    move = Move(
        at=command.at,
        principal=command.principal,
        source=inode.path,
        destination=destination,
        parent_ids=command.parent_ids,
        garbage_not_before_at=command.at,
        overwrite=command.overwrite,
        attributes=attributes,
        create_parents=True,
        usage=command.usage,
        # Replaced content is retained even if the policy has since been turned off.
        min_keep=max(1, (retained.expires_at - retained.at) // SECOND),
    )
    if lookup.inode is not None and not command.principal.takes_over:
        check_stays_shared(command.principal, inode, lookup.chain)
    file = None if lookup.inode is None else file_to_succeed(access, retained, lookup.access)
    if lookup.inode is not None and _completes_upload(access, lookup.access):
        # It becomes the content of its target, whose readers and links stay, as they would have at its close.
        file, retained = lookup.inode, replace(retained, file_id=lookup.inode.id)
        inode = with_new_period(replace(inode, mode=file.mode), retained.at, command.at)
    inode = _attributed(command, facts, inode, hidden, file)
    if file is not None and file.id != retained.file_id:
        # One inode must not get the content of another that existed at the same time. A rollback needs both.
        move = replace(move, succeeds=file.id)
        if not command.principal.takes_over:
            inode = with_owner_of_document(inode, lookup.chain)
    elif file is not None:
        check_locks(facts, lookup.chain, destination, command.at, command.principal, NO_PRECONDITIONS)
        check_move_fits(move, inode, file, hidden[:-1], lookup.ancestors)
        new = _with_content(file, inode, retained, command.at)
        new = with_lineage(new, replace(lineage_of(new), overwritten_at=overwrites_of(inode, retained.at)))
        return Decision(Restored(new), (*_rewrite(command, hidden, new, lookup, facts, move.min_keep), *versioned))
    if not _undoes_own_deletion(command, retained, place, lookup):
        check_destination(move, access.now, lookup, facts)
    check_destination_locks(move, lookup, facts)
    if outdated_in(hidden[-1]) is not None and not inheriting:
        _check_may_leave_grants(command, facts, access, hidden[-1], is_in_place)
    if not is_in_place:
        _check_stays_kept(command, facts, access, hidden[-1], lookup)
    check_move_fits(move, inode, lookup.inode, hidden[:-1], lookup.ancestors, is_in_place)
    kind = Kind.VERSION if lookup.inode and outlives_replacement(lookup.chain, lookup.inode) else None
    charges: Sequence[Effect] = ()
    if not is_in_place:
        inode, charges = charge_mover(move, inode, place.chain[:-1], lookup.ancestors, facts)
    if kind is None and lookup.inode and place.file and lookup.inode.id == place.file[-1].id:
        kind = Kind.OVERWRITTEN  # it stays a version of its document
    inode, tracking = _tracked(command, facts, inode, hidden, place, lookup)
    moved, effects = move_effects(move, inode, hidden[:-1], lookup, facts, kind)
    if is_in_place:
        effects = tuple(map(_as_stand_in, effects))
    unindexed = unindex_item(hidden[-1]) if len(hidden) == ITEM_DEPTH + 1 else []
    result = Restored(moved, retained.is_partial and moved.is_directory)
    return Decision(result, (*inheriting, *revoked, *charges, *effects, *unindexed, *versioned, *tracking))


def _find(command: Restore, facts: Facts) -> tuple[Sequence[Inode], Retained, ItemAccess]:
    """Return the chain that leads to the entry in its hidden directory, its item's attribute, and the access."""
    missing = FileNotFound(f"the history of {command.path} has no such version; it may have expired")
    hidden = facts.chain(command.item)
    if not paths.is_hidden(command.item) or len(hidden) != ITEM_DEPTH + 1 or hidden[-1].path != command.item:
        raise missing
    retained = retained_of(hidden[-1])
    if retained.kind not in HISTORY_KINDS or retained.expires_at <= command.at:
        raise missing
    for base in locate(facts, hidden[ITEM_DEPTH:]).all_paths:
        source = command.item + command.path.removeprefix(base)
        if paths.is_within(command.path, base) and (hidden := facts.chain(source))[-1].path == source:
            place = locate(facts, hidden[ITEM_DEPTH:])
            if (access := access_to_item(command.principal, place)) is not None:
                return hidden, retained, access
    raise missing


def _deleted_successor(facts: Facts, principal: Principal, directory: Inode) -> Inode | None:
    """Return the successor of a replaced directory, if that is an item that the principal could restore instead."""
    successor = successor_of(facts, directory)
    if successor is None or successor.parent_id not in HIDDEN_DIRECTORIES.values():
        return None
    access = access_to_item(principal, locate(facts, (successor,)))
    return successor if access is not None and access.now.may_delete() else None


def check_private_ancestors(path: str, place: Place, live: Sequence[Inode]) -> None:
    """Refuse to return an entry to a path that lacks one of its private ancestors."""
    if (private := lost_private_ancestor(place.chain[:-1], live)) is not None:
        raise Conflict(
            f"{path} was in the private directory {private.path}, which is no longer there; "
            "restore that directory first, or give a destination"
        )


def lost_private_ancestor(ancestors: Sequence[Inode], live: Sequence[Inode]) -> Inode | None:
    """
    Return a closed ancestor of an entry that is missing from a path, so that other users could read it there.

    :param live: the existing inodes along that path.
    """
    current = {inode.path: inode for inode in live}
    for ancestor in ancestors[1:]:
        successor = current.get(ancestor.path)
        is_closed = successor is not None and not successor.mode & OTHERS_MAY_READ
        if not ancestor.mode & OTHERS_MAY_READ and not (
            successor and is_closed and successor.owner == ancestor.owner
        ):
            return ancestor
    return None


def _completes_upload(access: ItemAccess, destination: Access) -> bool:
    """Return whether an unfinished upload goes to its target, and the principal may read and write both."""
    target_id = (access.place.slot[-1].headers or {}).get(UNFINISHED)
    return target_id == destination.inode.id and min(access.level, destination.level) >= Level.WRITE


def _undoes_own_deletion(command: Restore, retained: Retained, place: Place, lookup: PathLookup) -> bool:
    """Return whether an owner only puts back what they deleted. They need not be able to create it, as in /home."""
    entry, user = place.slot[-1], command.principal.user
    is_own = retained.kind is Kind.DELETED and retained.user == user == entry.owner and not is_unfinished(entry)
    is_free = lookup.inode is None and not lookup.missing and lookup.nearest_ancestor.id == place.slot[-2].id
    return is_own and is_free and lookup.path == entry.path


def _check_free(command: Restore, inode: Inode, lookup: PathLookup) -> None:
    if lookup.inode is not None and not (command.overwrite and lookup.inode.type is inode.type):
        raise FileAlreadyExists(
            f"a {lookup.inode.type.value} already exists at {lookup.path}; nothing was restored",
            existing_path=lookup.path,
        )


def _check_directory(command: Restore, facts: Facts, inode: Inode, lookup: PathLookup, is_in_place: bool) -> None:
    """
    Check that a directory can return as a whole.

    In a versioned bucket, its files would have no version IDs, and its grants would apply to the versions below its
    path. That is harmless only if it was there before, and there are none.
    """
    if not is_in_place:
        check_not_versioned(lookup.chain, "a directory can't be restored into it; restore single files instead")
    elif has_versions_below(facts, (*lookup.ancestors, replace(inode, path=lookup.path))):
        raise Conflict(f"{lookup.path} has S3 object versions; restore single files", **{NEEDS_SINGLE_FILES: True})
    else:
        _check_free(command, inode, lookup)


def _without_public_grants(facts: Facts, top: Inode) -> tuple[Inode, Sequence[Effect]]:
    """Return a retained directory without a grant to ``anyone``, and the effects that revoke those below it."""
    # The top may have got its grant only in this command.
    effects: list[Effect] = [*unindex(top, settings_of(top).grants.keys() & {ANYONE})]
    for record in SHARED.scan(facts, ANYONE + SEPARATOR):
        directory = facts.inode(record.name.rpartition(SEPARATOR)[2])
        if directory is None or not paths.is_within(directory.path, top.path):
            continue
        if directory.id != top.id:
            changed = without_grant(directory, ANYONE)
            effects.append(ChangeInode(replace(changed, generation=directory.generation + 1)))
        effects += unindex(directory, [ANYONE])
    return without_grant(top, ANYONE), effects


def _needs_copy(command: Restore) -> Conflict:
    return Conflict(f"{command.path} must stay in the history; copy it instead", **{NEEDS_COPY: True})


def _check_may_leave_grants(
    command: Restore, facts: Facts, access: ItemAccess, directory: Inode, is_in_place: bool
) -> None:
    """
    Refuse to let anybody but its owner take a replaced directory away from the grants of its successor.

    It returns without them, so the grantees, including the principal, would lose both the item and the result.
    """
    placed = access.place.slot[-1]
    if not settings_of(placed).grants:
        return
    if not owns(command.principal, placed.owner):
        raise _needs_copy(command)
    if not is_in_place and not access.may_destroy(facts.foreign_entries(directory.id)):
        raise _needs_copy(command)


def _check_stays_kept(command: Restore, facts: Facts, access: ItemAccess, inode: Inode, lookup: PathLookup) -> None:
    """Refuse to let a principal who may not purge an item move it to where they could get rid of it."""
    foreign = facts.foreign_entries(inode.id) if inode.is_directory else 0
    if access.may_destroy(foreign):
        return
    needs_copy = _needs_copy(command)
    try:
        check_may_move_out(access.now, lookup.ancestors, foreign, command.at)
        check_may_move_in(access.now, lookup, foreign)
    except PermissionDenied:
        raise needs_copy from None
    user = replace(command.principal, level=Level.MANAGE, scope=paths.ROOT)  # they may have another key
    at_source = access_to_item(user, access.place)
    at_destination = Access.along(user, (*lookup.ancestors, replace(inode, path=lookup.path)))
    gains = at_destination.may_destroy(foreign) and not (at_source and at_source.may_destroy(foreign))
    if gains or rule_of(lookup.ancestors, command.at).keep < rule_of(access.place.slot[:-1], command.at).keep:
        raise needs_copy


def _attributed(command: Restore, facts: Facts, inode: Inode, hidden: Sequence[Inode], file: Inode | None) -> Inode:
    """Return an inode with the record of its restore, which is an edit if it replaces the content of a file."""
    actor, at, is_undo = actor_of(command.principal), command.at, command.principal.is_undoing
    if file is not None:
        return as_restored(inode, first_since(inode), file, actor, at, is_undo)
    retained = retained_inside(hidden[ITEM_DEPTH:])
    if retained.file_id != inode.id or is_unfinished(hidden[-1]):
        return with_last_move(inode, None)  # it becomes a file of its own, which has had no other name
    return as_moved(inode, actor, at, retained.path, retained.at, is_undo)


def _tracked(
    command: Restore, facts: Facts, inode: Inode, hidden: Sequence[Inode], place: Place, lookup: PathLookup
) -> tuple[Inode, Sequence[Effect]]:
    """
    Return an inode as it leaves the history as a whole, and the effects by which its own history follows it.

    Even at its former path, it starts a new stay. A trace replaces the item as the record of the earlier one.
    """
    retained, former = retained_inside(hidden[ITEM_DEPTH:]), with_inherited_gaps(hidden[-1], hidden[:-1])
    file, stay = None if place.file is None else place.file[-1], Stay(command.at, command.at)
    is_replacing = file is not None and lookup.inode is not None and lookup.inode.id == file.id
    if file is not None and not file.mode & OTHERS_MAY_READ:
        if inode.mode & OTHERS_MAY_READ:  # it gets the readers of its file, whose owner may have changed in a save
            inode = charged_to(replace(inode, mode=file.mode, owner=file.owner), charged_user(inode))
        elif is_replacing and inode.owner != file.owner:
            raise Conflict(f"{lookup.path} and this version are private to different users; give a destination")
    if retained.kind is not Kind.OVERWRITTEN:
        lineage, effects = track_move(facts, command, place.slot, lookup.path, lookup.ancestors)
        return with_lineage(inode, lineage), (*effects, *add_trace(Cause.MOVED, command.at, former, retained))
    since = max(stay_of(former).since, first_since(former))  # the file's earlier content has items of its own
    former = with_lineage(former, Lineage(Stay(since, since), document_id=command.inode_id))
    effects = add_trace(Cause.MOVED, command.at, former, replace(retained, kind=Kind.DELETED, file_id=former.id))
    lineage = Lineage(stay, document_id=command.inode_id, overwritten_at=overwrites_of(inode, retained.at))
    if file is None or not is_replacing:
        if is_supplanted(former):  # it has versions of its own
            tracked, arrivals = track_move(facts, command, place.slot, lookup.path, lookup.ancestors)
            return with_lineage(inode, replace(lineage, paths=tracked.paths)), (*effects, *arrivals)
        return with_lineage(inode, lineage), effects
    inode = with_lineage(inode, replace(lineage, paths=lineage_of(file).paths, document_id=document_id(file)))
    return inode, (*effects, *record_fate(document_id(file), replace(inode, path=lookup.path), lookup.ancestors))


def _as_stand_in(effect: Effect) -> Effect:
    return AddInode(with_lineage(effect.inode, Lineage(is_stand_in=True))) if type(effect) is AddInode else effect


def file_to_succeed(access: ItemAccess, retained: Retained, existing: Access) -> Inode | None:
    """Return the existing file if its links and locks are to apply to the restored content."""
    file, source = existing.inode, access.now.inode
    if file.is_directory or min(access.level, existing.level) < Level.WRITE:
        return None
    if retained.kind is Kind.OVERWRITTEN and access.place.file is not None:
        return file if file.id == access.place.file[-1].id else None
    # The links of an unrelated file must not serve this content. An editor's save passes them to a successor.
    is_predecessor = retained.kind is Kind.OVERWRITTEN and source.id == retained.file_id
    return file if file.id == retained.file_id or (is_predecessor and file.owner == source.owner) else None


def check_stays_shared(principal: Principal, item: Inode, chain: Sequence[Inode]) -> None:
    """Refuse to replace a shared file with another user's private version."""
    closes = is_private(item.mode) and not is_private(chain[-1].mode) and not item.is_directory
    if closes and not owns(principal, item.owner):
        raise PermissionDenied(
            f"this version is private to {item.owner}, so restoring it would lock others out of {chain[-1].path}"
        )


def with_owner_of_document(version: Inode, chain: Sequence[Inode]) -> Inode:
    """
    Return a version as the successor of the file at the end of a chain, whose owner stays.

    :raises callfs.errors.Conflict: the version is private to another user.
    """
    file = chain[-1]
    if version.owner == file.owner:
        return version
    if is_private(version.mode):
        raise Conflict(
            f"{file.path} belongs to {file.owner}, and this version is private to {version.owner}; "
            "give a destination"
        )
    return charged_to(replace(version, owner=file.owner), charged_user(version))


def _with_content(file: Inode, source: Inode, retained: Retained, at: int) -> Inode:
    """Return a file with everything but its identity from a retained one. Private content stays private."""
    keeps_mode = file.id == retained.file_id and (source.mode & OTHERS_MAY_READ or not file.mode & OTHERS_MAY_READ)
    rewritten = replace(
        source,
        id=file.id,
        path=file.path,
        parent_id=file.parent_id,
        mode=file.mode if keeps_mode else source.mode,
        owner=file.owner,
        ctime=at,
        created_at=file.created_at,
        generation=file.generation + 1,
    )
    for name in names_with(Trait.NOT_ROLLED_BACK):
        rewritten = with_attribute(rewritten, name, (file.headers or {}).get(name))
    return charged_to(rewritten, writer_of(source) or source.owner)


def _rewrite(
    command: Restore, hidden: Sequence[Inode], new: Inode, lookup: PathLookup, facts: Facts, min_keep: int
) -> tuple[Effect, ...]:
    """Return the effects that give an existing file the blob of a retained one, and retain its own."""
    at, user, source, old = command.at, command.principal.user, hidden[-1], lookup.chain[-1]
    assert old.blob is not None
    assert source.blob is not None
    if (topology := topology_of(hidden[0])) is not NO_TOPOLOGY:
        new = with_current_goal(new, policy_of(lookup.ancestors), topology, at)
    rule = rule_of(lookup.ancestors, at)
    rule = rule if rule.is_firm else rule._replace(keep=max(rule.keep, min_keep))
    actor = actor_of(command.principal)
    heir, retaining = retain_content(facts, at, actor, lookup.chain, rule, command.inode_id)
    return (
        RemoveInode(source, None),
        ChangeInode(new),
        ReplaceBlob(new.id, old.blob, source.blob, Retention(at, at), None, heir),
        *reindex(old, new),
        *changes.record(facts, ChangeKind.DELETE, at, user, (source, ()), None),
        *changes.record(facts, ChangeKind.WRITE, at, user, (old, lookup.ancestors), (new, lookup.ancestors)),
        *retaining,
    )
