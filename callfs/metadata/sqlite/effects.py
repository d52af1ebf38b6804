"""Applies the effects of a decision to the SQLite store."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from callfs.metadata.decisions.effects import (
    AddCondemned,
    AddGarbage,
    AddInode,
    AddLink,
    ChangeInode,
    ChangeLink,
    CountForeign,
    DetachTree,
    DropContent,
    Effect,
    ForgetNode,
    MarkImport,
    MoveTree,
    PutInstance,
    QueueReplication,
    RemoveInode,
    RemoveLink,
    RemoveTree,
    ReplaceBlob,
    ReplaceCopies,
    ReplaceReplication,
    ReplaceRoot,
    Retention,
    TakeIdentity,
    TouchDirectory,
    UseLink,
)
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
from callfs.metadata.sqlite.rows import REMOVED, inode_values, packed, replication_values
from callfs.metadata.sqlite.statements import IN_TREE, in_tree
from callfs.metadata.sqlite.transaction_cache import Group, TransactionCache
from callfs.model import BlobRef, ErasurePlacement, Inode

_BURY_TREE = in_tree(statements.bury(IN_TREE))
_UNQUEUE, _UNQUEUE_TREE = sql.unqueue(sql.OF_INODE), in_tree(sql.unqueue(IN_TREE))
_UNNAME, _UNNAME_TREE = sql.unname_blobs(sql.OF_INODE), in_tree(sql.unname_blobs(IN_TREE))
_DROP_CONTENTS_IN_TREE = in_tree(statements.drop_contents(IN_TREE))
_UNLINK, _UNLINK_TREE = sql.unlink(sql.OF_INODE), in_tree(sql.unlink(IN_TREE))

# Within a group, a batched statement fails exactly when it would fail if inodes were processed one at a time. It
# does not depend on what the group's other statements write for other inodes.
_ADDING: Group = (sql.ADD_INODE, statements.ADD_BLOB, statements.ADD_CONTENT)
_MOVING: Group = (sql.CHANGE_INODE,)
_REPLACING: Group = (
    statements.REVISE_INODE,
    sql.ADD_GARBAGE,
    statements.REPLACE_ONLY_COPY,
    statements.ADD_CONTENT,
    # This comes last because a command may replace the content added by an earlier command in the batch.
    statements.DROP_CONTENT,
)
_REMOVING: Group = (sql.ADD_GARBAGE, statements.DROP_CONTENT, _UNNAME, sql.REMOVE_INODE)


def _add_inode(view: TransactionCache, effect: AddInode) -> None:
    inode = effect.inode
    view.defer_write(_ADDING, sql.ADD_INODE, inode_values(inode))
    if inode.blob is not None:
        for values in _blob_values(view, inode.id, inode.blob):
            view.defer_write(_ADDING, statements.ADD_BLOB, values)
        _add_content(view, _ADDING, inode.blob, effect.content)
    view.known.learn(inode)


def _add_content(view: TransactionCache, group: Group, blob: BlobRef, content: bytes) -> None:
    if blob.metadata_bytes is not None:
        view.defer_write(group, statements.ADD_CONTENT, (blob.id, content))


def _blob_values(view: TransactionCache, inode_id: str, blob: BlobRef) -> list[tuple[Any, ...]]:
    """Return one row per copy or shard, in the column order of ``statements.ADD_BLOB``."""
    stored_id = packed(inode_id)
    if _has_one_row(blob):
        return [(stored_id, 0, blob.id, view.place(blob.placement), blob.size, blob.sha256, None)]
    return [
        (
            stored_id,
            role,
            each.id,
            view.place(each.placement),
            each.size,
            each.sha256,
            layout_column(each.placement),
        )
        for role, each in with_roles(blob)
    ]


def _add_blob(view: TransactionCache, inode_id: str, blob: BlobRef) -> None:
    for values in _blob_values(view, inode_id, blob):
        view.connection.execute(statements.ADD_BLOB, values)


def _change_inode(view: TransactionCache, effect: ChangeInode) -> None:
    """Update an inode. If its path is unchanged, avoid rewriting the indexes."""
    inode = effect.inode
    old = view.known.by_id(inode.id)
    if old is not None and old.path == inode.path:
        view.defer_write(_REPLACING, statements.REVISE_INODE, _revised_values(inode))
    else:
        view.defer_write(_MOVING, sql.CHANGE_INODE, inode_values(inode))
    view.known.learn(inode)


def _revised_values(inode: Inode) -> tuple[Any, ...]:
    return (
        inode.mode,
        inode.owner,
        inode.mtime,
        inode.ctime,
        inode.generation,
        inode.content_type,
        None if inode.content_id is None else packed(inode.content_id),
        headers_column(inode),
        packed(inode.id),
    )


def _replace_root(view: TransactionCache, effect: ReplaceRoot) -> None:
    view.connection.execute(sql.CHANGE_INODE, inode_values(effect.inode))
    view.known.learn(effect.inode)


def _touch_directory(view: TransactionCache, effect: TouchDirectory) -> None:
    if not view.known.touch(effect.directory_id, effect.at):
        view.connection.execute(statements.TOUCH_DIRECTORY, (effect.at, effect.at, packed(effect.directory_id)))


def _replace_blob(view: TransactionCache, effect: ReplaceBlob) -> None:
    old, new = effect.old, effect.blob
    _bury(view, _REPLACING, old, effect.retention)
    _unqueue(view, effect.inode_id)
    if _has_one_row(old) and _has_one_row(new):
        (values,) = _blob_values(view, effect.inode_id, new)
        view.defer_write(_REPLACING, statements.REPLACE_ONLY_COPY, (*values[2:6], values[0]))
    else:
        view.connection.execute(_UNNAME, (packed(effect.inode_id),))
        _add_blob(view, effect.inode_id, new)
    _add_content(view, _REPLACING, new, effect.content)


def _has_one_row(blob: BlobRef) -> bool:
    return not blob.replicas and not isinstance(blob.placement, ErasurePlacement)


def _replace_copies(view: TransactionCache, effect: ReplaceCopies) -> None:
    _unqueue(view, effect.inode_id)
    view.connection.execute(_UNNAME, (packed(effect.inode_id),))
    _add_blob(view, effect.inode_id, effect.blob)
    if effect.content is not None:
        view.connection.execute(statements.ADD_CONTENT, (effect.blob.id, effect.content))


def _queue_replication(view: TransactionCache, effect: QueueReplication) -> None:
    view.connection.execute(sql.QUEUE_REPLICATION, replication_values(effect.replication))
    view.filled.replications = True


def _replace_replication(view: TransactionCache, effect: ReplaceReplication) -> None:
    _unqueue(view, effect.inode.id)
    _queue_replication(view, QueueReplication(effect.replication))


def _unqueue(view: TransactionCache, inode_id: str) -> None:
    if view.filled.replications:
        view.connection.execute(_UNQUEUE, (packed(inode_id),))


def _remove_inode(view: TransactionCache, effect: RemoveInode) -> None:
    inode = effect.inode
    if not inode.is_directory:
        if inode.blob is not None:
            _bury(view, _REMOVING, inode.blob, effect.retention)
        _unqueue(view, inode.id)
        view.defer_write(_REMOVING, _UNNAME, (packed(inode.id),))
    if view.filled.links:
        view.connection.execute(_UNLINK, (packed(inode.id),))
    view.defer_write(_REMOVING, sql.REMOVE_INODE, (packed(inode.id),))
    view.known.remove(inode)


def _bury(view: TransactionCache, group: Group, blob: BlobRef, retention: Retention) -> None:
    """Queue a blob's backend data as garbage in ID order, like :func:`statements.queue_garbage`."""
    if blob.metadata_bytes is not None:
        view.defer_write(group, statements.DROP_CONTENT, (blob.id,))
    for each in sorted(blob.stored_blobs(), key=lambda each: each.id):
        at = retention.instant_for(each.placement, bool(blob.shards))
        view.defer_write(group, sql.ADD_GARBAGE, garbage_values(each, at))


