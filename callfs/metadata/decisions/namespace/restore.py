"""The decision for ``Restore``."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, FileAlreadyExists, FileNotFound
from callfs.metadata.buckets.versioning import outlives_replacement
from callfs.metadata.commands import Move, Restore, Restored
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect, RemoveInode, ReplaceBlob, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import check_not_versioned, check_stays_inside
from callfs.metadata.decisions.history.retention import retain_content
from callfs.metadata.decisions.history.versions import with_new_version
from callfs.metadata.decisions.namespace.rename import check_destination, check_destination_locks, move_effects
from callfs.metadata.decisions.placement.goals import with_current_goal
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import PathLookup, check_may_delete, resolve_path
from callfs.metadata.decisions.tree.quotas import check_move_fits
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.access import access_to_item, former_chain
from callfs.metadata.history.items import HISTORY_KINDS, ITEM_DEPTH, Kind, Retained, retained_of, unindex_item
from callfs.metadata.history.periods import with_inherited_gaps, with_new_period
from callfs.metadata.history.policy import SECOND, rule_of
from callfs.metadata.quotas import charged_to, writer_of
from callfs.metadata.storage.policy import policy_of
from callfs.metadata.storage.topology import NO_TOPOLOGY, topology_of
from callfs.metadata.system_attributes import INHERITED_STORAGE, LOCKED, RETAINED, with_attribute
from callfs.model import FIRM_ID, NO_PRECONDITIONS, Inode, Level
from callfs.permissions import OTHERS_MAY_READ, Access


def restore(command: Restore, facts: Facts) -> Decision:
    """Decide :class:`Restore`. It is checked as a move from the former path."""
    hidden, retained, access = _find(command, facts)
    check_may_delete(access)
    destination, live = command.destination or command.path, facts.chain(command.path)
    if hidden[1].id == FIRM_ID:
        check_stays_inside(live, destination, command.at)
    if command.destination is None:
        _check_still_private(access, live)
    lookup = resolve_path(facts, destination, command.principal)
    if lookup.inode is not None and not (command.overwrite and lookup.inode.type is hidden[-1].type):
        raise FileAlreadyExists(
            f"a {lookup.inode.type.value} already exists at {destination}; nothing was restored",
            existing_path=destination,
        )
    inode = with_attribute(with_attribute(hidden[-1], RETAINED, None), INHERITED_STORAGE, None)
    if destination == command.path:
        inode = with_new_period(with_inherited_gaps(inode, hidden[:-1]), retained.at, command.at)
    versioned: Sequence[Effect] = ()
    if not inode.is_directory:
        new, versioned = with_new_version(
            facts, command.at, command.principal, lookup.chain, replace(inode, path=destination)
        )
        inode = replace(new, path=inode.path)
    else:  # even an empty directory, whose grants would apply to the versions below its path
        check_not_versioned(lookup.chain, "a directory can't be restored into it; restore single files instead")
    move = Move(
        at=command.at,
        principal=command.principal,
        source=inode.path,
        destination=destination,
        parent_ids=command.parent_ids,
        garbage_not_before_at=command.at,
        overwrite=command.overwrite,
        create_parents=True,
        usage=command.usage,
    )
    # Replaced content is retained even if the policy has since been turned off.
    min_keep = max(1, (retained.expires_at - retained.at) // SECOND)
    if (file := _file_to_rewrite(access, retained, lookup)) is not None:
        check_locks(facts, lookup.chain, destination, command.at, command.principal, NO_PRECONDITIONS)
        check_move_fits(move, inode, file, hidden[:-1], lookup.ancestors)
        new = _with_content(file, inode, retained, command.at)
        return Decision(Restored(new), (*_rewrite(command, hidden, new, lookup, facts, min_keep), *versioned))
    check_destination(move, access, lookup, facts)
    check_destination_locks(move, lookup, facts)
    check_move_fits(move, inode, lookup.inode, hidden[:-1], lookup.ancestors)
    kind = Kind.VERSION if lookup.inode and outlives_replacement(lookup.chain, lookup.inode) else None
    moved, effects = move_effects(move, inode, hidden[:-1], lookup, facts, min_keep, kind)
    unindex = unindex_item(hidden[-1]) if len(hidden) == ITEM_DEPTH + 1 else []
    return Decision(Restored(moved, retained.is_partial and moved.is_directory), (*effects, *unindex, *versioned))


def _find(command: Restore, facts: Facts) -> tuple[Sequence[Inode], Retained, Access]:
    """Return the chain that leads to the entry in its hidden directory, its item's attribute, and the access."""
    missing = FileNotFound(f"the history of {command.path} has no such version; it may have expired")
    hidden = facts.chain(command.item)
    if not paths.is_hidden(command.item) or len(hidden) != ITEM_DEPTH + 1 or hidden[-1].path != command.item:
        raise missing
    retained = retained_of(hidden[-1])
    is_available = retained.kind in HISTORY_KINDS and retained.expires_at > command.at
    if not is_available or not paths.is_within(command.path, retained.path):
        raise missing
    hidden = facts.chain(source := command.item + command.path.removeprefix(retained.path))
    access = access_to_item(command.principal, former_chain(facts.chain(command.path), hidden[ITEM_DEPTH:]))
    if hidden[-1].path != source or access is None:
        raise missing
    return hidden, retained, access


def _check_still_private(former: Access, live: Sequence[Inode]) -> None:
    """Refuse to return an entry to a path on which other users could read it, because a closed ancestor is gone."""
    current = {inode.path: inode for inode in live}
    for ancestor in former.chain[1:-1]:
        successor = current.get(ancestor.path)
        is_closed = successor is not None and not successor.mode & OTHERS_MAY_READ
        if not ancestor.mode & OTHERS_MAY_READ and not (
            successor and is_closed and successor.owner == ancestor.owner
        ):
            raise Conflict(
                f"{former.inode.path} was in the private directory {ancestor.path}, which is no longer there; "
                "restore that directory first, or give a destination"
            )


def _file_to_rewrite(access: Access, retained: Retained, lookup: PathLookup) -> Inode | None:
    """Return the existing file if it can take the restored content, instead of being replaced as a whole."""
    file = lookup.inode
    if file is None or file.is_directory or min(access.level, lookup.access.level) < Level.WRITE:
        return None
    # The links of an unrelated file must not serve this content. An editor's save passes them to a successor.
    is_predecessor = retained.kind is Kind.OVERWRITTEN and access.inode.id == retained.file_id
    return file if file.id == retained.file_id or (is_predecessor and file.owner == access.inode.owner) else None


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
    rewritten = with_attribute(rewritten, LOCKED, (file.headers or {}).get(LOCKED))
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
    heir, retaining = retain_content(facts, at, user, lookup.chain, rule, command.inode_id)
    return (
        RemoveInode(source, None),
        ChangeInode(new),
        ReplaceBlob(new.id, old.blob, source.blob, Retention(at, at), None, heir),
        *reindex(old, new),
        *changes.record(facts, ChangeKind.DELETE, at, user, (source, ()), None),
        *changes.record(facts, ChangeKind.WRITE, at, user, (old, lookup.ancestors), (new, lookup.ancestors)),
        *retaining,
    )
