"""
Applies the expiry policies of directories; see :mod:`callfs.metadata.history.expiry`.

One node follows the change feed, and queues each file that arrives below a policy. It walks a tree only if the feed
does not name its files: when a policy is set, when a directory arrives, and when entries of the feed are missing.

The deletions are those of :mod:`callfs.jobs.lifecycle`. Their commands verify that an entry is due, so the queue
is only a hint, and two nodes may briefly run the job together.
"""

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import accumulate, batched

from twisted.logger import Logger

from callfs import paths
from callfs.errors import CallFSError, Conflict, CursorExpired, MetadataUnavailable, OutcomeUnknown
from callfs.fs.buckets.service import Buckets
from callfs.fs.expiry import ExpiryPolicies, chains_of
from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of, latest_cursor, read_after
from callfs.jobs.expiry_queue import MAX_CHANGES, ExpiryQueue
from callfs.jobs.lifecycle import Expirations, Outcome
from callfs.jobs.services import is_responsible, new_job
from callfs.metadata.buckets.versioning import lock_in
from callfs.metadata.buckets.versions import fingerprint
from callfs.metadata.decisions.namespace.expiry import due_at, is_plain_directory
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.history.expiry import EXPIRING, EXPIRY_WALKS, NOT_STARTED, Expiring, expiry_along, own_expiry
from callfs.metadata.records import DropRecords, RecordKind, key_range
from callfs.metadata.storage.walks import Walk, restart
from callfs.model import Inode
from callfs.runtime.clock import TOLERANCE
from callfs.runtime.failure_log import log_failed
from callfs.runtime.in_flight import map_in_order
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicService
from callfs.storage.cluster_state import read_cluster
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict

INTERVAL_SECONDS = 5.0
_BATCH_SIZE = 100
_CONCURRENCY = 16
_MAX_UNSAVED_ENTRIES = 10_000
"""How far the stored cursor may lag if the entries of the feed concern no policy."""
_MIN_RETRY = microseconds(30)
_MAX_RETRY = microseconds(3600)
"""An entry that fails is tried again after a tenth of the time for which it is overdue, within these limits."""
_MIN_STEP = microseconds(1)
_CHECK_SECONDS = 60.0
"""How often the job checks that the users of the policies still manage them."""
_ALARM = "expiry"

_CURSORS = RecordKind("job", str)
_CURSOR = "expiry-cursor"

_log = Logger()


class _SteadyTime:
    """
    Discounts the steps of the clock. A node accepts small ones at once, and they can exceed a whole period.

    If the clock jumps an hour ahead, a ten-minute policy uses the old time for ten more minutes. By then, all files
    from before the jump are really due.
    """

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._offset: int | None = None
        self._steps: list[tuple[int, int]] = []
        """The monotonic time and the size of each step."""
        self.has_stepped_back = False

    def observe(self) -> None:
        """Notice a step since the last call."""
        steady = microseconds(self._context.clock.seconds())
        offset = self._context.now() - steady
        step, self._offset = 0 if self._offset is None else offset - self._offset, offset
        if abs(step) >= _MIN_STEP:
            self._steps.append((steady, step))
        self.has_stepped_back |= step <= -_MIN_STEP

    def resume(self, skew: int) -> None:
        """Treat a takeover as a step, because this clock may be ahead of the one that has filled the queue."""
        if skew:
            self._steps.append((microseconds(self._context.clock.seconds()), skew))

    def reached(self, period: int) -> int:
        """Return the time against which to measure a period."""
        now, earliest = self._context.now(), self._context.earliest()
        self.observe()
        since = microseconds(self._context.clock.seconds()) - period
        # A file can be from before any of the recent steps, and then appears older by the sum of the later ones.
        gains = accumulate((step for at, step in reversed(self._steps) if at > since), initial=0)
        return min(earliest, now - max(gains))


