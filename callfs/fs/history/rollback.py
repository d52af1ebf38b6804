"""
Returns a directory to its state at an earlier time, in these passes:

1. On request, the traces of moves: each entry that has left its name since then is moved back. This runs twice,
   because one move can block or displace another.
2. The history, parents first: each item that was in place at that time is restored. If a deleted directory is
   newer, or its path has been reused, its entries are considered one by one.
3. All traces: the entries that are still elsewhere, and those that were destroyed, are reported.
4. The live files: those that have changed and have no version from that time are reported.

Each step is one restore or move, which retains what it replaces. A rollback can therefore be repeated, resumed and
undone. It never deletes newer files.

The restores and moves of unrelated files run together; see :mod:`callfs.fs.history.batch`.
"""

import hashlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import takewhile

from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    BadRequest,
    Conflict,
    FileNotFound,
    InvalidPath,
    PermissionDenied,
    PreconditionFailed,
    QuotaExceeded,
    ResourceLocked,
)
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history.access_report import AccessReport, FormerWay
from callfs.fs.history.batch import Batch, subjects_of_inode, subjects_of_item, subjects_of_timeline
from callfs.fs.history.cursors import Pass, run_passes
from callfs.fs.history.recreating import check_recreatable, has_versions_below, recreate
from callfs.fs.history.renames import Renames
from callfs.fs.history.timeline import (
    NO_VERSION,
    UNKNOWN_CHANGES,
    Timeline,
    check_keeps_readers,
    check_stays_private,
    may_lack_traces,
    read_timeline,
    target_of,
)
from callfs.fs.history_items import FoundItem, ItemReader, Position
from callfs.fs.listing import list_page
from callfs.fs.namespace import restore
from callfs.metadata.buckets.versioning import VERSIONS, versioning_of
from callfs.metadata.decisions.history.protection import check_not_versioned
from callfs.metadata.decisions.namespace.restore import (
    NEEDS_SINGLE_FILES,
    check_private_ancestors,
    check_stays_shared,
    file_to_succeed,
    with_owner_of_document,
)
from callfs.metadata.history.items import HISTORY_PATH, ITEM_DEPTH, Kind, index_name
from callfs.metadata.history.lineage import was_in_place
from callfs.metadata.history.periods import NEVER, end_of_period, was_changed_since, was_in_history
from callfs.metadata.history.policy import SECOND, firm_keep, kept_since, own_history, rule_of
from callfs.metadata.history.series import joined_after, staged_path
from callfs.metadata.history.traces import NO_NAME, Cause, Trace
from callfs.metadata.records import truncated
from callfs.model import Inode, Level, Principal
from callfs.permissions import OTHERS_MAY_READ, Access

_PAGE_SIZE = 500
REFUSALS = (
    BadRequest,
    Conflict,
    FileNotFound,
    InvalidPath,
    PermissionDenied,
    PreconditionFailed,
    QuotaExceeded,
    ResourceLocked,
)
_SHORT_KEEP = "its own history does not reach back that far, so deleted files may be missing"
_VERSIONED = "it can't be rolled back; restore its object versions through S3"
_PARTIAL = "some of its entries have been purged"
_PURGED = "its content from that time was purged before it expired"
_PURGED_INSIDE = "content that it had at that time was purged before it expired"
_ERASED = "an entry that it had at that time was deleted permanently"
HIDDEN = "something in it has changed that you may not restore; its owner or an administrator can"


@dataclass(frozen=True)
class Step:
    """
    The result for one path, or in a dry run the plan.

    :param version: the version from that time, if there is one.
    :param problem: why the path is not as it was at that time, or ``None`` if it was restored.
    :param is_move: whether the entry was moved back to the path.
    :param displaced_to: the new path of the entry that was in the way of that move.
    :param kept: why a limited rollback has left somebody's later change in place.
    :param is_trashed: whether a limited rollback has moved a new file to the trash.
    """

    path: str
    is_directory: bool
    version: str | None = None
    problem: str | None = None
    is_move: bool = False
    displaced_to: str | None = None
    kept: str | None = None
    is_trashed: bool = False


