"""
Adapts commands to a cluster that still has members of an older release.

Callers always build the newest form of a command. Until the last member is upgraded, the store passes it to
:func:`apply_compatibly`, which lowers it to a form that every member can apply, or refuses it with 503.

A field or a command may be dropped only if the older release does without it, and no client is promised its effect.
Everything else is refused. That is the default, so a new command needs no code here. Never drop a field if
that exposes data.

Callers still have two duties. The caller of a write sets the mtime afterward if the returned inode lacks it. And
because a command cannot move content, a write must keep the placement of the file that it replaces until format 3.

Ask the store for its level with ``supports`` or ``require`` only if code must know it before it applies anything.
``tests/test_architecture.py`` lists the modules that do.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, cast

from msgspec import UNSET
from msgspec.structs import replace

from callfs import paths
from callfs.metadata import system_attributes
from callfs.metadata.buckets.directories import CreateBucket
from callfs.metadata.buckets.publishing import CreateAclToken, SetObjectAcl, SetPublication
from callfs.metadata.commands import (
    ClaimLink,
    Command,
    CreateDirectory,
    CreateFile,
    IssueLink,
    LockPath,
    MarkDamaged,
    MarkDraining,
    Move,
    NoteCopy,
    Purge,
    Purged,
    PutFile,
    RegisterInstance,
    Relocate,
    Remove,
    RepairInline,
    SetDirectory,
    SetEncryption,
    SettleClaim,
    TakeApart,
)
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.decisions.tree.preconditions import check_inside, check_preconditions
from callfs.metadata.features import COMMAND_VERSION, Feature, require
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.older_saves import apply_by_older_rules
from callfs.metadata.storage.stored import S3, form_of
from callfs.model import (
    FILE_MODE,
    INLINE,
    BlobRef,
    DamagedShards,
    Delivery,
    ErasurePlacement,
    LinkTerms,
    LocalPlacement,
    Preconditions,
    ReplicationTask,
    S3Placement,
)

_SKIPPED: Mapping[type[Command[Any]], Purged | None] = {
    MarkDamaged: Purged(0),  # repair is paused, and the inventory after the upgrade finds the damage again
    MarkDraining: Purged(0),  # the drain itself works, but the node keeps accepting new files
    NoteCopy: None,  # an interrupted copy is not cleaned up
    TakeApart: Purged(0),  # format 1 deletes a tree immediately
}
"""The bookkeeping commands that an older cluster does without, and their results in that case."""

_ACTIONS: Mapping[type[Command[Any]], str] = {
    CreateBucket: "creating this bucket",
    CreateDirectory: "creating a directory with a mode",
    IssueLink: "creating a link with a password, for several uses or for a directory",
    LockPath: "locking",
    Move: "replacing a directory or changing stored headers",
    Remove: "deleting permanently",
    RepairInline: "repairing inline content",
    SetAccess: "changing the access to a directory",
    SetDirectory: "changing this policy",
    SetEncryption: "encryption",
    SetPublication: "changing the public access to a bucket",
    CreateAclToken: "publishing an object",
    SetObjectAcl: "publishing an object",
}
"""What the user asked for if a command is refused. The message names other commands by their tag."""


class LocalNode(NamedTuple):
    """The settings of the proposing node from which format 2's replication tasks are derived."""

    instance_id: str
    replica_backend: str | None


def is_supported(version: int, command: Command[Any]) -> bool:
    """Return whether a cluster with this command version can apply a command without :func:`apply_compatibly`."""
    return version >= COMMAND_VERSION or version >= max(Feature.FORMAT_5, command.required_feature())


async def apply_compatibly[R](
    store: IMetadataStore, command: Command[R], node: LocalNode | None, apply: Callable[[Command[R]], Awaitable[R]]
) -> R:
    """
    Apply a command in a form that all members of the cluster support.

    :param node: the proposing node, or ``None`` to queue no replication tasks.
    :param apply: applies a command as it is.
    :raises callfs.errors.ServiceUnavailable: the command has no such form. Nothing was changed.
    """
    if type(command) in _SKIPPED and not store.supports(command.since):
        return cast(R, _SKIPPED[type(command)])

    async def apply_lowered(step: Command[Any]) -> Any:
        lowered = lower(store, step, node)
        if lowered is not step:
            await _check_dropped_conditions(store, step)
        return await apply(lowered)

    if store.supports(Feature.FORMAT_5):
        return await apply(lower(store, command))
    return cast(R, await apply_by_older_rules(store, command, apply_lowered))


def lower[R](store: IMetadataStore, command: Command[R], node: LocalNode | None = None) -> Command[R]:
    """
    Return the form of a command that all members support. This does no I/O, so it also serves as an early check.

    :raises callfs.errors.ServiceUnavailable: there is no such form.
    """
    if isinstance(command, CreateFile | PutFile):
        require_attributes(store, command.headers, command.mode)
    elif isinstance(command, Move):
        require_attributes(store, command.attributes.headers)
    if isinstance(command, Move | Remove) and command.preconditions.if_readable:
        require(store, Feature.FORMAT_6, "the condition X-CallFS-If-Readable")
    if not store.supports(Feature.FORMAT_4):
        command = _to_format_3(command)
    if not store.supports(Feature.FORMAT_3):
        command = _to_format_2(command, node)
    if not store.supports(Feature.FORMAT_2):
        command = _to_format_1(command)
    action = _ACTIONS.get(type(command), f"the operation {command.__struct_config__.tag}")
    require(store, command.required_feature(), action)
    return command


