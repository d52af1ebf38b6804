"""
When the blobs of replaced content may be deleted.

A database server can lose the command that replaced some content, and the file then needs its old blobs again. On
such a store, they outlast the garbage delay even on a local disk. Content that a user has deleted does not wait,
unless the deletion can be part of an editor's save.
"""

from callfs.metadata.decisions.effects import Effect, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.records import RecordKind
from callfs.model import Inode

REPLACED_TREES = RecordKind("job/replaced-tree", bool)
"""The removed trees whose content counts as replaced, by the ID of their top directory."""


def replaced_retention(facts: Facts, at: int, garbage_not_before_at: int) -> Retention:
    """Return the retention of blobs that a command replaces."""
    return Retention(garbage_not_before_at if facts.may_rewind else at, garbage_not_before_at)


def replaced_tree_mark(facts: Facts, top: Inode) -> tuple[Effect, ...]:
    """Return the effects that give a tree that retention, in addition to its :class:`DetachTree`."""
    return REPLACED_TREES.put(top.id, True) if facts.may_rewind else ()
