"""The effects that append a decision's changes to the feed."""

from collections.abc import Iterable, Sequence

import msgspec

from callfs.grants import settings_of
from callfs.metadata.decisions.effects import AddInode, Append, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.feed import Change, ChangeKind, EntryState
from callfs.metadata.quotas import writer_of
from callfs.model import Inode
from callfs.permissions import OTHERS_MAY_READ

Located = tuple[Inode, Sequence[Inode]]
"""An inode and its ancestors, root first. New parent directories may be omitted, because anyone can read them."""


def record(
    facts: Facts, kind: ChangeKind, at: int, user: str, before: Located | None, after: Located | None
) -> tuple[Effect, ...]:
    """Return the effects that append one change."""
    located = after or before
    if located is None:
        return ()
    inode = located[0]
    old, new = None if before is None else _state(*before), None if after is None else _state(*after)
    return (Append(Change(kind, at, user, inode.id, inode.content_id, old, new)),)


def record_created(
    facts: Facts, at: int, user: str, effects: Iterable[Effect], ancestors: Sequence[Inode]
) -> list[Effect]:
    """Return the effects that append a creation for each inode that ``effects`` add below ``ancestors``."""
    appends: list[Effect] = []
    for effect in effects:
        if type(effect) is AddInode:
            appends += record(facts, ChangeKind.CREATE, at, user, None, (effect.inode, ancestors))
    return appends


def with_beginning(effects: Iterable[Effect], began_at: int) -> tuple[Effect, ...]:
    """Return effects whose changes say when their request began."""
    return tuple(
        [
            Append(msgspec.structs.replace(each.change, began_at=began_at)) if type(each) is Append else each
            for each in effects
        ]
    )


def _state(inode: Inode, ancestors: Sequence[Inode]) -> EntryState:
    anchor_ids: tuple[str, ...] = ()
    shared_ids: tuple[str, ...] = ()
    for ancestor in ancestors:
        if not ancestor.mode & OTHERS_MAY_READ:
            anchor_ids += (ancestor.id,)
        if ancestor.headers and settings_of(ancestor).grants:
            shared_ids += (ancestor.id,)
    subjects = tuple(sorted(settings_of(inode).grants)) if inode.headers else ()
    return EntryState(
        inode.path,
        inode.parent_id,
        anchor_ids,
        inode.size,
        inode.mode,
        inode.owner,
        shared_ids,
        subjects,
        writer_of(inode),
    )
