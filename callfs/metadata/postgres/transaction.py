"""
Applies a command inside a PostgreSQL transaction: gathers facts, decides, and produces the statements.

The transaction is READ COMMITTED. Three mechanisms keep its decision valid:

- *Advisory locks* on the command's resources are held from before its first query; see
  :mod:`callfs.metadata.postgres.locks`.
- *Guards* cover what those locks do not: an inode is written only if it has the generation that the decision saw, a
  record only if it has the same value, and a directory's count as :mod:`callfs.metadata.postgres.directories`
  describes.
- *Constraints* enforce existence: a name is unique in its directory, and an inode's parent and a link's file exist.

On a write conflict, a guard or a constraint fails and the command is decided again.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from callfs import paths
from callfs.errors import CallFSError
from callfs.metadata.commands import (
    AbandonBlobs,
    ClearImport,
    Command,
    Condemn,
    Condemned,
    CreateFile,
    DropGarbage,
    ForgetCondemned,
    Move,
    Purged,
    PurgeLinks,
    PutFile,
    WriteRecords,
)
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect, SetForeignCount
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.postgres import queries
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.effects import DETACH_BLOBS, DROP_CONTENTS, REMOVE_INODES, UNLINK, statements_for
from callfs.metadata.postgres.export import LOCKED_IMPORT
from callfs.metadata.postgres.facts import PostgresFacts
from callfs.metadata.postgres.pipeline import NotReadYet, with_pipelined_reads
from callfs.metadata.postgres.statements import Statement, execute_statements
from callfs.metadata.records import SetRecord
from callfs.metadata.sql import statements as sql
from callfs.model import ROOT_INODE_ID

# ruff: noqa: S608 -- statements are built only from constants and "?"


# Use an array rather than a join, so that the planner uses an index however wrong its statistics are.
PURGE_LINKS = adapt_sql(f"DELETE FROM links WHERE token_hash = ANY(ARRAY({sql.OLD_LINKS}))")

# ruff: noqa: S608 -- statements are built only from constants

_FIRST_ENTRY = """SELECT c.id, c.parent_id, c.is_directory FROM callfs_fs_tree c
    WHERE c.parent_id = {folder} AND c.name > '' ORDER BY c.parent_id, c.name LIMIT 1"""
_EMPTY = "NOT EXISTS (SELECT 1 FROM callfs_fs_tree c WHERE c.parent_id = i.id)"
_MAX_DEPTH = 16
# Descend from the directory to its first entry, then to that entry's first entry, and so on. The last entry reached
# can be removed, unless the descent stopped at the depth limit. Its following siblings are removed with it, except
# for non-empty directories.
LEAVES = f"""WITH RECURSIVE way AS (
    SELECT f.*, 0 AS depth FROM ({_FIRST_ENTRY.format(folder="%s")}) f
    UNION ALL SELECT f.*, way.depth + 1 FROM way CROSS JOIN LATERAL ({_FIRST_ENTRY.format(folder="way.id")}) f
    WHERE way.is_directory AND way.depth < {_MAX_DEPTH})
    SELECT i.id, NOT i.is_directory OR {_EMPTY} FROM (SELECT * FROM callfs_fs_tree c
    WHERE c.parent_id = (SELECT parent_id FROM way ORDER BY depth DESC LIMIT 1) AND c.name > ''
    ORDER BY c.parent_id, c.name LIMIT %s) i"""
MOVE_TO_TOP = f"""UPDATE callfs_fs_tree SET parent_id = '{ROOT_INODE_ID}', name = replace(id::text, '-', '')
    WHERE id = ANY(%s::uuid[])"""
_CLEAR_QUEUES = tuple(map(adapt_sql, (sql.CLEAR_GARBAGE, sql.CLEAR_CONDEMNED)))


def clear_import(connection: Connection, command: ClearImport) -> Purged:
    """Apply :class:`callfs.metadata.commands.ClearImport`."""
    row = connection.execute(LOCKED_IMPORT).fetchone()
    if row is None or row[0] != command.import_id:
        return Purged(0)
    count = _remove_leaves(connection, command.limit)
    count += sum(connection.execute(text, (command.limit,)).rowcount for text in _CLEAR_QUEUES)
    return Purged(count + connection.execute(adapt_sql(sql.CLEAR_INSTANCES)).rowcount)


def _remove_leaves(connection: Connection, limit: int) -> int:
    """
    Remove inodes, children before their parents. Deeply nested directories are first moved up to the root.

    :return: the number of inodes removed, which is less than ``limit`` if nothing is left. If moving directories
        used up the whole step, the result is ``limit``.
    """
    count = moved = 0
    while count < limit and (entries := connection.execute(LEAVES, (ROOT_INODE_ID, limit - count)).fetchall()):
        if ids := [inode_id for inode_id, is_leaf in entries if is_leaf]:
            removal = (DROP_CONTENTS, DETACH_BLOBS, UNLINK, REMOVE_INODES)
            execute_statements(connection, [Statement(text, (ids,)) for text in removal])
            count += len(ids)
        elif moved > limit:
            return limit
        else:
            moved += connection.execute(MOVE_TO_TOP, ([inode_id for inode_id, _ in entries],)).rowcount
    return count


class NeedsLock(Exception):
    """The command turned out to change an entry that it has not locked, and must restart with that lock."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.path = path


