"""Applies the effects of a decision to the SQLite store."""

from collections.abc import Callable, Mapping
from typing import Any

from callfs.metadata.decisions.effects import (
    AddCondemned,
    AddGarbage,
    AddInode,
    AddLink,
    Append,
    ChangeInode,
    ChangeLink,
    DetachTree,
    DropContent,
    Effect,
    MarkImport,
    MoveTree,
    PutInstance,
    RemoveInode,
    RemoveInstance,
    RemoveLink,
    ReplaceBlob,
    ReplaceCopies,
    ReplaceRoot,
    Retention,
    SetForeignCount,
    SetStoreId,
    TouchDirectory,
    UseLink,
)
from callfs.metadata.feed import CHANGES
from callfs.metadata.records import DropRecords, SetRecord
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import (
    LOCAL_KIND,
    garbage_values,
    headers_column,
    layout_column,
    link_values,
    terms_column,
    with_roles,
)
from callfs.metadata.sqlite import statements
from callfs.metadata.sqlite.foreign_entries import count_foreign_entries
from callfs.metadata.sqlite.rows import REMOVED, inode_values, pack_id
from callfs.metadata.sqlite.transaction_cache import Group, TransactionCache
from callfs.model import BlobRef, ErasurePlacement, Inode

_DELETE_BLOBS = sql.delete_blobs(sql.OF_INODE)
_DELETE_LINKS = sql.delete_links(sql.OF_INODE)

# Within a group, a batched statement fails exactly when it would fail if inodes were processed one at a time. It
# does not depend on what the group's other statements write for other inodes.
_ADDING: Group = (sql.ADD_INODE, statements.ADD_BLOB, statements.ADD_CONTENT)
_MOVING: Group = (sql.CHANGE_INODE,)
_REPLACING: Group = (
    sql.ADD_INODE,
    statements.UPDATE_ATTRIBUTES,
    sql.ADD_GARBAGE,
    statements.REPLACE_ONLY_COPY,
    statements.ADD_BLOB,
    statements.ADD_CONTENT,
    # This comes last because a command may replace the content added by an earlier command in the batch.
    statements.DROP_CONTENT,
)
_REMOVING: Group = (sql.ADD_GARBAGE, statements.DROP_CONTENT, _DELETE_BLOBS, sql.REMOVE_INODE)


def _add_inode(cache: TransactionCache, effect: AddInode) -> None:
    _add_rows(cache, _ADDING, effect.inode)
    if effect.inode.blob is not None:
        _add_content(cache, _ADDING, effect.inode.blob, effect.content)


def _add_rows(cache: TransactionCache, group: Group, inode: Inode) -> None:
    cache.defer_write(group, sql.ADD_INODE, inode_values(inode))
    if inode.blob is not None:
        for values in _blob_values(cache, inode.id, inode.blob):
            cache.defer_write(group, statements.ADD_BLOB, values)
    cache.inodes.put(inode)


def _add_content(cache: TransactionCache, group: Group, blob: BlobRef, content: bytes | None) -> None:
    if blob.metadata_bytes is not None and content is not None:
        cache.defer_write(group, statements.ADD_CONTENT, (blob.id, content))


def _blob_values(cache: TransactionCache, inode_id: str, blob: BlobRef) -> list[tuple[Any, ...]]:
    """Return one row per copy or shard, in the column order of ``statements.ADD_BLOB``."""
    stored_id = pack_id(inode_id)
    if _has_one_row(blob):
        return [(stored_id, 0, blob.id, cache.place_number(blob.placement), blob.size, blob.sha256, None)]
    return [
        (
            stored_id,
            role,
            each.id,
            cache.place_number(each.placement),
            each.size,
            each.sha256,
            layout_column(each.placement),
        )
        for role, each in with_roles(blob)
    ]


def _add_blob(cache: TransactionCache, inode_id: str, blob: BlobRef) -> None:
    for values in _blob_values(cache, inode_id, blob):
        cache.connection.execute(statements.ADD_BLOB, values)


