"""
Namespace operations: creating directories, and removing, restoring and moving files and trees.

Each change is a single command. Before a move relocates any content, it is validated with the command's own rules.
The command validates it again when it is applied.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import cast

from msgspec import UNSET
from msgspec.structs import replace

from callfs.errors import CallFSError, FileNotFound
from callfs.fs.access import access_to
from callfs.fs.context import FileContext, locked
from callfs.fs.history_allowance import check_restore
from callfs.fs.history_items import Item
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.fs.prefetch import Prefetched
from callfs.fs.quotas import Guard, apply_with_usage
from callfs.fs.relocation import Relocation, check_target
from callfs.fs.types import MoveRequest
from callfs.fs.write.ordering import conditions_in_order
from callfs.metadata.commands import (
    AttributeChanges,
    Command,
    CreateDirectory,
    Move,
    Moved,
    Remove,
    Restore,
    Restored,
    Written,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.rename import move as decide_move
from callfs.metadata.decisions.tree.leases import held_leases
from callfs.metadata.decisions.tree.lookup import check_may_write, existing_entry
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.history.items import Kind, item_path
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import user_account
from callfs.model import Inode, Link, Preconditions, Principal
from callfs.paths import depth, is_hidden
from callfs.permissions import check_scope
from callfs.runtime.deferreds import returns_deferred
from callfs.sharing import Intent
from callfs.storage.placement.rules import METADATA_ONLY, backend_type


async def create_directory(
    context: FileContext,
    principal: Principal,
    path: str,
    preconditions: Preconditions,
    inode_id: str = "",
    mode: int | None = None,
    is_implicit: bool = False,
    readers: Intent | None = None,
) -> Written:
    creation = _create(context, principal, path, preconditions, inode_id, mode, is_implicit, readers)
    return await context.background.shield(creation)


@returns_deferred
async def _create(
    context: FileContext,
    principal: Principal,
    path: str,
    preconditions: Preconditions,
    inode_id: str,
    mode: int | None,
    is_implicit: bool,
    readers: Intent | None,
) -> Written:
    async with locked(context, path):
        written = await context.metadata.apply(
            CreateDirectory(
                at=context.now(),
                began_at=context.began_at(),
                principal=principal,
                path=path,
                inode_id=inode_id or context.new_inode_id(),
                parent_ids=context.parent_ids(path),
                preconditions=preconditions,
                mode=UNSET if mode is None else mode,
                is_implicit=is_implicit or UNSET,
                readers=readers or UNSET,
            )
        )
    if written.created:
        context.metrics.file_operation("create", METADATA_ONLY)
    return written


async def remove(
    context: FileContext,
    principal: Principal,
    path: str,
    recursive: bool,
    directory_expected: bool,
    preconditions: Preconditions,
    *,
    permanent: bool = False,
    is_scratch: bool = False,
    is_save: bool = False,
) -> Item | None:
    """
    Remove a file or directory, and return it if it can be restored.

    See :class:`callfs.metadata.commands.Remove` for the options and the errors.
    """
    inode = await _visible(context, principal, path)

    def command(at: int) -> Remove:
        return Remove(
            at=at,
            began_at=context.began_at(),
            principal=principal,
            path=path,
            garbage_not_before_at=context.garbage_not_before(at),
            recursive=recursive,
            directory_expected=directory_expected,
            preconditions=preconditions,
            permanent=permanent or UNSET,
            is_scratch=is_scratch or UNSET,
            is_save=is_save or UNSET,
        )

    removed = await context.background.shield(apply_locked(context, path, command, ordered=preconditions))
    context.metrics.file_operation("delete", backend_type(inode))
    if inode.is_directory and depth(path) == 1:
        await _end_orphaned_uploads(context)
    item = None if removed.item is None else Item.of(removed.item)
    if item is None or item.retained.kind is Kind.VERSION:
        return None
    return item if item.retained.expires_at > item.retained.at else None


async def _end_orphaned_uploads(context: FileContext) -> None:
    """Remove the multipart uploads of former buckets. After a failure they expire, so it is not reported."""
    with suppress(CallFSError):
        await UnfinishedMultipart(context).remove_orphans()


async def restore(
    context: FileContext,
    principal: Principal,
    item: Item,
    destination: str | None,
    overwrite: bool,
    if_match: tuple[str, ...] | None = None,
) -> Restored:
    """Restore an item of the history. Raises the errors of :class:`callfs.metadata.commands.Restore`."""
    ids, guard = context.new_ids(destination or item.path), None
    if principal.quota is not None and not item.is_firm:
        guard = Guard([user_account(principal.user)], partial(check_restore, context, principal, item.inode))

    def command(at: int) -> Restore:
        return Restore(
            at=at,
            began_at=context.began_at(),
            principal=principal,
            item=item_path(item.hidden_path),
            path=item.path,
            inode_id=ids[0],
            parent_ids=ids[1:],
            destination=destination,
            overwrite=overwrite,
            if_match=if_match,
        )

    restored = await context.background.shield(apply_locked(context, destination or item.path, command, guard))
    context.metrics.file_operation("move", backend_type(restored.inode))
    return restored


async def _visible(context: FileContext, principal: Principal, path: str) -> Inode:
    check_scope(principal, path)
    inode = (await access_to(context.metadata, principal, path)).inode
    if inode.path != path:
        raise FileNotFound(f"{path} does not exist")
    return inode


@returns_deferred
async def apply_locked[R](
    context: FileContext,
    path: str,
    command: Callable[[int], Command[R]],
    guard: Guard | None = None,
    ordered: Preconditions | None = None,
) -> R:
    """
    Apply a command that may leave garbage. It is built from the time at which the lock was acquired.

    :param ordered: the preconditions of a deletion, which gives way to later changes if its client has left.
    """
    async with locked(context, path):
        conditions = None if ordered is None else await conditions_in_order(context, path, ordered)
        built = command(context.now())
        if conditions is not ordered:
            built = replace(built, preconditions=conditions)
        result = await apply_with_usage(context, built, guard=guard)
    context.on_garbage_queued()
    return result


_PAGE_SIZE = 1000


class _MoveFacts(Prefetched):
    """The subset of facts that the decision for a move needs."""

    counts_foreign = False

    def __init__(self, metadata: IMetadataStore, with_children: set[str]) -> None:
        super().__init__(metadata)
        self._with_children = with_children

    def has_children(self, directory_id: str) -> bool:
        return directory_id in self._with_children

    def foreign_entries(self, _directory_id: str) -> int:
        return 0  # only the command itself checks the owners of a tree

    def links_of(self, _inode_id: str) -> Sequence[Link]:
        return ()  # they never make a move fail


async def check_move(context: FileContext, command: Move) -> None:
    """
    Check that a move is allowed in the current state.

    If the move changes neither path nor attributes, check only the permission to write and the preconditions.

    :raises callfs.errors.CallFSError: as for :class:`callfs.metadata.commands.Move`.
    """
    prefetched = await _prefetch_facts(context, command)
    facts = cast(Facts, prefetched)
    await prefetched.run(partial(held_leases, facts, command.principal, command.preconditions.leases, command.at))
    if command.destination != command.source or command.attributes.any():
        await apply_with_usage(context, command, lambda each: prefetched.run(partial(decide_move, each, facts)))
        return
    access = await prefetched.run(
        partial(existing_entry, facts, command.source, command.principal, command.directory_expected)
    )
    check_may_write(access)
    check_preconditions(access.inode, command.preconditions)


async def _prefetch_facts(context: FileContext, command: Move) -> _MoveFacts:
    metadata, with_children = context.metadata, set[str]()
    destination = (await metadata.get_chain(command.destination))[-1]
    if destination.is_directory and await metadata.list_children(destination.id, limit=1):
        with_children.add(destination.id)
    return _MoveFacts(metadata, with_children)


async def move(context: FileContext, principal: Principal, request: MoveRequest) -> Moved:
    """
    Rename, move or relocate a file or directory, or set its attributes.

    Content is relocated file by file before any path changes. Repeating a failed request resumes the
    relocation. Raises the errors of :class:`callfs.metadata.commands.Move`, and also the following.

    :raises callfs.errors.BadRequest: the backend or instance is unknown, or the content is already there and no
        other change is requested.
    :raises callfs.errors.PermissionDenied: another user's content would have to be relocated.
    :raises callfs.errors.PeerUnavailable: content is unreadable, or the target is unreachable.
    :raises callfs.errors.InsufficientStorage: the target has too little free space.
    """
    relocated = None
    if request.backend is not None or request.instance is not None:
        relocated = await _relocate(context, principal, request)
    if relocated is not None and request.destination == request.source and not request.attributes.any():
        context.metrics.file_operation("move", backend_type(relocated))
        return Moved(relocated)
    return await context.background.shield(_move(context, principal, request))


async def set_attributes(
    context: FileContext, principal: Principal, path: str, changes: AttributeChanges, preconditions: Preconditions
) -> Inode:
    """Set attributes of a file or directory. Raises the errors of :class:`callfs.metadata.commands.Move`."""
    request = MoveRequest(source=path, destination=path, attributes=changes, preconditions=preconditions)
    return (await move(context, principal, request)).inode


async def _relocate(context: FileContext, principal: Principal, request: MoveRequest) -> Inode | None:
    """
    Relocate the content as the request specifies.

    :return: the source inode after the relocation, or ``None`` if all content was already in the requested
        location.
    """
    cluster = await check_target(context, request)
    source = await _visible(context, principal, request.source)
    relocation = Relocation(context, principal, source, request, cluster)
    if not await relocation.is_needed():
        return None
    await check_move(context, _move_command(context, principal, request))
    await relocation.run()
    relocated = await context.metadata.get_by_id(source.id)
    if relocated is None or is_hidden(relocated.path):
        raise FileNotFound(f"{request.source} was removed during the relocation")
    return relocated


@returns_deferred
async def _move(context: FileContext, principal: Principal, request: MoveRequest) -> Moved:
    async with locked(context, request.source, request.destination):
        await conditions_in_order(context, request.source, request.preconditions)
        if request.may_replace:
            await conditions_in_order(context, request.destination, Preconditions(request.destination_if_match))
        moved = await apply_with_usage(context, _move_command(context, principal, request))
    in_place = request.source == request.destination
    context.metrics.file_operation("update" if in_place else "move", backend_type(moved.inode))
    if request.may_replace:
        context.on_garbage_queued()
    was_bucket = moved.inode.is_directory and depth(request.source) == 1
    may_replace_bucket = request.may_replace and depth(request.destination) == 1
    if not in_place and (was_bucket or may_replace_bucket):
        await _end_orphaned_uploads(context)
    return moved


def _move_command(context: FileContext, principal: Principal, request: MoveRequest) -> Move:
    at, readers, save_began = context.now(), request.readers, None
    if request.is_save:
        readers, save_began = readers or Intent.KEEP, request.opened_at or at
    return Move(
        at=at,
        began_at=context.began_at(),
        principal=principal,
        source=request.source,
        destination=request.destination,
        parent_ids=context.parent_ids(request.destination),
        garbage_not_before_at=context.garbage_not_before(at),
        overwrite=request.overwrite,
        overwrite_tree=request.overwrite_tree,
        replace_directory=request.replace_directory,
        create_parents=request.create_parents,
        directory_expected=request.directory_expected,
        attributes=request.attributes,
        preconditions=request.preconditions,
        readers=readers,
        save_began=save_began,
        destination_if_match=request.destination_if_match,
        destination_inside=request.destination_inside,
        min_keep=request.min_keep,
    )
