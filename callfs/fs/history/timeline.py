"""Determines which item or live entry a path had at the time of a rollback."""

from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass

from callfs import paths
from callfs.errors import Conflict
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.grants import ANYONE, USER, settings_of
from callfs.metadata.decisions.namespace.restore import lost_private_ancestor
from callfs.metadata.history.items import MAX_ANCESTORS
from callfs.metadata.history.lineage import document_id, lineage_of, was_in_place
from callfs.metadata.history.periods import (
    NEVER,
    end_of_period,
    was_changed_since,
    was_in_history,
    with_inherited_gaps,
)
from callfs.metadata.history.series import staged_path
from callfs.metadata.history.traces import SUMMARY_NAME, Cause
from callfs.model import Inode
from callfs.permissions import OTHERS_MAY_READ

NO_VERSION = "it was changed later, and no version from that time is available"
UNKNOWN_CHANGES = "records of moves or deletions since that time were dropped to save space; entries may be missing"


@dataclass(frozen=True)
class Timeline:
    """
    The inodes that tell what a path had at a time.

    :param live: the inode at the path now.
    :param versions: the relevant items that were retained since, newest first.
    :param was_staged: whether the live inode has come with a directory that has replaced another since.
    """

    at: int
    live: Inode | None
    versions: Sequence[FoundItem]
    was_staged: bool = False

    def in_place(self) -> Inode | None:
        """
        Return the inode with the content of that time, preferably one that had this name, or else the live file's.

        Periods overlap during an upload, and after a move. The one that ends first is the one that was in place.
        """
        candidates = [(each.inode, each.retained.at, each.retained.file_id) for each in self.versions]
        candidates += [(self.live, NEVER, self.live.id)] if self.live and not self.was_staged else []
        ranked = []
        for inode, ended_at, file_id in candidates:
            if end := end_of_period(inode, ended_at, self.at):
                ranked.append(((self._remoteness(inode, file_id), end), inode))
        return min(ranked, key=lambda each: each[0], default=(0, None))[1]

    def _remoteness(self, inode: Inode, file_id: str) -> int:
        if was_in_place(inode, self.at):
            return 0
        if self.live is None or document_id(inode, file_id) != document_id(self.live):
            return 3
        return 1 if file_id == self.live.id else 2

    def witness_of_loss(self) -> Inode | None:
        """Return the newest sign that the path had a file at the time, although no inode is in place."""
        witnesses = (each for each in self._inodes() if _is_witness(each, self.at))
        return next((each for each in witnesses if not self.was_deleted(each)), None)

    def was_deleted(self, file: Inode) -> bool:
        """Return whether the path had nothing at the time, because a file that has changed since was deleted."""
        if not was_changed_since(file, self.at) or self.in_place() is not None:
            return False
        return any(_is_same_file(file, each) and was_in_history(each, self.at) for each in self._inodes())

    def _inodes(self) -> list[Inode]:
        return ([self.live] if self.live else []) + [each.inode for each in self.versions]


def _is_same_file(first: Inode, second: Inode) -> bool:
    """An earlier version has a new ID, but keeps the time of its file's creation."""
    return first.created_at == second.created_at or document_id(first) == document_id(second)


def _is_witness(inode: Inode, at: int) -> bool:
    """A file that had another name at the time is reported by the trace of its move."""
    return was_changed_since(inode, at) and was_in_place(inode, at)


def target_of(item: FoundItem, at: int) -> str:
    """Return where a rollback puts an item: under the name that it had at the time, or else where its file is."""
    if (staged := staged_path(item.place.slot, at)) is not None:
        return staged
    if item.place.slot_path != (former := item.place.former_paths[0]) and not any(
        lineage_of(each).stay for each in item.place.slot[:-1]
    ):
        return former  # an ancestor was moved without a lineage, so no trace would report that
    return item.place.slot_path if was_in_place(item.inode, at) else item.place.path


def check_stays_private(item: FoundItem, live: Sequence[Inode]) -> None:
    """
    Refuse to put an entry back outside a private directory that contained it. Nobody has asked for that entry.

    :param live: the existing inodes along the path to which it would return.
    """
    slot = item.place.slot[:-1]
    ids = {each.id for each in slot}
    left = [each for each in item.place.origin or () if each.id not in ids]
    if lost_private_ancestor((*slot, *left), live) is not None:
        raise Conflict("it was in a private directory that no longer contains this path; restore it by hand")


def check_keeps_readers(item: FoundItem, live: Sequence[Inode]) -> None:
    """
    Refuse to put an entry back into a private directory that did not contain it, if that locks out its readers.

    :param live: the existing inodes along the path of the parent to which it would return.
    """
    former = (*item.place.slot[:-1], *item.place.chain[:-1])
    ids, private = {each.id for each in former}, {each.path for each in former if not each.mode & OTHERS_MAY_READ}
    others = [
        each.path
        for each in live[1:]
        if each.is_directory and not each.mode & OTHERS_MAY_READ
        if each.id not in ids and each.path not in private
    ]
    if not others:
        return
    remaining = _readers((*live, item.place.slot[-1]))
    if not all(any(new <= old for new in remaining) for old in _readers(item.place.slot)):
        raise Conflict(
            f"the newer private directory {others[0]} is in the way; move or share it, and run this again"
        )


def _readers(chain: Sequence[Inode]) -> set[frozenset[str]]:
    """
    Return the ways to read the last entry of a chain. Each is a set of subjects, and a user must match them all.

    ``*`` stands for unrestricted users.
    """
    ways = {frozenset("*")}
    for each in chain:
        if not each.mode & OTHERS_MAY_READ:
            narrowed = (way | {USER + each.owner} for way in ways)
            ways = {way for way in narrowed if sum(subject.startswith(USER) for subject in way) == 1}
        ways |= {frozenset({subject} - {ANYONE}) for subject in settings_of(each).grants}
    return ways


async def may_lack_traces(reader: ItemReader, chain: Sequence[Inode], path: str, at: int) -> bool:
    """
    Return whether a summary above a path may stand for the traces of what the path had at a time.

    :param chain: the existing inodes along the path.
    """
    for depth, parent in enumerate(paths.ancestors(path), 1):
        # Traces are merged into the deepest directory that they record and that still exists.
        if depth > min(len(chain) - 1, MAX_ANCESTORS) or not was_in_place(chain[depth], at):
            summaries = reader.traces(paths.join(parent, SUMMARY_NAME), False, "", at, True, Cause.MERGED)
            if any([found[1].inode.created_at <= at async for _, found in summaries if found]):
                return True
    return False


async def read_timeline(reader: ItemReader, path: str, at: int, also: Sequence[str] = ()) -> Timeline:
    """
    Return the timeline of a path. It omits the versions that tell nothing about the time, which may be very many.

    :param also: see :meth:`callfs.fs.history_items.ItemReader.versions_since`.
    """
    chain = await reader.read_chain(path)
    live = with_inherited_gaps(chain[-1], chain[:-1]) if chain[-1].path == path else None
    found, has_changed = [], False
    async with aclosing(reader.versions_since(path, at, also)) as versions:
        async for item in versions:
            if target_of(item, at) == path:
                inode, is_changed = item.inode, _is_witness(item.inode, at)
                is_relevant = end_of_period(inode, item.retained.at, at) or was_in_history(inode, at)
                if is_relevant or (is_changed and not has_changed):
                    found.append(item)
                has_changed |= is_changed
    return Timeline(at, live, found, staged_path(chain, at) is not None)