def _change_inode(cache: TransactionCache, effect: ChangeInode) -> None:
    """Update an inode. If its path is unchanged, avoid rewriting the indexes."""
    inode = effect.inode
    old = cache.inodes.by_id(inode.id)
    if old is not None and old.path == inode.path:
        cache.defer_write(_REPLACING, statements.UPDATE_ATTRIBUTES, _attribute_values(inode))
    else:
        cache.defer_write(_MOVING, sql.CHANGE_INODE, inode_values(inode))
    cache.inodes.put(inode)


def _attribute_values(inode: Inode) -> tuple[Any, ...]:
    return (
        inode.mode,
        inode.owner,
        inode.mtime,
        inode.ctime,
        inode.generation,
        inode.content_type,
        None if inode.content_id is None else pack_id(inode.content_id),
        headers_column(inode),
        pack_id(inode.id),
    )


def _replace_root(cache: TransactionCache, effect: ReplaceRoot) -> None:
    cache.connection.execute(sql.CHANGE_INODE, inode_values(effect.inode))
    cache.inodes.put(effect.inode)


def _touch_directory(cache: TransactionCache, effect: TouchDirectory) -> None:
    if not cache.inodes.touch(effect.directory_id, effect.at):
        cache.connection.execute(statements.TOUCH_DIRECTORY, (effect.at, effect.at, pack_id(effect.directory_id)))


def _replace_blob(cache: TransactionCache, effect: ReplaceBlob) -> None:
    old, new = effect.old, effect.blob
    if effect.heir is None:
        _queue_garbage(cache, _REPLACING, old, effect.retention)
    if _has_one_row(old) and _has_one_row(new):
        (values,) = _blob_values(cache, effect.inode_id, new)
        cache.defer_write(_REPLACING, statements.REPLACE_ONLY_COPY, (*values[2:6], values[0]))
    else:
        cache.connection.execute(_DELETE_BLOBS, (pack_id(effect.inode_id),))
        _add_blob(cache, effect.inode_id, new)
    _add_content(cache, _REPLACING, new, effect.content)
    if effect.heir is not None:
        _add_rows(cache, _REPLACING, effect.heir)


def _has_one_row(blob: BlobRef) -> bool:
    return not blob.replicas and not isinstance(blob.placement, ErasurePlacement)


def _replace_copies(cache: TransactionCache, effect: ReplaceCopies) -> None:
    cache.connection.execute(_DELETE_BLOBS, (pack_id(effect.inode_id),))
    _add_blob(cache, effect.inode_id, effect.blob)
    if effect.content is not None:
        cache.connection.execute(statements.ADD_CONTENT, (effect.blob.id, effect.content))


def _remove_inode(cache: TransactionCache, effect: RemoveInode) -> None:
    inode = effect.inode
    if not inode.is_directory:
        if inode.blob is not None and effect.retention is not None:
            _queue_garbage(cache, _REMOVING, inode.blob, effect.retention)
        cache.defer_write(_REMOVING, _DELETE_BLOBS, (pack_id(inode.id),))
    if cache.non_empty.links:
        cache.connection.execute(_DELETE_LINKS, (pack_id(inode.id),))
    cache.defer_write(_REMOVING, sql.REMOVE_INODE, (pack_id(inode.id),))
    cache.inodes.remove(inode)


def _queue_garbage(cache: TransactionCache, group: Group, blob: BlobRef, retention: Retention) -> None:
    """Queue a blob's backend data as garbage in ID order."""
    if blob.metadata_bytes is not None:
        cache.defer_write(group, statements.DROP_CONTENT, (blob.id,))
    for each in sorted(blob.stored_blobs(), key=lambda each: each.id):
        at = retention.timestamp_for(each.placement, bool(blob.shards))
        cache.defer_write(group, sql.ADD_GARBAGE, garbage_values(each, at))


def _move_tree(cache: TransactionCache, _effect: MoveTree) -> None:
    """Invalidate the cached paths. The descendants need no update, because they move with the top inode."""
    cache.invalidate()


def _detach_tree(cache: TransactionCache, effect: DetachTree) -> None:
    """Move the tree into the directory of removed trees, using its ID as its name."""
    cache.invalidate()
    cache.connection.execute(statements.DETACH, (REMOVED, effect.inode.id, pack_id(effect.inode.id)))


def _set_foreign_count(cache: TransactionCache, effect: SetForeignCount) -> None:
    cache.set_foreign_count(effect.directory_id, effect.count)


