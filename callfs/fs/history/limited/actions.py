"""Carries out the verdicts of a limited rollback. Each action is one command that retains what it replaces."""

from collections.abc import Awaitable, Callable, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, Conflict, PermissionDenied, PreconditionFailed
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.history.access_report import AccessReport, FormerWay
from callfs.fs.history.batch import Batch, subjects_of_inode, subjects_of_item
from callfs.fs.history.limited.contents import Contents
from callfs.fs.history.limited.entries import Entries, Entry
from callfs.fs.history.limited.placements import (
    WAS_PRIVATE,
    Placement,
    Placements,
    Spot,
    former_ancestors,
    leaves_private,
)
from callfs.fs.history.limited.selection import Selection
from callfs.fs.history.renames import displaced_path
from callfs.fs.history.rollback import REFUSALS, Step
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.types import MoveRequest
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.decisions.namespace.restore import check_stays_shared
from callfs.metadata.history.authors import edits_of, is_discarded, last_edit
from callfs.metadata.history.policy import SECOND, rule_of
from callfs.model import Level, Preconditions, Principal
from callfs.permissions import Access

_CHANGED = "it was changed during the rollback; run this again"

_HAS_OLDER_VERSIONS = "a rollback chose its content; for an earlier version, give a time after its creation"


@dataclass(frozen=True)
class _Change:
    """
    A queued change of one file.

    :param step: reports it, unless another step stands for it.
    :param ways: the ways in that should lead to ``path`` afterwards.
    :param reports_refusal: false if a later pass tries again.
    :param then: is called after a success.
    """

    path: str
    apply: Callable[[], Awaitable[object]]
    step: Step | None
    ways: Sequence[FormerWay] = ()
    reports_refusal: bool = True
    then: Callable[[], None] = lambda: None


_Ended = tuple[_Change, int, CallFSError | None]
"""A change, the number of unqueued steps before it, and its refusal."""


