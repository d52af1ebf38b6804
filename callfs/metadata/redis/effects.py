"""Encodes a decision's effects, and maintenance commands, as arguments for ``effects.lua``."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from callfs.metadata.buckets.versions import DeleteObject
from callfs.metadata.commands import (
    ClearImport,
    Command,
    Condemn,
    Condemned,
    DropGarbage,
    ForgetCondemned,
    PostponeExpiry,
    Purge,
    Purged,
    PurgeLinks,
    Remove,
)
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
    SetStoreId,
    TouchDirectory,
    UseLink,
)
from callfs.metadata.records import EXPORTED_RANGES, DropRecords, SetRecord, key_range
from callfs.metadata.redis.records import (
    blob_record,
    decode_reply,
    encode_placement,
    garbage_number,
    inode_head,
    inode_record,
    instance_record,
    link_record,
    packed_id,
    packed_timestamp,
    packed_timestamps,
)
from callfs.model import LocalPlacement

ScriptArgs = tuple[str | bytes | int, ...]


def encode_effects(effects: Sequence[Effect]) -> tuple[ScriptArgs, ...]:
    """Encode each effect as its name and arguments. ``MoveTree`` is skipped: a tree moves with its top inode."""
    return tuple(args for effect in effects if not isinstance(effect, MoveTree) for args in _encode_effect(effect))


def script_options(command: Command[Any], effects: Sequence[Effect]) -> Iterator[ScriptArgs]:
    """Yield the effects that precede a command's own and change how the script behaves."""
    # A server at maxmemory still accepts deletions and upkeep. With attribute changes, clients could add any amount
    # of data.
    may_grow = command.needs_space or any(isinstance(effect, ChangeInode) for effect in effects)
    is_deletion = isinstance(command, Remove | Purge | PostponeExpiry)
    if isinstance(command, DeleteObject):  # for a missing key, it only adds a marker
        may_grow = all(isinstance(effect, SetRecord) for effect in effects) and bool(effects)
    if not may_grow or is_deletion:
        yield ("ignore_memory_limit",)
    elif effects and isinstance(effects[0], DropRecords):
        yield ("check_memory_limit",)
    # Jobs renew their leases every few seconds, which must not make an export fail.
    if effects and not any(map(_affects_export, effects)):
        yield ("spare_exports",)


def _affects_export(effect: Effect) -> bool:
    if not isinstance(effect, SetRecord | DropRecords):
        return True
    start, end = key_range(effect.key) if isinstance(effect, SetRecord) else (effect.start, effect.end)
    return any(start < last and first < end for first, last in EXPORTED_RANGES)


def _encode_effect(effect: Effect) -> Iterator[ScriptArgs]:
    if isinstance(effect, SetRecord):
        if effect.old is not None:
            yield "drop_records", *key_range(effect.key)
        if effect.new is not None:
            yield "add_record", effect.key, effect.new
        return
    if isinstance(effect, RemoveInode) and effect.retention is None:
        yield "copies", packed_id(effect.inode.id), b""  # leave no blob to discard
    yield _ENCODERS[type(effect)](effect)
    if isinstance(effect, AddInode | ReplaceBlob | ReplaceCopies):
        blob = effect.inode.blob if isinstance(effect, AddInode) else effect.blob
        if blob is not None and blob.metadata_bytes is not None and effect.content is not None:
            yield "content", blob.id, effect.content
    if isinstance(effect, ReplaceBlob) and effect.heir is not None:
        yield _add_inode(AddInode(effect.heir))


def _retention_args(retention: Retention | None) -> tuple[int, int]:
    return (0, 0) if retention is None else (retention.local_at, retention.remote_at)


def _add_inode(effect: AddInode) -> ScriptArgs:
    return "add", packed_id(effect.inode.id), inode_record(effect.inode)


def _change_inode(effect: ChangeInode | ReplaceRoot) -> ScriptArgs:
    return "change", packed_id(effect.inode.id), inode_head(effect.inode)


def _touch_directory(effect: TouchDirectory) -> ScriptArgs:
    return "touch", packed_id(effect.directory_id), packed_timestamps(effect.at, effect.at)


