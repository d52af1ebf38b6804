"""
The decision for ``Move``.

The checks run in this order:

1. The request itself.
2. The source: existence, expected type and permissions.
3. The attributes.
4. The destination: parents, existence, type, permissions, emptiness, path length, firm retention and versioning.
5. The preconditions, which are ignored if the request would fail anyway (RFC 9110, section 13.2.1).
6. The locks, and the quotas of the destination.
"""

from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.errors import BadRequest, DirectoryNotEmpty, InvalidPath, PermissionDenied
from callfs.grants import settings_of
from callfs.media_types import type_of_name
from callfs.metadata import system_attributes, user_attributes
from callfs.metadata.commands import Move, Moved
from callfs.metadata.decisions.effects import (
    ChangeInode,
    Decision,
    DetachTree,
    Effect,
    MoveTree,
    RemoveInode,
    Retention,
    TouchDirectory,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import (
    check_may_regulate,
    check_not_protected,
    check_not_versioned,
    check_stays_inside,
)
from callfs.metadata.decisions.history.retention import retain_entry
from callfs.metadata.decisions.history.tracking import (
    as_moved,
    record_privacy,
    trace_departure,
    track_move,
    track_privacy,
    track_save,
)
from callfs.metadata.decisions.namespace import directory_succession
from callfs.metadata.decisions.namespace.expiry import check_may_move_in, with_restarted_expiry
from callfs.metadata.decisions.namespace.moving_out import check_may_move_out
from callfs.metadata.decisions.namespace.readers import BY_CHMOD, copied_mode, mark_after_chmod
from callfs.metadata.decisions.namespace.replacing import leave_name, local_mode_of, succession_of_move
from callfs.metadata.decisions.namespace.saves import open_for_save
from callfs.metadata.decisions.namespace.succession import Succession, moved_links, succeed, succeed_renamed
from callfs.metadata.decisions.placement.goals import moved_goals
from callfs.metadata.decisions.tree import changes, lock_records
from callfs.metadata.decisions.tree.charges import charge_mover
from callfs.metadata.decisions.tree.deliveries import continues_delivery
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.lookup import (
    PathLookup,
    already_exists_error,
    check_may_create,
    check_may_delete,
    check_may_write,
    check_parents,
    existing_entry,
    new_parents,
    resolve_path,
)
from callfs.metadata.decisions.tree.preconditions import check_inside, check_preconditions, check_readable
from callfs.metadata.decisions.tree.properties import property_names
from callfs.metadata.decisions.tree.publishing import after_move
from callfs.metadata.decisions.tree.quotas import charged_after_move, check_move_fits, check_replacement_fits
from callfs.metadata.decisions.tree.replaced import replaced_retention, replaced_tree_mark
from callfs.metadata.decisions.tree.write_locks import check_locks, end_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import actor_of, as_succeeded, with_last_move
from callfs.metadata.history.items import Kind
from callfs.metadata.history.lineage import Lineage, Stay, lineage_of, stay_of, with_lineage
from callfs.metadata.history.reader_periods import with_reader_periods
from callfs.model import Inode, Level, Link, Preconditions
from callfs.permissions import Access, may_change_owner
from callfs.publishing import publication_of
from callfs.sharing import Intent, is_private


def move(command: Move, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.Move`."""
    _check_request(command)
    access = existing_entry(facts, command.source, command.principal, command.directory_expected)
    is_delivery = continues_delivery(access, command.preconditions)
    if command.destination != command.source and not is_delivery:
        check_may_delete(access)
    if command.attributes.any() and not is_delivery:
        check_may_write(access)
    inode, ancestors = access.inode, access.chain[:-1]
    if command.replace_directory:
        directory_succession.check_request(command, inode)
    requested_mode = command.attributes.mode
    if command.readers is Intent.LOCAL and command.destination == command.source:
        command = _with_copied_mode(command, inode)
    mode = command.attributes.mode
    if is_delivery and inode.is_directory and mode is not None and is_private(mode) != is_private(inode.mode):
        check_may_write(access)  # the directory may hold the files of others by now
    _check_attributes(command, access, facts)
    if command.destination == command.source:
        return _set_attributes(command, inode, ancestors, facts, ignores_mode=mode != requested_mode)
    if inode.is_directory and paths.is_within(command.destination, inode.path):
        raise BadRequest("a directory can't be moved into itself")
    lookup = resolve_path(facts, command.destination, command.principal)
    if command.replace_directory and lookup.inode is not None:
        return _replace_directory(command, access, lookup, facts)
    check_destination(command, access, lookup, facts)
    foreign = facts.foreign_entries(inode.id) if inode.is_directory else 0
    check_may_move_out(access, lookup.ancestors, foreign, command.at)
    check_may_move_in(access, lookup, foreign)
    succession = None
    if command.readers is not None:
        succession = succession_of_move(command, inode, lookup, facts)
        _check_mode(succession.readers.mode, access, facts)
        if local_mode_of(command) is not None and not is_private(succession.readers.mode):
            inode = system_attributes.with_attribute(inode, system_attributes.IGNORED_MODE, BY_CHMOD)
    _check_conditions(command, access, lookup, facts)
    check_move_fits(command, inode, lookup.inode, ancestors, lookup.ancestors)
    inode, charges = charge_mover(command, inode, ancestors, lookup.ancestors, facts)
    lineage, tracking = track_move(facts, command, access.chain, command.destination, lookup.ancestors)
    is_aside, vacancy = (False, ()) if succession is None else leave_name(command, access, succession, facts)
    if is_aside:
        lineage = _set_aside(inode, lineage, command.at)
    moved, departure = _depart(command, with_lineage(inode, lineage), access.chain, facts)
    is_untyped = moved.content_type is None and not moved.is_directory and type_of_name(inode.path) is None
    if is_untyped and command.records_arrival:
        # Many clients upload under a temporary name, such as site.css.filepart.
        moved = msgspec.structs.replace(moved, content_type=type_of_name(command.destination))
    moved, effects = move_effects(command, moved, ancestors, lookup, facts, None, succession)
    privacy = track_privacy(facts, inode, moved, lookup.ancestors)
    result = _result(command, moved, lookup.inode, succession, facts)
    return Decision(result, (*charges, *effects, *tracking, *departure, *privacy, *vacancy))


def _replace_directory(command: Move, access: Access, lookup: PathLookup, facts: Facts) -> Decision:
    """Decide a move with ``replace_directory`` whose destination exists. The checks count it as the new parent."""
    at, inode, ancestors, replaced = command.at, access.inode, access.chain[:-1], lookup.chain[-1]
    directory_succession.check_may_replace(access, lookup.access, facts, at)
    _check_takeover(access, lookup.chain, facts)
    check_may_move_out(access, lookup.chain, facts.foreign_entries(inode.id), at)
    check_may_move_in(access, lookup, facts.foreign_entries(inode.id), inherits=True)
    _check_conditions(command, access, lookup, facts)
    check_replacement_fits(command, inode, ancestors, lookup.chain)
    _, charges = charge_mover(command, inode, access.chain, lookup.chain, facts)
    ended = _count_working(facts.links_of(inode.id), at)

    arrived = _updated_inode(command, after_move(inode, replaced.path, lookup.ancestors), lookup.ancestors[-1].id)
    moved, outdated, inheriting = directory_succession.succeed_directory(facts, at, inode, arrived, lookup.chain)
    # The history of both directories is to be found from the new one.
    own = lineage_of(inode)
    joined = with_lineage(moved, msgspec.structs.replace(own, paths=(*lineage_of(replaced).paths, *own.paths)))
    leaving = (*ancestors, msgspec.structs.replace(joined, path=inode.path))
    lineage, tracking = track_move(facts, command, leaving, replaced.path, lookup.ancestors)
    lineage = msgspec.structs.replace(lineage, stay=Stay(at, stay_of(replaced).document_since))
    moved, departure = _depart(command, with_lineage(moved, lineage), access.chain, facts)
    moved, goal_effects = moved_goals(facts, moved, access.chain, lookup.chain, at)
    privacy: Sequence[Effect] = ()
    if is_private(moved.mode):  # so is the history that the source has brought along
        closed = msgspec.structs.replace(inode, mode=moved.mode, owner=moved.owner)
        privacy = record_privacy(facts, closed, ancestors)
    effects = (
        *charges,
        *inheriting,
        *privacy,
        *_replacement_effects(command, moved, (*lookup.ancestors, outdated), facts, Kind.REPLACED),
        TouchDirectory(lookup.nearest_ancestor.id, at),
        *_arrival_effects(command, inode, moved, ancestors, lookup, facts, goal_effects),
        *tracking,
        *departure,
    )
    return Decision(Moved(moved, ended, is_private(moved.mode) and not is_private(replaced.mode)), effects)


def _check_conditions(command: Move, access: Access, lookup: PathLookup, facts: Facts) -> None:
    """Check firm retention, versioning, the preconditions and the locks."""
    check_inside(lookup.ancestors, command.destination, Preconditions(inside=command.destination_inside))
    check_stays_inside(access.chain, command.destination, command.at)
    for chain in (access.chain, lookup.chain):
        check_not_versioned(chain, "nothing can move into, out of or within it; copy the files and delete them")
    check_readable(access, command.preconditions)
    check_preconditions(access.inode, command.preconditions)
    check_preconditions(lookup.inode, Preconditions(if_match=command.destination_if_match))
    _check_locks(command, access.chain, facts, command.source, renames=True)
    check_destination_locks(command, lookup, facts)


def _depart(command: Move, moved: Inode, source: Sequence[Inode], facts: Facts) -> tuple[Inode, Sequence[Effect]]:
    """Return an inode that names the trace of its move from the end of a chain, and the effects that record it."""
    at, actor = command.at, actor_of(command.principal)
    if not (departure := trace_departure(facts, at, actor, source)):
        return with_last_move(moved, None), ()
    return as_moved(moved, actor, at, source[-1].path, at, command.principal.is_undoing), departure


def _set_attributes(
    command: Move, inode: Inode, ancestors: Sequence[Inode], facts: Facts, ignores_mode: bool
) -> Decision:
    check_preconditions(inode, command.preconditions)
    _check_locks(command, (*ancestors, inode), facts, command.source, renames=False)
    changed = _updated_inode(command, inode, inode.parent_id)
    if command.attributes.mode is not None:
        mark = mark_after_chmod(changed.mode, ignores_mode)
        changed = system_attributes.with_attribute(changed, system_attributes.IGNORED_MODE, mark)
    changed = with_reader_periods(inode, changed, ancestors, command.at)
    changed = with_restarted_expiry(inode, changed, ancestors, command.at)
    saving: Sequence[Effect] = ()
    is_opened = is_private(inode.mode) and not is_private(changed.mode)
    privacy = track_privacy(facts, inode, changed, ancestors)
    if command.save_began is not None and is_opened and not inode.is_directory:
        changed, saving = open_for_save(facts, command.at, command.principal, (*ancestors, changed))
    entries = ForeignEntries(facts)
    was_foreign = changed.owner != inode.owner and entries.is_foreign(inode, ancestors[-1])
    if changed.owner != inode.owner:
        entries.recount(changed)
        entries.change(ancestors, was_foreign, entries.is_foreign(changed, ancestors[-1]))
    appends = _record(command, facts, ChangeKind.ATTRIBUTES, (inode, ancestors), (changed, ancestors))
    return Decision(Moved(changed), (ChangeInode(changed), *entries.effects(), *appends, *privacy, *saving))


def _with_copied_mode(command: Move, inode: Inode) -> Move:
    if command.attributes.mode is None:
        return command
    mode = copied_mode(inode.mode, command.attributes.mode)
    return msgspec.structs.replace(command, attributes=msgspec.structs.replace(command.attributes, mode=mode))


def _set_aside(file: Inode, lineage: Lineage, at: int) -> Lineage:
    return msgspec.structs.replace(
        lineage, stay=Stay(at, at), earlier_stay=stay_of(file), set_aside_from=paths.name(file.path)
    )


def _result(
    command: Move, moved: Inode, replaced: Inode | None, succession: Succession | None, facts: Facts
) -> Moved:
    if succession is None or replaced is None:
        return Moved(moved)
    ended = () if succession.readers.gets_links else facts.links_of(replaced.id)
    return Moved(moved, _count_working(ended, command.at), is_private(moved.mode) and not is_private(replaced.mode))


def _count_working(links: Sequence[Link], at: int) -> int:
    return sum(link.used_at is None and at < link.expires_at for link in links)


def check_destination_locks(command: Move, lookup: PathLookup, facts: Facts) -> None:
    """Check the locks that affect the destination."""
    topmost = lookup.missing[0] if lookup.missing else command.destination
    _check_locks(command, lookup.chain, facts, topmost, renames=True)


def _check_locks(command: Move, chain: Sequence[Inode], facts: Facts, path: str, *, renames: bool) -> None:
    check_locks(facts, chain, path, command.at, command.principal, command.preconditions, renames=renames)


def _record(
    command: Move, facts: Facts, kind: ChangeKind, before: changes.Located, after: changes.Located | None
) -> tuple[Effect, ...]:
    return changes.record(facts, kind, command.at, command.principal.user, before, after)


def _check_request(command: Move) -> None:
    if paths.ROOT in (command.source, command.destination):
        raise BadRequest("the root can't be moved, replaced or changed")
    if command.destination == command.source and not command.attributes.any():
        raise BadRequest("nothing to change: the destination is the same as the source")


def _inherits_owner(command: Move, facts: Facts) -> bool:
    """Return whether an administrator's limited key only gives a saved file the owner of its predecessor."""
    if command.succeeds is None or not command.principal.is_limited_admin:
        return False
    predecessor = facts.inode(command.succeeds)
    return predecessor is not None and predecessor.owner == command.attributes.owner


def _check_attributes(command: Move, access: Access, facts: Facts) -> None:
    inode = access.inode
    may_set_owner = may_change_owner(command.principal) or _inherits_owner(command, facts)
    if command.attributes.owner is not None and not may_set_owner:
        raise PermissionDenied("only administrators may change the owner")
    is_copied = command.readers is Intent.LOCAL and command.destination == command.source
    if not is_copied:  # such a mode cannot change the readers
        _check_mode(command.attributes.mode, access, facts)
    headers = command.attributes.headers or {}
    sets_headers = command.attributes.content_type is not None or len(property_names(headers)) < len(headers)
    if inode.is_directory and sets_headers:
        raise BadRequest("a directory can't have a content type, other headers, tags or user metadata")


def _check_mode(mode: int | None, access: Access, facts: Facts) -> None:
    inode = access.inode
    if mode in (None, inode.mode):
        return
    if not access.may_change_mode():
        raise PermissionDenied(f"only the owner of {inode.path}, or a user who manages it, may change its mode")
    if inode.is_directory:
        check_may_regulate(facts, access, access.chain)


def check_destination(command: Move, source: Access, lookup: PathLookup, facts: Facts) -> None:
    """Check that the inode of ``source`` may be put at the destination."""
    inode = source.inode
    check_parents(lookup)
    if lookup.missing and not command.create_parents:
        raise BadRequest(f"{lookup.missing[-1]} does not exist; set create_parents to create it")
    parent = lookup.access
    if lookup.inode is not None:
        parent = Access.along(command.principal, lookup.ancestors)
    check_may_create(parent, command.destination)
    if lookup.inode is not None:
        _check_overwrite(command, inode, lookup.access, facts)
    if len(command.destination.encode()) > paths.MAX_PATH_BYTES:
        raise InvalidPath(f"the move would make a path longer than {paths.MAX_PATH_BYTES} bytes")
    _check_takeover(source, lookup.ancestors, facts)
    if lookup.inode is not None and paths.depth(command.destination) == 1:
        check_not_protected(lookup.chain, command.at, "replaced")


def _check_takeover(source: Access, destination: Sequence[Inode], facts: Facts) -> None:
    """Refuse to bring other users' entries under new grants, unless the principal could also delete them."""
    if not source.inode.is_directory or source.may_delete_foreign():
        return
    shared = {
        each.id
        for each in destination
        if settings_of(each).grants or publication_of(each).policy or publication_of(each).is_listed
    }
    if shared.difference(ancestor.id for ancestor in source.chain) and facts.foreign_entries(source.inode.id):
        raise PermissionDenied(
            f"something in {source.inode.path} belongs to another user, so it can't move to a shared directory"
        )


def _check_overwrite(command: Move, inode: Inode, access: Access, facts: Facts) -> None:
    existing = access.inode
    if not (command.overwrite or command.overwrite_tree):
        raise already_exists_error(existing)
    if existing.type is not inode.type and not command.overwrite_tree:
        raise already_exists_error(existing)
    check_may_delete(access)
    if not existing.is_directory or not facts.has_children(existing.id):
        return
    if not command.overwrite_tree:
        raise DirectoryNotEmpty(f"{existing.path} isn't empty")
    if paths.is_within(inode.path, existing.path):
        raise BadRequest("a move can't replace a directory that contains the source")
    if facts.foreign_entries(existing.id) and not access.may_delete_foreign():
        raise PermissionDenied(f"something in {existing.path} belongs to another user; nothing was changed")


def move_effects(
    command: Move,
    inode: Inode,
    ancestors: Sequence[Inode],
    lookup: PathLookup,
    facts: Facts,
    replaced_as: Kind | None = None,
    succession: Succession | None = None,
) -> tuple[Inode, tuple[Effect, ...]]:
    """
    Return the moved inode and the effects of a move that has been checked.

    :param replaced_as: the kind of item that a replaced entry becomes, if not the usual one.
    :param succession: what the entry inherits, if the command has an intent.
    """
    actor = actor_of(command.principal)
    parents, parent_id = new_parents(facts, lookup, command.parent_ids, actor, command.at)
    moved = _updated_inode(command, after_move(inode, command.destination, lookup.ancestors), parent_id)
    is_save = _succeeds_replaced(command, inode, lookup) if succession is None else succession.readers.gets_versions
    moved, effects = _move_locks(inode, moved, lookup.inode, is_save, facts)
    moved, goal_effects = moved_goals(facts, moved, ancestors, lookup.ancestors, command.at)
    if succession is not None:
        moved, inheriting = succeed(facts, command.at, actor, succession, (*lookup.ancestors, moved))
        effects += inheriting
    elif is_save:
        effects += moved_links(facts.links_of(lookup.chain[-1].id), moved)
        if not paths.is_hidden(inode.path):
            moved, tracking = track_save(facts, command.at, lookup.chain[-1], moved, lookup.ancestors)
            effects += tracking
    elif not (command.overwrite or command.overwrite_tree):
        chain = (*lookup.ancestors, moved)
        moved, inheriting = succeed_renamed(facts, command.at, command.principal, command.succeeds, chain)
        effects += inheriting
    moved = with_reader_periods(inode, moved, ancestors, command.at)
    if lookup.inode is not None:
        kind = Kind.OVERWRITTEN if is_save else Kind.REPLACED
        effects += _replacement_effects(command, moved, lookup.chain, facts, replaced_as or kind)
    effects += parents
    effects += changes.record_created(facts, command.at, command.principal.user, parents, lookup.ancestors)
    return moved, (*effects, *_arrival_effects(command, inode, moved, ancestors, lookup, facts, goal_effects))


def _arrival_effects(
    command: Move,
    inode: Inode,
    moved: Inode,
    ancestors: Sequence[Inode],
    lookup: PathLookup,
    facts: Facts,
    goal_effects: Sequence[Effect],
) -> tuple[Effect, ...]:
    """Return the effects that put an entry at its destination, once that is free."""
    effects: list[Effect] = []
    if inode.is_directory:
        effects.append(MoveTree(inode.path, command.destination))
    effects += (ChangeInode(moved), *goal_effects)
    effects += _record(command, facts, ChangeKind.MOVE, (inode, ancestors), (moved, lookup.ancestors))
    if ancestors[-1].id != lookup.nearest_ancestor.id and not paths.is_hidden(inode.path):
        effects.append(TouchDirectory(ancestors[-1].id, command.at))
    return (*effects, *_foreign_count_effects(command, inode, moved, ancestors, lookup, facts))


def _replacement_effects(
    command: Move, moved: Inode, destination: Sequence[Inode], facts: Facts, kind: Kind
) -> list[Effect]:
    """Return the effects that retain or remove the entry at the end of the destination's chain."""
    (*ancestors, replaced), actor = destination, actor_of(command.principal)
    chain = (*ancestors, as_succeeded(replaced, moved) if kind is Kind.OVERWRITTEN else replaced)
    item, effects = retain_entry(facts, command.at, actor, chain, kind, command.min_keep)
    if item is not None:
        return effects
    removal: list[Effect]
    if replaced.is_directory and facts.has_children(replaced.id):
        removal = [DetachTree(replaced), *replaced_tree_mark(facts, replaced)]
    elif kind is Kind.DELETED:
        removal = [RemoveInode(replaced, Retention(command.at, command.garbage_not_before_at))]
    else:
        removal = [RemoveInode(replaced, replaced_retention(facts, command.at, command.garbage_not_before_at))]
    return [*removal, *_record(command, facts, ChangeKind.DELETE, (replaced, ancestors), None)]


def _succeeds_replaced(command: Move, inode: Inode, lookup: PathLookup) -> bool:
    """
    Return whether the links and locks of the replaced file pass to the moved one.

    The replaced file need not be the one that the command names, because another save may have come first. A grant
    can permit deleting a file without permitting to write it; its links must then not serve other content.
    """
    if command.succeeds is None or lookup.inode is None or inode.is_directory or lookup.inode.is_directory:
        return False
    return lookup.access.level >= Level.WRITE


def _move_locks(
    inode: Inode, moved: Inode, replaced: Inode | None, is_save: bool, facts: Facts
) -> tuple[Inode, list[Effect]]:
    """
    End the locks of the source and of the replaced entry. Those of a succeeded file pass to the moved file instead.

    :return: the moved inode, flagged for the locks that it gets, and the effects.
    """
    effects, passed = [*end_locks(facts, inode)], []
    if replaced is not None and is_save:
        for stored in lock_records.locks_within(facts, replaced):
            passed.append(msgspec.structs.replace(stored.value, inode_id=moved.id))
            effects += lock_records.replace(stored, passed[-1])
    elif replaced is not None:
        effects += end_locks(facts, replaced)
    return lock_records.flagged(moved, passed), effects


def _foreign_count_effects(
    command: Move, inode: Inode, moved: Inode, ancestors: Sequence[Inode], lookup: PathLookup, facts: Facts
) -> tuple[Effect, ...]:
    """
    Update the foreign entry counts of the source's ancestors, the new parents and the destination's ancestors.
    """
    entries = ForeignEntries(facts)
    if lookup.inode is not None:
        entries.change(lookup.ancestors, entries.is_foreign(lookup.inode, lookup.nearest_ancestor), after=False)
    entries.change(ancestors, entries.is_foreign(inode, ancestors[-1]), after=False)
    if moved.owner != inode.owner:
        entries.recount(moved)
    nearest_ancestor = lookup.nearest_ancestor
    if lookup.missing:
        owner = command.principal.user
        if moved.owner != owner or entries.is_foreign(moved, moved):
            entries.set_all(command.parent_ids[: len(lookup.missing)], 1)
            entries.change(lookup.ancestors, before=False, after=True)
        else:
            entries.change(lookup.ancestors, before=False, after=owner != nearest_ancestor.owner)
    else:
        entries.change(lookup.ancestors, before=False, after=entries.is_foreign(moved, nearest_ancestor))
    return entries.effects()


def _updated_inode(command: Move, inode: Inode, parent_id: str) -> Inode:
    """Return the inode with its new path and attributes. As in POSIX, a plain move does not change the mtime."""
    attributes = command.attributes
    updated = msgspec.structs.replace(
        inode,
        path=command.destination,
        parent_id=parent_id,
        mode=inode.mode if attributes.mode is None else attributes.mode,
        owner=inode.owner if attributes.owner is None else attributes.owner,
        mtime=inode.mtime if attributes.mtime is None else attributes.mtime,
        content_type=inode.content_type if attributes.content_type is None else attributes.content_type,
        headers=inode.headers if attributes.headers is None else changed_headers(inode, attributes.headers),
        ctime=command.at,
        generation=inode.generation + 1,
    )
    if inode.is_directory and is_private(updated.mode) != is_private(inode.mode):
        closed_at = str(command.at) if is_private(updated.mode) else None
        updated = system_attributes.with_attribute(updated, system_attributes.CLOSED_AT, closed_at)
    return charged_after_move(command, inode, updated)


def changed_headers(inode: Inode, updates: dict[str, str]) -> dict[str, str] | None:
    """Return the stored headers of an inode with some set, and those with an empty value deleted."""
    return user_attributes.with_changes(inode.headers, system_attributes.of_content(updates) or {})
