"""
Applies the lifecycle rules of all buckets. One node makes a pass each day, shortly after midnight in UTC.

Each expiry is an ordinary command that is refused if its target has changed since it was judged. The lease
therefore only avoids duplicate work. The policies of directories delete through :class:`Expirations` too.
"""

import enum
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs import paths
from callfs.errors import CallFSError, Conflict, FileNotFound, NotFound, PermissionDenied, ResourceLocked
from callfs.fs.buckets.lifecycle import SETTING, Lifecycle, Rule, due_at, expiry_of
from callfs.fs.buckets.pages import KeyRange
from callfs.fs.buckets.service import Buckets
from callfs.fs.buckets.version_listing import Entry, version_cursor
from callfs.jobs.leases import Lease
from callfs.jobs.services import new_job
from callfs.metadata.buckets.directories import PruneDirectory
from callfs.metadata.buckets.multipart import key_of
from callfs.metadata.buckets.objects import is_implicit
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, record_name
from callfs.metadata.buckets.versioning import DAY, Version, is_versioned
from callfs.metadata.buckets.versions import fingerprint
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import UPLOADS, retained_of
from callfs.metadata.records import RecordKind, Stored
from callfs.model import Inode, Principal
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicService
from callfs.storage.context import microseconds

_CHECK_SECONDS = 300.0
_PASSES_PER_SHORT_DAY = 10
_LEASE_INTERVALS = 3
_MIN_LEASE_SECONDS = 10.0
_STEP_SECONDS = 0.05
"""The time after which the job pauses for as long, and checks that the rules are still the same."""

_log = Logger()


class _State(msgspec.Struct, frozen=True):
    """The start of the last complete pass."""

    began_at: int = 0


_STATES = RecordKind("job", _State)


class _Interrupted(Exception):
    """Raised to end a bucket's pass, because the node is stopping or the bucket or its rules have changed."""


class Outcome(enum.Enum):
    """The result of an attempt to expire an entry."""

    EXPIRED = enum.auto()
    SKIPPED = enum.auto()
    """It has changed or gone since it was judged."""
    REFUSED = enum.auto()
    """The principal may not delete it."""
    LOCKED = enum.auto()
    """A lock, an object lock or an unfinished copy holds it."""


class Expirations:
    """
    The deletions by one principal's lifecycle rules or expiry policy.

    :ivar outcomes: how often each result has occurred.
    """

    def __init__(self, buckets: Buckets, principal: Principal) -> None:
        self._buckets = buckets
        self._principal = principal
        self.outcomes = Counter[Outcome]()

    async def expire(
        self, path: str, version_id: str | None, unchanged: str, reached_at: int | None = None
    ) -> Outcome:
        """Delete a file or a version. See :class:`callfs.metadata.buckets.versions.DeleteObject`."""
        delete = self._buckets.versions.delete
        return await self.attempt(
            delete(self._principal, path, version_id, unchanged=unchanged, reached_at=reached_at)
        )

    async def expire_directory(self, path: str, reached_at: int) -> Outcome:
        """Delete a directory that a policy has left empty. See :class:`PruneDirectory`."""
        context = self._buckets.context
        command = PruneDirectory(at=context.now(), principal=self._principal, path=path, reached_at=reached_at)
        return await self.attempt(context.metadata.apply(command))

    async def attempt(self, expiry: Awaitable[object]) -> Outcome:
        """Await a deletion, which has had no effect if its result is ``False``."""
        try:
            outcome = Outcome.SKIPPED if await expiry is False else Outcome.EXPIRED
        except FileNotFound, NotFound:
            outcome = Outcome.SKIPPED
        except PermissionDenied:
            outcome = Outcome.REFUSED
        except ResourceLocked:
            outcome = Outcome.LOCKED
        self.outcomes[outcome] += 1
        return outcome


