"""
Gives files the owners that they got under the sharing policy ``modes``; see :mod:`callfs.migrations.raft.sharing`.

Today, a document keeps its owner through a save or a restore. Under that policy, it passed to the owner of the new
content, who could then close it. A command cannot ask for that, so the owners are set around it.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError
from callfs.metadata.commands import Command, CreateFile, Move, PutFile, Remove, Restore
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.readers import Readers
from callfs.metadata.decisions.namespace.saves import vacancy_at
from callfs.metadata.decisions.namespace.succession import with_readers
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.history.items import ITEM_DEPTH, retained_of
from callfs.model import Inode, Level
from callfs.permissions import Access, owns
from callfs.sharing import is_private


class Owner(NamedTuple):
    """The owner that a file is to get."""

    inode_id: str
    user: str


def owners_after_save(command: Command[Any], facts: Facts) -> list[Owner]:
    """Return the files that a save gives to the owner of their predecessor, each with the user who kept it then."""
    assert isinstance(command, CreateFile | PutFile | Move | Remove)
    if isinstance(command, Move) and command.attributes.owner is not None:
        return []
    try:
        effects = DECISIONS[type(command)](command, facts).effects
    except CallFSError:
        return []
    user, owners = command.principal.user, []
    for file in (each.inode for each in effects if isinstance(each, AddInode | ChangeInode)):
        if file.is_directory or paths.is_hidden(file.path) or file.owner == user:
            continue
        before = facts.inode(file.id)
        was_own = before is None or before.owner == user
        if was_own and (not owns(command.principal, file.owner) or _follows_deletion(user, file, facts)):
            owners.append(Owner(file.id, user))
    return owners


def _follows_deletion(user: str, file: Inode, facts: Facts) -> bool:
    """Return whether a file was uploaded after its shared namesake was deleted. An administrator then kept it."""
    record = vacancy_at(facts, user, file.parent_id, paths.name(file.path))
    if record is None or record.value.successor_id is not None:
        return False
    return record.value.is_deleted and not is_private(record.value.mode) and file.created_at > record.value.at


def owners_around_restore(command: Restore, facts: Facts) -> tuple[Sequence[Owner], Sequence[Owner]]:
    """Return the owners before and after a restore that let a version keep its own when it replaces a file."""
    hidden, destination = facts.chain(command.item), command.destination or command.path
    live = facts.chain(destination)
    version, file = hidden[-1], live[-1]
    is_item = paths.is_hidden(command.item) and version.path == command.item and len(hidden) == ITEM_DEPTH + 1
    if not is_item or file.path != destination or file.is_directory or is_private(file.mode):
        return (), ()
    if file.owner == version.owner or file.id == retained_of(version).file_id:
        return (), ()
    lent = (*live[:-1], replace(file, owner=version.owner))
    if min(Access.along(command.principal, chain).level_at(destination) for chain in (live, lent)) < Level.WRITE:
        return (), ()  # the owner decides whether the restore is permitted
    return [Owner(file.id, version.owner)], [Owner(file.id, file.owner)]


def set_owner(owner: Owner, facts: Facts) -> Sequence[Effect]:
    """Return the effects that change nothing but the owner of a file, if it still exists."""
    if (file := facts.inode(owner.inode_id)) is None:
        return ()
    changed, entries = with_readers(file, Readers(file.mode, owner.user)), ForeignEntries(facts)
    ancestors = facts.chain(file.path)[:-1]
    entries.change(ancestors, entries.is_foreign(file, ancestors[-1]), entries.is_foreign(changed, ancestors[-1]))
    return (ChangeInode(changed), *entries.effects())