class Actions:
    """
    The changes of one request, or in a dry run their prediction.

    The changes of unrelated files are queued in ``batch``. Any other change waits for those.

    :param trash_new: whether the files that only the selected changes wrote go to the trash.
    :ivar newer: the number of such files so far that stay.
    :ivar newer_changed: the number of new files so far that the selected changes also overwrote or deleted.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        reader: ItemReader,
        report: AccessReport,
        path: str,
        selection: Selection,
        dry_run: bool,
        trash_new: bool,
    ) -> None:
        self._context = context
        self._principal = replace(principal, is_undoing=True)
        self._report = report
        self._selection = selection
        self.trash_new = trash_new
        self.dry_run = dry_run
        self.entries = Entries(context.metadata, reader)
        self.contents = Contents(self.entries, selection)
        self.placements = Placements(principal, self.entries, self.contents, selection, path, context.now())
        self.steps: list[Step] = []
        self.newer = 0
        self.newer_changed = 0
        self.batch: Batch[_Ended] = Batch(self._record, partial(self.entries.forget, trees=False))
        self._recorded = 0
        """The number of steps that have come from the queue."""

    async def wait_for(self, subjects: Set[str]) -> bool:
        """Apply the queued changes if one of them concerns these subjects, and return whether one did."""
        if is_concerned := self.batch.concerns(subjects):
            await self.batch.run()
        return is_concerned

    def _queue(self, subjects: Set[str], change: _Change) -> None:
        position = len(self.steps) - self._recorded

        async def attempt() -> _Ended:
            try:
                await change.apply()
            except REFUSALS as error:
                return change, position, error
            return change, position, None

        self.batch.add(subjects, attempt)

    async def _record(self, ended: _Ended) -> None:
        """Insert the step for a change where it would be if the change had not been queued."""
        change, position, refusal = ended
        if refusal is None:
            await self._report.verify(change.ways, change.path)
            change.then()
            step = change.step
        else:
            step = Step(change.path, False, problem=_problem(refusal)) if change.reports_refusal else None
        if step is not None:
            self.steps.insert(position + self._recorded, step)
            self._recorded += 1

    async def settle_name(self, entry: Entry) -> None:
        """Put an entry where it belongs, or report why it stays."""
        step, path = partial(Step, is_directory=entry.inode.is_directory), entry.path
        try:
            placement = await self.placements.judge(entry)
            if self.batch and not await self._may_queue(entry, placement):
                await self.batch.run()
                placement = await self.placements.judge(entry := await self._current(entry.inode.id))
            path = placement.claimed
            if placement.kept or placement.problem:
                self.steps.append(step(path, problem=placement.problem, kept=placement.kept))
            elif placement.returns and placement.spot:
                for ancestor in () if self.dry_run else placement.spot.chain[1:-1]:
                    if ancestor.id and (await self.placements.of_directory(ancestor.id)).returns:
                        await self._return(ancestor.id)
                await self._return(entry.inode.id)
            elif placement.spot and (kept := await self.placements.overruling(entry, placement.spot)):
                self.steps.append(step(path, kept=kept))
        except REFUSALS as error:
            self.steps.append(step(path, problem=_problem(error)))

    async def _may_queue(self, entry: Entry, placement: Placement) -> bool:
        """Return whether a file returns to a free name in a directory that is in place, whatever is queued."""
        spot = placement.spot
        if self.dry_run or entry.inode.is_directory or placement.occupant or placement.leaver:
            return False
        if not placement.returns or spot is None or spot.stored_at != spot.path or not spot.chain[-2].id:
            return False
        for ancestor in spot.chain[1:-1]:
            if ancestor.id and (await self.placements.of_directory(ancestor.id)).returns:
                return False
        return not self.batch.concerns(_subjects(entry) | {spot.path})

    async def _return(self, inode_id: str) -> None:
        """Move or restore an entry whose directory is in place."""
        entry = await self._current(inode_id)
        placement = await self.placements.judge(entry)
        if not placement.returns or (spot := placement.spot) is None:
            raise Conflict(placement.problem or _CHANGED)
        is_plain_file = not (placement.is_move or entry.inode.is_directory)
        gets_content = is_plain_file and (await self.contents.judge(entry)).source_id is not None
        ways = [] if placement.departure is None else await self._report.collect(placement.departure)
        displaced_to = await self._plan_for_occupant(placement, spot)
        version = entry.item.version if entry.item and not placement.is_move else None
        is_move = placement.is_move or gets_content
        step: Step | None = Step(spot.path, entry.inode.is_directory, version, None, is_move, displaced_to)
        if gets_content and displaced_to is None:
            step = None  # the step for its content stands for both, so that the file counts once
        if await self._may_queue(entry, placement):
            change = _Change(spot.path, partial(self._take_free_name, entry, spot), step, ways)
            self._queue(_subjects(entry) | {spot.path}, change)
            return
        if self.dry_run:
            await self._report.predict(ways, spot.chain)
        else:
            await self._take_name(inode_id, spot, placement.occupant or placement.leaver)
            await self._report.verify(ways, spot.path)
        if step is not None:
            self.steps.append(step)

    async def _plan_for_occupant(self, placement: Placement, spot: Spot) -> str | None:
        """Trash the new file that has a claimed name, or else return the path that it will get."""
        if (occupant := placement.occupant) is None:
            return None
        if not await self._goes_to_trash(occupant):
            free = await displaced_path(self._context.metadata, spot.stored_at)
            return paths.join(paths.parent(spot.path), paths.name(free))
        own_spot = Spot(spot.stored_at, (*spot.chain[:-1], replace(occupant.inode, path=spot.path)))
        self._check_trash(own_spot)
        if not self.dry_run:  # a dry run meets the file again
            await self._trash(occupant, own_spot)
        return None

    async def _take_free_name(self, judged: Entry, spot: Spot) -> None:
        """Put a file at a free spot, unless it has moved or changed while this step was queued."""
        current = await self._current(judged.inode.id)
        is_unchanged = (current.inode.path, _tags(current)) == (judged.inode.path, _tags(judged))
        if not is_unchanged or await self.entries.at(spot.path) is not None:
            raise Conflict(_CHANGED)
        await self._put(judged, spot.path)

    async def _take_name(self, inode_id: str, spot: Spot, judged: Entry | None) -> None:
        """Put an entry at a spot. The one that gives way moves aside, and returns to its own name in its turn."""
        if spot.stored_at != spot.path:
            raise Conflict(_CHANGED)
        occupant = await self.entries.at(spot.path)
        if occupant is not None:
            if judged is None or (occupant.inode.id, _tags(occupant)) != (judged.inode.id, _tags(judged)):
                raise Conflict(_CHANGED)
            await self._put(occupant, await displaced_path(self._context.metadata, spot.path))
        try:
            await self._put(await self._current(inode_id), spot.path)
        except CallFSError:
            if occupant is not None and await self.contents.is_new(occupant):
                with suppress(CallFSError):
                    await self._put(await self._current(occupant.inode.id), spot.path)
            raise
        if not spot.chain[-2].id:
            self.placements.forget()

    async def _put(self, entry: Entry, path: str) -> None:
        if entry.item is not None:
            await namespace.restore(self._context, self._principal, entry.item, path, overwrite=False)
        else:
            unchanged = Preconditions(if_match=_tags(entry))
            request = MoveRequest(source=entry.path, destination=path, create_parents=True, preconditions=unchanged)
            await namespace.move(self._context, self._principal, request)
        self.entries.forget(trees=entry.inode.is_directory)
        if entry.inode.is_directory:
            self.placements.forget()

    async def _current(self, inode_id: str) -> Entry:
        if (entry := await self.entries.get(inode_id)) is None:
            raise Conflict(_CHANGED)
        return entry

    async def settle_content(self, file: Entry) -> None:
        """Give a file its earlier content, or trash it. In a real run, all names must have been settled."""
        await self.wait_for(_subjects(file))
        spot: Spot | None = Spot(file.path, file.chain)
        if self.dry_run:
            with suppress(Conflict):
                spot = (await self.placements.judge(file)).spot
        if spot is None or not self._may_change(spot):
            return
        content = await self.contents.judge(file)
        try:
            if content.source_id is not None:
                source = await self._current(content.source_id)
                if await self.wait_for(_subjects(source)):
                    await self.settle_content(file)
                    return
                await self._restore(source, file, spot)
            elif content.is_new and await self._goes_to_trash(file):
                self._check_trash(spot)
                await self._trash_soon(file, spot, reports_refusal=True)
            elif content.is_new:
                self.newer += 1
                self._count_overwritten(file)
                if (edits := edits_of(file.inode)) and edits[-1].is_undo and edits[0].age:
                    self.steps.append(Step(spot.path, False, kept=_HAS_OLDER_VERSIONS))
        except REFUSALS as error:
            self.steps.append(Step(spot.path, False, problem=_problem(error)))
        if content.kept or content.problem:
            self.steps.append(Step(spot.path, False, problem=content.problem, kept=content.kept))

    async def trash_early(self, entry: Entry) -> None:
        """Trash a live file if it is new. After a refusal, :meth:`settle_content` tries again and reports it."""
        if entry.inode.is_directory or not (await self.contents.is_new(entry) and await self._goes_to_trash(entry)):
            return
        with suppress(*REFUSALS):
            if (spot := (await self.placements.judge(entry)).spot) and self._may_change(spot):
                self._check_trash(spot)
                await self._trash_soon(entry, spot, reports_refusal=False)

    async def count_deleted(self, file: Entry) -> None:
        """Count a file that stays in the trash because the selected changes both created and deleted it."""
        if not is_discarded(file.inode) and await self.contents.is_new(file):
            with suppress(Conflict):
                if (await self.placements.judge(file)).spot is None:
                    self.newer_changed += 1

    def _count_overwritten(self, file: Entry) -> None:
        if (edit := last_edit(file.inode)) and edit.age and not edit.is_undo:
            self.newer_changed += 1

    def _may_change(self, spot: Spot) -> bool:
        level = Access.along(self._principal, spot.chain).level_at(spot.path)
        return level >= Level.WRITE and versioning_of(spot.chain) is None

    async def _restore(self, source: Entry, file: Entry, spot: Spot) -> None:
        """Replace a file's content with that of a version, or of an editor's backup."""
        context, version = self._context, source.item
        check_stays_shared(self._principal, source.inode, spot.chain)
        if version is not None:
            if not version.is_readable:
                raise PermissionDenied(
                    "its earlier version is private; its owner or an administrator can restore it"
                )
            await self._check_reveals_nothing(version, file, spot)
            ways = await self._report.collect(version)
            if not self.dry_run:
                restore = partial(
                    namespace.restore,
                    context,
                    self._principal,
                    version,
                    spot.path,
                    overwrite=True,
                    if_match=_tags(file),
                )
                change = _Change(spot.path, restore, Step(spot.path, False, version.version), ways)
                self._queue(_subjects(file) | _subjects(source), change)
                return
            await self._report.predict(ways, spot.chain)
        elif leaves_private(source.chain[:-1], spot.chain):
            raise Conflict(WAS_PRIVATE)
        elif not self.dry_run:
            await self.batch.run()
            keep = 1 + (context.now() - self._selection.after) // SECOND
            request = MoveRequest(
                source=source.path,
                destination=spot.path,
                overwrite=True,
                is_save=True,
                min_keep=keep,
                preconditions=Preconditions(if_match=_tags(source)),
                destination_if_match=_tags(file),
            )
            await namespace.move(context, self._principal, request)
            self.entries.forget(trees=False)
        self.steps.append(Step(spot.path, False, None if version is None else version.version))

    async def _check_reveals_nothing(self, version: FoundItem, file: Entry, spot: Spot) -> None:
        """Refuse a version from a private directory, unless it had been moved there from outside."""
        if not leaves_private(former_ancestors(version), spot.chain):
            return
        for _, departure in await self.entries.moves(file.inode, self._selection.after):
            is_same = departure.inode.content_id == version.inode.content_id
            if is_same and not leaves_private(former_ancestors(departure), spot.chain):
                return
        raise Conflict(WAS_PRIVATE)

    async def _goes_to_trash(self, file: Entry) -> bool:
        """Return whether a new file is to be trashed. It stays after a repair or a move by somebody else."""
        if not self.trash_new:
            return False
        if (await self.contents.judge(file)).was_repaired or await self.placements.was_put_back(file):
            return False
        moves = await self.entries.moves(file.inode, self._selection.after)
        return all(move.is_undo or self._selection.includes(move) for move, _ in moves)

    def _check_trash(self, spot: Spot) -> None:
        if not rule_of(spot.chain, self._context.now()).keep:
            raise Conflict(
                "its directory has no trash, so the new file was left in place; move or delete it by hand"
            )

    async def _trash_soon(self, file: Entry, spot: Spot, reports_refusal: bool) -> None:
        if self.dry_run:
            await self._trash(file, spot)
            return
        await self.wait_for(_subjects(file))
        step, count = Step(spot.path, False, is_trashed=True), partial(self._count_overwritten, file)
        change = _Change(spot.path, partial(self._remove, file), step, reports_refusal=reports_refusal, then=count)
        self._queue(_subjects(file), change)

    async def _trash(self, file: Entry, spot: Spot) -> None:
        if not self.dry_run:
            await self._remove(file)
        self.steps.append(Step(spot.path, False, is_trashed=True))
        self._count_overwritten(file)

    async def _remove(self, file: Entry) -> None:
        self._check_trash(Spot(file.path, file.chain))  # its directory may not have returned yet
        unchanged = Preconditions(if_match=_tags(file))
        await namespace.remove(self._context, self._principal, file.path, False, False, unchanged)
        self.entries.forget(trees=False)


def _subjects(entry: Entry) -> set[str]:
    return {entry.path} | subjects_of_inode(entry.inode) | (subjects_of_item(entry.item) if entry.item else set())


def _tags(entry: Entry) -> tuple[str, ...] | None:
    """Return the condition that a file still has the content on which a verdict is based."""
    return None if entry.inode.etag is None else (entry.inode.etag,)


def _problem(error: CallFSError) -> str:
    return _CHANGED if isinstance(error, PreconditionFailed) else error.message
