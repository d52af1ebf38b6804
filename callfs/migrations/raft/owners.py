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
from callfs.metadata.buckets.versioning import outlives_replacement
from callfs.metadata.commands import Command, CreateFile, Move, PutFile, Remove, Restore
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.readers import Readers
from callfs.metadata.decisions.namespace.saves import vacancy_at
from callfs.metadata.decisions.namespace.succession import with_readers
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.history.items import ITEM_DEPTH, Kind, index_item, retained_of, unindex_item
from callfs.metadata.history.places import locate
from callfs.metadata.records import Stored
from callfs.metadata.vacancies import Vacancy
from callfs.model import Level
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
        before = facts.inode(file.id)
        owner = user if before is None else before.owner
        if file.is_directory or paths.is_hidden(file.path) or file.owner == owner:
            continue
        # An administrator's save kept the owner then too, but an upload after a deletion did not.
        if not owns(command.principal, file.owner) or earlier_deletion(user, file.path, file.created_at, facts):
            owners.append(Owner(file.id, owner))
    return owners


def earlier_deletion(user: str, path: str, created_at: int, facts: Facts) -> Stored[Vacancy] | None:
    """Return the vacancy at a free name, if a shared file was deleted there before the new one was created."""
    parent = facts.chain(path)[-1]
    record = vacancy_at(facts, user, parent.id, paths.name(path)) if parent.path == paths.parent(path) else None
    if record is None or record.value.successor_id is not None:
        return None
    vacancy = record.value
    return record if vacancy.is_deleted and not is_private(vacancy.mode) and created_at > vacancy.at else None


def owners_around_restore(command: Restore, facts: Facts) -> tuple[Sequence[Effect], Sequence[Owner]]:
    """Return the effects that lend a file the owner of the version that replaces it, and its owner afterwards."""
    hidden, destination = facts.chain(command.item), command.destination or command.path
    live = facts.chain(destination)
    version, file = hidden[-1], live[-1]
    is_item = paths.is_hidden(command.item) and version.path == command.item and len(hidden) == ITEM_DEPTH + 1
    if not is_item or file.path != destination or file.is_directory or is_private(file.mode):
        return (), ()
    retained, document = retained_of(version), locate(facts, hidden[ITEM_DEPTH:]).file
    is_its_version = retained.kind is Kind.OVERWRITTEN and document is not None and document[-1].id == file.id
    if not is_its_version or file.id == retained.file_id or file.owner == version.owner:
        return (), ()
    if outlives_replacement(live, file):
        return (), ()  # the record of an S3 version would keep the lent owner
    lent = (*live[:-1], replace(file, owner=version.owner))
    if min(Access.along(command.principal, chain).level_at(destination) for chain in (live, lent)) < Level.WRITE:
        return (), ()  # the owner decides whether the restore is permitted
    return set_owner(Owner(file.id, version.owner), facts), [Owner(file.id, file.owner)]


def set_owner(owner: Owner, facts: Facts) -> Sequence[Effect]:
    """Return the effects that change nothing but the owner of a file, if it still exists."""
    if (file := facts.inode(owner.inode_id)) is None:
        return ()
    changed, entries = with_readers(file, Readers(file.mode, owner.user)), ForeignEntries(facts)
    if paths.is_hidden(file.path):
        return (ChangeInode(changed), *unindex_item(file), *index_item(changed, retained_of(changed)))
    ancestors = facts.chain(file.path)[:-1]
    entries.change(ancestors, entries.is_foreign(file, ancestors[-1]), entries.is_foreign(changed, ancestors[-1]))
    return (ChangeInode(changed), *entries.effects())