def _remove_tree(view: TransactionCache, effect: RemoveTree) -> None:
    view.look_up((effect.directory,))
    directory = view.known.at(effect.directory)
    view.invalidate()
    top = None if directory is None else packed(directory.id)
    times = (LOCAL_KIND, effect.retention.local_at, effect.retention.elsewhere_at)
    view.connection.execute(_BURY_TREE, (top, *times))
    for statement in (_UNQUEUE_TREE, _DROP_CONTENTS_IN_TREE, _UNNAME_TREE, _UNLINK_TREE, statements.REMOVE_TREE):
        view.connection.execute(statement, (top,))


def _move_tree(view: TransactionCache, _effect: MoveTree) -> None:
    """Invalidate the cached paths. The descendants need no update, because they move with the top inode."""
    view.invalidate()


def _detach_tree(view: TransactionCache, effect: DetachTree) -> None:
    """Move the tree into the directory of removed trees, using its ID as its name."""
    view.invalidate()
    view.connection.execute(statements.DETACH, (REMOVED, effect.inode.id, packed(effect.inode.id)))


def _count_foreign(view: TransactionCache, effect: CountForeign) -> None:
    view.count_foreign(effect.directory_id, effect.count)


def _add_link(view: TransactionCache, effect: AddLink) -> None:
    view.connection.execute(sql.ADD_LINK, link_values(effect.link, packed))
    view.filled.links = True


