"""
Decisions that import another store's records into an empty store.

Between :class:`BeginImport` and :class:`FinishImport` the store is marked as having an unfinished import, and
daemons refuse to open it or register with it. The last step clears the mark and gives the store the ID of the
source store.
"""

from collections.abc import Iterator

from callfs import paths
from callfs.errors import BadRequest, Conflict
from callfs.grants import settings_of
from callfs.metadata.commands import BeginImport, FinishImport, ImportRecords
from callfs.metadata.decisions.effects import (
    AddCondemned,
    AddGarbage,
    AddInode,
    AddLink,
    Decision,
    Effect,
    MarkImport,
    PutInstance,
    ReplaceRoot,
    SetStoreId,
    UseLink,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.grants import SHARED, index
from callfs.metadata.decisions.namespace.policies import index_child_quota
from callfs.metadata.decisions.tree import changes
from callfs.metadata.export_format import (
    MAX_BATCH_RECORDS,
    CondemnedRecord,
    GarbageRecord,
    InodeRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    TableRecord,
)
from callfs.metadata.feed import ChangeKind
from callfs.metadata.file_digests import UNHASHED
from callfs.metadata.history.items import BY_EXPIRY, BY_PATH, UNFINISHED_ITEMS, UPLOADS
from callfs.metadata.quotas import has_child_quota
from callfs.metadata.records import EXPORTED_RANGES, DropRecords, SetRecord, prefix_range
from callfs.metadata.storage.layout import INDEX_PREFIX
from callfs.model import ROOT_INODE_ID, ROOT_USER


def begin_import(command: BeginImport, facts: Facts) -> Decision:
    """Decide :class:`BeginImport`."""
    active_import = facts.unfinished_import()
    if active_import is not None and not command.again:
        raise Conflict("an import into this store was started but not finished")
    if active_import is None and (not facts.is_empty() or any(facts.records(*each, 1) for each in EXPORTED_RANGES)):
        raise Conflict("the store isn't empty; an import needs a store that has never been used")
    derived = (
        INDEX_PREFIX,
        SHARED.prefix,
        BY_PATH.prefix,
        BY_EXPIRY.prefix,
        UNFINISHED_ITEMS.prefix,
        UNHASHED.prefix,
        UPLOADS.prefix,
    )
    ranges = (*EXPORTED_RANGES, *map(prefix_range, derived))
    return Decision(None, (MarkImport(command.import_id), *(DropRecords(*each) for each in ranges)))


def import_records(command: ImportRecords, facts: Facts) -> Decision:
    """Decide :class:`ImportRecords`."""
    _check_active(command.import_id, facts)
    if len(command.records) > MAX_BATCH_RECORDS:
        raise BadRequest(f"more than {MAX_BATCH_RECORDS} records in one batch")
    return Decision(None, tuple(effect for record in command.records for effect in _effects(record)))


def finish_import(command: FinishImport, facts: Facts) -> Decision:
    """Decide :class:`FinishImport`. The feed does not contain the imported files, so it reports a rescan."""
    _check_active(command.import_id, facts)
    rescan = changes.record(facts, ChangeKind.RESCAN, command.at, ROOT_USER, None, (facts.chain(paths.ROOT)[0], ()))
    return Decision(None, (*rescan, SetStoreId(command.store_id)))


def _check_active(import_id: str, facts: Facts) -> None:
    if facts.unfinished_import() != import_id:
        raise Conflict("this import has already finished, or another import has taken over")


def _effects(record: Record) -> Iterator[Effect]:
    match record:
        case InodeRecord():
            inode = record.inode
            yield ReplaceRoot(inode) if inode.id == ROOT_INODE_ID else AddInode(inode, record.content)
            if has_child_quota(inode):
                yield from index_child_quota(inode)
            yield from (index(inode, subject) for subject in settings_of(inode).grants)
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
        case TableRecord():
            yield SetRecord(record.key, None, record.value)
