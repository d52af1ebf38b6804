"""The decisions for ``Purge``, the only command that destroys retained content, and for ``PostponeExpiry``."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest
from callfs.metadata.buckets.versioning import drop_version
from callfs.metadata.commands import MAX_PURGE_PATHS, Destroyed, PostponeExpiry, Purge, PurgeReason
from callfs.metadata.decisions.effects import ChangeInode, Decision, DetachTree, Effect, RemoveInode, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.losses import trace_purge
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.replaced import replaced_retention, replaced_tree_mark
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.items import (
    HIDDEN_DIRECTORIES,
    ITEM_DEPTH,
    Kind,
    Retained,
    index_item,
    item_path,
    retained_of,
    unindex_item,
)
from callfs.metadata.history.places import locate
from callfs.metadata.system_attributes import RETAINED, with_attribute
from callfs.model import FIRM_ID, ROOT_USER, Inode


def purge(command: Purge, facts: Facts) -> Decision:
    """Decide :class:`Purge`."""
    if len(command.paths) > MAX_PURGE_PATHS:
        raise BadRequest(f"more than {MAX_PURGE_PATHS} paths in one purge")
    chains = _permitted_chains(command, facts)
    deleted = Retention(command.at, command.garbage_not_before_at)
    replaced = replaced_retention(facts, command.at, command.garbage_not_before_at)
    user = ROOT_USER if command.principal is None else command.principal.user
    removals: list[Effect] = []
    effects: list[Effect] = []
    entries, partial = ForeignEntries(facts), dict[str, Inode]()
    for *ancestors, inode in chains:
        is_deletion = _is_deletion(command, (*ancestors, inode)[ITEM_DEPTH])
        if inode.is_directory:
            removals.append(DetachTree(inode))
            effects += () if is_deletion else replaced_tree_mark(facts, inode)
        else:
            removals.append(RemoveInode(inode, deleted if is_deletion else replaced))
        effects += changes.record(facts, ChangeKind.DELETE, command.at, user, (inode, ()), None)
        if len(ancestors) > ITEM_DEPTH:
            entries.change(ancestors, entries.is_foreign(inode, ancestors[-1]), after=False)
            partial[ancestors[ITEM_DEPTH].id] = ancestors[ITEM_DEPTH]
        elif inode.is_directory:
            effects += unindex_item(inode)
        elif (retained := retained_of(inode)).kind is Kind.VERSION:
            effects += drop_version(retained.path, retained.position)
    for item in partial.values():
        effects += update_item(item, replace(retained_of(item), is_partial=True))
    result = Destroyed(tuple(chain[-1].path for chain in chains), sum(chain[-1].size for chain in chains))
    return Decision(result, (*removals, *effects, *entries.effects(), *trace_purge(command, chains, facts)))


def _is_deletion(command: Purge, item: Inode) -> bool:
    """Return whether a purge is a permanent deletion, or frees a full disk. Other content counts as replaced."""
    if command.reason in (PurgeReason.REQUESTED, PurgeReason.LOST) or command.garbage_not_before_at <= command.at:
        return True
    retained = retained_of(item)
    return retained.kind is Kind.DELETED and retained.expires_at <= retained.at  # a tree that no trash keeps


def _permitted_chains(command: Purge, facts: Facts) -> list[Sequence[Inode]]:
    """Return the chain of each existing entry that may be destroyed, except those inside another."""
    chains: list[Sequence[Inode]] = []
    for path in sorted(command.paths):
        _check_item(item_path(path))
        chain = facts.chain(path)
        is_new = chain[-1].path == path and not any(paths.is_within(path, each[-1].path) for each in chains)
        if is_new and _is_permitted(command, chain, facts):
            chains.append(chain)
    return chains


def _check_item(path: str) -> None:
    if paths.parent(path) not in HIDDEN_DIRECTORIES:
        raise BadRequest(f"{path!r} is not in the history")


def _is_permitted(command: Purge, chain: Sequence[Inode], facts: Facts) -> bool:
    retained, inode = retained_of(chain[ITEM_DEPTH]), chain[-1]
    is_expired = retained.expires_at <= command.at
    if command.reason is PurgeReason.LOST:
        return not inode.is_directory
    if not is_expired and (chain[1].id == FIRM_ID or command.reason is PurgeReason.EXPIRED):
        return False
    if command.reason is not PurgeReason.REQUESTED:
        return True
    place = locate(facts, chain[ITEM_DEPTH:])
    access = None if command.principal is None else access_to_item(command.principal, place)
    return access is not None and access.may_destroy(facts.foreign_entries(inode.id) if inode.is_directory else 0)


def postpone_expiry(command: PostponeExpiry, facts: Facts) -> Decision:
    """Decide :class:`PostponeExpiry`."""
    _check_item(command.item)
    item = facts.chain(command.item)[-1]
    if item.path != command.item:
        return Decision(None)
    retained = retained_of(item)
    return Decision(
        None, update_item(item, replace(retained, expires_at=max(retained.expires_at, command.expires_at)))
    )


def update_item(item: Inode, retained: Retained) -> tuple[Effect, ...]:
    """Return the effects that change the attribute of an item."""
    if retained == retained_of(item):
        return ()
    changed = replace(with_attribute(item, RETAINED, retained.encode()), generation=item.generation + 1)
    return ChangeInode(changed), *unindex_item(item), *index_item(changed, retained)
