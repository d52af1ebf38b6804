"""The decision for ``TakeApart``, which deletes the contents of removed trees in small batches."""

from __future__ import annotations

from callfs.metadata.commands import Purged, TakeApart
from callfs.metadata.decisions.effects import Decision, DetachTree, Effect, RemoveInode, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.model import REMOVED_INODE_ID

MAX_DEPTH = 32
"""A deeper directory becomes a removed tree of its own, which bounds the facts that one command reads."""


def take_apart(command: TakeApart, facts: Facts) -> Decision:
    """Decide :class:`TakeApart`."""
    retention = Retention(command.at, command.garbage_not_before_at)
    effects: list[Effect] = []

    def empty(directory_id: str, depth: int) -> None:
        """Empty a directory. It is certain to be empty only if the limit has not been reached afterwards."""
        for entry in facts.removed_entries(directory_id, command.limit - len(effects)):
            if entry.is_directory and depth == MAX_DEPTH:
                effects.append(DetachTree(entry))
            else:
                if entry.is_directory:
                    empty(entry.id, depth + 1)
                if len(effects) < command.limit:
                    effects.append(RemoveInode(entry, retention))
            if len(effects) == command.limit:
                return

    empty(REMOVED_INODE_ID, 0)
    has_detached = any(isinstance(effect, DetachTree) for effect in effects)
    return Decision(Purged(command.limit if has_detached else len(effects)), tuple(effects))
