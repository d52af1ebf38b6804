"""The effects that keep the layout index in step with the inodes, in the same transaction."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from callfs.grants import settings_of
from callfs.metadata.decisions.buckets.settings import drop_settings
from callfs.metadata.decisions.effects import AddInode, Decision, Effect, RemoveInode
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.grants import unindex
from callfs.metadata.history.items import index_item, retained_of, unindex_item
from callfs.metadata.records import DropRecords, SetRecord, key_range
from callfs.metadata.storage.layout import index_record
from callfs.metadata.system_attributes import RETAINED
from callfs.model import Inode


def reindex(old: Inode | None, new: Inode | None) -> tuple[Effect, ...]:
    """Return the effects for a change of a file's blob or ``:stored`` attribute."""
    before, after = old and index_record(old), new and index_record(new)
    if before == after:
        return ()
    dropped = (DropRecords(*key_range(before[0])),) if before else ()
    return (*dropped, SetRecord(after[0], None, after[1])) if after else dropped


def indexing(decide: Callable[[Any, Facts], Decision]) -> Callable[[Any, Facts], Decision]:
    """Wrap a decision function, so that the inodes that it adds or removes enter or leave the indexes."""

    def decide_and_index(command: Any, facts: Facts) -> Decision:
        decision = decide(command, facts)
        effects: list[Effect] = []
        for effect in decision.effects:
            if type(effect) is AddInode and effect.inode.headers:
                effects += reindex(None, effect.inode)
                if RETAINED in effect.inode.headers:
                    effects += index_item(effect.inode, retained_of(effect.inode))
            elif type(effect) is RemoveInode and effect.inode.headers:
                effects += (*reindex(effect.inode, None), *unindex(effect.inode, settings_of(effect.inode).grants))
                effects += drop_settings(effect.inode)
                if RETAINED in effect.inode.headers:
                    effects += unindex_item(effect.inode)
        return Decision(decision.result, (*decision.effects, *effects)) if effects else decision

    return decide_and_index