def require_attributes(store: IMetadataStore, headers: Mapping[str, str] | None, mode: int | None = None) -> None:
    """
    Check that a write can store these attributes. :func:`lower` repeats this, so call it only to refuse a write
    before its body is read.

    :raises callfs.errors.ServiceUnavailable: the write's command would be refused.
    """
    if system_attributes.has_any(headers):
        require(store, Feature.FORMAT_3, "storing tags or user metadata")
    # Format 1 does not enforce the mode, but a file that lost it would stay readable after the upgrade.
    if mode is not None and mode != FILE_MODE:
        require(store, Feature.FORMAT_2, "creating a file with a mode")


def require_part_mode(store: IMetadataStore, mode: int | None) -> None:
    """Like :func:`require_attributes`, for a part. Format 3 drops its mode, so its object would be readable."""
    if mode is not None:
        require(store, Feature.FORMAT_4, "copying a private file in parts")


def _to_format_3(command: Command[Any]) -> Command[Any]:
    """Return a command without the fields of format 4 that it can do without."""
    if isinstance(command, Purge) and command.shortage is not None:
        return replace(command, shortage=None)  # the purge is only logged
    if isinstance(command, CreateDirectory) and command.is_implicit is not UNSET:
        return replace(command, is_implicit=UNSET)  # the older release imports every directory as a key
    if isinstance(command, Move) and command.destination_inside is not None:
        return replace(command, destination_inside=None)
    if isinstance(command, IssueLink) and isinstance(command.more, LinkTerms):
        terms = replace(command.more, closed=None, salt=None)  # it follows the rules for older links
        return replace(command, more=UNSET if terms == LinkTerms() else terms)
    return command


def _to_format_2(command: Command[Any], node: LocalNode | None) -> Command[Any]:
    """Return a command without the fields of format 3 that it can do without."""
    match command:
        case CreateFile() | PutFile():
            task = command.replicate if command.goal is None else _replication_task(command.blob, node)
            conditions = replace(command.preconditions, inside=None)
            command = replace(command, goal=None, is_guess=False, replicate=task)
            return replace(command, mtime=None, succeeds=None, preconditions=conditions)
        case CreateDirectory():
            return replace(command, preconditions=replace(command.preconditions, inside=None))
        case Move():
            return replace(command, succeeds=None, destination_if_match=None)
        case Remove():
            return replace(command, is_scratch=UNSET)  # there is no history to keep it out of
        case Relocate():
            task = command.replicate or _replication_task(command.blob, node)
            return replace(command, goal=None, gone_nodes=(), replicate=task)
        case ClaimLink():
            return replace(command, claim=replace(command.claim, delivery=UNSET))
        case SettleClaim(delivery=Delivery(has_last_byte=has_last_byte)):
            # Without byte counts, the response with the last byte counts as the use.
            return replace(command, used=command.used and has_last_byte, delivery=None)
        case RegisterInstance():
            return replace(command, zone=UNSET, report=UNSET, initial_keep=UNSET)  # later heartbeats repeat them
    return command


def _to_format_1(command: Command[Any]) -> Command[Any]:
    """Return a command without the fields of format 2 that it can do without."""
    match command:
        case CreateFile() | PutFile():
            # A node of format 1 ignores headers such as Cache-Control too, and many clients send them unasked.
            return replace(command, headers=None, mode=None)
        case Move() if (command.attributes.headers or {}).keys() <= {system_attributes.RENAMED_FROM}:
            return replace(command, attributes=replace(command.attributes, headers=None))
        case IssueLink() if command.more == LinkTerms(as_admin=True):
            return replace(command, more=UNSET)  # the link then has fewer permissions, never more
    return command


async def _check_dropped_conditions(store: IMetadataStore, command: Command[Any]) -> None:
    """Check the conditions that older formats lack. Unlike a command's own check, this read is not atomic."""
    match command:
        case CreateFile() | PutFile() | CreateDirectory() if command.preconditions.inside is not None:
            check_inside(await store.get_chain(command.path), command.path, command.preconditions)
        case Move():
            if command.destination_inside is not None:
                ancestors = await store.get_chain(paths.parent(command.destination))
                check_inside(ancestors, command.destination, Preconditions(inside=command.destination_inside))
            if command.destination_if_match is not None:
                replaced = await store.get(command.destination, command.principal)
                check_preconditions(replaced, Preconditions(if_match=command.destination_if_match))


def _replication_task(blob: BlobRef, node: LocalNode | None) -> ReplicationTask | None:
    """Return the task that adds a blob's missing shards or replica. In format 3, the file's goal replaces it."""
    if node is None or blob.placement == INLINE:
        return None
    if isinstance(blob.placement, ErasurePlacement):
        is_complete = len(blob.shards) == blob.placement.total_shards
        return None if is_complete else ReplicationTask(DamagedShards(), node.instance_id)
    if node.replica_backend is None or node.replica_backend in map(form_of, blob.copies()):
        return None
    holder = blob.placement.instance_id if isinstance(blob.placement, LocalPlacement) else node.instance_id
    return ReplicationTask(S3Placement() if node.replica_backend == S3 else LocalPlacement(holder), holder)
