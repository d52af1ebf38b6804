"""
Decides where an entry is after a limited rollback.

An entry *claims* the name from which the selected changes moved or deleted it, in the same directory, wherever that
ends up. An entry that has the name gives way if it returns elsewhere, or if it is a new file of the selected
changes. Of several claims to one name, the latest wins. A directory that loses to another passes its entries to it.
"""

import dataclasses
import re
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, PermissionDenied
from callfs.fs.history.limited.contents import Contents
from callfs.fs.history.limited.entries import Entries, Entry, is_earlier_content
from callfs.fs.history.limited.selection import Selection
from callfs.fs.history.renames import check_has_own_settings
from callfs.fs.history_items import FoundItem
from callfs.grants import settings_of
from callfs.metadata.decisions.namespace.moving_out import check_may_move_out
from callfs.metadata.history.authors import LastMove, origin_of
from callfs.metadata.history.items import is_unfinished
from callfs.metadata.history.series import membership_of, outdated_in
from callfs.metadata.history.traces import Cause
from callfs.model import ROOT_INODE, Inode, Level, Principal
from callfs.permissions import Access
from callfs.sharing import is_private

_DISPLACED = re.compile(r"\.displaced-\d+$")
"""The suffix of an entry that a rollback has moved out of the way. That move is nobody's later change."""
WAS_PRIVATE = "it was in a private directory that no longer contains this path; restore it by hand"

_MAX_NESTING = 40
"""The number of dependent verdicts after which an entry with a claim is assumed to give way."""


@dataclass(frozen=True)
class Spot:
    """
    A place in the tree.

    :param stored_at: its path in the store now, which is hidden while a directory above it is deleted.
    :param chain: the inodes that lead to it after the rollback. Directories that must be created have no ID.
    """

    stored_at: str
    chain: Sequence[Inode]

    @property
    def path(self) -> str:
        """The path after the rollback."""
        return self.chain[-1].path

    def child(self, inode: Inode, name: str) -> Spot:
        """Return the spot of an inode under a name in this directory."""
        return Spot(
            paths.join(self.stored_at, name), (*self.chain, replace(inode, path=paths.join(self.path, name)))
        )


@dataclass(frozen=True)
class Placement:
    """
    The verdict on an entry's name.

    :param spot: where it ends up, or ``None`` if it stays deleted.
    :param inner: where the entries of a directory belong, or ``None`` if they stay deleted.
    :param returns: whether it must be moved or restored to get to ``spot``.
    :param departure: the trace of the oldest move that is undone, or else the item that is restored.
    :param occupant: the new file of the selected changes that has to give way.
    :param leaver: the entry that gives way because it returns elsewhere.
    :param claimed: the path to which ``kept`` or ``problem`` refers.
    """

    spot: Spot | None
    inner: Spot | None
    returns: bool = False
    is_move: bool = False
    departure: FoundItem | None = None
    occupant: Entry | None = None
    claimed: str = ""
    kept: str | None = None
    problem: str | None = None
    leaver: Entry | None = None


@dataclass(frozen=True)
class Moves:
    """
    The selected moves of an entry out of the paths within the rollback.

    :param departures: the entries of their traces, newest first.
    :param origin: the oldest of them that nobody else's move has followed.
    :param overruled_by: the user whose move has followed the newest of them.
    """

    departures: Sequence[FoundItem] = ()
    origin: FoundItem | None = None
    overruled_by: str | None = None


def leaves_private(ancestors: Iterable[Inode], chain: Sequence[Inode]) -> bool:
    """Return whether a chain lacks one of the private directories among some ancestors."""
    ids = {each.id for each in chain if each.id}
    return any(is_private(each.mode) and each.id not in ids for each in ancestors)


def former_ancestors(item: FoundItem) -> Sequence[Inode]:
    """Return the directories that have protected an item or the entry of a trace."""
    return (*item.place.slot[:-1], *(item.place.origin or ()))


