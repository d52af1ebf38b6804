"""Encodes a decision's effects, and maintenance commands, as arguments for ``effects.lua``."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from callfs.metadata.commands import (
    Command,
    Condemn,
    Condemned,
    DropGarbage,
    ForgetCondemned,
    PostponeReplication,
    Purged,
    PurgeLinks,
    TakeApart,
)
from callfs.metadata.decisions.effects import (
    AddCondemned,
    AddGarbage,
    AddInode,
    AddLink,
    ChangeInode,
    ChangeLink,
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
    ReplaceBlob,
    ReplaceCopies,
    ReplaceReplication,
    ReplaceRoot,
    Retention,
    TakeIdentity,
    TouchDirectory,
    UseLink,
)
from callfs.metadata.decisions.imports import ClearImport
from callfs.metadata.redis.records import (
    blob_record,
    decode_reply,
    garbage_number,
    inode_head,
    inode_record,
    instance_record,
    link_record,
    packed_id,
    packed_instant,
    packed_instants,
    place_text,
    replication_record,
)
from callfs.model import LocalPlacement

Words = tuple[str | bytes | int, ...]


def encode_effects(effects: Sequence[Effect]) -> tuple[Words, ...]:
    """Encode each effect as its name and arguments. ``MoveTree`` is skipped: a tree moves with its top inode."""
    return tuple(words for effect in effects if not isinstance(effect, MoveTree) for words in _encoded(effect))


def _encoded(effect: Effect) -> Iterator[Words]:
    yield _WORDS[type(effect)](effect)
    if isinstance(effect, AddInode | ReplaceBlob):
        blob = effect.inode.blob if isinstance(effect, AddInode) else effect.blob
        if blob is not None and blob.metadata_bytes is not None:
            yield "content", blob.id, effect.content
    if isinstance(effect, ReplaceCopies) and effect.content is not None:
        yield "content", effect.blob.id, effect.content


def _retained(retention: Retention) -> tuple[int, int]:
    return retention.local_at, retention.elsewhere_at


def _add_inode(effect: AddInode) -> Words:
    return "add", packed_id(effect.inode.id), inode_record(effect.inode)


def _change_inode(effect: ChangeInode | ReplaceRoot) -> Words:
    return "change", packed_id(effect.inode.id), inode_head(effect.inode)


def _touch_directory(effect: TouchDirectory) -> Words:
    return "touch", packed_id(effect.directory_id), packed_instants(effect.at, effect.at)


def _replace_blob(effect: ReplaceBlob) -> Words:
    return "replace", packed_id(effect.inode_id), blob_record(effect.blob), *_retained(effect.retention)


def _replace_copies(effect: ReplaceCopies) -> Words:
    return "copies", packed_id(effect.inode_id), blob_record(effect.blob)


def _queue_replication(effect: QueueReplication) -> Words:
    entry = effect.replication
    return "queue", entry.blob_id, entry.due_at, replication_record(entry)


def _replace_replication(effect: ReplaceReplication) -> Words:
    entry = effect.replication
    return "requeue", entry.blob_id, entry.due_at, replication_record(entry)


def _remove_inode(effect: RemoveInode) -> Words:
    return "remove", packed_id(effect.inode.id), *_retained(effect.retention)


def _detach_tree(effect: DetachTree) -> Words:
    return "detach", packed_id(effect.inode.id)


def _add_link(effect: AddLink) -> Words:
    link = effect.link
    return "add_link", link.token_hash, link.inode_id, link_record(link), link.expires_at


def _use_link(effect: UseLink) -> Words:
    return "use_link", effect.token_hash, effect.at, packed_instant(effect.at)


def _change_link(effect: ChangeLink) -> Words:
    link = effect.link
    return "change_link", link.token_hash, link_record(link), "" if link.used_at is None else link.used_at


def _put_instance(effect: PutInstance) -> Words:
    return "instance", effect.instance.id, instance_record(effect.instance)


def _forget_node(effect: ForgetNode) -> Words:
    return "forget_node", effect.instance_id, place_text(LocalPlacement(effect.instance_id))


def _add_garbage(effect: AddGarbage) -> Words:
    blob = effect.blob
    return "add_garbage", blob.id, place_text(blob.placement), effect.not_before_at, blob.size, blob.sha256


def _add_condemned(effect: AddCondemned) -> Words:
    return "add_condemned", effect.blob_id, effect.condemned_at


_WORDS: Mapping[type[Effect], Callable[[Any], Words]] = MappingProxyType(
    {
        AddInode: _add_inode,
        ChangeInode: _change_inode,
        TouchDirectory: _touch_directory,
        ReplaceBlob: _replace_blob,
        ReplaceCopies: _replace_copies,
        QueueReplication: _queue_replication,
        ReplaceReplication: _replace_replication,
        RemoveInode: _remove_inode,
        DetachTree: _detach_tree,
        AddLink: _add_link,
        UseLink: _use_link,
        ChangeLink: _change_link,
        RemoveLink: lambda effect: ("remove_link", effect.token_hash),
        PutInstance: _put_instance,
        ForgetNode: _forget_node,
        ReplaceRoot: _change_inode,
        AddGarbage: _add_garbage,
        DropContent: lambda effect: ("drop_content", effect.blob_id),
        AddCondemned: _add_condemned,
        MarkImport: lambda effect: ("mark_import", effect.import_id),
        TakeIdentity: lambda effect: ("take_identity", effect.store_id),
    }
)


def sweep_words(command: Command[Any]) -> Words | None:
    """Encode a command that only maintains a queue as a single effect. Return ``None`` for other commands."""
    match command:
        case TakeApart():
            return "take_apart", command.at, command.garbage_not_before_at, command.limit
        case PurgeLinks():
            return "purge_links", command.expired_before_at, command.used_before_at, command.limit
        case DropGarbage():
            return "drop_garbage", len(command.ids), *map(garbage_number, command.ids)
        case Condemn():
            blob_ids = tuple(dict.fromkeys(command.blob_ids))
            return "condemn", command.at, len(blob_ids), *blob_ids
        case ForgetCondemned():
            return "forget_condemned", command.before_at
        case PostponeReplication():
            return "postpone", command.blob_id, command.due_at, packed_instant(command.due_at), command.by or ""
        case ClearImport():
            return "clear_import", command.import_id, command.limit
    return None


def sweep_result(command: Command[Any], results: Sequence[bytes]) -> Purged | Condemned:
    """Build the result of a maintenance command from its effect's reply."""
    if isinstance(command, Condemn):
        return Condemned(tuple(blob_id.decode() for blob_id in decode_reply(results[0])))
    return Purged(int(results[0]))