class Change(msgspec.Struct, frozen=True):
    """The result of a command, and the statements that store it."""

    result: Any
    statements: tuple[Statement, ...]


class Batch(msgspec.Struct, frozen=True):
    """
    Commands without conflicting locks that share a transaction; see :mod:`callfs.metadata.postgres.batches`.

    Its result has the encoded result of each command, or ``None`` for one that was not applied.
    """

    commands: tuple[Command[Any], ...]

    def locks(self) -> tuple[str, ...]:
        """Return the resources of all commands."""
        return tuple(resource for command in self.commands for resource in command.locks())


Work = Command[Any] | Batch
"""The content of one transaction."""


def initial_locks(command: Work) -> tuple[str, ...]:
    """Return the resources that a command locks. Condemning runs alone, so that no blob gains a reference."""
    if isinstance(command, Condemn):
        return (paths.ROOT, *AbandonBlobs(at=0, blobs=(), not_before_at=0).locks())
    return command.locks()


def decide(connection: Connection, command: Work, locks: Sequence[str]) -> Change:
    """
    Decide a command in the open transaction, which holds ``locks``.

    :raises callfs.errors.CallFSError: the command was rejected.
    :raises NeedsLock: ``locks`` are not sufficient.
    """
    if isinstance(command, Batch):
        return with_pipelined_reads(connection, partial(_decide_batch, command))
    handler = _MAINTENANCE_HANDLERS.get(type(command))
    if handler is not None:
        return Change(handler(connection, command), ())
    both = (command.source, command.destination) if isinstance(command, Move) else None
    facts = PostgresFacts(connection, both, _new_blobs(command))
    if isinstance(command, WriteRecords):
        facts.expect_records([write.key for write in command.writes if isinstance(write, SetRecord)])
    decision = _decide_under_locks(command, facts, locks)
    return Change(decision.result, tuple(statements_for(decision.effects, facts.counts)))


def _decide_batch(batch: Batch, connection: Connection) -> Change:
    """Merge the decisions of a batch. Each sees the foreign entry counts that the earlier ones leave."""
    results: list[bytes | None] = []
    effects: list[Effect] = []
    stored_counts: dict[str, int] = {}
    counts: dict[str, int] = {}
    for command in batch.commands:
        facts = PostgresFacts(connection)
        facts.counts = counts
        try:
            decision = _decide_under_locks(command, facts, command.locks())
        except CallFSError, NeedsLock, NotReadYet:
            results.append(None)
            continue
        results.append(msgspec.msgpack.encode(decision.result))
        effects += decision.effects
        stored_counts |= {inode_id: count for inode_id, count in facts.counts.items() if inode_id not in counts}
        changed = {each.directory_id: each.count for each in decision.effects if isinstance(each, SetForeignCount)}
        counts = facts.counts | changed
    return Change(results, tuple(statements_for(effects, stored_counts)))


def _decide_under_locks(command: Command[Any], facts: PostgresFacts, locks: Sequence[str]) -> Decision:
    decision = DECISIONS[type(command)](command, facts)
    _check_locks(decision.effects, locks)
    for path in facts.needed_locks:
        _require_lock(path, locks)
    return decision


def _check_locks(effects: Sequence[Effect], locks: Sequence[str]) -> None:
    """Require a lock on each changed directory, because writes to its entries could starve the command."""
    for effect in effects:
        # A directory that is being retained is locked under its former path.
        if type(effect) is ChangeInode and effect.inode.is_directory and not paths.is_hidden(effect.inode.path):
            path = effect.inode.path if effect.inode.path.startswith(paths.ROOT) else paths.ROOT
            _require_lock(path, locks)


def _require_lock(path: str, locks: Sequence[str]) -> None:
    if not any(lock.startswith(paths.ROOT) and paths.is_within(path, lock) for lock in locks):
        raise NeedsLock(path)


def _new_blobs(command: Command[Any]) -> tuple[str, ...]:
    """Return the IDs of the blobs that a file write will reference, to be checked along with its single path."""
    return (
        tuple(each.id for each in command.blob.stored_blobs()) if isinstance(command, CreateFile | PutFile) else ()
    )


def _purge_links(connection: Connection, command: PurgeLinks) -> Purged:
    cursor = connection.execute(
        PURGE_LINKS,
        (command.expired_before_at, command.used_before_at, command.expired_before_at, command.limit),
    )
    return Purged(cursor.rowcount)


def _drop_garbage(connection: Connection, command: DropGarbage) -> Purged:
    return Purged(
        connection.execute("DELETE FROM callfs_fs_garbage WHERE id = ANY(%s)", (list(command.ids),)).rowcount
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


_MAINTENANCE_HANDLERS: Mapping[type[Command[Any]], Callable[[Connection, Any], Any]] = frozendict(
    {
        PurgeLinks: _purge_links,
        DropGarbage: _drop_garbage,
        Condemn: _condemn,
        ForgetCondemned: _forget_condemned,
        ClearImport: clear_import,
    }
)
