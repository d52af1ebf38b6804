"""
Translates a decision's effects into SQL statements.

A statement that guards against write conflicts specifies how many rows it must match.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple, cast

from callfs import paths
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
from callfs.metadata.postgres import feed
from callfs.metadata.postgres.connection import adapt_sql
from callfs.metadata.postgres.directories import directory_statements
from callfs.metadata.postgres.statements import Statement
from callfs.metadata.records import DropRecords, SetRecord
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import (
    INLINE_DATA_KINDS,
    LOCAL_KIND,
    garbage_values,
    inode_values,
    layout_column,
    link_values,
    placement_columns,
    terms_column,
    with_roles,
)
from callfs.model import INLINE, REMOVED_INODE_ID, BlobRef, Link

# ruff: noqa: S608 -- statements are built only from constants

OF_INODES = "inode_id = ANY(%s::uuid[])"
# Ordering by an expression keeps the planner from scanning the whole index of blob IDs to avoid a sort.
QUEUE_GARBAGE = f"""INSERT INTO callfs_fs_garbage (blob_id, kind, instance_id, size, sha256, not_before_at)
    SELECT blob_id, kind, instance_id, size, sha256,
        CASE WHEN kind = %s AND role >= 0 THEN %s::bigint ELSE %s::bigint END
    FROM callfs_fs_blobs WHERE {OF_INODES} AND kind NOT IN {INLINE_DATA_KINDS} ORDER BY blob_id || ''"""
DROP_CONTENTS = f"""DELETE FROM callfs_fs_contents WHERE blob_id = ANY(ARRAY(
    SELECT blob_id FROM callfs_fs_blobs WHERE {OF_INODES} AND kind IN {INLINE_DATA_KINDS}))"""
DETACH_BLOBS = adapt_sql(sql.delete_blobs(OF_INODES))
UNLINK = adapt_sql(sql.delete_links(OF_INODES))
REMOVE_INODES = "DELETE FROM callfs_fs_tree WHERE id = ANY(%s::uuid[])"
LOCK_INODES = """SELECT 1 FROM unnest(%s::uuid[], %s::bigint[]) seen (id, generation) CROSS JOIN LATERAL (
    SELECT FROM callfs_fs_tree i WHERE i.id = seen.id AND i.generation = seen.generation FOR UPDATE) locked"""

_CHANGE_INODE = adapt_sql(f"{sql.CHANGE_INODE} AND generation = ?")
_DETACH = "UPDATE callfs_fs_tree SET parent_id = %s, name = %s, generation = generation + 1 WHERE id = %s"
_MOVE_LINK = "UPDATE callfs_fs_links SET inode_id = %s, used_at = %s, terms = %s WHERE token_hash = %s"
_ADD_INODE = adapt_sql(sql.ADD_INODE)
_ADD_BLOB = """INSERT INTO callfs_fs_blobs (inode_id, role, blob_id, kind, instance_id, size, sha256, layout)
    VALUES (%s, %s, %s, %s, %s, %s, %s, %s)"""
_REPLACE_ONLY_COPY = """UPDATE callfs_fs_blobs SET blob_id = %s, size = %s, sha256 = %s
    WHERE inode_id = %s AND role = 0"""
_ADD_CONTENT = "INSERT INTO callfs_fs_contents (blob_id, data) VALUES (%s, %s)"
_REPLACE_CONTENT = "UPDATE callfs_fs_contents SET blob_id = %s, data = %s WHERE blob_id = %s"
_DROP_CONTENT = "DELETE FROM callfs_fs_contents WHERE blob_id = %s"
_PUT_INSTANCE = """INSERT INTO callfs_fs_instances (id, root_id, api_endpoint, last_seen_at) VALUES (%s, %s, %s, %s)
    ON CONFLICT (id) DO UPDATE SET root_id = excluded.root_id, api_endpoint = excluded.api_endpoint,
    last_seen_at = excluded.last_seen_at"""

_ENABLE_FULL_SCANS = """SELECT set_config(name, 'on', true) FROM unnest(
    ARRAY['enable_seqscan', 'enable_bitmapscan', 'enable_hashjoin', 'enable_mergejoin']) name"""
# A directory has foreign content if and only if some entry below it has a different owner than that entry's parent.
_COUNT_FOREIGN = """WITH RECURSIVE marked (id) AS (
    SELECT c.parent_id FROM callfs_fs_tree c JOIN callfs_fs_tree p ON p.id = c.parent_id WHERE c.owner <> p.owner
    UNION SELECT i.parent_id FROM marked JOIN callfs_fs_tree i ON i.id = marked.id
    ), counted (id, others) AS (
    SELECT c.parent_id, count(*) FROM callfs_fs_tree c JOIN callfs_fs_tree p ON p.id = c.parent_id
    LEFT JOIN marked m ON m.id = c.id
    WHERE c.name > '' AND (c.owner <> p.owner OR m.id IS NOT NULL) GROUP BY c.parent_id)
    UPDATE callfs_fs_tree d SET others = counted.others FROM counted WHERE d.id = counted.id"""


_WRITTEN_ELSEWHERE = (TouchDirectory, SetForeignCount, MoveTree)
"""Effects without statements of their own. A tree moves with its top inode."""

_ADD = "INSERT INTO callfs_fs_records (key, value) VALUES (%s, %s)"
_REPLACE = "UPDATE callfs_fs_records SET value = %s WHERE key = %s AND value = %s"
_DELETE = "DELETE FROM callfs_fs_records WHERE key = %s AND value = %s"
_DROP_KEY = "DELETE FROM callfs_fs_records WHERE key = %s"
_DROP_RANGE = adapt_sql(sql.DROP_RECORDS)
# An unchanged record is not rewritten, so that it leaves no dead row behind.
_OVERWRITE = f"""{_ADD} ON CONFLICT (key) DO UPDATE SET value = excluded.value
    WHERE callfs_fs_records.value <> excluded.value"""


class _PassLink(NamedTuple):
    link: Link


def statements_for(effects: Sequence[Effect], seen_counts: Mapping[str, int]) -> Iterator[Statement]:
    """
    Yield the statements for a decision's effects.

    :param seen_counts: the foreign entry counts that the decision read, by directory ID.
    """
    changes: list[bytes] = []
    writes = [effect for effect in effects if isinstance(effect, SetRecord | DropRecords)]
    for kind, run in groupby(_with_passed_links(effects), type):
        if kind is RemoveInode:
            yield from _remove_inodes(cast("Iterator[RemoveInode]", run))
        elif kind is Append:
            changes += [effect.value for effect in cast("Iterator[Append]", run)]
        elif kind is SetRecord or kind is DropRecords:
            # No other table depends on the records, so all of them are written in the place of the first.
            yield from record_statements(writes)
            writes = []
        elif kind not in _WRITTEN_ELSEWHERE:
            for effect in run:
                yield from _EFFECTS[kind](effect)
    if changes:
        yield feed.append(changes)
    # Update directories last, so that commands in the same directory hold its row lock only during their COMMIT.
    yield from directory_statements(effects, seen_counts)


def _with_passed_links(effects: Sequence[Effect]) -> list[Effect | _PassLink]:
    """Merge the removal of a link with its immediate addition to another file."""
    merged: list[Effect | _PassLink] = []
    for effect in effects:
        if type(effect) is AddLink and merged[-1:] == [RemoveLink(effect.link.token_hash)]:
            merged[-1] = _PassLink(effect.link)
        else:
            merged.append(effect)
    return merged


def _add_inode(effect: AddInode) -> Iterator[Statement]:
    yield Statement(_ADD_INODE, inode_values(effect.inode), independent=True)
    if effect.inode.blob is not None:
        yield from _add_blob(effect.inode.id, effect.inode.blob)
        yield from _add_content(effect.inode.blob, effect.content)


def _add_blob(inode_id: str, blob: BlobRef) -> Iterator[Statement]:
    for role, each in with_roles(blob):
        location = placement_columns(each.placement)
        values = (inode_id, role, each.id, *location, each.size, each.sha256, layout_column(each.placement))
        yield Statement(_ADD_BLOB, values, independent=True)


def _add_content(blob: BlobRef, content: bytes | None) -> Iterator[Statement]:
    if blob.metadata_bytes is not None and content is not None:
        yield Statement(_ADD_CONTENT, (blob.id, content), independent=True)


def _change_inode(effect: ChangeInode) -> Iterator[Statement]:
    """Update an inode. A directory's count may change too, and one statement cannot update a row twice."""
    values = (*inode_values(effect.inode), effect.inode.generation - 1)
    # A retained inode makes way for the one that takes its name.
    is_independent = not effect.inode.is_directory and not paths.is_hidden(effect.inode.path)
    yield Statement(_CHANGE_INODE, values, rows=1, independent=is_independent)