@dataclass(frozen=True)
class _Attempt:
    """
    A restore that has ended, and has yet to be reported.

    :param is_merged: whether the entries of the directory must return one by one.
    :param refusal: why it failed.
    """

    item: FoundItem
    live: Inode | None
    ways: Sequence[FormerWay]
    is_merged: bool
    refusal: str | None


_MovedBack = tuple[Step, Sequence[FormerWay]]
"""The step for a move that has been undone, and the ways in that should work again."""


class Rollback:
    """
    One request's part of a rollback.

    :ivar steps: the steps so far.
    :ivar newer: the number of files so far that were created after the time.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        reader: ItemReader,
        report: AccessReport,
        path: str,
        to: int,
        dry_run: bool,
        renames: bool,
    ) -> None:
        self._context = context
        self._principal = principal
        self._reader = reader
        self._report = report
        self._path = path
        self._to = to
        self._dry_run = dry_run
        self._undoes_renames = renames
        self._settled = self._whole = ""
        """A digest of the last path that was settled, and the version that was restored there."""
        self._former_paths: dict[str, str] | None = None
        self._batch: Batch[_Attempt] = Batch(self._record, partial(reader.forget, trees=False))
        self._moves: Batch[_MovedBack | None] = Batch(self._record_move, reader.forget)
        self.steps: list[Step] = []
        self.newer = 0

    async def follow_renames(self) -> None:
        """Continue at the current path, if the requested one is that of a directory that has been renamed since."""
        metadata, requested = self._context.metadata, self._path
        existing = len(await metadata.get_chain(requested))
        missing = [*paths.ancestors(requested), requested][existing : existing + 1]
        if not missing or (self._undoes_renames and missing == [requested]):
            return
        for trace, entry in await self._traces_at(missing[0]):
            moved = await metadata.get_by_id(entry.retained.file_id) if trace.cause is Cause.MOVED else None
            if (
                moved
                and moved.is_directory
                and paths.is_reachable(moved.path)
                and (await access_to(metadata, self._principal, moved.path)).level_at(moved.path)
            ):
                self._path = moved.path + requested[len(entry.path) :]

    async def check(self) -> list[str]:
        """Check the request, and return the reasons why the history may lack something that was deleted."""
        path, now = self._path, self._context.now()
        if self._to > now:
            raise BadRequest("the time to roll back to is in the future")
        access = await access_to(self._context.metadata, self._principal, path)
        warnings = await self._check_ancestors(access)
        if access.inode.path != path:
            async with aclosing(self._reader.versions_since(path, self._to)) as versions:
                is_known = await anext(versions, None) is not None
            if not is_known and not await self._traces_at(path):
                raise FileNotFound(f"{path} does not exist, and the history has nothing for it since that time")
        elif access.level < (Level.APPEND if access.inode.is_directory else Level.WRITE):
            raise access.refusal(Level.WRITE, path, f"{path} belongs to another user")
        elif access.level < Level.WRITE:
            warnings.append(f"you have no write permission for {path}, so only your own entries are rolled back")
        if await may_lack_traces(self._reader, access.chain, path, self._to):
            warnings.append(f"{path}: {UNKNOWN_CHANGES}")
        warnings += await self._check_versioning(access.chain)
        rule, began = rule_of(access.chain, now), await self._context.metadata.get(HISTORY_PATH)
        if began is None or not rule.keep:
            warnings.append(f"{path} keeps no history, so files that were deleted there can't be detected")
        # Before any history was kept, only a directory that already existed can have lost files.
        elif self._was_off(access.chain) or (
            access.inode.created_at <= self._to if self._to < began.created_at else not self._reaches(rule.keep)
        ):
            warnings.append(f"the history of {path} does not reach back that far, so deleted files may be missing")
        return warnings

    async def _check_ancestors(self, access: Access) -> list[str]:
        """Return warnings if the path, or an ancestor, is newer and may replace something that is out of reach."""
        old = {each.path for each in access.chain if each.created_at <= self._to}
        newer = [each for each in (*paths.ancestors(self._path), self._path) if each not in old]
        if not newer or (await self._timeline(self._path)).in_place() is not None:
            return []
        warnings = [
            f"{each} was {'moved' if trace.cause is Cause.MOVED else 'purged'} after that time; roll back {each}"
            for each in newer[:-1]
            for trace, _ in await self._traces_at(each)
        ]
        if await self._traces_at(paths.join(parent := paths.parent(newer[0]), NO_NAME)):
            warnings.append(f"an entry of {parent} was deleted permanently after that time; it may be {newer[0]}")
        return warnings

    async def _check_versioning(self, chain: Sequence[Inode]) -> list[str]:
        """Refuse a versioned bucket, unless the history has something from the time."""
        if versioning_of(chain) is not None and not await self._may_have_items():
            check_not_versioned(chain, _VERSIONED)
        prefix = truncated(paths.subtree_start(self._path)) if chain[-1].is_directory else index_name(self._path)
        if await VERSIONS.read_page(self._context.metadata, prefix, limit=1):
            return ["the object versions of buckets with S3 versioning are not rolled back"]
        return []

    async def _may_have_items(self) -> bool:
        remaining = _PAGE_SIZE
        async with aclosing(self._reader.scan(self._path, True)) as scan:
            async for _, item in scan:
                if not (remaining := remaining - 1) or (
                    item and end_of_period(item.inode, item.retained.at, self._to)
                ):
                    return True
        return False

    def _was_off(self, chain: Sequence[Inode]) -> bool:
        """Return whether the last inode of a chain existed at the time, and has been without a history since."""
        return chain[-1].created_at <= self._to < kept_since(chain)

    def _reaches(self, keep: int) -> bool:
        return self._to > self._context.now() - keep * SECOND

    def run(self, after: Position) -> AsyncGenerator[Position]:
        """Take the steps that follow a position, and yield each position that is reached."""
        passes: list[Pass] = []
        if self._undoes_renames and not self._dry_run:
            passes += [partial(self._moves.run_pass, partial(self._visit_traces, self._undo_move))] * 2
        check_traces = partial(self._visit_traces, self._check_trace)
        passes += (partial(self._batch.run_pass, self._restore_items), check_traces, self._check_live_entries)
        return run_passes(passes, after)

    def _renames(self) -> Renames:
        return Renames(
            self._context,
            self._principal,
            self._reader,
            self._path,
            self._to,
            self._restore_parents,
            self._planned_chain,
            self._check_readers,
        )

    async def _visit_traces(
        self, visit: Callable[[Trace, FoundItem], Awaitable[None]], start: Position
    ) -> AsyncGenerator[Position]:
        self._settled, last = start or ("", "")
        async with aclosing(self._reader.traces(self._path, True, last, self._to, with_hidden=True)) as traces:
            async for last, found in traces:
                if found is not None and self._concerns(*found):
                    await visit(*found)
                yield self._settled, last

    def _concerns(self, trace: Trace, entry: FoundItem) -> bool:
        """Return whether a trace is that of something that was within the rollback's path at its time."""
        return self._is_of_the_time(trace, entry) and paths.is_within(target_of(entry, self._to), self._path)

    def _is_of_the_time(self, trace: Trace, entry: FoundItem) -> bool:
        inode, left_at = entry.inode, entry.retained.at
        if left_at <= self._to or was_in_history(inode, self._to):
            return False
        if trace.cause is Cause.MOVED:
            return was_in_place(inode, self._to)
        is_changed = was_changed_since(inode, self._to) and entry.retained.kind is not Kind.OVERWRITTEN
        return is_changed or end_of_period(inode, left_at, self._to) is not None

    async def _traces_at(self, path: str) -> list[tuple[Trace, FoundItem]]:
        return [
            found
            async for _, found in self._reader.traces(path, False, since=self._to)
            if found and self._is_of_the_time(*found)
        ]

    async def _undo_move(self, trace: Trace, entry: FoundItem) -> None:
        if trace.cause is not Cause.MOVED or entry.access is None:
            return
        renames = self._renames()
        if not self._moves.concerns(subjects_of_item(entry)) and await renames.is_back(entry):
            return
        if (moved := await renames.plain_file(entry)) is not None:
            subjects = subjects_of_item(entry) | subjects_of_inode(moved)
            if not self._moves.concerns(subjects):
                self._moves.add(subjects, partial(self._attempt_move, renames, entry))
                return
        if self._moves:
            await self._moves.run()
            entry = await self._reader.locate(trace.entry) or entry
        await self._record_move(await self._attempt_move(renames, entry))

    async def _attempt_move(self, renames: Renames, entry: FoundItem) -> _MovedBack | None:
        with suppress(*REFUSALS):  # the last pass over the traces reports it
            ways = await self._report.collect(entry)
            if await renames.undo(entry, dry_run=False):
                path, is_directory = target_of(entry, self._to), entry.inode.is_directory
                return Step(path, is_directory, is_move=True, displaced_to=renames.displaced_to), ways
        return None

    async def _record_move(self, moved: _MovedBack | None) -> None:
        if moved is not None:
            step, ways = moved
            await self._report.verify(ways, step.path)
            self.steps.append(step)

    async def _move_back(self, renames: Renames, entry: FoundItem) -> bool:
        if await renames.is_back(entry):
            return False
        ways, path = await self._report.collect(entry), target_of(entry, self._to)
        if not await renames.undo(entry, self._dry_run):
            return False
        if not self._dry_run:
            await self._report.verify(ways, path)
        elif ways:
            planned = (*await self._planned_ancestors(entry, path), replace(entry.inode, path=path))
            await self._report.predict(ways, planned, await renames.link_target_after(entry))
        return True

    async def _check_trace(self, trace: Trace, entry: FoundItem) -> None:
        if entry.access is None:
            await self._report_hidden(entry)
        elif trace.cause is not Cause.MOVED:
            await self._visit_loss(trace, entry)
        elif not await self._yields_to_predecessor(entry):
            renames, step = self._renames(), partial(Step, target_of(entry, self._to), entry.inode.is_directory)
            try:
                is_moved = self._undoes_renames and await self._move_back(renames, entry)
                problem = await renames.problem(entry, is_moved and self._dry_run, self._undoes_renames)
                if is_moved and not self._dry_run and not await renames.is_settled(entry):
                    problem = problem or "it was moved back after other entries were checked; run this again"
            except REFUSALS as error:
                is_moved, problem = False, f"it can't be moved back: {error.message}"
            if problem is not None or is_moved:
                self.steps.append(step(problem=problem, is_move=problem is None, displaced_to=renames.displaced_to))

    async def _yields_to_predecessor(self, entry: FoundItem) -> bool:
        """Return whether a dry run skips the move of a saved file, because the original would move back instead."""
        if not (self._dry_run and self._undoes_renames) or entry.inode.created_at <= self._to:
            return False
        return any(
            trace.cause is Cause.MOVED and end_of_period(other.inode, other.retained.at, self._to)
            for trace, other in await self._traces_at(target_of(entry, self._to))
        )

    async def _visit_loss(self, trace: Trace, entry: FoundItem) -> None:
        path = target_of(entry, self._to)
        if trace.cause is Cause.MERGED:
            self._report_once(Step(paths.parent(path), True, None, UNKNOWN_CHANGES))
        elif paths.name(entry.retained.path) == NO_NAME:
            problem = _ERASED if trace.cause is Cause.ERASED else _PURGED_INSIDE
            self._report_once(Step(paths.parent(path), True, None, problem))
        elif not was_changed_since(entry.inode, self._to) or (await self._timeline(path)).in_place() is None:
            self._report_once(Step(path, entry.inode.is_directory, None, _PURGED))

    async def _report_hidden(self, entry: FoundItem) -> None:
        """Report an item or a trace that the principal may not see, by the nearest directory that they can."""
        parent = paths.parent(target_of(entry, self._to))
        visible = (await access_to(self._context.metadata, self._principal, parent)).inode
        path = visible.path if visible.is_directory and paths.is_within(visible.path, self._path) else self._path
        self._report_once(Step(path, True, None, HIDDEN))

    def _report_once(self, step: Step) -> None:
        if self._is_new(step.path, str(step.problem)):
            self.steps.append(step)

    def _is_new(self, *key: str) -> bool:
        """Return whether a key differs from the previous one. The indexes keep equal keys together."""
        previous, self._settled = self._settled, _digest(*key)
        return previous != self._settled

    async def _restore_items(self, start: Position) -> AsyncGenerator[Position]:
        """
        Restore the items.

        A position names the tree whose entries are being restored and the last of them, followed by the position in
        the history before that tree.
        """
        self._settled, self._whole, version, entry, *scanned = start or ("", "", "", "")
        after = tuple(scanned)
        async with aclosing(self._reader.scan(self._path, True, after, with_hidden=True)) as scan:
            async for position, item in scan:
                if item is not None and self._batch and self._depends_on_batch(item):
                    await self._batch.run()
                    top = await self._context.metadata.get(item.hidden_path)
                    item = None if top is None else await self._reader.locate(top)
                if item is not None and await self._visit_item(item):
                    last = entry if item.version == version else ""
                    while page := await self._context.metadata.walk_below(item.inode.id, last, _PAGE_SIZE):
                        for inode in page:
                            last = inode.path
                            await self._visit_entry(item, inode)
                            yield (self._settled, self._whole, item.version, last, *after)
                    await self._batch.run()
                after = position
                yield (self._settled, self._whole, "", "", *after)

    def _depends_on_batch(self, item: FoundItem) -> bool:
        """Return whether an item needs a step that must follow the queued restores."""
        if item.retained.at <= self._to:
            return False
        if item.inode.is_directory or item.access is None:
            return True
        is_new = self._settled != _digest(target_of(item, self._to), item.place.former_paths[0])
        return is_new and self._batch.concerns(subjects_of_item(item))

    async def _visit_item(self, item: FoundItem) -> bool:
        """Settle a path at its first item, and return whether the item's entries must be visited one by one."""
        path, former = target_of(item, self._to), item.place.former_paths[0]
        if item.retained.at <= self._to or not paths.is_within(path, self._path):
            return False
        if item.access is None:
            if end_of_period(item.inode, item.retained.at, self._to):
                await self._report_hidden(item)
            return False
        if self._is_new(path, former):
            await self._restore_parents(path)
            # The entries of deleted ancestors are visited with their trees, unless those are outside the rollback.
            self._whole = await self._settle_soon(
                path,
                former,
                lambda each: each.place.former_paths[0] == former and (each.is_top or path == self._path),
            )
        is_retained = item.inode.is_directory and await self._context.metadata.get(item.hidden_path) is not None
        return is_retained and item.version != self._whole

    async def _restore_parents(self, path: str) -> None:
        """Restore the deleted ancestors of a path. After a rename, the history can list them behind it."""
        if self._dry_run:
            return
        existing = len(await self._live_ancestors(path))
        for parent in tuple(paths.ancestors(path))[existing:]:
            if paths.is_within(parent, self._path):
                await self._batch.run()
                timeline, known = await self._timeline(parent), len(self.steps)
                await self._settle([each for each in timeline.versions if each.inode.is_directory], timeline)
                # An item that is still in the history gets its own step.
                self.steps[known:] = [each for each in self.steps[known:] if each.problem in (None, _PARTIAL)]

    async def _live_ancestors(self, path: str) -> Sequence[Inode]:
        """Return the existing inodes along the parent of a path."""
        chain, _ = await self._context.metadata.get_likely_chain(paths.parent(path), False)
        return chain

    async def _visit_entry(self, tree: FoundItem, inode: Inode) -> None:
        """Settle the path of an entry of a tree, unless the step for its parent includes it."""
        relative, retained_at = inode.path.removeprefix(paths.ELLIPSIS), tree.retained.at
        if end_of_period(inode, retained_at, self._to) is None and not was_changed_since(inode, self._to):
            return
        path = target_of(tree, self._to) + relative
        live_parent = await self._context.metadata.get(paths.parent(path))
        if (live_parent is None or not live_parent.is_directory) and not await has_versions_below(
            self._context.metadata, paths.parent(path)
        ):
            parent = await self._reader.at_hidden_path(paths.parent(tree.hidden_path + relative))
            if parent is not None and end_of_period(parent.inode, retained_at, self._to):
                return
        await self._settle_soon(
            path, tree.place.former_paths[0] + relative, lambda each: each.version == tree.version
        )

    async def _timeline(self, path: str, *also: str) -> Timeline:
        return await read_timeline(self._reader, path, self._to, also)

    async def _settle_soon(self, path: str, former: str, is_candidate: Callable[[FoundItem], bool]) -> str:
        """Like :meth:`_settle`, but queue the restore of a file into an existing directory."""
        timeline = await self._timeline(path, former)
        if self._batch.concerns(subjects_of_timeline(path, timeline)):
            await self._batch.run()
            timeline = await self._timeline(path, former)
        candidates, in_place = [*filter(is_candidate, timeline.versions)], timeline.in_place()
        item = next((each for each in candidates if each.inode is in_place), None)
        if item is None and in_place is not None:
            return ""
        if item and not item.inode.is_directory and path != self._path and await self._has_parent(path, timeline):
            self._batch.add(subjects_of_timeline(path, timeline), partial(self._attempt, item, timeline.live))
            return ""
        await self._batch.run()
        return await self._settle(candidates, timeline)

    async def _has_parent(self, path: str, timeline: Timeline) -> bool:
        return timeline.live is not None or await self._context.metadata.get(paths.parent(path)) is not None

    async def _settle(self, candidates: Sequence[FoundItem], timeline: Timeline) -> str:
        """
        Take the step for a path, if it concerns one of the candidates. Each path thus gets only one step.

        :return: the version that the step restores as a whole, or an empty string.
        """
        in_place = timeline.in_place()
        decisive = in_place or timeline.witness_of_loss()
        item = next((each for each in candidates if each.inode is decisive), None)
        if item is None:
            return ""
        if in_place is None:
            await self._report_no_version(item.path)
            return ""
        attempt = await self._attempt(item, timeline.live)
        await self._record(attempt)
        return "" if attempt.is_merged else item.version

    async def _attempt(self, item: FoundItem, live: Inode | None) -> _Attempt:
        exists = is_merged = _directory_exists(item, live)
        refusal, ways = None, await self._report.collect(item, recursive=not exists)
        try:
            if not exists and not await self._restore(item, live):
                is_merged = True
                await check_recreatable(self._context.metadata, self._principal, item)
                if not self._dry_run:
                    await recreate(self._context, self._principal, item)
                    self._reader.forget(trees=False)
        except REFUSALS as error:
            refusal = error.message
        return _Attempt(item, live, ways, is_merged, refusal)

    async def _record(self, attempt: _Attempt) -> None:
        item, problem, is_directory = attempt.item, attempt.refusal, attempt.item.inode.is_directory
        if problem is None:
            await self._report_access(item, attempt.ways, attempt.live, attempt.is_merged)
        if is_directory and item.retained.is_partial and (item.is_top or item.path == self._path):
            problem = problem or _PARTIAL
        if problem is not None or not _directory_exists(item, attempt.live):
            self.steps.append(Step(item.path, is_directory, item.version, problem))

    async def _report_access(
        self, item: FoundItem, ways: Sequence[FormerWay], live: Inode | None, is_merged: bool
    ) -> None:
        """Report the ways in to a restored item. The entries of a merged directory get their own steps."""
        if is_merged:
            ways = [each for each in ways if not each.relative]
        if not ways:
            return
        ancestors = await self._planned_ancestors(item, item.path)
        if is_merged:
            # An implicit directory is recreated only with its first entry, so there may be nothing to verify yet.
            await self._report.predict(ways, (*ancestors, live or replace(item.inode, id="", headers=None)))
        elif self._dry_run:
            await self._report.predict(
                ways, (*ancestors, item.inode), await self._succeeded_id(item, ancestors, live)
            )
        else:
            await self._report.verify(ways, item.path)

    async def _planned_ancestors(self, entry: FoundItem, path: str) -> Sequence[Inode]:
        """Return the existing directories above a path, and those that a dry run expects back from the history."""
        live = await self._context.metadata.get_chain(paths.parent(path))
        returning = [each for each in entry.place.slot[len(live) : -1] if await self._returns_in_tree(each)]
        return (*live, *returning)

    async def _returns_in_tree(self, inode: Inode) -> bool:
        """Return whether the rollback would restore a whole directory that is or contains an inode."""
        metadata = self._context.metadata
        current = await metadata.get_by_id(inode.id) if inode.id else None
        if current is None or not paths.is_hidden(current.path):
            return False
        for each in (await metadata.get_chain(current.path))[ITEM_DEPTH:]:
            tree = await self._reader.at_hidden_path(each.path) if each.is_directory else None
            if tree is None or not end_of_period(tree.inode, tree.retained.at, self._to):
                continue
            is_free = await metadata.get(tree.path) is None and not await has_versions_below(metadata, tree.path)
            if is_free and paths.is_within(tree.path, self._path):
                return True
        return False

    async def _succeeded_id(self, item: FoundItem, ancestors: Sequence[Inode], live: Inode | None) -> str | None:
        """Return the ID of the file whose links would serve a restored item, for a dry run."""
        for file in (item.place.file or ())[-1:]:
            if await self._is_carried_back(item) or (file.path == item.path and await self._returns_in_tree(file)):
                return file.id
        if live is None or item.access is None:
            return None
        existing = Access.along(self._principal, (*ancestors, live))
        return live.id if file_to_succeed(item.access, item.retained, existing) else None

    async def _restore(self, item: FoundItem, live: Inode | None) -> bool:
        """Restore an item as a whole. Return false for a directory whose entries must return one by one."""
        if live is not None and live.type is not item.inode.type:
            raise Conflict(
                f"another entry is in the way, and it is not a {item.inode.type.value}; move it, and run this again"
            )
        metadata, is_directory = self._context.metadata, item.inode.is_directory
        has_left = item.place.origin is not None and item.path != item.place.former_paths[0]
        await self._check_readers(item, item.path)
        if self._dry_run:
            if (planned := await self._planned_chain(item, item.path)) is not None:
                if has_left:
                    check_stays_private(item, planned)
                check_private_ancestors(item.path, item.place, planned)
            if live is not None:
                check_stays_shared(self._principal, item.inode, (*item.place.slot[:-1], live))
            if live and item.place.file and item.place.file[-1].id == live.id != item.retained.file_id:
                with_owner_of_document(item.inode, item.place.file)  # only for its refusal
            return not (is_directory and await has_versions_below(metadata, item.path))
        if has_left:
            check_stays_private(item, await metadata.get_chain(item.path))
        try:
            await restore(self._context, self._principal, item, None, overwrite=not is_directory)
        except Conflict as conflict:
            if NEEDS_SINGLE_FILES in conflict.details:
                return False
            raise
        self._reader.forget(trees=is_directory)
        return True

    async def _check_readers(self, entry: FoundItem, path: str) -> None:
        """Check that an entry keeps its readers. A dry run counts on the directories that would return or leave."""
        live = await self._live_ancestors(path)
        try:
            check_keeps_readers(entry, live)
        except Conflict:
            if not self._dry_run:
                raise
            former, own = await self._returning_directories(), entry.place.slot[:-1]
            ids = {each.id for each in own}
            staying = [*takewhile(lambda each: each.id in ids or former.get(each.id, each.path) == each.path, live)]
            restored = (each for each in own[len(staying) :] if paths.is_within(each.path, self._path))
            check_keeps_readers(entry, (*staying, *restored))

    async def _returning_directories(self) -> dict[str, str]:
        """Return the paths to which the rollback moves directories back, by their IDs."""
        if self._former_paths is None and self._undoes_renames:
            self._former_paths = {
                found[1].inode.id: target_of(found[1], self._to)
                async for _, found in self._reader.traces(self._path, True, since=self._to)
                if found and found[0].cause is Cause.MOVED and found[1].inode.is_directory
                if self._concerns(*found)
            }
        return self._former_paths or {}

    async def _planned_chain(self, entry: FoundItem, path: str) -> Sequence[Inode] | None:
        """
        Return the directories that would be above a path when an entry returns to it, for a dry run.

        :return: ``None`` if the entry has no private ancestor, or if a move that is undone carries it along.
        """
        place = entry.place
        ancestors = (*place.slot[1:-1], *place.chain[1:-1], *(place.origin or ())[1:])
        if all(each.mode & OTHERS_MAY_READ for each in ancestors) or await self._is_carried_back(entry):
            return None
        chain = {each.path: each for each in await self._context.metadata.get_chain(paths.parent(path))}
        for parent in paths.ancestors(path):
            live = chain.get(parent)
            leaves = live is not None and self._undoes_renames and live.created_at <= self._to
            if paths.is_within(parent, self._path) and (
                live is None or (leaves and not was_in_place(live, self._to))
            ):
                former = (await self._timeline(parent)).in_place()
                if former is not None and former.is_directory:
                    chain[parent] = former
        return list(chain.values())

    async def _is_carried_back(self, entry: FoundItem) -> bool:
        """Return whether the rollback undoes a later move of an entry's ancestor, or of the file of a version."""
        place, former = entry.place, entry.place.former_paths[0]
        carriers = {each.id for each in (*place.slot[:-1], *(place.file or ())[-1:])}
        for path in (*paths.ancestors(former), former) if self._undoes_renames else ():
            for trace, moved in await self._traces_at(path):
                is_later = trace.cause is Cause.MOVED and moved.retained.at >= entry.retained.at
                if is_later and moved.inode.id in carriers and self._concerns(trace, moved):
                    return True
        return False

    async def _report_no_version(self, path: str) -> None:
        causes = {trace.cause for trace, _ in await self._traces_at(path)}
        if self._dry_run and self._undoes_renames and Cause.MOVED in causes:
            return  # the file of that time would be back by now, or else the check of its trace says why not
        if Cause.PURGED not in causes:
            self.steps.append(Step(path, False, None, NO_VERSION))

    async def _check_live_entries(self, start: Position) -> AsyncGenerator[Position]:
        """Report the changed files that have no version, and count the newer ones."""
        context, principal, path = self._context, self._principal, self._path
        access = await access_to(context.metadata, principal, path)
        if not access.level_at(path):
            return
        if not access.inode.is_directory:
            await self._check_live_file(access.inode, staged_path(access.chain, self._to) is not None)
            return
        after: str | None = start[0] if start else ""
        # The directories that have replaced others since the time. Those before the cursor are found through it.
        ancestors = await context.metadata.get_chain(after) if after else access.chain
        published = {each.path for each in ancestors if joined_after(each, self._to)}
        while after is not None:
            page = await list_page(context, principal, path, True, None, after, _PAGE_SIZE)
            for inode in page.entries:
                if joined_after(inode, self._to):
                    published.add(inode.path)
                if not inode.is_directory:
                    await self._check_live_file(inode, not published.isdisjoint(paths.ancestors(inode.path)))
                elif self._was_off((inode,)) or (
                    (keep := own_history(inode).keep) is not None and not self._reaches(keep)
                ):
                    await self._check_short_keep(inode)
                yield (inode.path,)
            after = page.after

    async def _check_short_keep(self, directory: Inode) -> None:
        chain = await self._context.metadata.get_chain(directory.path)
        if directory.created_at <= self._to and not firm_keep(chain, self._context.now()):
            self.steps.append(Step(directory.path, True, None, _SHORT_KEEP))

    async def _check_live_file(self, file: Inode, may_be_staged: bool) -> None:
        """:param may_be_staged: whether an ancestor has replaced another directory since the time."""
        if end_of_period(file, NEVER, self._to) is not None and not may_be_staged:
            return
        timeline = await self._timeline(file.path)
        if timeline.in_place() is not None:
            return  # the pass over the history has reported it
        would_move_back = self._dry_run and self._undoes_renames and file.created_at <= self._to
        if timeline.live is not None and timeline.witness_of_loss() is timeline.live:
            await self._report_no_version(file.path)
        elif timeline.was_staged or not would_move_back:
            self.newer += 1


def _digest(*key: str) -> str:
    return hashlib.sha256("\0".join(key).encode()).hexdigest()


def _directory_exists(item: FoundItem, live: Inode | None) -> bool:
    return item.inode.is_directory and live is not None and live.is_directory