class ExpiringFilesJob(PeriodicService):
    """The service that deletes expired files, and the directories that they leave empty."""

    def __init__(self, buckets: Buckets, policies: ExpiryPolicies) -> None:
        self._context = context = buckets.context
        self._buckets = buckets
        self._policies = policies
        self._queue = ExpiryQueue(context.metadata, context.now)
        self._time = _SteadyTime(context)
        self._cursor: Cursor | None = None
        self._saved_position = 0
        self._started: dict[str, int] = {}
        """The content of ``EXPIRING``."""
        self._directories: dict[str, Inode] | None = None
        """The live directories among those, by path, or ``None`` if they must be read again."""
        self._stopped: dict[str, Expiring] = {}
        """The policies that have stopped, by directory ID."""
        self._check_seconds = -math.inf
        self._skew = 0
        """How far the clock of another node may be behind."""
        self._may_have_records = True
        super().__init__(
            new_job(context, "lifecycle", "expiring_files", "expiry_failed", self.run, INTERVAL_SECONDS)
        )

    async def run(self) -> None:
        """Bring the queue up to date, and delete everything that is due."""
        context = self._context
        self._time.observe()
        if not await EXPIRING.read_page(context.recent.metadata, limit=1):
            self._set_stopped({})
            await self._clean_up()
            return
        self._may_have_records = has_more = True
        while has_more and not self.job.should_stop():
            if not await self._is_responsible():
                self._cursor = self._directories = None
                self._set_stopped({})
                raise HandledByAnotherNode
            if await context.is_rewound():
                return
            # The steps take turns, so that a long walk does not delay the files that are due.
            await self._read_index()
            await self._check_users()
            is_behind = await self._follow_feed()
            is_walking = await self._walk()
            has_more = await self._expire() or is_behind or is_walking

    async def _is_responsible(self) -> bool:
        """Return whether the job is this node's. Renewing a lease would keep the disk of an idle node awake."""
        nodes = (await read_cluster(self._context.recent)).nodes.values()
        self._skew = TOLERANCE if len(nodes) > 1 else 0
        return is_responsible(self._context, "expiry", [node.id for node in nodes if node.is_up])

    async def _clean_up(self) -> None:
        """Delete the job's records after the last policy has gone."""
        metadata = self._context.metadata
        if self._may_have_records and await _CURSORS.read(metadata, _CURSOR) is not None:
            if await EXPIRING.read_page(metadata, limit=1) or not await self._is_responsible():
                return
            # The cursor goes first. Without it, a new policy starts with a walk.
            await self._queue.write([DropRecords(*key_range(_CURSORS.prefix + _CURSOR))])
            self._cursor = None
            while not self.job.should_stop() and (taken := await self._queue.due(None, MAX_CHANGES)):
                await self._queue.change(dict.fromkeys(each.value for each in taken), taken)
        self._may_have_records = False

    async def _read_index(self) -> None:
        """Read the index, and record which policies have stopped or started. A start gives each file a period."""
        started = {}
        async for record in EXPIRING.read_all(self._context.metadata):
            started[record.name] = record.value
            if record.name in self._stopped:
                if record.value != NOT_STARTED:
                    started[record.name] = NOT_STARTED
                    await self._queue.write([record.replace(NOT_STARTED)])
            elif record.value == NOT_STARTED:
                started[record.name] = now = self._context.now()
                await self._queue.write([record.replace(now), *restart(EXPIRY_WALKS, record.name, now)])
        if started != self._started:
            self._started, self._directories = started, None

    async def _live_directories(self) -> dict[str, Inode]:
        if self._directories is None:
            found = await map_in_order(self._started, self._context.metadata.get_by_id, _CONCURRENCY)
            self._directories = {each.path: each for each in found if each and paths.is_reachable(each.path)}
        return self._directories

    async def _check_users(self) -> None:
        """Find the policies that have stopped or resumed. Each run checks those that had stopped."""
        context, stopped = self._context, dict[str, Expiring]()
        checks_all = context.clock.seconds() >= self._check_seconds
        if not checks_all and not self._stopped:
            return
        for path, directory in (await self._live_directories()).items():
            if not paths.is_addressable(path) or not (checks_all or directory.id in self._stopped):
                continue
            expiring = expiry_along(await context.metadata.get_chain(path))
            if expiring is not None and await self._policies.principal_of(expiring) is None:
                stopped[expiring.directory.id] = expiring
        has_changed = stopped.keys() != self._stopped.keys()
        self._set_stopped(stopped)
        if has_changed:
            await self._read_index()
        if checks_all:
            self._check_seconds = context.clock.seconds() + _CHECK_SECONDS

    def _set_stopped(self, stopped: dict[str, Expiring]) -> None:
        old, self._stopped = self._stopped, stopped
        if stopped.keys() == old.keys():
            return
        finding = None
        for directory_id, expiring in stopped.items():
            path, user = expiring.directory.path, expiring.policy.user
            text = f"files do not expire in {path}, because {user} no longer manages it"
            if directory_id not in old:
                _log.warn("{reason}", event="lifecycle_denied", path=path, reason=text)
            if len(stopped) > 1:
                text += f"; {len(stopped)} directories are affected"
            step = "set its expire-after again with callfs policy set, or unset it"
            subject = about(Kind.EXPIRY)
            finding = Finding(Code.EXPIRY_STOPPED, subject, text, step, Verdict.NEEDS_ATTENTION, is_advisory=True)
        self._context.alarms.set(_ALARM, finding)

    async def _follow_feed(self) -> bool:
        """Queue the files that a batch of the feed names, and return whether more entries follow."""
        metadata = self._context.metadata
        if self._cursor is None and (stored := await _CURSORS.read(metadata, _CURSOR)) is not None:
            self._cursor = Cursor.parse(stored.value)
            self._saved_position = self._cursor.position
            self._time.resume(self._skew)
        entries = None
        if self._cursor is not None and not self._time.has_stepped_back:
            with suppress(CursorExpired):
                entries = await read_after(metadata, self._cursor, BATCH_ENTRIES)
        if entries is None or any(each.value.kind is ChangeKind.RESCAN for each in entries):
            cursor, self._directories = await latest_cursor(metadata), None
            await self._request_walks(self._started)
            await self._save(cursor)
            self._time.has_stepped_back = False
            return False
        if not entries:
            return False
        is_relevant = await self._queue_changes([each.value for each in entries])
        self._cursor = cursor_of(entries[-1])
        if is_relevant or self._cursor.position >= self._saved_position + _MAX_UNSAVED_ENTRIES:
            await self._save(self._cursor)
        return len(entries) == BATCH_ENTRIES

    async def _save(self, cursor: Cursor) -> None:
        await self._queue.write(_CURSORS.put(_CURSOR, str(cursor)))
        self._cursor, self._saved_position = cursor, cursor.position

    async def _queue_changes(self, changes: Sequence[Change]) -> bool:
        """Update the queue for some changes, and return whether any concerned a policy."""
        arrivals = {each.inode_id: each.after.path for each in changes if each.after and _affects_tree(each)}
        if arrivals or any(each.is_directory and each.kind is ChangeKind.DELETE for each in changes):
            self._directories = None
        directories = await self._live_directories()

        def policy_of(path: str) -> Inode | None:
            return next(
                (directories[at] for at in reversed(list(paths.ancestors(path))) if at in directories), None
            )

        walks = {inode_id for inode_id, path in arrivals.items() if policy_of(path)}
        destinations = set(arrivals.values())
        walks |= {
            each.id
            for path, each in directories.items()
            if not destinations.isdisjoint((path, *paths.ancestors(path)))
        }
        times: dict[str, int | None] = {}
        for change in changes:
            if change.is_directory:
                continue
            if change.after and (directory := policy_of(change.after.path)):
                times[change.inode_id] = self._due_after_change(directory, change)
            elif change.before and policy_of(change.before.path):
                times[change.inode_id] = None
        await self._request_walks(walks)
        for batch in batched(times.items(), MAX_CHANGES, strict=False):
            await self._queue.change(dict(batch))
        return bool(walks or times)

    def _due_after_change(self, directory: Inode, change: Change) -> int | None:
        policy = own_expiry(directory)
        if policy is None or not policy.after:
            return None
        # The change has happened by now, even if the clock of its node was behind.
        return max(change.at, self._context.earliest()) + microseconds(policy.after)

    async def _request_walks(self, directory_ids: Iterable[str]) -> None:
        for batch in batched(directory_ids, MAX_CHANGES, strict=False):
            now = self._context.now()
            await self._queue.write([write for each in batch for write in restart(EXPIRY_WALKS, each, now)])

    async def _walk(self) -> bool:
        """Queue a page of the files that await a walk, and return whether there were any."""
        metadata = self._context.metadata
        if not (walks := await EXPIRY_WALKS.read_page(metadata, limit=1)):
            return False
        (walk,) = walks
        if not walk.value.after:
            self._directories = None  # the period may have changed
        top, page = await metadata.get_by_id(walk.name), list[Inode]()
        if top is not None and paths.is_reachable(top.path) and paths.is_addressable(top.path):
            page += await metadata.walk_below(top.id, walk.value.after, MAX_CHANGES)
            times: dict[str, int | None] = {}
            async for chain in chains_of(metadata, top, page):
                if (expiring := expiry_along(chain)) is not None and expiring.reaches(chain):
                    times[chain[-1].id] = self._due_after_walk(expiring, chain)
            await self._queue.change(times)
        progress = walk.replace(Walk(walk.value.at, page[-1].path)) if len(page) == MAX_CHANGES else walk.delete()
        with suppress(Conflict):  # the walk has been requested again
            await self._queue.write([progress])
        return True

    def _due_after_walk(self, expiring: Expiring, chain: Sequence[Inode]) -> int:
        # A slow node may have stamped the event that started the period, but that event has happened by now.
        at = self._due_at(expiring, chain)
        return max(at, min(at + self._skew, self._context.earliest() + expiring.period))

    def _due_at(self, expiring: Expiring, chain: Sequence[Inode]) -> int:
        return due_at(expiring, chain, self._started.get(expiring.directory.id, NOT_STARTED))

    async def _expire(self) -> bool:
        """Deal with a batch of the entries whose time has come, and return whether there were any."""
        if not (taken := await self._queue.due(self._context.earliest(), _BATCH_SIZE)):
            return False
        times: dict[str, int | None] = dict.fromkeys(each.value for each in taken)
        due: list[tuple[Expiring, Sequence[Inode]]] = []
        chains = await map_in_order(times, self._chain_of, _CONCURRENCY)
        # A node whose clock is behind may just have written a file, which then looks old. The feed queues it anew.
        if (changed := await self._files_changed_since_cursor()) is None:
            return True
        for chain in chains:
            if not chain or chain[-1].id in changed:
                continue
            if (expiring := expiry_along(chain[:-1])) is None or not expiring.reaches(chain):
                continue
            if expiring.directory.id in self._stopped:  # a walk queues its files again when it resumes
                continue
            remaining = self._due_at(expiring, chain) - self._time.reached(expiring.period)
            if remaining <= 0:
                due.append((expiring, chain))
            elif not chain[-1].is_directory:
                times[chain[-1].id] = self._context.earliest() + min(max(remaining, _MIN_STEP), expiring.period)
        # The parents are queued first, so that a crash cannot leave one behind.
        parents = {chain[-2].id for expiring, chain in due if len(chain) - 1 > len(expiring.chain)}
        await self._queue.change(dict.fromkeys(parents - times.keys(), self._context.earliest()))
        for (expiring, chain), outcome in zip(
            due, await map_in_order(due, self._delete, _CONCURRENCY), strict=True
        ):
            if outcome is not Outcome.EXPIRED and (outcome is not Outcome.SKIPPED or not chain[-1].is_directory):
                times[chain[-1].id] = self._retry_at(expiring, chain, outcome)
        for parent_id in parents & times.keys():  # it was tried before its last entry had gone
            times[parent_id] = self._context.earliest()
        await self._queue.change(times, taken)
        return True

    async def _files_changed_since_cursor(self) -> set[str] | None:
        """Return the IDs of the files in the unread part of the feed, or ``None`` if the job is far behind."""
        assert self._cursor is not None
        with suppress(CursorExpired):
            entries = await read_after(self._context.metadata, self._cursor, BATCH_ENTRIES)
            if len(entries) < BATCH_ENTRIES:
                return {each.value.inode_id for each in entries if not each.value.is_directory}
        return None

    def _retry_at(self, expiring: Expiring, chain: Sequence[Inode], outcome: Outcome) -> int:
        """Return when to try an entry again. The feed reports a changed object lock, but not the end of a lock."""
        now, lock = self._context.earliest(), lock_in(chain[-1].headers)
        if lock.period is not None and lock.period.until > now:
            return lock.period.until
        if outcome is Outcome.LOCKED and not lock.legal_hold:
            return now + _MIN_RETRY
        overdue = now - self._due_at(expiring, chain)
        return now + min(max(overdue // 10, _MIN_RETRY), _MAX_RETRY)

    async def _chain_of(self, inode_id: str) -> Sequence[Inode]:
        """Return the inodes along the path of a live file or of an empty directory, and otherwise none."""
        metadata = self._context.metadata
        inode = await metadata.get_by_id(inode_id)
        if inode is None or not paths.is_reachable(inode.path) or not paths.is_addressable(inode.path):
            return ()
        if inode.is_directory and (not is_plain_directory(inode) or await metadata.with_children([inode.id])):
            return ()
        chain = await metadata.get_chain(inode.path)
        return chain if chain[-1].id == inode_id else ()  # the feed reports where it has moved

    async def _delete(self, due: tuple[Expiring, Sequence[Inode]]) -> Outcome:
        expiring, entry = due[0], due[1][-1]
        if (principal := await self._policies.principal_of(expiring)) is None:
            return Outcome.REFUSED
        expirations, reached_at = Expirations(self._buckets, principal), self._time.reached(expiring.period)
        try:
            if entry.is_directory:
                return await expirations.expire_directory(entry.path, reached_at)
            return await expirations.expire(entry.path, None, fingerprint(entry), reached_at)
        except Conflict:  # such as a directory that guards S3 versions
            return Outcome.SKIPPED
        except MetadataUnavailable, OutcomeUnknown:
            raise
        except CallFSError as error:
            log_failed(_log, "{path} could not expire", error, event="expiry_failed", path=entry.path)
            return Outcome.REFUSED


def _affects_tree(change: Change) -> bool:
    """Return whether a change can bring the files below a directory within the reach of a policy."""
    before, after = change.before, change.after
    if not change.is_directory or before is None or after is None:
        return False
    return change.kind is ChangeKind.MOVE or (before.mode, before.owner) != (after.mode, after.owner)