def _detach_tree(effect: DetachTree) -> Iterator[Statement]:
    yield Statement(_DETACH, (REMOVED_INODE_ID, effect.inode.id, effect.inode.id), rows=1)


def _replace_blob(effect: ReplaceBlob) -> Iterator[Statement]:
    """Replace a file's blob. The preceding effect updated the inode, so its row is locked."""
    old, new, heir = effect.old, effect.blob, effect.heir
    if old.placement == new.placement == INLINE:
        if heir is None:
            yield Statement(_REPLACE_CONTENT, (new.id, effect.content, old.id), rows=1, independent=True)
        else:
            yield from _add_content(new, effect.content)
        yield Statement(
            _REPLACE_ONLY_COPY, (new.id, new.size, new.sha256, effect.inode_id), rows=1, independent=True
        )
    else:
        yield from _discard_blobs([effect.inode_id], [old], effect.retention if heir is None else None)
        yield from _add_blob(effect.inode_id, new)
        yield from _add_content(new, effect.content)
    if heir is not None:
        yield Statement(_ADD_INODE, inode_values(heir), independent=True)
        yield from _add_blob(heir.id, old)


def _replace_copies(effect: ReplaceCopies) -> Iterator[Statement]:
    """Replace a file's copies. The preceding effect updated the inode, so its row is locked."""
    yield Statement(DETACH_BLOBS, ([effect.inode_id],))
    yield from _add_blob(effect.inode_id, effect.blob)
    yield from _add_content(effect.blob, effect.content)


