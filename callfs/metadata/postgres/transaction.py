"""
Applies a command inside a PostgreSQL transaction: gathers facts, decides, and produces the statements.

The transaction is READ COMMITTED. Four mechanisms keep its decision valid:

- *Namespace changes* hold an advisory lock in shared mode from before their first statement. Condemning blobs holds
  it exclusively, so that none of the blobs gains a reference. Forgetting a node does too, so that nothing is placed
  on the node. WebDAV lock commands also hold it exclusively, so a lock's owner knows that no change that began
  without the lock is still in flight.
- *Moving a directory to another parent, or removing a tree,* takes a second, exclusive lock. Otherwise two moves
  could put two directories inside each other, or a tree that is being purged could still be moved away. All other
  commands run concurrently with these.
- *Writes* are guarded by the state that the decision saw: an inode by its generation, and its ancestors as
  described in :mod:`callfs.metadata.postgres.directories`.
- *Constraints* enforce existence: a name is unique in its directory, and an inode's parent and a link's file exist.

On a write conflict, a guard or a constraint fails and the command is decided again.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Mapping
from types import MappingProxyType
from typing import Any

import msgspec

from callfs import paths
from callfs.metadata.commands import (
    ClearImport,
    Command,
    Condemn,
    Condemned,
    CreateDirectory,
    CreateFile,
    DropGarbage,
    ForgetCondemned,
    ForgetInstance,
    LockPath,
    MarkDraining,
    Move,
    NoteCopy,
    PostponeReplication,
    Purged,
    PurgeLinks,
    PutFile,
    QueueRepair,
    RefreshLock,
    Relocate,
    Remove,
    TakeApart,
    UnlockPath,
)
from callfs.metadata.decisions.effects import (
    ChangeInode,
    Decision,
    DetachTree,
    Effect,
    MoveTree,
    SetForeignCount,
    TouchDirectory,
)
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.postgres import lookup, queries
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.directories import DirectoryChanges, ObservedInode
from callfs.metadata.postgres.effects import EFFECTS
from callfs.metadata.postgres.facts import PostgresFacts
from callfs.metadata.postgres.purge import clear_import, purge_removed
from callfs.metadata.postgres.statements import Statement, execute_statements
from callfs.metadata.sql import statements as sql

# ruff: noqa: S608 -- statements are built only from constants and "?"


# Use an array rather than a join, so that the planner uses an index however wrong its statistics are.
PURGE_LINKS = adapt_sql(f"DELETE FROM links WHERE token_hash = ANY(ARRAY({sql.OLD_LINKS}))")
POSTPONE = adapt_sql(sql.POSTPONE)
LOCK_PATHS = f"""{lookup.DOWN_BOTH} SELECT 1 FROM callfs_inodes WHERE id = ANY(ARRAY(
    SELECT id FROM way WHERE depth >= (CASE number WHEN 0 THEN %s::integer ELSE %s::integer END) - 1))
    ORDER BY id FOR NO KEY UPDATE"""
_SHARED_LOCK_COMMANDS = (
    CreateFile,
    PutFile,
    CreateDirectory,
    Remove,
    Move,
    Relocate,
    PostponeReplication,
    QueueRepair,
)
"""Commands that take the shared lock. The last two refer to a node that may be about to be forgotten."""


class Lock(enum.Enum):
    """
    The locks that a command takes before its first query. Each value is the SQL that takes them.

    ``SHARED`` and ``EXCLUSIVE`` take the namespace lock in that mode. ``TREES`` takes the shared namespace lock and
    also the lock for moving directories to another parent.
    """

    NONE = ""
    SHARED = ", pg_advisory_xact_lock_shared({names}, {key})"
    TREES = ", pg_advisory_xact_lock_shared({names}, {key}), pg_advisory_xact_lock({trees}, {key})"
    EXCLUSIVE = ", pg_advisory_xact_lock({names}, {key})"


class NeedsTreeLock(Exception):
    """The command turned out to move or remove a tree, and must restart with the tree lock."""


class Change(msgspec.Struct, frozen=True):
    """The result of a command, and the statements that store it."""

    result: Any
    statements: tuple[Statement, ...]


def initial_lock(command: Command[Any]) -> Lock:
    """Return the lock that a command takes initially."""
    if isinstance(
        command, Condemn | ForgetInstance | MarkDraining | LockPath | RefreshLock | UnlockPath | NoteCopy
    ):
        return Lock.EXCLUSIVE
    return Lock.SHARED if isinstance(command, _SHARED_LOCK_COMMANDS) else Lock.NONE


def decide(connection: Connection, command: Command[Any], lock: Lock, after_conflict: bool) -> Change:
    """
    Decide a command in the open transaction, which holds ``lock``.

    :param after_conflict: whether an earlier attempt hit a write conflict.
    :raises callfs.errors.CallFSError: the command was rejected.
    :raises NeedsTreeLock: ``lock`` is not sufficient.
    """
    handler = _MAINTENANCE_HANDLERS.get(type(command))
    if handler is not None:
        return Change(handler(connection, command), ())
    if after_conflict or lock is Lock.TREES:
        _lock_paths(connection, command)
    both = (command.source, command.destination) if isinstance(command, Move) else None
    facts = PostgresFacts(connection, both, _new_blobs(command))
    decision = DECISIONS[type(command)](command, facts)
    if lock is not Lock.TREES and any(map(_changes_parents, decision.effects)):
        raise NeedsTreeLock
    return Change(decision.result, tuple(_statements(decision, facts.seen)))


def _lock_paths(connection: Connection, command: Command[Any]) -> None:
    """
    Lock the inodes that a command moves or removes, and their old and new parent directories.

    Creating an entry modifies its directory. Without these locks, a command on a busy directory could hit write
    conflicts indefinitely.
    """
    if isinstance(command, Move | Remove):
        source = command.source if isinstance(command, Move) else command.path
        destination = command.destination if isinstance(command, Move) else command.path
        both = (lookup.path_segments(source), lookup.path_segments(destination))
        connection.execute(LOCK_PATHS, (*both, *map(len, both)))


def _changes_parents(effect: Effect) -> bool:
    """Return whether the effect moves a directory to another parent."""
    if isinstance(effect, MoveTree):
        return paths.parent(effect.source) != paths.parent(effect.destination)
    return isinstance(effect, DetachTree)


def _new_blobs(command: Command[Any]) -> tuple[str, ...]:
    """Return the IDs of the blobs that a file write will reference, to be checked along with its single path."""
    return (
        tuple(each.id for each in command.blob.stored_blobs()) if isinstance(command, CreateFile | PutFile) else ()
    )


def _statements(decision: Decision, seen: Mapping[str, ObservedInode]) -> Iterator[Statement]:
    """Yield the statements for a decision."""
    effects = decision.effects
    if any(isinstance(effect, ChangeInode) for effect in effects):
        # Detach a replaced tree first, to free its name.
        replaced = [effect for effect in effects if isinstance(effect, DetachTree)]
        yield from DirectoryChanges(seen, replaced).statements()
        effects = tuple(effect for effect in effects if effect not in replaced)
    for effect in effects:
        if type(effect) in EFFECTS:
            yield from EFFECTS[type(effect)](effect)
    # Update directories last, so that commands in the same directory hold its row lock only during their COMMIT.
    directory_effects = (TouchDirectory, SetForeignCount, ChangeInode, DetachTree)
    changes = [effect for effect in effects if isinstance(effect, directory_effects)]
    yield from DirectoryChanges(seen, changes).statements()


def _purge_links(connection: Connection, command: PurgeLinks) -> Purged:
    cursor = connection.execute(
        PURGE_LINKS,
        (command.expired_before_at, command.used_before_at, command.expired_before_at, command.limit),
    )
    return Purged(cursor.rowcount)


def _drop_garbage(connection: Connection, command: DropGarbage) -> Purged:
    return Purged(
        connection.execute("DELETE FROM callfs_garbage WHERE id = ANY(%s)", (list(command.ids),)).rowcount
    )


def _condemn(connection: Connection, command: Condemn) -> Condemned:
    referenced = queries.named_blobs(connection, command.blob_ids)
    orphaned = tuple(blob_id for blob_id in dict.fromkeys(command.blob_ids) if blob_id not in referenced)
    execute_statements(
        connection, [Statement(adapt_sql(sql.ADD_CONDEMNED), (blob_id, command.at)) for blob_id in sorted(orphaned)]
    )
    return Condemned(orphaned)


def _forget_condemned(connection: Connection, command: ForgetCondemned) -> Purged:
    return Purged(connection.execute(adapt_sql(sql.FORGET_CONDEMNED), (command.before_at,)).rowcount)


def _postpone(connection: Connection, command: PostponeReplication) -> Purged:
    return Purged(connection.execute(POSTPONE, (command.due_at, command.by, command.blob_id)).rowcount)


_MAINTENANCE_HANDLERS: Mapping[type[Command[Any]], Callable[[Connection, Any], Any]] = MappingProxyType(
    {
        PurgeLinks: _purge_links,
        DropGarbage: _drop_garbage,
        Condemn: _condemn,
        ForgetCondemned: _forget_condemned,
        PostponeReplication: _postpone,
        TakeApart: purge_removed,
        ClearImport: clear_import,
    }
)