def _add_link(cache: TransactionCache, effect: AddLink) -> None:
    cache.connection.execute(sql.ADD_LINK, link_values(effect.link, pack_id))
    cache.non_empty.links = True


def _use_link(cache: TransactionCache, effect: UseLink) -> None:
    cache.connection.execute(sql.USE_LINK, (effect.at, effect.token_hash))


def _change_link(cache: TransactionCache, effect: ChangeLink) -> None:
    link = effect.link
    cache.connection.execute(sql.CHANGE_LINK, (link.used_at, terms_column(link), link.token_hash))


def _remove_link(cache: TransactionCache, effect: RemoveLink) -> None:
    cache.connection.execute(sql.REMOVE_LINK, (effect.token_hash,))


def _put_instance(cache: TransactionCache, effect: PutInstance) -> None:
    node = effect.instance
    cache.connection.execute(
        "INSERT OR REPLACE INTO instances (id, root_id, api_endpoint, last_seen_at) VALUES (?, ?, ?, ?)",
        (node.id, node.root_id, node.api_endpoint, node.last_seen_at),
    )


def _remove_instance(cache: TransactionCache, effect: RemoveInstance) -> None:
    cache.connection.execute(sql.DROP_GARBAGE_ON, (LOCAL_KIND, effect.instance_id))
    cache.connection.execute(sql.FORGET_INSTANCE, (effect.instance_id,))


def _add_garbage(cache: TransactionCache, effect: AddGarbage) -> None:
    cache.connection.execute(sql.ADD_GARBAGE, garbage_values(effect.blob, effect.not_before_at))


def _drop_content(cache: TransactionCache, effect: DropContent) -> None:
    cache.connection.execute(statements.DROP_CONTENT, (effect.blob_id,))


def _add_condemned(cache: TransactionCache, effect: AddCondemned) -> None:
    cache.connection.execute(sql.ADD_CONDEMNED, (effect.blob_id, effect.condemned_at))
    cache.non_empty.condemned = True


def _mark_import(cache: TransactionCache, effect: MarkImport) -> None:
    cache.connection.execute(sql.MARK_IMPORT, (effect.import_id,))


def _set_store_id(cache: TransactionCache, effect: SetStoreId) -> None:
    """Finish an import, and compute the foreign entry counts that the imported records lack."""
    cache.invalidate()
    count_foreign_entries(cache.connection)
    cache.connection.execute(sql.SET_STORE_ID, (effect.store_id,))


def _set_record(cache: TransactionCache, effect: SetRecord) -> None:
    """Write without comparing, because the decision read the old value in this transaction."""
    cache.set_record(effect.key, effect.new)


def _drop_records(cache: TransactionCache, effect: DropRecords) -> None:
    key = effect.key
    if key is not None and not key.startswith(CHANGES.prefix):
        cache.set_record(key, None)
        return
    cache.flush()  # so that the result does not depend on how commands were batched
    cache.connection.execute(sql.DROP_RECORDS, (effect.start, effect.end))


def _append(cache: TransactionCache, effect: Append) -> None:
    cache.append_change(effect.value)


EFFECTS: Mapping[type[Effect], Callable[[TransactionCache, Any], None]] = frozendict(
    {
        AddInode: _add_inode,
        ChangeInode: _change_inode,
        TouchDirectory: _touch_directory,
        ReplaceBlob: _replace_blob,
        ReplaceCopies: _replace_copies,
        RemoveInode: _remove_inode,
        MoveTree: _move_tree,
        DetachTree: _detach_tree,
        SetForeignCount: _set_foreign_count,
        AddLink: _add_link,
        UseLink: _use_link,
        ChangeLink: _change_link,
        RemoveLink: _remove_link,
        PutInstance: _put_instance,
        RemoveInstance: _remove_instance,
        ReplaceRoot: _replace_root,
        AddGarbage: _add_garbage,
        DropContent: _drop_content,
        AddCondemned: _add_condemned,
        MarkImport: _mark_import,
        SetStoreId: _set_store_id,
        SetRecord: _set_record,
        DropRecords: _drop_records,
        Append: _append,
    }
)
"""The handler for each effect. A handler runs in the cache's transaction and keeps the cache up to date."""