def _use_link(view: TransactionCache, effect: UseLink) -> None:
    view.connection.execute(sql.USE_LINK, (effect.at, effect.token_hash))


def _change_link(view: TransactionCache, effect: ChangeLink) -> None:
    link = effect.link
    view.connection.execute(sql.CHANGE_LINK, (link.used_at, terms_column(link), link.token_hash))


def _remove_link(view: TransactionCache, effect: RemoveLink) -> None:
    view.connection.execute(sql.REMOVE_LINK, (effect.token_hash,))


def _put_instance(view: TransactionCache, effect: PutInstance) -> None:
    node = effect.instance
    view.connection.execute(
        "INSERT OR REPLACE INTO instances (id, root_id, api_endpoint, last_seen_at) VALUES (?, ?, ?, ?)",
        (node.id, node.root_id, node.api_endpoint, node.last_seen_at),
    )


def _forget_node(view: TransactionCache, effect: ForgetNode) -> None:
    view.connection.execute(sql.DROP_GARBAGE_ON, (LOCAL_KIND, effect.instance_id))
    view.connection.execute(sql.FORGET_INSTANCE, (effect.instance_id,))


def _add_garbage(view: TransactionCache, effect: AddGarbage) -> None:
    view.connection.execute(sql.ADD_GARBAGE, garbage_values(effect.blob, effect.not_before_at))


def _drop_content(view: TransactionCache, effect: DropContent) -> None:
    view.connection.execute(statements.DROP_CONTENT, (effect.blob_id,))


def _add_condemned(view: TransactionCache, effect: AddCondemned) -> None:
    view.connection.execute(sql.ADD_CONDEMNED, (effect.blob_id, effect.condemned_at))
    view.filled.condemned = True


def _mark_import(view: TransactionCache, effect: MarkImport) -> None:
    view.connection.execute(sql.MARK_IMPORT, (effect.import_id,))


def _take_identity(view: TransactionCache, effect: TakeIdentity) -> None:
    """Finish an import, and compute the foreign entry counts that the imported records lack."""
    view.invalidate()
    count_foreign_entries(view.connection)
    view.connection.execute(sql.TAKE_IDENTITY, (effect.store_id,))


EFFECTS: Mapping[type[Effect], Callable[[TransactionCache, Any], None]] = MappingProxyType(
    {
        AddInode: _add_inode,
        ChangeInode: _change_inode,
        TouchDirectory: _touch_directory,
        ReplaceBlob: _replace_blob,
        ReplaceCopies: _replace_copies,
        QueueReplication: _queue_replication,
        ReplaceReplication: _replace_replication,
        RemoveInode: _remove_inode,
        RemoveTree: _remove_tree,
        MoveTree: _move_tree,
        DetachTree: _detach_tree,
        CountForeign: _count_foreign,
        AddLink: _add_link,
        UseLink: _use_link,
        ChangeLink: _change_link,
        RemoveLink: _remove_link,
        PutInstance: _put_instance,
        ForgetNode: _forget_node,
        ReplaceRoot: _replace_root,
        AddGarbage: _add_garbage,
        DropContent: _drop_content,
        AddCondemned: _add_condemned,
        MarkImport: _mark_import,
        TakeIdentity: _take_identity,
    }
)
"""The handler for each effect. A handler runs in the cache's transaction and keeps the cache up to date."""