def _remove_inodes(effects: Iterator[RemoveInode]) -> Iterator[Statement]:
    """Remove inodes together, so that a purge needs only a few statements."""
    for retention, batch in groupby(effects, lambda effect: effect.retention):
        inodes = sorted((effect.inode for effect in batch), key=lambda inode: inode.id)
        ids = [inode.id for inode in inodes]
        yield Statement(LOCK_INODES, (ids, [inode.generation for inode in inodes]), rows=len(ids))
        if blobs := [inode.blob for inode in inodes if inode.blob is not None]:
            yield from _discard_blobs(ids, blobs, retention)
        yield Statement(UNLINK, (ids,))
        yield Statement(REMOVE_INODES, (ids,), rows=len(ids))


def _discard_blobs(
    inode_ids: list[str], blobs: Sequence[BlobRef], retention: Retention | None
) -> Iterator[Statement]:
    """
    Detach the blobs of inodes. Content in the metadata store is deleted, and the rest is queued for deletion.

    :param retention: ``None`` to keep the content for another inode.
    """
    if retention is not None and any(blob.metadata_bytes is not None for blob in blobs):
        yield Statement(DROP_CONTENTS, (inode_ids,))
    if retention is not None and any(blob.stored_blobs() for blob in blobs):
        yield Statement(QUEUE_GARBAGE, (LOCAL_KIND, retention.local_at, retention.remote_at, inode_ids))
    yield Statement(DETACH_BLOBS, (inode_ids,))


def _add_link(effect: AddLink) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.ADD_LINK), link_values(effect.link))


def _pass_link(effect: _PassLink) -> Iterator[Statement]:
    """Update a link in place. If its row were replaced, a command that waits for the row would find no link."""
    link = effect.link
    yield Statement(_MOVE_LINK, (link.inode_id, link.used_at, terms_column(link), link.token_hash), rows=1)


def _use_link(effect: UseLink) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.USE_LINK), (effect.at, effect.token_hash), rows=1)


def _change_link(effect: ChangeLink) -> Iterator[Statement]:
    link = effect.link
    yield Statement(adapt_sql(sql.CHANGE_LINK), (link.used_at, terms_column(link), link.token_hash), rows=1)