class Placements:
    """
    The verdicts of one request.

    :param top: the path that is rolled back. Nothing moves into or out of it.
    """

    def __init__(
        self, principal: Principal, entries: Entries, contents: Contents, selection: Selection, top: str, now: int
    ) -> None:
        self._principal = principal
        self._entries = entries
        self._contents = contents
        self._selection = selection
        self._top = top
        self._now = now
        self._directories: dict[str, Placement] = {}
        self._pending: dict[str, Placement | None] = {}
        """The verdicts that are being made, with the result that the others assume. Entries can swap names."""
        self._assumptions = 0

    def forget(self) -> None:
        """Empty the cache after a directory has moved or was created."""
        self._directories.clear()

    def contains(self, path: str) -> bool:
        """Return whether a path is below the one that is rolled back."""
        return path != self._top and paths.is_within(path, self._top)

    async def judge(self, entry: Entry) -> Placement:
        """Return the verdict on an entry."""
        for ancestor in entry.chain[_MAX_NESTING:-1:_MAX_NESTING]:  # this bounds the recursion
            if ancestor.id:
                await self.of_directory(ancestor.id)
        return await self._judge(entry)

    async def of_directory(self, inode_id: str) -> Placement:
        """Return the verdict on a directory."""
        if inode_id in self._directories:
            return self._directories[inode_id]
        entry = await self._entries.get(inode_id)
        return Placement(None, None) if entry is None else await self._judge(entry)

    async def moves_of(self, entry: Entry) -> Moves:
        """Return the moves that are to be undone. A restore or a save under the same name is no move."""
        selection, slot = self._selection, entry.chain
        moves = await self._entries.moves(entry.inode, selection.after)
        if not moves or await self._is_byproduct(entry):
            return Moves()
        departures, origin, other, overruled_by = list[FoundItem](), None, None, None
        last_void = -1  # an earlier rollback and the moves that it undid cancel each other
        for index, (move, departure) in enumerate(moves):
            arrival, slot = slot, departure.place.slot
            if (arrival[-2].id, arrival[-1].path) == (slot[-2].id, slot[-1].path):
                continue
            if selection.includes(move) and selection.includes(departure.retained):
                if self.contains(slot[-1].path):
                    overruled_by = overruled_by if departures else other
                    origin = departure if other is None and index > last_void else origin
                    departures.append(departure)
            elif index > last_void and not _DISPLACED.search(arrival[-1].path):
                if move.is_undo and (count := _undone_by(arrival[-1].path, moves[index + 1 :])):
                    last_void = index + count
                else:
                    other = move.actor.user
        return Moves(departures, origin, overruled_by)

    async def was_put_back(self, entry: Entry) -> bool:
        """Return whether a rollback has restored an entry or moved it back, and not merely out of the way."""
        arrival = entry.path
        for move, departure in await self._entries.moves(entry.inode, self._selection.after):
            source = departure.place.slot_path
            if move.is_undo and not _DISPLACED.search(arrival) and _DISPLACED.split(source) != [arrival, ""]:
                return True
            arrival = source
        return False

    async def _is_byproduct(self, entry: Entry) -> bool:
        return self._contents.is_own_backup(entry.inode) or await self._contents.is_new(entry)

    async def _judge(self, entry: Entry) -> Placement:
        inode_id, assumptions = entry.inode.id, self._assumptions
        if inode_id in self._pending:
            self._assumptions += 1
            if (assumed := self._pending[inode_id]) is None:
                raise Conflict("its former directory is now inside it; move that out, and run this again")
            return assumed
        self._pending[inode_id] = None
        try:
            placement = await self._decide(entry)
        finally:
            del self._pending[inode_id]
        if entry.inode.is_directory and assumptions == self._assumptions:
            self._directories[inode_id] = placement
        return placement

    async def _decide(self, entry: Entry) -> Placement:
        if not self.contains(entry.path):
            spot = None if entry.item else Spot(entry.path, entry.chain)
            return Placement(spot, spot)
        if not self._is_recoverable(entry):
            return Placement(None, None)
        if await self._is_byproduct(entry):
            staying = await self._staying(entry)
            if staying.spot is None and entry.inode.is_directory:  # others may have put files into it
                return Placement(None, await self._directory_at(entry.chain[:-1], entry.path))
            return staying
        moves = await self.moves_of(entry)
        departure, claimed = moves.origin or entry.item, entry.path
        try:
            if moves.origin is not None and moves.origin.access is None:
                raise PermissionDenied("it was moved here from where you have no access")
            spot = await self._spot_for(entry, moves.origin)
            if spot is None:
                return await self._without_directory(entry, moves.origin)
            if spot.stored_at == entry.inode.path:
                return Placement(spot, spot, claimed=spot.path)
            claimed = spot.path
            await self._check_return(entry, departure, spot)
            is_move = moves.origin is not None or (await self._staying(entry)).spot is not None
            returning = Placement(spot, Spot(entry.inode.path, spot.chain), True, is_move, departure, None, claimed)
            self._pending[entry.inode.id] = returning
            return await self._contest(entry, returning, spot)
        except (Conflict, PermissionDenied) as error:
            return dataclasses.replace(await self._staying(entry), claimed=claimed, problem=error.message)

    def _is_recoverable(self, entry: Entry) -> bool:
        """Return whether an entry is live, or was deleted by a selected change."""
        if (item := entry.item) is None:
            return True
        return self._selection.has_removed(item) and not (is_unfinished(item.inode) or is_earlier_content(item))

    async def _staying(self, entry: Entry) -> Placement:
        """Return the verdict that leaves an entry where it is stored."""
        if entry.item and entry.item.is_top:
            return Placement(None, None)
        if (parent := (await self.of_directory(entry.inode.parent_id)).spot) is None:
            return Placement(None, None)
        spot = Spot(entry.inode.path, parent.child(entry.inode, paths.name(entry.path)).chain)
        return Placement(spot, spot)

    async def _without_directory(self, entry: Entry, origin: FoundItem | None) -> Placement:
        staying = await self._staying(entry)
        if origin is None and not (entry.item and entry.item.is_top):
            return staying  # the verdict on its tree covers it
        claimed = await self.path_of(origin.place.slot if origin else entry.chain)
        return dataclasses.replace(staying, claimed=claimed, kept=f"its directory stays deleted; {_where(staying)}")

    async def overruling(self, entry: Entry, spot: Spot) -> str | None:
        """Name the later move that stays, unless that has itself undone a selected one."""
        moves = await self.moves_of(entry)
        if moves.overruled_by is None:
            return None
        for departure in moves.departures:
            if await self.path_of(departure.place.slot) == spot.path:
                return None
        return f"{moves.overruled_by} moved it later"

    async def path_of(self, slot: Sequence[Inode]) -> str:
        """Return the path that a name has after the rollback of the directories above it."""
        for ancestor in reversed(slot[1:-1]):
            if ancestor.id and (inner := (await self.of_directory(ancestor.id)).inner):
                return inner.path + slot[-1].path.removeprefix(ancestor.path)
        return slot[-1].path

    async def _spot_for(self, entry: Entry, origin: FoundItem | None) -> Spot | None:
        slot = entry.chain if origin is None else origin.place.slot
        directory = await self._directory_at(slot[:-1], paths.parent(slot[-1].path))
        return None if directory is None else directory.child(entry.inode, paths.name(slot[-1].path))

    async def _directory_at(self, ancestors: Sequence[Inode], path: str) -> Spot | None:
        """Return the directory for a path at or below some ancestors. Those that are gone are found by name."""
        known = next(each for each in reversed(ancestors) if each.id)
        spot = (await self.of_directory(known.id)).inner
        for name in filter(None, path.removeprefix(known.path).split("/")):
            if spot is None:
                break
            spot = spot.child(replace(ROOT_INODE, id="", owner=self._principal.user), name)
            if (namesake := await self._entries.at(spot.stored_at)) is not None:
                if not _is_plain_directory(namesake.inode) or (await self.moves_of(namesake)).origin:
                    raise _in_the_way(spot.path)
                spot = Spot(spot.stored_at, (*spot.chain[:-1], replace(namesake.inode, path=spot.path)))
        return spot

    async def _check_return(self, entry: Entry, departure: FoundItem | None, spot: Spot) -> None:
        """Check that the principal may put an entry at a spot, and that this reveals nothing."""
        source, ancestors = (
            Access.along(self._principal, entry.chain),
            [each for each in spot.chain[:-1] if each.id],
        )
        is_own_deletion = entry.item and entry.item.retained.user == entry.inode.owner == self._principal.user
        may_create = Access.along(self._principal, ancestors).may_create(spot.path)
        may_take = (
            source.inode.id == entry.inode.id and source.may_delete() and (not entry.item or entry.item.access)
        )
        if not may_take or not (may_create or (is_own_deletion and departure is entry.item)):
            raise source.refusal(
                Level.WRITE, spot.path, "you may not put it back; its owner or an administrator can"
            )
        if departure is not None and leaves_private(former_ancestors(departure), spot.chain):
            raise Conflict(WAS_PRIVATE)
        if departure is None or departure is entry.item:
            return
        check_has_own_settings(entry.chain[-1], departure)
        check_may_move_out(source, ancestors, 0, self._now)
        if leaves_private(former_ancestors(entry.item) if entry.item else entry.chain[:-1], spot.chain) and (
            entry.inode.is_directory or (await self._contents.judge(entry)).since > departure.retained.at
        ):
            raise Conflict(f"{entry.path} is in a private directory, and may have new content; move it by hand")

    async def _contest(self, entry: Entry, returning: Placement, spot: Spot) -> Placement:
        """Return the verdict on a claim, given the other entries that have or claim the name."""
        if (occupant := await self._entries.at(spot.stored_at)) is not None:
            if not occupant.inode.is_directory and await self._contents.is_new(occupant):
                returning = dataclasses.replace(returning, occupant=occupant)
            elif await self._gives_way(occupant, spot):
                returning = dataclasses.replace(returning, leaver=occupant)
            else:
                return await self._lose(entry, occupant, spot)
        if returning.departure is not None:
            async for rival in self._later_claims(entry, returning.departure, spot):
                verdict = await self._judge_competitor(rival)
                if verdict.returns and verdict.spot and verdict.spot.stored_at == spot.stored_at:
                    return await self._lose(entry, rival, spot)
        return returning

    async def _judge_competitor(self, other: Entry) -> Placement:
        """Judge an entry that has or claims a name. It may belong in a directory that waits for this contest."""
        pending = self._pending
        self._pending = {inode_id: assumed for inode_id, assumed in pending.items() if assumed is not None}
        try:
            return await self._judge(other)
        finally:
            self._pending = pending

    async def _gives_way(self, occupant: Entry, spot: Spot) -> bool:
        """Return whether an entry leaves a name. Refuse the claim if only a selected change keeps it there."""
        if (await self.moves_of(occupant)).origin is None:
            return False
        if occupant.inode.id in self._pending or len(self._pending) >= _MAX_NESTING:
            self._assumptions += 1
            return True
        verdict = await self._judge_competitor(occupant)
        if verdict.kept or verdict.problem:
            raise _in_the_way(spot.path)
        return verdict.returns

    async def _later_claims(self, entry: Entry, departure: FoundItem, spot: Spot) -> AsyncIterator[Entry]:
        """Yield the entries whose claims began after a departure, and may be to the same name."""
        reader, left_at = self._entries.reader, departure.retained.at
        ids: dict[str, None] = {}
        for path in dict.fromkeys((departure.place.slot_path, spot.path)):
            async for item in reader.versions_since(path, left_at, departure.place.former_paths):
                if not is_earlier_content(item) and not self._selection.has_made(item.inode):
                    ids[item.inode.id] = None
            async for _, found in reader.traces(path, False, since=left_at, cause=Cause.MOVED):
                if found and (moved := await self._entries.after_move(found[1])):
                    ids[moved.inode.id] = None
        for inode_id in ids:
            if inode_id != entry.inode.id and (rival := await self._entries.get(inode_id)):
                origin = (await self.moves_of(rival)).origin
                claim = origin or rival.item
                if (
                    claim
                    and claim.retained.at > left_at
                    and paths.name(claim.place.slot_path) == paths.name(spot.path)
                ):
                    yield rival

    async def _lose(self, entry: Entry, winner: Entry, spot: Spot) -> Placement:
        """Return the verdict on an entry whose name belongs to another."""
        staying = dataclasses.replace(await self._staying(entry), claimed=spot.path)
        series = membership_of(winner.inode)
        is_successor = series is not None and series.series_id == outdated_in(entry.inode)
        if is_successor or (_is_plain_directory(entry.inode) and _is_plain_directory(winner.inode)):
            inner = Spot(winner.inode.path, (*spot.chain[:-1], replace(winner.inode, path=spot.path)))
            kept = f"a newer directory has this name, and gets the entries; {_where(staying)}"
            return dataclasses.replace(staying, inner=inner, kept=kept)
        if entry.inode.is_directory or winner.inode.is_directory:
            raise _in_the_way(spot.path)
        if origin_of(entry.inode) == origin_of(winner.inode):
            return staying  # it is one of the winner's versions
        return dataclasses.replace(staying, kept=f"somebody's later file has this name; {_where(staying)}")


def _undone_by(arrival: str, earlier: Sequence[tuple[LastMove, FoundItem]]) -> int:
    """Return how many of the earlier moves a rollback undid by a move to a path, perhaps into a newer directory."""
    sources = [departure.place.slot_path for _, departure in earlier]
    if arrival in sources:
        return sources.index(arrival) + 1
    return next((count for count, each in enumerate(sources, 1) if paths.name(each) == paths.name(arrival)), 0)


def _is_plain_directory(inode: Inode) -> bool:
    """Return whether an inode is a directory that has the readers of its parent."""
    return inode.is_directory and not is_private(inode.mode) and not settings_of(inode).grants


def _where(staying: Placement) -> str:
    return f"the original stays {'in the trash' if staying.spot is None else f'at {staying.spot.path}'}"


def _in_the_way(path: str) -> Conflict:
    return Conflict(f"another entry is in the way at {path}; move it, and run this again")
