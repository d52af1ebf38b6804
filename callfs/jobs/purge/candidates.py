"""
Finds, counts and purges the files of the ordinary history whose purge would relieve one shortage.
Every shortage uses this class, which passes over the files that do not give way.

A purge takes the oldest files of the largest *holders*, the users who wrote them. It spares a user who holds less
than half as much as the largest, so that one user's churn does not destroy the history of the others. Unfinished
uploads and the surplus of :mod:`callfs.jobs.purge.bursts` go before all other files.

The history is ordered by time, so counts and purges end at the first item within ``limits.protect_history_for``.
Unfinished uploads were never the content of a file, and are not protected. Neither is that surplus.

Each scan resumes where it stopped, so repeated calls read only new items. A scan misses what changes behind it,
such as a piece that moves to this node. The scans therefore start over at times, and less often if they are slow.
They skip the oldest items as far as none of them gives way, so that a long history of persons delays no write.
"""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Literal, NamedTuple

from twisted.logger import Logger

from callfs.fs.history_protection import purgeable_until
from callfs.jobs.purge.bursts import SurplusVersions
from callfs.jobs.purge.pacing import Interrupted
from callfs.jobs.purge.rules import PurgeRules
from callfs.jobs.purge.space_requests import MAX_WAIT_FRACTION
from callfs.metadata.commands import MAX_PURGE_PATHS, Destroyed, Purge, PurgeReason
from callfs.metadata.history.early_purges import BURST
from callfs.metadata.history.items import UNFINISHED_ITEMS, retained_of
from callfs.metadata.history.periods import NEVER
from callfs.metadata.history.policy import own_history
from callfs.metadata.quotas import charged_user
from callfs.model import HISTORY_ID, Inode
from callfs.paths import ELLIPSIS, is_too_long, name
from callfs.runtime.quantities import size_text
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.tree_walk import with_deep_descendants

Reason = Literal["disk", "metadata", "quota"]

MAX_REFUSAL_AGE_SECONDS = 5.0
"""How long a write may be refused on the basis of an earlier scan that took little time."""
_MAX_AGE_SECONDS = 300.0
"""How long background work trusts a scan that took little time."""
_AGE_PER_BUSY_SECOND = 50
_AGE_LIMIT_SECONDS = 6 * 3600.0
_SETTLED = microseconds(2)
"""
Commands can commit out of order, so every call reads the items younger than this again. A longer time would make a
busy node read each item many times. An item that commits later still is found when the scans start over.
"""
_SURELY_SETTLED = microseconds(600)
"""The age from which scans may skip items even after they start over."""
_TRACE_BYTES = 1024
"""An estimate of the named trace that a thinned version leaves in the metadata store."""
_PAGE_SIZE = 200
_FIRST_PAGE_SIZE = 16
"""A purge for one write needs few items, but every item of a page is judged and has its blobs examined."""
_SEARCH_FRACTION = MAX_WAIT_FRACTION / 2
"""The part of ``server.file_op_timeout`` for which a write searches for surplus. The purge needs the rest."""
_MIN_SEARCH_FRACTION = 0.02
"""The part that a search gets even after that time, so that a short history is still searched completely."""
_ENTRIES_PER_CALL = 1000
_FINISHED = "\U0010ffff"

_log = Logger()


class _Entry(NamedTuple):
    """
    An item, or an entry in a retained tree.

    :param position: its path in a walk of the item, or ``_FINISHED`` for the item itself, which comes last.
    """

    item: Inode
    position: str
    inode: Inode
    weight: int

    @property
    def holder(self) -> str:
        """The user against whom the entry counts."""
        return charged_user(self.inode)

    @property
    def path(self) -> str:
        """The hidden path."""
        return self.item.path + ("" if self.position == _FINISHED else self.position.removeprefix(ELLIPSIS))


@dataclass
class _Scan:
    """
    The progress of a scan.

    :param after: the version up to which all items are finished.
    :param positions: the last visited position in later items, by version.
    :param weight: the weight of the visited entries. ``by_holder`` divides it.
    :param shared: their further space, which a purge would not free.
    :param weighs_all: whether the entries that do not give way have a weight too.
    """

    after: str = ""
    positions: dict[str, str] = field(default_factory=dict)
    weight: int = 0
    by_holder: Counter[str] = field(default_factory=Counter)
    shared: int = 0
    weighs_all: bool = False

    def add(self, item: Inode, position: str, inode: Inode, size: int, shared: int) -> _Entry:
        """Count an entry, and return it."""
        entry = _Entry(item, position, inode, size - shared)
        self.weight, self.shared = self.weight + entry.weight, self.shared + shared
        self.by_holder[entry.holder] += entry.weight
        return entry

    def has_visited(self, entry: _Entry) -> bool:
        """Return whether the scan has passed an entry."""
        version = name(entry.item.path)
        return version <= self.after or entry.position <= self.positions.get(version, "")


