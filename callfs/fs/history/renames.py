"""The part of a rollback that undoes or reports the move of one entry."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from itertools import count

from callfs import paths
from callfs.errors import CallFSError, Conflict
from callfs.fs import namespace
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history.timeline import NO_VERSION, Timeline, check_stays_private, read_timeline, target_of
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.types import MoveRequest
from callfs.metadata.history.items import Kind
from callfs.metadata.history.lineage import document_id, was_in_place
from callfs.metadata.history.periods import end_of_period
from callfs.metadata.history.policy import SECOND
from callfs.metadata.history.series import joined_after
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Principal
from callfs.permissions import OTHERS_MAY_READ, is_in_scope

_MAX_STEM_BYTES = 200


class Renames:
    """
    The moves of one rollback.

    :param directory: the path that is rolled back.
    :param restore_parents: restores the deleted ancestors of a path.
    :param planned_chain: returns the directories that a dry run expects above an entry at a path, if it can tell.
    :param check_readers: refuses to return an entry to a path where its former readers could not read it.
    :ivar displaced_to: the new path of the entry that was in the way of the last :meth:`undo`. A dry run predicts
        it only for a newer entry, because an older one usually moves back itself.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        reader: ItemReader,
        directory: str,
        to: int,
        restore_parents: Callable[[str], Awaitable[None]],
        planned_chain: Callable[[FoundItem, str], Awaitable[Sequence[Inode] | None]],
        check_readers: Callable[[FoundItem, str], Awaitable[None]],
    ) -> None:
        self._context = context
        self._principal = principal
        self._reader = reader
        self._directory = directory
        self._to = to
        self._restore_parents = restore_parents
        self._planned_chain = planned_chain
        self._check_readers = check_readers
        self.displaced_to: str | None = None

    async def undo(self, departure: FoundItem, dry_run: bool) -> bool:
        """Put back an entry that has been moved within the directory, and return whether that was needed."""
        path, self.displaced_to = target_of(departure, self._to), None
        moved = await self._current(departure)
        if moved is None or not self._is_inside(path, moved) or (isinstance(moved, Inode) and moved.path == path):
            return False
        if (timeline := await self._timeline(path)).was_deleted(departure.inode):
            return False
        # If the content from that time is there, or is about to be restored, only a live file is worth moving.
        if await self._is_covered(departure, timeline) and (
            timeline.in_place() is timeline.live or isinstance(moved, FoundItem)
        ):
            return False
        if isinstance(moved, Inode):
            check_has_own_settings(moved, departure)
        if not (dry_run and await self._regains_content(departure, moved)):
            await self._check_reveals_nothing(departure, moved)
        if not dry_run:
            await self._put_back(departure, path)
            return True
        await self._check_readers(departure, path)
        if (planned := await self._planned_chain(departure, path)) is not None:
            check_stays_private(departure, planned)
        if (live := timeline.live) and live.created_at > self._to and not self._replaces(departure, live):
            self.displaced_to = await displaced_path(self._context.metadata, path)
        return True

    async def is_back(self, departure: FoundItem) -> bool:
        """Return whether the very entry that has left its path is there again, which leaves nothing to undo."""
        live = await self._context.metadata.get(target_of(departure, self._to))
        return live is not None and live.id == departure.inode.id and live.created_at <= self._to

    async def plain_file(self, departure: FoundItem) -> Inode | None:
        """Return the live file that an entry has become, if its former name is free and its directory exists."""
        path, moved = target_of(departure, self._to), await self._current(departure)
        if not isinstance(moved, Inode) or moved.is_directory:
            return None
        nearest = (await self._context.metadata.get_chain(path))[-1]
        return moved if nearest.is_directory and nearest.path == paths.parent(path) else None

    async def link_target_after(self, departure: FoundItem) -> str | None:
        """Return the ID of the file whose links would lead to an entry after :meth:`undo`, for a dry run."""
        moved = await self._current(departure)
        if isinstance(moved, FoundItem):
            return moved.inode.id
        return None if moved is None else moved.id

    async def is_settled(self, departure: FoundItem) -> bool:
        """Return whether the last :meth:`undo` has put a file back with its content, and has moved nothing else."""
        timeline = await self._timeline(target_of(departure, self._to))
        is_file = timeline.live is not None and not timeline.live.is_directory
        return is_file and timeline.in_place() is timeline.live and self.displaced_to is None

    async def _regains_content(self, departure: FoundItem, moved: Inode | FoundItem) -> bool:
        """Return whether the rollback first restores the content with which a live file has left its path."""
        if not isinstance(moved, Inode) or moved.is_directory or not paths.is_within(moved.path, self._directory):
            return False
        in_place = (await self._timeline(moved.path)).in_place()
        return in_place is not None and in_place.content_id == departure.inode.content_id

    async def problem(self, departure: FoundItem, is_planned: bool, was_undoing: bool) -> str | None:
        """
        Return why the path that an entry has left is not as it was, if it is not.

        :param is_planned: whether a dry run has counted on moving the entry back.
        :param was_undoing: whether the rollback undoes renames.
        """
        timeline = await self._timeline(path := target_of(departure, self._to))
        if timeline.was_deleted(departure.inode) or await self._is_covered(departure, timeline):
            return None
        if (moved := await self._current(departure)) is None:
            return "it was moved, and then destroyed or put where you have no access"
        if is_planned and (await self._timeline(moved.path)).in_place() is not None:
            return None
        if is_planned or moved.path == path:
            return NO_VERSION
        where = f"it was moved to {moved.path}{'' if isinstance(moved, Inode) else ' and deleted there'}"
        if not self._is_inside(path, moved):
            return f"{where}, outside {self._directory}"
        return f"{where}; run this again" if was_undoing else f"{where}; roll back with --renames to undo that"

    async def _check_reveals_nothing(self, departure: FoundItem, moved: Inode | FoundItem) -> None:
        """Refuse to take anything out of a private directory, except the very content that was outside it."""
        inode = moved if isinstance(moved, Inode) else moved.inode
        if inode.is_directory or inode.content_id != departure.inode.content_id:
            if isinstance(moved, FoundItem):  # a directory that has been opened since still protects its history
                ancestors = (*moved.place.chain[1:-1], *(moved.place.origin or ())[1:])
            else:
                ancestors = tuple(await self._context.metadata.get_chain(moved.path))[1:-1]
            still_private = {
                each.id for each in departure.place.slot if each.id and not each.mode & OTHERS_MAY_READ
            }
            if any(not each.mode & OTHERS_MAY_READ and each.id not in still_private for each in ancestors):
                raise Conflict(
                    f"{moved.path} is or was in a private directory, and may have new content; move it by hand"
                )

    def _is_inside(self, path: str, moved: Inode | FoundItem) -> bool:
        return path == self._directory or paths.is_within(moved.path, self._directory)

    async def _is_covered(self, departure: FoundItem, timeline: Timeline) -> bool:
        """Return whether a path has the entry of that time, or an item that the rollback restores there."""
        entry, in_place = departure.inode, timeline.in_place()
        if in_place and timeline.live and timeline.live.id == entry.id and joined_after(timeline.live, self._to):
            return entry.created_at > self._to  # it gets the entries of the directory that it has replaced
        if in_place is None or entry.is_directory or in_place.is_directory:
            return in_place is not None and in_place.id == entry.id
        if end_of_period(entry, departure.retained.at, self._to):
            return in_place.content_id == entry.content_id
        file_id = next((each.retained.file_id for each in timeline.versions if each.inode is in_place), None)
        if was_in_place(in_place, self._to) or document_id(in_place, file_id) == document_id(entry):
            return True
        # The content from that time was an item. If that has been restored as a file of its own, it left a trace.
        async with aclosing(self._reader.traces(target_of(departure, self._to), False, since=self._to)) as traces:
            async for _, found in traces:
                if (
                    found
                    and found[1].inode.content_id == in_place.content_id
                    and was_in_place(found[1].inode, self._to)
                ):
                    return True
        return False

    async def _timeline(self, path: str) -> Timeline:
        return await read_timeline(self._reader, path, self._to)

    async def _current(self, departure: FoundItem) -> Inode | FoundItem | None:
        """Return the live or retained entry that a moved one has become, if the principal can see it."""
        inode = await self._context.metadata.get_by_id(departure.inode.id)
        item = await self._retained(inode)
        is_saved_over = item is not None and item.retained.kind is Kind.OVERWRITTEN
        if not departure.inode.is_directory and (
            inode is None
            or inode.created_at > self._to
            or (is_saved_over and document_id(inode) == document_id(departure.inode))
        ):
            newest = await self._reader.newest_file(departure)
            if newest is not None and (inode is None or newest.created_at > self._to):
                inode, item = newest, await self._retained(newest)
        if inode is None or not inode.path.startswith(paths.ROOT) or not is_in_scope(self._principal, inode.path):
            return item
        access = await access_to(self._context.metadata, self._principal, inode.path)
        return inode if access.inode.id == inode.id else None

    async def _retained(self, inode: Inode | None) -> FoundItem | None:
        return await self._reader.at_hidden_path(inode.path) if inode and paths.is_hidden(inode.path) else None

    async def _put_back(self, departure: FoundItem, path: str) -> None:
        """Move or restore an entry to its path. A newer file there is retained, and anything else moves aside."""
        moved = await self._current(departure)
        if isinstance(moved, Inode) and paths.is_within(path, moved.path):
            if any(each.id == moved.id for each in departure.place.slot[:-1]):
                return  # its former parent is inside it, and has to return first
            await self._check_readers(departure, moved.path)
            await self._move_aside(moved.path)  # it has taken the name of its former parent
        await self._restore_parents(path)
        occupant, moved = await self._context.metadata.get(path), await self._current(departure)
        if occupant is not None and isinstance(moved, Inode) and moved.id == occupant.id:
            return  # it has returned with its parent
        await self._check_readers(departure, path)
        check_stays_private(departure, await self._context.metadata.get_chain(paths.parent(path)))
        overwrite = occupant is not None and self._replaces(departure, occupant)
        if occupant is None or overwrite:
            await self._return(departure, moved, path, overwrite)
            return
        self.displaced_to = await self._move_aside(path)
        try:
            await self._return(departure, await self._current(departure), path, False)
        except CallFSError:
            with suppress(CallFSError):
                await self._move(MoveRequest(source=self.displaced_to, destination=path))
                self.displaced_to = None
            raise

    async def _return(
        self, departure: FoundItem, moved: Inode | FoundItem | None, path: str, overwrite: bool
    ) -> None:
        if isinstance(moved, Inode):
            keep = max(1, (departure.retained.expires_at - departure.retained.at) // SECOND)
            await self._move(
                MoveRequest(
                    source=moved.path, destination=path, overwrite=overwrite, create_parents=True, min_keep=keep
                )
            )
        elif moved is not None:
            await namespace.restore(self._context, self._principal, moved, path, overwrite)
            self._reader.forget()
        else:
            raise Conflict("it was moved again during the rollback; run this again")

    def _replaces(self, departure: FoundItem, occupant: Inode) -> bool:
        return not occupant.is_directory and not departure.inode.is_directory and occupant.created_at > self._to

    async def _move(self, request: MoveRequest) -> None:
        await namespace.move(self._context, self._principal, request)
        self._reader.forget()

    async def _move_aside(self, path: str) -> str:
        free = await displaced_path(self._context.metadata, path)
        await self._move(MoveRequest(source=path, destination=free))
        return free


def check_has_own_settings(moved: Inode, departure: FoundItem) -> None:
    """Refuse to undo the move by which a directory has replaced another, whose settings it would take along."""
    if joined_after(moved, departure.retained.at - 1):
        raise Conflict(f"it has replaced {moved.path}, and has its grants, policy and links now")


async def displaced_path(metadata: IMetadataStore, path: str) -> str:
    """Return a free path for an entry that is in the way."""
    stem = paths.name(path).encode()[:_MAX_STEM_BYTES].decode(errors="ignore")
    for number in count(1):
        free = paths.join(paths.parent(path), f"{stem}.displaced-{number}")
        if await metadata.get(free) is None:
            break
    return free
