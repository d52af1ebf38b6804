"""
The scrubber's schedule, position and open alarms, which outlast a restart.

The schedule stores the age of the last pass instead of its date. The age grows with the time that the node runs,
and with every forward step of the wall clock. A wrong clock can therefore start a pass early, but it can delay one
only by the time that the node was down.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
from twisted.internet.defer import DeferredLock

from callfs.errors import CallFSError
from callfs.ids import is_blob_id
from callfs.jobs.progress import StoredProgress
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import RecordKind
from callfs.storage.context import MICROSECONDS, StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning

_DAY_SECONDS = 86_400
_MAX_CHECK_SECONDS = 3600.0
_MIN_OVERDUE_SECONDS = 30 * _DAY_SECONDS
_FILE_BYTES = 512
"""The fixed size of the file. It is overwritten in place, which a killed process or a full disk cannot disturb."""


class Unresolved(msgspec.Struct, frozen=True):
    """
    One blob for each alarm that only the next pass would raise again.

    :param denied_id: a blob that the daemon may not read.
    :param inline_id: inline content that awaits its repair.
    """

    denied_id: str | None = None
    inline_id: str | None = None


class _Progress(msgspec.Struct):
    """
    The stored state.

    :param after: the ID of the last blob that the current pass has verified, or ``None`` between passes.
    :param is_requested: whether the next pass starts regardless of the age.
    :param age_seconds: the time from the start of the last pass until ``saved_at``.
    :param run_seconds: the part of that time for which the node ran. No step of the wall clock affects it.
    :param finished_at: the timestamp at which a pass last finished, or 0.
    :param request: the last stored request that the diskless nodes' schedule has taken up.
    """

    after: str | None = None
    is_requested: bool = False
    age_seconds: float = 0.0
    saved_at: int = 0
    run_seconds: float = 0.0
    finished_at: int = 0
    unresolved: Unresolved = Unresolved()
    request: int = 0


_RECORDS = RecordKind("job/scrub", _Progress)
_SHARED = ""
"""The name of the record of all diskless nodes, of which only the holder of the maintenance lease scrubs."""


def _requests(context: StorageContext) -> StoredProgress[int]:
    return StoredProgress(context.metadata, context.now, "scrub request", int)


async def store_request(context: StorageContext) -> None:
    """Request the scrub of shared state from whichever node holds the maintenance lease, now or later."""
    if context.maintenance.is_contested:
        await _requests(context).save(context.now())


async def last_request(context: StorageContext) -> int:
    """Return a number that changes with each :func:`store_request`."""
    if not context.maintenance.is_contested:
        return 0
    return await _requests(context).load() or 0


async def forget_schedule(context: StorageContext, instance_id: str) -> None:
    """Delete a node's own record, if it has one."""
    if (stored := await _RECORDS.read(context.metadata, instance_id)) is not None:
        await context.metadata.apply(WriteRecords(at=context.now(), lock="scrub", writes=(stored.delete(),)))