async def _nothing_shared(inodes: Sequence[Inode]) -> Sequence[int]:
    return [0] * len(inodes)


class Candidates:
    """
    The files of the ordinary history that have a weight. Only one method may run at a time.

    :param weigh: returns how much of the short resource an inode occupies.
    :param find_shared: returns the part of that which stays occupied after a purge. The rest is the weight.
    :param select: returns whether an item counts at all. By default, all do.
    :param is_protectable: false if only unfinished uploads are selected.
    :param waited_seconds: returns how long the current write has waited. All its searches share one deadline.
    :param list_items: returns a page of the items, given the last version and a limit. By default, all are listed.
    :param shortage: the name under which the status reports the purges, if it is not ``reason``.
    :ivar weight: the total weight as of the last finished count, less what has been purged here since.
    """

    def __init__(
        self,
        context: StorageContext,
        reason: Reason,
        weigh: Callable[[Inode], int],
        find_shared: Callable[[Sequence[Inode]], Awaitable[Sequence[int]]] = _nothing_shared,
        select: Callable[[Inode], Awaitable[bool]] | None = None,
        is_protectable: bool = True,
        waited_seconds: Callable[[], float] = lambda: 0.0,
        list_items: Callable[[str, int], Awaitable[Sequence[Inode]]] | None = None,
        shortage: str | None = None,
    ) -> None:
        self._shortage = shortage or reason
        self._list_items = list_items or (lambda *page: context.metadata.list_children(HISTORY_ID, *page))
        self._waited_seconds = waited_seconds
        self._is_protectable = is_protectable
        self._until_at = NEVER
        self.weight = 0
        self._find_shared = find_shared
        self._select = select
        self._by_holder = Counter[str]()
        """The weights as of the last finished count, which stand in while a long count is in progress."""
        self._context = context
        self._reason = reason
        self._weigh = weigh
        self._unreported_files = self._unreported_bytes = 0
        self._rules = PurgeRules(context)
        self._surplus = SurplusVersions(context, self._weigh_item, lambda item: self._rules.gives_way(item, item))
        self._start_from_oldest()

    def _start_from_oldest(self) -> None:
        self._kept_until = ""
        """The version up to which no item gives way."""
        self._kept_since_seconds = self._context.clock.seconds()
        self._restart()

    def _restart(self) -> None:
        if self._context.clock.seconds() >= self._kept_since_seconds + _AGE_LIMIT_SECONDS:
            self._kept_until, self._kept_since_seconds = "", self._context.clock.seconds()
        self._rules.forget()
        self._counted, self._purged = _Scan(self._kept_until), _Scan(self._kept_until)
        self._offered, self._with_protected = _Scan(weighs_all=True), _Scan(weighs_all=True)
        self._surplus.start_over_if_cheap()
        self._spared: set[str] = set()
        """The holders whose files the scan of the purge passes over."""
        self._weightless_uploads: set[str] = set()
        self._started_seconds = self._context.clock.seconds()
        self._busy_seconds = 0.0

    @property
    def shared(self) -> int:
        """The counted space that a purge would not free."""
        return self._counted.shared

    async def unoffered(self) -> AsyncIterator[tuple[Inode, Inode, int]]:
        """
        Yield the item, inode and weight of the entries that no call has yielded since the scans started over.

        They include those that do not give way.
        """
        async for entry in self._advance(self._offered):
            yield entry.item, entry.inode, entry.weight

    def refresh(self, max_age_seconds: float = _MAX_AGE_SECONDS) -> bool:
        """Start the scans over and return true if they are this old, unless that would keep the store busy."""
        allowed = max(max_age_seconds, min(_AGE_PER_BUSY_SECOND * self._busy_seconds, _AGE_LIMIT_SECONDS))
        if is_due := self._context.clock.seconds() - self._started_seconds >= allowed:
            self._restart()
        return is_due

    async def _read_protection(self) -> None:
        """Update the time after which items are protected, and start over if the scans may be wrong."""
        previous = self._until_at
        self._until_at = await purgeable_until(self._context) if self._is_protectable else NEVER
        if await self._rules.have_changed():
            self._surplus.start_over()
            self._start_from_oldest()
        elif self._until_at < previous:
            self._restart()

    async def count(self) -> bool:
        """Continue the count for a short time, and return whether it has finished and updated :attr:`weight`."""
        remaining = _ENTRIES_PER_CALL
        await self._read_protection()
        async for _ in self._advance(self._counted, self._until_at):
            if not (remaining := remaining - 1):
                return False
        self.weight, self._by_holder = self._counted.weight, self._counted.by_holder.copy()
        return True

    async def count_protected(self) -> int | None:
        """Continue a count of the weight that must stay for a short time, and return it once that has finished."""
        if not await self.count():
            return None
        remaining = _ENTRIES_PER_CALL
        async for _ in self._advance(self._with_protected):
            if not (remaining := remaining - 1):
                return None
        return max(0, self._with_protected.weight - self.weight)

    async def suffice(self, wanted: int) -> bool:
        """
        Return whether the weight that may be purged is at least ``wanted``.

        :raises Interrupted: the search for surplus ran out of time. The next call continues it.
        """
        await self._read_protection()
        if await self._older_suffice(wanted):
            return True
        recent = sum(
            [each.weight async for each in self._unfinished() if retained_of(each.item).at > self._until_at]
        )
        recent += await self._surplus_after(self._until_at, wanted - recent)
        if recent > 0 and await self._older_suffice(wanted - recent):
            return True
        if self._surplus.is_cut_short:
            raise Interrupted
        return False

    async def is_held_back(self, wanted: int) -> bool:
        """Return whether the weight reaches ``wanted`` only together with the history that must stay."""
        await self._read_protection()
        if await self._older_suffice(wanted):
            return False
        return await self._reaches(self._with_protected, wanted, NEVER)

    async def _older_suffice(self, wanted: int) -> bool:
        if await self._reaches(self._counted, wanted, self._until_at):
            # The count includes items that have since expired or been restored.
            after, positions = (
                (self._kept_until, {}) if self._spared else (self._purged.after, self._purged.positions)
            )
            recount = _Scan(after, dict(positions))
            if await self._reaches(recount, wanted, self._until_at):
                return True
            self._counted = recount
        self.weight = self._counted.weight
        return False

    async def _reaches(self, scan: _Scan, wanted: int, until_at: int) -> bool:
        if scan.weight < wanted:
            async for _ in self._advance(scan, until_at):
                if scan.weight >= wanted:
                    break
        return scan.weight >= wanted

    async def purge(self, wanted: int) -> int | None:
        """
        Purge files until their weight reaches ``wanted``, but only for a short time.

        :return: the purged weight, or ``None`` if the history has no more such files.
        """
        if weight := await self._purge_unfinished(wanted):
            return weight
        await self._read_protection()
        if (thinned := await self._thin(wanted)) is not None:
            return thinned
        return await self._purge_oldest(wanted, NEVER)

    async def purge_oldest(self, wanted: int, until_at: int = NEVER) -> int | None:
        """Like :meth:`purge`, but take only the oldest files, and none that was retained after ``until_at``."""
        await self._read_protection()
        return await self._purge_oldest(wanted, until_at)

    async def _surplus_after(self, at: int, wanted: int) -> int:
        timeout = self._context.settings.file_op_timeout_seconds
        seconds = max(_SEARCH_FRACTION * timeout - self._waited_seconds(), _MIN_SEARCH_FRACTION * timeout)
        return await self._timed(partial(self._surplus.weight_after, at, wanted, seconds))

    async def _thin(self, wanted: int) -> int | None:
        """Like :meth:`purge`, for the surplus of bursts."""
        try:
            if (items := await self._timed(partial(self._surplus.take, wanted, _ENTRIES_PER_CALL))) is None:
                return None
            if items:
                await self._discount([_Entry(item, _FINISHED, item, weight) for item, weight in items])
                destroyed = await self._apply([item.path for item, _ in items], BURST)
                self._context.metrics.history_thinned(self._reason, destroyed.bytes)
        except Exception:
            self._surplus.start_over()  # the scan has passed items that may still exist
            self._restart()
            raise
        return sum(weight for _, weight in items)

    async def _weigh_item(self, item: Inode) -> int:
        if not (size := self._weigh(item)) or (self._select is not None and not await self._select(item)):
            return 0
        if self._reason == "metadata":
            return max(0, size - _TRACE_BYTES)
        return size - (await self._find_shared([item]))[0]

    async def _purge_oldest(self, wanted: int, until_at: int) -> int | None:
        batch: list[_Entry] = []
        visited = total = 0
        if (holders := await self._choose_holders()) is None:
            return 0
        largest = max(holders.values(), default=0)
        try:
            async for entry in self._advance(self._purged, min(until_at, self._until_at)):
                visited += 1
                if entry.weight and 2 * max(holders[entry.holder], entry.weight) < largest:
                    self._spared.add(entry.holder)
                elif entry.weight and entry.holder not in self._spared:
                    batch.append(entry)
                    total += entry.weight
                    holders[entry.holder] -= entry.weight
                    largest = max(holders.values())
                    if any(holders[each] >= largest for each in self._spared):
                        break
                if total >= wanted or len(batch) == MAX_PURGE_PATHS or visited == _ENTRIES_PER_CALL:
                    break
            if batch:
                await self._destroy(batch)
        except Exception:
            self._restart()  # the scan has passed entries that may still exist
            raise
        if visited or not self._spared:
            return total if visited else None
        # The other holders have nothing left. Their counts included items that have expired or been restored.
        for counts in (self._by_holder, self._counted.by_holder):
            for holder in counts.keys() - self._spared:
                del counts[holder]
        self._purged, self._spared = _Scan(self._kept_until), set()
        return 0

    async def _purge_unfinished(self, wanted: int) -> int:
        """Purge the oldest unfinished uploads, and return their weight."""
        batch, total = list[_Entry](), 0
        async for entry in self._unfinished():
            batch.append(entry)
            total += entry.weight
            if total >= wanted or len(batch) == MAX_PURGE_PATHS:
                break
        if batch:
            await self._destroy(batch)
        return total

    async def _unfinished(self) -> AsyncIterator[_Entry]:
        metadata = self._context.metadata
        async for record in UNFINISHED_ITEMS.read_all(metadata):
            if record.name in self._weightless_uploads or (item := await metadata.get(record.value)) is None:
                continue
            (shared,) = await self._find_shared([item])
            if not (weight := self._weigh(item) - shared):
                self._weightless_uploads.add(record.name)
                continue
            yield _Entry(item, _FINISHED, item, weight)

    async def _choose_holders(self) -> Counter[str] | None:
        """Return each holder's weight once it is known, and rewind the purge if it has spared the now largest."""
        if self._reason == "quota":
            return Counter()  # all candidates are one user's, or one directory's
        if not await self.count() and not self._by_holder:
            return None
        holders = self._by_holder | self._counted.by_holder
        largest = max(holders.values(), default=0)
        if any(holders[each] >= largest for each in self._spared):
            self._purged, self._spared = _Scan(self._kept_until), set()
        return holders

    def report(self, **fields: str) -> None:
        """Log what has been purged since the last report, if anything."""
        if self._unreported_files:
            _log.warn(
                "purged {files} files ({amount}) from the history early, to free {reason} space",
                event="history_purged_early",
                reason=self._reason,
                files=self._unreported_files,
                bytes=self._unreported_bytes,
                amount=size_text(self._unreported_bytes),
                **fields,
            )
        self._unreported_files = self._unreported_bytes = 0

    async def _discount(self, batch: Sequence[_Entry]) -> None:
        """Take entries out of the counts that include them."""
        for entry in batch:
            if self._with_protected.has_visited(entry):
                self._with_protected.weight -= entry.weight
            if retained_of(entry.item).at > self._until_at or not await self._rules.gives_way(
                entry.item, entry.inode
            ):
                continue
            self.weight = max(0, self.weight - entry.weight)
            self._by_holder[entry.holder] -= entry.weight
            if self._counted.has_visited(entry):
                self._counted.weight -= entry.weight
                self._counted.by_holder[entry.holder] -= entry.weight

    async def _destroy(self, batch: Sequence[_Entry]) -> None:
        """Purge some entries, and then the trees in which no file remains."""
        await self._discount(batch)
        trees = {entry.item.id: entry for entry in batch if entry.item.is_directory}
        if files := [entry.path for entry in batch if entry.position != _FINISHED or not entry.item.is_directory]:
            destroyed = await self._apply(files, self._shortage)
            self._unreported_files += len(destroyed.paths)
            self._unreported_bytes += destroyed.bytes
            self._context.metrics.history_purged_early(self._reason, destroyed.bytes)
        emptied = [
            last.item.path
            for last in trees.values()
            # Looking ahead first avoids reading the emptied directories again for every batch.
            if not (await self._is_needed(last.item, last.position) or await self._is_needed(last.item, ""))
        ]
        if emptied:
            await self._apply(emptied, self._shortage)

    async def _apply(self, paths: Sequence[str], shortage: str) -> Destroyed:
        at = self._context.now()
        # Running downloads need the delay. Only a disk gains from skipping it.
        not_before_at = at if self._reason == "disk" else self._context.garbage_not_before(at)
        command = Purge(
            at=at,
            paths=tuple(paths),
            garbage_not_before_at=not_before_at,
            reason=PurgeReason.EARLY,
            shortage=shortage,
        )
        return await self._context.metadata.apply(command)

    async def _is_needed(self, tree: Inode, after: str) -> bool:
        """Return whether a tree has a file, or a directory whose policy protects its earlier history."""
        async for page in self._descendants(tree, after, page_size=20):
            for inode in (tree, *page):
                if not inode.is_directory or is_too_long(inode.path) or own_history(inode).purgeable is False:
                    return True
        return False

    async def _advance(self, scan: _Scan, until_at: int = NEVER) -> AsyncIterator[_Entry]:
        """Yield the entries that a scan has not visited yet, and record each in the scan."""
        context, after = self._context, scan.after
        settled_at = context.now() - _SETTLED
        page_size = min(_FIRST_PAGE_SIZE, _PAGE_SIZE)
        while items := await self._timed(partial(self._list_items, after, page_size)):
            page_size = min(4 * page_size, _PAGE_SIZE)
            for item, item_counts, item_shared in await self._timed(partial(self._judge, scan, items)):
                previous, after, retained_at = after, name(item.path), retained_of(item).at
                if retained_at > until_at:
                    return
                is_selected = self._select is None or await self._select(item)
                is_kept = not item_counts and after not in scan.positions and (is_selected or not item.is_directory)
                async for page in self._descendants(
                    item, scan.positions.get(after, "") if is_selected else _FINISHED
                ):
                    for inode, counts, shared in await self._timed(partial(self._judge, scan, page, item)):
                        size = await self._weigh_descendant(scan, item, inode) if counts else 0
                        is_kept &= not counts
                        scan.positions[after] = inode.path
                        yield scan.add(item, inode.path, inode, size, shared)
                is_new = scan.positions.pop(after, "") != _FINISHED
                if retained_at < settled_at:
                    scan.after = after
                else:
                    scan.positions[after] = _FINISHED
                if is_kept and previous == self._kept_until and retained_at < settled_at - _SURELY_SETTLED:
                    self._kept_until = after
                if is_new:
                    size = self._weigh(item) if is_selected and item_counts else 0
                    yield scan.add(item, _FINISHED, item, size, item_shared)

    async def _judge(
        self, scan: _Scan, page: Sequence[Inode], item: Inode | None = None
    ) -> Iterable[tuple[Inode, bool, int]]:
        """Return each item, or each entry of one, with whether it counts in a scan and with its shared space."""
        self._rules.remember(page if item else ())
        if item is None and self._is_recent(page[0]) and not any(map(self._may_weigh, page)):
            return [(each, True, 0) for each in page]  # the verdict would change nothing
        counting = {each.id: each for each in page if await self._counts(scan, item or each, each)}
        shared = dict(zip(counting, await self._find_shared([*counting.values()]), strict=True))
        return [(each, each.id in counting, shared.get(each.id, 0)) for each in page]

    def _is_recent(self, item: Inode) -> bool:
        """Return whether an item is too young for later scans to skip it."""
        return retained_of(item).at >= self._context.now() - _SURELY_SETTLED

    def _may_weigh(self, item: Inode) -> bool:
        return item.is_directory or self._weigh(item) > 0

    async def _counts(self, scan: _Scan, item: Inode, inode: Inode) -> bool:
        return scan.weighs_all or await self._rules.gives_way(item, inode)

    async def _descendants(
        self, item: Inode, after: str, page_size: int = _PAGE_SIZE
    ) -> AsyncIterator[Sequence[Inode]]:
        while item.is_directory and after != _FINISHED:
            page = await self._timed(partial(self._context.metadata.walk_below, item.id, after, page_size))
            yield page
            after = page[-1].path if page else _FINISHED

    async def _weigh_descendant(self, scan: _Scan, item: Inode, inode: Inode) -> int:
        """Return an entry's weight. A directory whose entries are too deep to have paths is purged as a whole."""
        if not inode.is_directory:
            return self._weigh(inode)
        if not is_too_long(inode.path):
            return 0
        weight = 0
        async for each in with_deep_descendants(self._context.metadata, [inode]):
            if not await self._counts(scan, item, each):
                return 0
            weight += self._weigh(each)
        return weight

    async def _timed[T](self, read: Callable[[], Awaitable[T]]) -> T:
        began_seconds = self._context.clock.seconds()
        page = await read()
        self._busy_seconds += self._context.clock.seconds() - began_seconds
        return page