class LifecycleJob(PeriodicService):
    """
    The service that applies lifecycle rules.

    :param day_seconds: the length of a day. A shortened day has several passes, so that tests need not wait.
    """

    def __init__(self, buckets: Buckets, day_seconds: float) -> None:
        self._context = context = buckets.context
        self._buckets = buckets
        self._day = microseconds(day_seconds)
        self._period = DAY if self._day == DAY else max(1, self._day // _PASSES_PER_SHORT_DAY)
        seconds = min(_CHECK_SECONDS, max(0.1, day_seconds / _PASSES_PER_SHORT_DAY))
        self._lease = Lease(
            context.metadata,
            context.settings.instance_id,
            context.now,
            context.clock,
            name="lifecycle-lease",
            lock=SETTING,
            seconds=max(_MIN_LEASE_SECONDS, _LEASE_INTERVALS * seconds),
        )
        super().__init__(new_job(context, "lifecycle", "lifecycle", "lifecycle_failed", self._run, seconds))

    @returns_deferred
    async def stopService(self) -> None:
        """Stop, and release the lease of an interrupted pass, because this node may never return."""
        await super().stopService()
        if self._context.clock.seconds() < self._lease.until_seconds:
            with suppress(CallFSError):
                await self._lease.release()

    async def _run(self) -> None:
        metadata, now, prefix = self._context.metadata, self._context.earliest(), record_name(SETTING, "")
        if not await BUCKET_SETTINGS.read_page(metadata, prefix, limit=1):
            return
        state = await _STATES.read(metadata, SETTING)
        possible = range(now // self._period, self._context.now() // self._period + 1)
        if state is not None and state.value.began_at // self._period in possible:
            return
        if await self._context.is_rewound():
            return
        await self._renew()
        if days := (self._context.now() - now) // DAY:
            text = "lifecycle rules lag by {days} days, because the time is in doubt; check the clock"
            _log.warn(text, event="lifecycle_paused", days=days)
        async for record in BUCKET_SETTINGS.read_all(metadata, prefix):
            with suppress(_Interrupted):
                await self._apply(record)
            if self.job.should_stop() or await self._context.is_rewound():
                return
        write = _STATES.create(SETTING, _State(now)) if state is None else state.replace(_State(now))
        with suppress(Conflict):  # another node has made the same pass
            await metadata.apply(WriteRecords(at=self._context.now(), lock=SETTING, writes=(write,)))
        await self._lease.release()

    async def _renew(self) -> None:
        if not await self._lease.hold():
            raise HandledByAnotherNode

    async def _apply(self, record: Stored[bytes]) -> None:
        context, lifecycle = self._context, Lifecycle.decode(record.value)
        bucket = await context.metadata.get_by_id(record.name.rpartition("/")[2])
        if bucket is None or not paths.is_reachable(bucket.path) or paths.depth(bucket.path) != 1:
            return  # it has been deleted, or moved into another directory
        principal_of = self._buckets.lifecycles.principal_of
        principal = await principal_of(lifecycle)
        step_began_seconds = context.clock.seconds()

        async def step() -> None:
            nonlocal step_began_seconds
            if self.job.should_stop():
                raise _Interrupted
            if (busy_seconds := context.clock.seconds() - step_began_seconds) < _STEP_SECONDS:
                return
            await deferLater(context.clock, min(busy_seconds, 1.0))
            await self._renew()
            if await context.is_rewound():
                raise _Interrupted
            current = await context.metadata.get(bucket.path)
            is_same = current is not None and current.id == bucket.id and await principal_of(lifecycle) == principal
            if not is_same or await BUCKET_SETTINGS.read(context.metadata, record.name) != record:
                raise _Interrupted
            step_began_seconds = context.clock.seconds()

        try:
            if principal is None:
                raise PermissionDenied(f"the user {lifecycle.user} or the key that set them is no longer valid")
            await _BucketPass(self._buckets, bucket, principal, lifecycle.enabled, self._day, step).run()
        except PermissionDenied as error:
            text = "the lifecycle rules of {path} are not applied: {reason}; set them again with another key"
            _log.warn(text, event="lifecycle_denied", path=bucket.path, reason=error.message)


class _BucketPass:
    """
    One application of a bucket's rules.

    :param step: called before each entry. It paces the pass, and may interrupt it.
    """

    def __init__(
        self,
        buckets: Buckets,
        bucket: Inode,
        principal: Principal,
        rules: Sequence[Rule],
        day: int,
        step: Callable[[], Awaitable[None]],
    ) -> None:
        self._context = buckets.context
        self._buckets = buckets
        self._bucket = bucket
        self._principal = principal
        self._rules = rules
        self._day = day
        self._step = step
        self._now = buckets.context.earliest()
        self._expirations = Expirations(buckets, principal)

    async def run(self) -> None:
        try:
            covered = None
            for prefix in sorted({rule.filter.prefix or "" for rule in self._rules if self._affects_objects(rule)}):
                if covered is None or not prefix.startswith(covered):
                    await self._visit_versions(covered := prefix)
            if any(rule.upload_days for rule in self._rules):
                await self._visit_uploads()
        finally:
            outcomes = self._expirations.outcomes
            refused = outcomes[Outcome.REFUSED] + outcomes[Outcome.LOCKED]
            if outcomes[Outcome.EXPIRED] or refused:
                _log.info(
                    "the lifecycle rules of {path} expired {expired} entries; {refused} were locked or denied",
                    event="lifecycle_applied",
                    path=self._bucket.path,
                    expired=outcomes[Outcome.EXPIRED],
                    refused=refused,
                )

    def _affects_objects(self, rule: Rule) -> bool:
        affects_versions = is_versioned(self._bucket) and bool(rule.noncurrent_days or rule.removes_markers)
        return affects_versions or rule.days is not None or rule.date is not None

    def _is_due(self, start: int, days: int | None) -> bool:
        return days is not None and due_at(start, days, self._day) <= self._now

    async def _visit_versions(self, prefix: str) -> None:
        cursor = await version_cursor(self._context, self._principal, self._bucket, KeyRange(prefix=prefix))
        found = await cursor.next()
        while found is not None:
            key, newest = found
            rules = [rule for rule in self._rules if key.startswith(rule.filter.prefix or "")]
            await self._step()
            if newest.record is None:
                await self._visit_current(key, newest, rules)
            successor, newer_versions, is_alone = newest, 0, True
            while (found := await cursor.next()) is not None and found[0] == key:
                await self._step()
                entry = found[1]
                is_alone &= await self._visit_noncurrent(key, entry, successor, newer_versions, rules)
                successor, newer_versions = entry, newer_versions + (entry.inode is not None)
            if is_alone and newest.record is not None and newest.is_latest:
                await self._visit_lone_marker(key, newest.record, rules)

    async def _visit_current(self, key: str, entry: Entry, rules: Sequence[Rule]) -> None:
        file = entry.inode
        if file is None or (expiry := expiry_of(rules, key, file, self._day)) is None or expiry[0] > self._now:
            return
        if not file.is_directory:
            await self._expire(file.path, None, fingerprint(file))
            await self._buckets.prune(self._principal, paths.parent(file.path))
        elif is_implicit(file) or await self._count(self._buckets.expire_marker(self._principal, file)):
            await self._buckets.prune(self._principal, file.path)

    async def _visit_noncurrent(
        self, key: str, entry: Entry, successor: Entry, newer_versions: int, rules: Sequence[Rule]
    ) -> bool:
        """Return whether the version or marker has expired."""
        record = entry.record
        assert record is not None
        superseded_at = record.at
        if record.file is None:  # its record has the time at which it was added
            superseded_at = successor.inode.ctime if successor.inode else (successor.record or record).at
        due = [
            rule
            for rule in rules
            if self._is_due(superseded_at, rule.noncurrent_days) and newer_versions >= (rule.newer_noncurrent or 0)
        ]
        item = await self._context.metadata.get(record.item_path) if due and record.file is not None else None
        if (item is None) != (record.file is None) or not any(rule.filter.matches(key, item) for rule in due):
            return False
        return await self._expire(record.path, record.id, record.position if item is None else fingerprint(item))

    async def _visit_lone_marker(self, key: str, marker: Version, rules: Sequence[Rule]) -> None:
        for rule in rules:
            is_dated = rule.date is not None and rule.date <= self._now
            if (rule.removes_markers or is_dated or self._is_due(marker.at, rule.days)) and rule.filter.matches(
                key
            ):
                await self._expire(marker.path, marker.id, marker.position)
                return

    async def _visit_uploads(self) -> None:
        async for record in UPLOADS.read_all(self._context.metadata, self._bucket.id):
            await self._step()
            item, key = record.value, key_of(retained_of(record.value).path)
            if any(
                self._is_due(item.created_at, rule.upload_days) and rule.filter.matches(key) for rule in self._rules
            ):
                path = paths.join(self._bucket.path, key)
                await self._count(self._buckets.multipart.abort(self._principal, path, paths.name(item.path)))

    async def _expire(self, path: str, version_id: str | None, unchanged: str) -> bool:
        return await self._expirations.expire(path, version_id, unchanged) is Outcome.EXPIRED

    async def _count(self, expiry: Awaitable[object]) -> bool:
        return await self._expirations.attempt(expiry) is Outcome.EXPIRED
