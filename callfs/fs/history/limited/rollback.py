"""
Visits the entries that a limited rollback may change, in these passes:

1. On request, the live files: the new ones go to the trash first, because a quota may need their space.
2. The traces: the entries that were moved return, and the losses are reported.
3. The items: the entries that were only deleted return.
4. The live entries: those of a directory that has lost its name move to its namesake.
5. The live files: their content returns. A dry run judges the deleted files in pass 3.

Each entry's name is settled in one pass only, except that a directory returns early if another entry needs it.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial

from callfs import paths
from callfs.errors import BadRequest, Conflict, FileNotFound
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history.batch import subjects_of_item
from callfs.fs.history.cursors import Pass, run_passes
from callfs.fs.history.limited.actions import Actions
from callfs.fs.history.limited.contents import known_edits
from callfs.fs.history.limited.entries import Entry, is_earlier_content, walk_live
from callfs.fs.history.limited.gaps import is_nameless, loss, policy_gap
from callfs.fs.history.limited.placements import leaves_private
from callfs.fs.history.limited.selection import Selection
from callfs.fs.history.rollback import HIDDEN, Step
from callfs.fs.history.timeline import UNKNOWN_CHANGES, may_lack_traces
from callfs.fs.history_items import FoundItem, Position
from callfs.fs.listing import PAGE_ENTRIES
from callfs.metadata.history.authors import last_edit, origin_of
from callfs.metadata.history.items import Kind, is_unfinished
from callfs.metadata.history.lineage import lineage_of
from callfs.metadata.history.traces import Cause, Trace
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access

_UNTRACKED = "it was moved, and then destroyed or moved where no history is kept"
_MAY_HAVE_COPY = "; a new file that goes to the trash may be its only copy, so check those before they expire"
_UNKNOWN_KEY = "it was moved or deleted with a key that was not recorded; if that was this one, put it back by hand"


async def check_path(context: FileContext, principal: Principal, path: str) -> Access:
    """Return the access to the path of a request. The root stands for everything that the principal can write."""
    access = await access_to(context.metadata, principal, path)
    if access.inode.path != path:
        raise FileNotFound(f"{path} does not exist; if it was moved or deleted, name a directory above it")
    if path != paths.ROOT and access.level < (Level.APPEND if access.inode.is_directory else Level.WRITE):
        raise access.refusal(Level.WRITE, path, f"{path} belongs to another user")
    return access


class LimitedRollback:
    """One request's part of a limited rollback. Its results are in ``actions``."""

    def __init__(
        self, context: FileContext, principal: Principal, path: str, selection: Selection, actions: Actions
    ) -> None:
        self._context = context
        self._principal = principal
        self._path = path
        self._selection = selection
        self._actions = actions
        self._entries = actions.entries
        self._placements = actions.placements

    async def check(self, access: Access) -> list[str]:
        """Check the request, and return the warnings about the path itself."""
        path, selection, warnings = self._path, self._selection, []
        if selection.after > self._context.now():
            raise BadRequest("the time to roll back to is in the future")
        if path == paths.ROOT:
            return []
        if access.level < Level.WRITE:
            warnings.append(f"you have no write permission for {path}, so only your own entries are rolled back")
        if await may_lack_traces(self._entries.reader, access.chain, path, selection.after):
            warnings.append(f"{path}: {UNKNOWN_CHANGES}")
        if await self._has_lost_name(access.inode):
            warnings.append(f"{path} itself was moved or replaced; to undo that, roll back a directory above it")
        return warnings

    async def _has_lost_name(self, top: Inode) -> bool:
        """Return whether the selected changes have moved an entry to the path, or have taken another from there."""
        selection, reader, origin = self._selection, self._entries.reader, self._path
        for move, departure in await self._entries.moves(top, selection.after):
            if not selection.includes(move):
                break
            origin = departure.place.slot_path
        if origin != self._path and not selection.has_made(top):
            return True
        async for item in reader.versions_since(self._path, selection.after):
            if selection.may_include(item.retained) and not (
                is_earlier_content(item) or selection.has_made(item.inode)
            ):
                return True
        for path in (*paths.ancestors(self._path), self._path):
            async for _, found in reader.traces(path, False, since=selection.after, cause=Cause.MOVED):
                if found and selection.may_include(found[1].retained) and not selection.has_made(found[1].inode):
                    moved = await self._entries.after_move(found[1])
                    if moved is None or not (
                        moved.path == path or self._actions.contents.is_own_backup(moved.inode)
                    ):
                        return True
        return False

    def run(self, after: Position) -> AsyncGenerator[Position]:
        """Take the steps that follow a position, and yield each position that is reached."""
        passes: Sequence[Pass] = (
            self._visit_traces,
            self._visit_items,
            partial(self._visit_live, self._follow_merge),
            partial(self._visit_live, self._settle_live),
        )
        if self._actions.trash_new and not self._actions.dry_run:
            passes = (partial(self._visit_live, self._make_room), *passes)
        return run_passes([partial(self._actions.batch.run_pass, each) for each in passes], after)

    async def _visit_traces(self, start: Position) -> AsyncGenerator[Position]:
        (last,) = start or ("",)
        traces = self._entries.reader.traces(self._path, True, last, self._selection.after, with_hidden=True)
        async with aclosing(traces):
            async for last, found in traces:
                if found is not None and paths.is_within(found[1].place.slot_path, self._path):
                    await self._actions.wait_for(subjects_of_item(found[1]))
                    await (self._visit_move if found[0].cause is Cause.MOVED else self._visit_loss)(*found)
                yield (last,)

    async def _visit_move(self, trace: Trace, departure: FoundItem) -> None:
        if not self._selection.may_include(departure.retained) or departure.place.slot_path == self._path:
            return
        entry = await self._entries.after_move(departure)
        if departure.inode.is_directory and self._selection.has_made(departure.inode):
            await self._check_new_directory(departure, entry)
            return
        moves = await self._entries.moves(entry.inode, self._selection.after) if entry else ()
        if entry is None or all(each.hidden_path != departure.hidden_path for _, each in moves):
            await self._check_untracked(trace, departure, entry)
            return
        own = await self._placements.moves_of(entry)
        if not own.departures or own.departures[-1].version != departure.version:
            return
        if entry.item and not self._selection.has_removed(entry.item):
            if self._is_visible(entry):
                await self._report(departure, kept=f"{entry.item.retained.user} deleted it later")
        elif self._is_visible(entry) and self._placements.contains(entry.path):
            await self._actions.settle_name(entry)
        elif own.origin is not None and own.origin.place.slot_path != entry.path:
            where = (
                f"{entry.path}; roll back a directory above both"
                if self._is_visible(entry)
                else "where you have no access"
            )
            await self._report(own.origin, f"it was moved to {where}")

    async def _check_new_directory(self, departure: FoundItem, entry: Entry | None) -> None:
        """Report a directory that the selected changes created, if its move has taken others' entries away."""
        if entry is None:
            await self._report(departure, _UNTRACKED)
            return
        await self._actions.batch.run()  # the entries of others may be about to leave it
        former = departure.place.slot[:-1]
        has_left = leaves_private(former, entry.chain) or leaves_private(entry.chain[:-1], former)
        if (has_left or not self._placements.contains(entry.path)) and await self._holds_others_work(entry.inode):
            where = entry.path if self._is_visible(entry) else "where you have no access"
            await self._report(
                departure, f"it was moved with the entries of others to {where}; move it back by hand"
            )

    async def _holds_others_work(self, top: Inode) -> bool:
        """Return whether a file or tree has anything that the selected changes did not create."""
        page: Sequence[Inode] = (top,)
        last = ""
        while page and all(map(self._selection.has_made, page)):
            page = await self._context.metadata.walk_below(top.id, last, PAGE_ENTRIES) if top.is_directory else ()
            last = page[-1].path if page else ""
        return bool(page)

    async def _check_untracked(self, trace: Trace, departure: FoundItem, entry: Entry | None) -> None:
        """Report a move that no entry remembers, unless it was a restore or a part of a save."""
        inode, edit = departure.inode, last_edit(departure.inode)
        if trace.at != departure.retained.at or lineage_of(inode).backup or self._selection.has_made(inode):
            return
        if entry is not None:
            was_saved = edit and edit.is_sole and origin_of(entry.inode) != edit.origin
            if was_saved or entry.path == departure.place.slot_path:
                return
        if not departure.retained.credential:
            await self._report(departure, _UNKNOWN_KEY)
        elif not await self._is_superseded(departure):
            await self._report(departure, _UNTRACKED)

    async def _visit_loss(self, trace: Trace, lost: FoundItem) -> None:
        if (problem := loss(self._selection, trace, lost)) is None:
            return
        if self._actions.trash_new:  # some clients rename a file by copying and deleting it
            problem += _MAY_HAVE_COPY
        if lost.access is not None and is_nameless(trace, lost):
            self._add(Step(paths.parent(await self._path_of(lost.place.slot)), True, problem=problem))
        elif not await self._is_superseded(lost):
            await self._report(lost, problem)

    async def _is_superseded(self, lost: FoundItem) -> bool:
        """Return whether somebody else has since written a file of this name, for example from a backup."""
        file = await self._context.metadata.get(lost.place.slot_path)
        if file is None or file.is_directory or lost.inode.is_directory:
            return False
        write = known_edits(file)[0]
        return write.at > lost.retained.at and not self._selection.may_include(write)

    async def _visit_items(self, start: Position) -> AsyncGenerator[Position]:
        """A position names the tree that is being walked and its last entry, and then the position before it."""
        version, inner, *scanned = start or ("", "")
        after = tuple(scanned)
        async with aclosing(self._entries.reader.scan(self._path, True, after, with_hidden=True)) as scan:
            async for position, item in scan:
                is_resumed = item is not None and item.version == version
                if item is not None and (is_resumed or await self._visit_item(item)):
                    last = inner if is_resumed else ""
                    while page := await self._context.metadata.walk_below(item.inode.id, last, PAGE_ENTRIES):
                        for inode in page:
                            await self._settle_deleted(inode.id)
                            yield (item.version, last := inode.path, *after)
                after = position
                yield ("", "", *after)

    async def _visit_item(self, item: FoundItem) -> bool:
        """Settle an item, and return whether it is a tree whose entries must be visited."""
        selection, retained = self._selection, item.retained
        if retained.at <= selection.after or is_unfinished(item.inode):
            return False
        if not self._placements.contains(item.place.slot_path):
            return False
        await self._actions.wait_for(subjects_of_item(item))
        if item.access is None or (not item.is_readable and is_earlier_content(item)):
            if selection.may_include(retained) and await self._holds_others_work(item.inode):
                await self._report_hidden(item.place.chain)
        elif selection.has_removed(item) and not is_earlier_content(item):
            await self._settle_deleted(item.inode.id)
            return item.inode.is_directory and await self._context.metadata.get(item.hidden_path) is not None
        elif retained.kind is not Kind.OVERWRITTEN:
            await self._check_foreign_deletion(item)
        return False

    async def _check_foreign_deletion(self, item: FoundItem) -> None:
        if self._selection.may_include(item.retained):
            await self._report(item, _UNKNOWN_KEY)
        elif not item.inode.is_directory and (file := await self._entries.get(item.inode.id)):
            has_moved = (await self._placements.moves_of(file)).departures
            if not has_moved and (await self._actions.contents.judge(file)).source_id:
                await self._report(item, kept=f"{item.retained.user} deleted it later")

    async def _settle_deleted(self, inode_id: str) -> None:
        entry = await self._entries.get(inode_id)
        if entry is None or entry.item is None:
            return
        await self._settle_unmoved(entry)
        if self._is_visible(entry) and not entry.inode.is_directory:
            await self._actions.count_deleted(entry)
        if self._actions.dry_run and not entry.inode.is_directory:
            await self._actions.settle_content(entry)

    async def _settle_unmoved(self, entry: Entry) -> None:
        if (await self._placements.moves_of(entry)).departures:
            return
        if self._is_visible(entry):
            await self._actions.settle_name(entry)
        else:
            with suppress(Conflict):
                if (await self._placements.judge(entry)).problem:
                    await self._report_hidden(entry.chain)

    async def _visit_live(
        self, visit: Callable[[Inode], Awaitable[None]], start: Position
    ) -> AsyncGenerator[Position]:
        async with aclosing(
            walk_live(self._context, self._principal, self._path, start[0] if start else "")
        ) as walk:
            async for inode in walk:
                await visit(inode)
                yield (inode.path,)

    async def _make_room(self, inode: Inode) -> None:
        if origin_of(inode) > self._selection.after and (entry := await self._entries.at(inode.path)):
            await self._actions.trash_early(entry)

    async def _follow_merge(self, inode: Inode) -> None:
        with suppress(Conflict):  # the directory's own step reports it
            parent = await self._placements.of_directory(inode.parent_id)
            is_merged = parent.inner and parent.inner.chain[-1].id != inode.parent_id
            if is_merged and (entry := await self._entries.get(inode.id)):
                await self._settle_unmoved(entry)

    async def _settle_live(self, inode: Inode) -> None:
        if inode.is_directory:
            await self._check_policy(inode.path)
        elif known_edits(inode)[-1].at > self._selection.after:
            file = await self._entries.at(inode.path)
            if file is not None and not file.inode.is_directory:
                await self._actions.settle_content(file)

    async def _check_policy(self, path: str) -> None:
        """Report the topmost writable directories whose history is incomplete."""
        chain = await self._context.metadata.get_chain(path)
        problem = self._gap_at(chain)
        if problem is not None and (path == self._path or problem != self._gap_at(chain[:-1])):
            self._add(Step(await self._path_of(chain), True, problem=problem))

    def _gap_at(self, chain: Sequence[Inode]) -> str | None:
        is_requested = chain[-1].path == self._path != paths.ROOT
        if is_requested or self._may_write(chain):
            return policy_gap(chain, self._selection.after, self._context.now())
        return None

    def _may_write(self, chain: Sequence[Inode]) -> bool:
        return Access.along(self._principal, chain).level_at(chain[-1].path) >= Level.WRITE

    def _is_visible(self, entry: Entry) -> bool:
        if entry.item is not None:
            return entry.item.access is not None
        access = Access.along(self._principal, entry.chain)
        return access.inode.id == entry.inode.id and (access.level >= Level.WRITE or access.may_delete())

    async def _report(self, item: FoundItem, problem: str | None = None, kept: str | None = None) -> None:
        if item.access is not None:
            path = await self._path_of(item.place.slot)
            self._actions.steps.append(Step(path, item.inode.is_directory, problem=problem, kept=kept))
        elif problem is not None:
            await self._report_hidden(item.place.slot)

    async def _report_hidden(self, chain: Sequence[Inode]) -> None:
        """Name the nearest directory that the principal can write. Changes elsewhere are not their concern."""
        for length in range(len(chain) - 1, paths.depth(self._path), -1):
            if self._may_write(chain[:length]):
                self._add(Step(paths.parent(await self._path_of(chain[: length + 1])), True, problem=HIDDEN))
                return

    async def _path_of(self, slot: Sequence[Inode]) -> str:
        with suppress(Conflict):
            return await self._placements.path_of(slot)
        return slot[-1].path

    def _add(self, step: Step) -> None:
        if step not in self._actions.steps:
            self._actions.steps.append(step)
