"""
Commands and decisions that import another store's records into an empty store.

Between :class:`BeginImport` and :class:`FinishImport` the store is marked as having an unfinished import, and
daemons refuse to open it or register with it. The last step clears the mark and gives the store the ID of the
source store.
"""

from __future__ import annotations

from collections.abc import Iterator

from callfs.errors import BadRequest, Conflict
from callfs.metadata.commands import Command, Purged
from callfs.metadata.decisions.effects import (
    AddCondemned,
    AddGarbage,
    AddInode,
    AddLink,
    Decision,
    Effect,
    MarkImport,
    PutInstance,
    QueueReplication,
    ReplaceRoot,
    SetStoreId,
    UseLink,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.export_format import (
    MAX_BATCH_RECORDS,
    CondemnedRecord,
    GarbageRecord,
    InodeRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    ReplicationRecord,
)
from callfs.model import ROOT_INODE_ID


class BeginImport(Command[None], frozen=True, kw_only=True, tag="begin_import"):
    """
    Mark the store as having an import in progress.

    :param import_id: a random ID that every step of this import carries.
    :param again: take over from an unfinished import. The caller must clear that import's data next.
    :raises callfs.errors.Conflict: the store is not empty, or it has an unfinished import and ``again`` is false.
    """

    import_id: str
    again: bool = False


class ImportRecords(Command[None], frozen=True, kw_only=True, tag="import_records"):
    """
    Add records. Inodes must follow their parent directories, and links and replications their files.

    :param records: at most :data:`callfs.metadata.export_format.MAX_BATCH_RECORDS` records.
    :raises callfs.errors.Conflict: this import is not the active one.
    :raises callfs.errors.BadRequest: there are too many records.
    """

    import_id: str
    records: tuple[Record, ...]


class ClearImport(Command[Purged], frozen=True, kw_only=True, tag="clear_import"):
    """
    Remove a batch of the data left by an unfinished import.

    Nothing is removed unless ``import_id`` is the active import.

    :param limit: the approximate maximum number of entries, which keeps the transaction short.
    :return: the number of entries removed, or 0 if only the root is left.
    """

    import_id: str
    limit: int = MAX_BATCH_RECORDS


class FinishImport(Command[None], frozen=True, kw_only=True, tag="finish_import"):
    """
    Finish the import. The store adopts the ID of the source store and becomes usable.

    :raises callfs.errors.Conflict: this import is not the active one.
    """

    import_id: str
    store_id: str


def begin_import(command: BeginImport, facts: Facts) -> Decision:
    """Decide :class:`BeginImport`."""
    active_import = facts.unfinished_import()
    if active_import is not None and not command.again:
        raise Conflict("an import into this store was started but not finished")
    if active_import is None and not facts.is_empty():
        raise Conflict("the store isn't empty; an import needs a store that has never been used")
    return Decision(None, (MarkImport(command.import_id),))


def import_records(command: ImportRecords, facts: Facts) -> Decision:
    """Decide :class:`ImportRecords`."""
    _check_active(command.import_id, facts)
    if len(command.records) > MAX_BATCH_RECORDS:
        raise BadRequest(f"more than {MAX_BATCH_RECORDS} records in one batch")
    return Decision(None, tuple(effect for record in command.records for effect in _effects(record)))


def finish_import(command: FinishImport, facts: Facts) -> Decision:
    """Decide :class:`FinishImport`."""
    _check_active(command.import_id, facts)
    return Decision(None, (SetStoreId(command.store_id),))


def _check_active(import_id: str, facts: Facts) -> None:
    if facts.unfinished_import() != import_id:
        raise Conflict("this import has already finished, or another import has taken over")


def _effects(record: Record) -> Iterator[Effect]:
    match record:
        case InodeRecord():
            inode = record.inode
            yield ReplaceRoot(inode) if inode.id == ROOT_INODE_ID else AddInode(inode, record.content)
        case LinkRecord():
            link = record.link
            yield AddLink(link)
            if link.used_at is not None:
                yield UseLink(link.token_hash, link.used_at)
        case GarbageRecord():
            yield AddGarbage(record.blob, record.not_before_at)
        case CondemnedRecord():
            yield AddCondemned(record.blob_id, record.condemned_at)
        case InstanceRecord():
            yield PutInstance(record.instance)
        case ReplicationRecord():
            yield QueueReplication(record.replication)