def _replace_blob(effect: ReplaceBlob) -> ScriptArgs:
    if effect.heir is not None:
        return _replace_copies(effect)
    return "replace", packed_id(effect.inode_id), blob_record(effect.blob), *_retention_args(effect.retention)


def _replace_copies(effect: ReplaceCopies | ReplaceBlob) -> ScriptArgs:
    return "copies", packed_id(effect.inode_id), blob_record(effect.blob)


def _remove_inode(effect: RemoveInode) -> ScriptArgs:
    return "remove", packed_id(effect.inode.id), *_retention_args(effect.retention)


def _detach_tree(effect: DetachTree) -> ScriptArgs:
    return "detach", packed_id(effect.inode.id)


def _add_link(effect: AddLink) -> ScriptArgs:
    link = effect.link
    return "add_link", link.token_hash, link.inode_id, link_record(link), link.expires_at


def _use_link(effect: UseLink) -> ScriptArgs:
    return "use_link", effect.token_hash, effect.at, packed_timestamp(effect.at)


def _change_link(effect: ChangeLink) -> ScriptArgs:
    link = effect.link
    return "change_link", link.token_hash, link_record(link), "" if link.used_at is None else link.used_at


def _put_instance(effect: PutInstance) -> ScriptArgs:
    return "instance", effect.instance.id, instance_record(effect.instance)


def _forget_node(effect: RemoveInstance) -> ScriptArgs:
    return "forget_node", effect.instance_id, encode_placement(LocalPlacement(effect.instance_id))


def _add_garbage(effect: AddGarbage) -> ScriptArgs:
    blob = effect.blob
    return "add_garbage", blob.id, encode_placement(blob.placement), effect.not_before_at, blob.size, blob.sha256


def _add_condemned(effect: AddCondemned) -> ScriptArgs:
    return "add_condemned", effect.blob_id, effect.condemned_at


_ENCODERS: Mapping[type[Effect], Callable[[Any], ScriptArgs]] = frozendict(
    {
        AddInode: _add_inode,
        ChangeInode: _change_inode,
        TouchDirectory: _touch_directory,
        ReplaceBlob: _replace_blob,
        ReplaceCopies: _replace_copies,
        RemoveInode: _remove_inode,
        DetachTree: _detach_tree,
        AddLink: _add_link,
        UseLink: _use_link,
        ChangeLink: _change_link,
        RemoveLink: lambda effect: ("remove_link", effect.token_hash),
        PutInstance: _put_instance,
        RemoveInstance: _forget_node,
        ReplaceRoot: _change_inode,
        AddGarbage: _add_garbage,
        DropContent: lambda effect: ("drop_content", effect.blob_id),
        AddCondemned: _add_condemned,
        MarkImport: lambda effect: ("mark_import", effect.import_id),
        SetStoreId: lambda effect: ("take_identity", effect.store_id),
        DropRecords: lambda effect: ("drop_records", effect.start, effect.end),
        Append: lambda effect: ("append", effect.value),
    }
)


def encode_maintenance(command: Command[Any]) -> ScriptArgs | None:
    """Encode a command that only maintains a queue as a single effect. Return ``None`` for other commands."""
    match command:
        case PurgeLinks():
            return "purge_links", command.expired_before_at, command.used_before_at, command.limit
        case DropGarbage():
            return "drop_garbage", len(command.ids), *map(garbage_number, command.ids)
        case Condemn():
            blob_ids = tuple(dict.fromkeys(command.blob_ids))
            return "condemn", command.at, len(blob_ids), *blob_ids
        case ForgetCondemned():
            return "forget_condemned", command.before_at
        case ClearImport():
            return "clear_import", command.import_id, command.limit
    return None


def maintenance_result(command: Command[Any], results: Sequence[bytes]) -> Purged | Condemned:
    """Build the result of a maintenance command from its effect's reply."""
    if isinstance(command, Condemn):
        return Condemned(tuple(blob_id.decode() for blob_id in decode_reply(results[0])))
    return Purged(int(results[0]))