def _remove_link(effect: RemoveLink) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.REMOVE_LINK), (effect.token_hash,), rows=1)


def _put_instance(effect: PutInstance) -> Iterator[Statement]:
    node = effect.instance
    yield Statement(_PUT_INSTANCE, (node.id, node.root_id, node.api_endpoint, node.last_seen_at))


def _forget_node(effect: RemoveInstance) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.DROP_GARBAGE_ON), (LOCAL_KIND, effect.instance_id))
    yield Statement(adapt_sql(sql.FORGET_INSTANCE), (effect.instance_id,))


def _take_identity(effect: SetStoreId) -> Iterator[Statement]:
    """Finish an import, and compute the foreign entry counts that its records do not include."""
    yield Statement(_ENABLE_FULL_SCANS, ())
    yield Statement(_COUNT_FOREIGN, ())
    yield Statement(adapt_sql(sql.SET_STORE_ID), (effect.store_id,))


def _replace_root(effect: ReplaceRoot) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.CHANGE_INODE), inode_values(effect.inode), rows=1)


def _add_garbage(effect: AddGarbage) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.ADD_GARBAGE), garbage_values(effect.blob, effect.not_before_at))


def _add_condemned(effect: AddCondemned) -> Iterator[Statement]:
    yield Statement(adapt_sql(sql.ADD_CONDEMNED), (effect.blob_id, effect.condemned_at))


_EFFECTS: Mapping[type, Callable[[Any], Iterator[Statement]]] = frozendict(
    {
        AddInode: _add_inode,
        ChangeInode: _change_inode,
        DetachTree: _detach_tree,
        ReplaceBlob: _replace_blob,
        ReplaceCopies: _replace_copies,
        AddLink: _add_link,
        _PassLink: _pass_link,
        UseLink: _use_link,
        ChangeLink: _change_link,
        RemoveLink: _remove_link,
        PutInstance: _put_instance,
        RemoveInstance: _forget_node,
        ReplaceRoot: _replace_root,
        AddGarbage: _add_garbage,
        DropContent: lambda effect: iter([Statement(_DROP_CONTENT, (effect.blob_id,))]),
        AddCondemned: _add_condemned,
        MarkImport: lambda effect: iter([Statement(adapt_sql(sql.MARK_IMPORT), (effect.import_id,))]),
        SetStoreId: _take_identity,
    }
)
"""The function that yields each effect type's statements, in execution order."""


def record_statements(writes: Sequence[SetRecord | DropRecords]) -> list[Statement]:
    """Return statements that have the same result as applying ``writes`` in order."""
    merged = _one_per_key(writes)
    return [statement for write in writes for statement in _in_order(write)] if merged is None else merged


def _one_per_key(writes: Sequence[SetRecord | DropRecords]) -> list[Statement] | None:
    """
    Return one independent statement per key, or ``None`` if that is not possible.

    This covers the index records of a file write, which can then share a statement with its other changes.
    """
    merged: dict[str, Statement] = {}
    for write in writes:
        key = write.key
        if key is None:
            return None
        previous = merged[key].text if key in merged else None
        if isinstance(write, DropRecords) and previous != _ADD:
            merged[key] = Statement(_DROP_KEY, (key,), independent=True)
        elif isinstance(write, SetRecord) and write.old is None and write.new is not None:
            if previous not in (None, _DROP_KEY):
                return None
            merged[key] = Statement(_OVERWRITE if previous else _ADD, (key, write.new), independent=True)
        else:
            return None
    return list(merged.values())


def _in_order(write: SetRecord | DropRecords) -> Iterator[Statement]:
    if isinstance(write, DropRecords):
        yield Statement(_DROP_RANGE, (write.start, write.end))
        return
    if write.old is None:
        # An assertion that the record is absent inserts it too, because that makes a concurrent insert wait.
        yield Statement(_ADD, (write.key, write.new or b""))
    if write.new is None:
        yield Statement(_DELETE, (write.key, write.old or b""), rows=1)
    elif write.old is not None:
        yield Statement(_REPLACE, (write.new, write.key, write.old), rows=1)
