"""The decision for ``TakeApart``, which deletes the contents of removed trees in small batches."""

from collections.abc import Sequence

from callfs.metadata.commands import Purged, TakeApart
from callfs.metadata.decisions.effects import Decision, DetachTree, Effect, RemoveInode, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.replaced import REPLACED_TREES, replaced_retention, replaced_tree_mark
from callfs.metadata.records import Stored
from callfs.model import REMOVED_INODE_ID, Inode

MAX_DEPTH = 32
"""A deeper directory becomes a removed tree of its own, which bounds the facts that one command reads."""


def take_apart(command: TakeApart, facts: Facts) -> Decision:
    """Decide :class:`TakeApart`."""
    deleted = Retention(command.at, command.garbage_not_before_at)
    replaced = replaced_retention(facts, command.at, command.garbage_not_before_at)
    removals: list[Effect] = []
    marking: list[Effect] = []

    def remove(entry: Inode, depth: int, is_replaced: bool) -> bool:
        """Remove an entry with its descendants, and return whether the limit allowed all of that."""
        if entry.is_directory and depth == MAX_DEPTH:
            removals.append(DetachTree(entry))
            if is_replaced:
                marking.extend(replaced_tree_mark(facts, entry))
            return True
        if entry.is_directory:
            for child in facts.removed_entries(entry.id, command.limit - len(removals)):
                remove(child, depth + 1, is_replaced)
                if len(removals) == command.limit:
                    return False
        removals.append(RemoveInode(entry, replaced if is_replaced else deleted))
        return True

    tops = facts.removed_entries(REMOVED_INODE_ID, command.limit)
    marks = _marks_of(tops, facts, command.limit)
    for top in tops:
        mark = marks.get(top.id)
        if remove(top, 0, is_replaced=mark is not None) and mark is not None:
            marking.append(mark.delete())
        if len(removals) == command.limit:
            break
    has_detached = any(isinstance(effect, DetachTree) for effect in removals)
    return Decision(Purged(command.limit if has_detached else len(removals)), (*removals, *marking))


def _marks_of(tops: Sequence[Inode], facts: Facts, limit: int) -> dict[str, Stored[bool] | None]:
    """Return the marks of the first removed trees, by ID. Both sort by ID, so one read usually finds them all."""
    if not (tops and facts.may_rewind):
        return {}
    page = REPLACED_TREES.scan(facts, limit=limit)
    unread = [top.id for top in tops if len(page) == limit and top.id > page[-1].name]
    return {mark.name: mark for mark in page} | {each: REPLACED_TREES.get(facts, each) for each in unread}