class ScrubSchedule:
    """
    Decides when a pass is due, remembers its position, and raises an alarm if it takes too long.

    :param interval_seconds: the time between the starts of two passes.
    :param file: the file for the state. A node without a disk uses a record in the metadata store instead.
    :param on_loaded: called once, with what the previous process left unresolved.
    :ivar check_seconds: the interval at which :meth:`resume` must be called.
    """

    def __init__(
        self,
        context: StorageContext,
        interval_seconds: float,
        file: Path | None,
        on_loaded: Callable[[Unresolved], None],
    ) -> None:
        self.check_seconds = min(interval_seconds, _MAX_CHECK_SECONDS)
        self._context = context
        self._interval_seconds = interval_seconds
        self._file = file
        self._on_loaded = on_loaded
        self._saving = DeferredLock()
        self._progress: _Progress | None = None
        self._is_requested = False
        self._aged_seconds = 0.0
        self._name = _SHARED if context.is_diskless else context.settings.instance_id
        self._is_outdated = False
        if context.is_diskless:
            context.maintenance.on_received.append(self._hand_over)

    def _hand_over(self) -> None:
        self._is_outdated = True
        self._report_if_overdue(_Progress())

    def request(self) -> None:
        """Make a pass due. It follows the current one, which may already have passed the damage."""
        self._is_requested |= not self._context.relies_on_holder

    async def resume(self) -> str | None:
        """Return the blob ID after which the pass continues, or ``None`` if no pass is due."""
        if self._progress is None or self._is_outdated:
            self._progress, self._is_outdated = await self._load(), False
            self._on_loaded(self._progress.unresolved)
        progress = self._aged(self._progress)
        if self._context.is_diskless and (request := await last_request(self._context)) != progress.request:
            progress.request, progress.is_requested = request, True
        # The checks are not exactly punctual, and one that is slightly early must not postpone the pass.
        is_due = progress.age_seconds >= self._interval_seconds - self.check_seconds / 100
        if progress.after is None and (is_due or progress.is_requested):
            progress.after, progress.is_requested = "", False
            progress.age_seconds = progress.run_seconds = 0.0
        await self.save()
        return progress.after

    async def advance(self, after: str | None) -> None:
        """Record that the pass has verified everything up to a blob ID, or has finished if that is ``None``."""
        assert self._progress is not None
        self._progress.after = after
        if after is None:
            self._progress.finished_at = self._context.now()
        await self.save()

    async def remember(self, unresolved: Unresolved) -> None:
        """Store the evidence for the open alarms, if it has changed."""
        if self._progress is not None and self._progress.unresolved != unresolved:
            self._progress.unresolved = unresolved
            await self.save()

    async def save(self) -> None:
        """Store the state. A failure only costs the progress since the last success."""
        if self._progress is None or self._is_outdated:
            return
        self._report_if_overdue(self._aged(self._progress))
        async with self._saving:
            await self._store(self._progress)

    async def _store(self, progress: _Progress) -> None:
        context = self._context
        with suppress(OSError, CallFSError):
            if self._file is not None:
                await context.jobs.run(_write, self._file, msgspec.json.encode(progress))
            else:
                old = await _RECORDS.read(context.metadata, name := self._name)
                write = _RECORDS.create(name, progress) if old is None else old.replace(progress)
                await context.metadata.apply(WriteRecords(at=context.now(), lock="scrub", writes=(write,)))

    def _aged(self, progress: _Progress) -> _Progress:
        """Bring the state up to date, and return it."""
        now, seconds = self._context.earliest(), self._context.clock.seconds()
        progress.age_seconds += max(seconds - self._aged_seconds, (now - progress.saved_at) / MICROSECONDS)
        progress.run_seconds += seconds - self._aged_seconds
        progress.saved_at, self._aged_seconds = now, seconds
        progress.is_requested, self._is_requested = progress.is_requested or self._is_requested, False
        return progress

    async def _load(self) -> _Progress:
        context, progress = self._context, None
        if self._file is not None:
            progress = await context.jobs.run(_read, self._file)
        else:
            stored = await _RECORDS.read(context.metadata, self._name)
            stored = stored or await _RECORDS.read(context.metadata, context.settings.instance_id)
            progress = stored.value if stored else None
        progress = progress or _Progress(after="")
        progress.saved_at = progress.saved_at or context.earliest()
        if progress.saved_at > context.earliest():
            progress.age_seconds += self.check_seconds  # the most that the node can have run after it last saved
        if progress.finished_at:
            context.metrics.job_finished("scrub", progress.finished_at / MICROSECONDS)
        self._aged_seconds = context.clock.seconds()
        return progress

    def _report_if_overdue(self, progress: _Progress) -> None:
        alarms, limit_seconds = self._context.alarms, max(2 * self._interval_seconds, _MIN_OVERDUE_SECONDS)
        finding = None
        if progress.after is not None and progress.run_seconds > limit_seconds:
            text = f"its pass has run for {progress.run_seconds // _DAY_SECONDS:.0f} days and has not finished"
            finding = warning(
                Code.SCRUB_OVERDUE,
                about(Kind.SCRUBBER),
                text,
                "look for scrub_failed in the log, or raise erasure.scrub_rate",
            )
        if finding != alarms.active.get("scrub_overdue"):
            alarms.set("scrub_overdue", finding)


def _read(file: Path) -> _Progress | None:
    """Return the stored state, or ``None`` if it is missing or damaged."""
    with suppress(OSError, ValueError, msgspec.DecodeError):
        text = file.read_text("ascii").strip()
        # The file may hold only the position.
        return _Progress(after=text) if is_blob_id(text) else msgspec.json.decode(text, type=_Progress)
    return None


def _write(file: Path, data: bytes) -> None:
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as opened:
        opened.write(data.ljust(_FILE_BYTES))
        opened.truncate()
