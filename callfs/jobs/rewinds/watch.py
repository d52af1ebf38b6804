"""
The services that look for evidence of a rewind, and advance the witnesses.

The witnesses advance every ten seconds, which costs the cluster at most two S3 requests each time. CallFS's own
restores and migrations raise no alarm, but a return to the old store does.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredLock, gatherResults, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import (
    CallFSError,
    InsufficientStorage,
    MetadataUnavailable,
    OutcomeUnknown,
    PeerUnavailable,
    S3Unusable,
)
from callfs.jobs.rewinds.alarm import SUBJECT, record_rewind, restore_keys
from callfs.jobs.rewinds.witness import (
    Witness,
    WitnessPlace,
    current_witness,
    initial_witness,
    load_witness,
    proves_rewind,
    save_witness,
)
from callfs.jobs.services import new_job
from callfs.metadata.receipts import Receipt, Receipts
from callfs.metadata.timeline import change_timeline, read_timeline
from callfs.model import Garbage
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.ipc import Procedure
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicJob, PeriodicService, RunSkipped
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, warning
from callfs.storage.placement.rules import S3_BACKEND

INTERVAL_SECONDS = 10.0

_MAX_SAVES = 8
_BACKOFF_SECONDS = 0.02
_RECEIPTS = "receipts"
ReadGarbage = Callable[..., Deferred[Sequence[Garbage]]]

_log = Logger()


@dataclass
class Keeper:
    """
    A backend that keeps a witness.

    :param is_usable: returns whether the place is known to belong to this store.
    :param take_inventory: schedules the search for the blobs that a rewound store references again in vain.
    :param may_write: returns false while a second database may use the place, because it would take this one's
        witness for a rewind. The witness is still verified.
    :ivar checked_connections: the store's number of connections at the last check for this backend's garbage.
    :ivar timeline: the store's timeline at the last successful check, or ``None`` before the first.
    """

    place: WitnessPlace
    is_usable: Callable[[], Awaitable[bool]]
    take_inventory: Callable[[], None]
    may_write: Callable[[], bool]
    checked_connections: int | None = None
    timeline: int | None = None
    lock: DeferredLock = field(default_factory=DeferredLock)


class RewindWatch(Service):
    """
    The service of a node's main process. Each witness has its own job, so that a hung backend blocks no other.

    Every node checks the bucket's witness when it starts and stops. In between, the lease holder does.

    :param connections: see :attr:`callfs.metadata.server_store.ServerStore.connections_opened`.
    :param keepers: this node's backends, by name.
    :param on_alarm: called after this node has raised the alarm.
    """

    def __init__(
        self,
        context: StorageContext,
        receipts: Receipts,
        connections: Callable[[], int],
        keepers: Mapping[str, Keeper],
        on_alarm: Callable[[], None],
    ) -> None:
        self._context = context
        self._receipts = receipts
        self._connections = connections
        self._keepers = keepers
        self._on_alarm = on_alarm
        self._lock = DeferredLock()
        self._has_lost_command = False
        self._has_uncounted_change = False
        self._unread: set[str] = set()
        """The backends whose witness could not be read at the last attempt."""
        self._unrecorded: set[str] = set()
        """The sources of evidence whose rewind the store has refused to record."""
        self._jobs = [_job(context, _RECEIPTS, self._check_commands)]
        self._jobs += [_job(context, f"witness_{name}", partial(self._run, name)) for name in keepers]
        context.maintenance.on_acquired.append(self._trigger)
        receipts.on_feed_bypassed.append(self.note_uncounted_change)

    def startService(self) -> None:
        """Start the jobs, with their first run now."""
        Service.startService(self)
        for job in self._jobs:
            job.start(immediately=True)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the jobs, and advance the witnesses past this node's last request."""
        Service.stopService(self)
        await gatherResults([job.stop() for job in self._jobs])
        try:
            await self.check()
        except CallFSError:
            await self._leave_evidence(self._receipts.outstanding())

    def take_over_receipts(self, data: bytes) -> Deferred[bytes]:
        """Add the encoded receipts of a worker that stops."""
        self._receipts.take_over(msgspec.msgpack.decode(data, type=list[Receipt]))
        return succeed(b"")

    def note_lost_command(self) -> None:
        """Raise the alarm for a command that a worker has found missing."""
        self._has_lost_command = True
        self._trigger()

    def note_uncounted_change(self) -> None:
        """Advance the timeline's counter in the next run, because a change has bypassed the feed."""
        self._has_uncounted_change = True

    @returns_deferred
    async def checked_garbage(
        self, read: Callable[[], Awaitable[Sequence[Garbage]]], backend: str
    ) -> Sequence[Garbage]:
        """Read a backend's garbage, but return no rows from a server that is not checked."""
        keeper = self._keepers.get(backend)
        while True:
            rows = await read()
            if not rows or keeper is None or keeper.checked_connections == self._connections():
                return rows
            await self._check_new_connections(backend)

    async def is_rewound(self) -> bool:
        """Return whether a rewind awaits the operator. A server that is not checked yet is checked first."""
        usable = [name for name, keeper in self._keepers.items() if await keeper.is_usable()]
        if self._keepers and not usable:
            return True  # no witness can rule it out yet
        for name in usable:
            await self._check_new_connections(name)
        return bool(self._unrecorded) or (await read_timeline(self._context.metadata)).is_alarming

    async def protects_bucket(self) -> bool:
        """Return whether the bucket's objects must stay, because of a rewind or because none can be ruled out."""
        keeper = self._keepers.get(S3_BACKEND)
        if keeper is not None and (keeper.timeline is None or S3_BACKEND in self._unread):
            await self._check_backend(S3_BACKEND)
        return await self.is_rewound() or S3_BACKEND in self._unread

    async def _check_new_connections(self, name: str) -> None:
        keeper, connections = self._keepers[name], self._connections()
        if keeper.checked_connections != connections:
            await self._check_commands()
            await self._check_backend(name)
            keeper.checked_connections = connections

    async def check(self) -> None:
        """
        Check all evidence, and advance the witnesses.

        :raises callfs.errors.MetadataUnavailable: the store is unavailable.
        """
        await self._check_commands()
        for name in self._keepers:
            await self._check_backend(name)

    def _trigger(self) -> None:
        for job in self._jobs:
            job.trigger()

    async def _run(self, name: str) -> None:
        is_own = name != S3_BACKEND or self._context.maintenance.is_held
        if not (is_own or self._keepers[name].timeline is None or name in self._unrecorded):
            self._context.alarms.set(f"witness_{name}", None)
            raise HandledByAnotherNode
        await self._check_backend(name)

    async def _check_commands(self) -> None:
        """Look up this process's receipts, and store what the node's processes have reported."""
        context = self._context
        async with self._lock:
            if await self._receipts.find_loss():
                self._has_lost_command = True
            if self._has_lost_command:
                if await self._record(_RECEIPTS, None):
                    self._has_lost_command = False
                else:
                    await self._leave_evidence()
            if self._has_uncounted_change:
                self._has_uncounted_change, token = False, context.token_bytes(8).hex()
                try:
                    await change_timeline(
                        context.metadata, context.now(), lambda old: old.advanced(token, context.now())
                    )
                except CallFSError:
                    self._has_uncounted_change = True

    async def _check_backend(self, name: str) -> None:
        keeper, problem = self._keepers[name], None
        async with keeper.lock:
            try:
                if await keeper.is_usable():
                    await _until_saved(self._context, partial(self._check_witness, name, keeper))
                else:
                    self._unread.add(name)
            except (OSError, PeerUnavailable, S3Unusable) as error:
                text = f"it cannot be updated, so a rewind of the database may go unnoticed: {error}"
                problem = warning(
                    Code.WITNESS_FAILED,
                    about(Kind.WITNESS, name),
                    text,
                    "make the witness readable and writable again",
                )
            self._context.alarms.set(f"witness_{name}", problem)

    async def _check_witness(self, name: str, keeper: Keeper) -> bool:
        """Verify and advance a witness. Return false if another node has replaced it meanwhile."""
        store = self._context.metadata
        try:
            old = await load_witness(keeper.place)
        except BaseException:
            self._unread.add(name)
            raise
        # Read the new state before verifying the old one. A rewind in between could otherwise escape both.
        new = await current_witness(store)
        is_rewound = old is not None and old != new and await proves_rewind(store, self._receipts, old)
        if is_rewound and not keeper.may_write() and (await read_timeline(store)).is_alarming:
            is_rewound = False  # a second database renews the evidence, which stays until this one may write
        if is_rewound:
            if not await self._record(name, old):
                return True
            new = await current_witness(store)
        self._set_unrecorded(name, False)
        self._unread.discard(name)
        if is_rewound or keeper.timeline not in (None, new.timeline):
            keeper.take_inventory()
        if keeper.timeline != new.timeline and (await read_timeline(store)).is_alarming:
            # Nodes would otherwise write plaintext if the command that enabled encryption is lost.
            await restore_keys(store, self._context.now(), await keeper.place.fingerprints())
        keeper.timeline = new.timeline
        if new != old and keeper.may_write():
            return await save_witness(keeper.place, new)
        return True

    async def _leave_evidence(self, receipts: Sequence[Receipt] = ()) -> None:
        """Add to the witnesses what only this process knows. It may need a restart to reach the new primary."""
        for keeper in self._keepers.values():
            async with keeper.lock:
                with suppress(OSError, PeerUnavailable):
                    if keeper.may_write() and await keeper.is_usable():
                        await _until_saved(self._context, partial(self._add_evidence, keeper.place, receipts))

    async def _add_evidence(self, place: WitnessPlace, receipts: Sequence[Receipt]) -> bool:
        store = self._context.metadata
        if (old := await load_witness(place)) is None:
            old = initial_witness(store.store_id)
        saw_rewind = old.saw_rewind or self._has_lost_command
        new = msgspec.structs.replace(old, saw_rewind=saw_rewind, receipts=old.receipts.union(receipts))
        changed_at = max(old.changed_at, self._context.now())
        return new == old or await save_witness(place, msgspec.structs.replace(new, changed_at=changed_at))

    async def _record(self, evidence: str, witness: Witness | None) -> bool:
        """Raise the alarm, and return whether the store has accepted that. It may be full, or a replica."""
        context = self._context
        if evidence not in self._unrecorded:
            text = "the database has lost acknowledged changes; see 'callfs status'"
            _log.critical(text, event="store_rewound", evidence=evidence)
        try:
            await record_rewind(context.metadata, context.now(), witness)
        except CallFSError:
            self._set_unrecorded(evidence, True)
            return False
        self._set_unrecorded(evidence, False)
        self._on_alarm()
        self._trigger()
        return True

    def _set_unrecorded(self, evidence: str, is_unrecorded: bool) -> None:
        if is_unrecorded:
            self._unrecorded.add(evidence)
        else:
            self._unrecorded.discard(evidence)
        text = "the database went back in time, and does not accept the record of that"
        finding = Finding(
            Code.REWIND_UNRECORDED,
            SUBJECT,
            text,
            "connect this node to a primary that accepts writes",
            Verdict.UNAVAILABLE,
        )
        self._context.alarms.set("rewind_unrecorded", finding if self._unrecorded else None)


class RewindGuard:
    """
    The guard that makes garbage collection and expiry wait for the checks of a :class:`RewindWatch`.

    :param watch: returns the watch, which needs the guarded store and is therefore built later. It returns ``None``
        if the store cannot lose commits, and in a worker, which runs neither job.
    :param is_sole: returns whether no second database uses the bucket.
    :param now: returns the current timestamp.
    """

    def __init__(
        self,
        watch: Callable[[], RewindWatch | None],
        is_sole: Callable[[], Awaitable[bool]],
        now: Callable[[], int],
    ) -> None:
        self._watch = watch
        self._is_sole = is_sole
        self._now = now

    def guarding(self, read_garbage: ReadGarbage) -> ReadGarbage:
        """
        Return a function like ``store.garbage`` that returns no rows from a server that is not checked.

        No object of the bucket is due unless :meth:`may_delete_objects` holds. Reports can still look ahead. A disk
        needs its space back, and no other database deletes from it.
        """

        @returns_deferred
        async def garbage(now: int, backend: str, *args: Any, **kwargs: Any) -> Sequence[Garbage]:
            read, watch = partial(read_garbage, now, backend, *args, **kwargs), self._watch()
            is_deletion = backend == S3_BACKEND and now <= self._now()
            rows = await (read() if watch is None else watch.checked_garbage(read, backend))
            return () if rows and is_deletion and not await self.may_delete_objects() else rows

        return garbage

    async def may_delete_objects(self) -> bool:
        """Return whether this database alone uses the bucket, and is known not to have lost commits."""
        watch = self._watch()
        return await self._is_sole() and (watch is None or not await watch.protects_bucket())

    async def is_rewound(self) -> bool:
        """See :meth:`RewindWatch.is_rewound`."""
        watch = self._watch()
        return watch is not None and await watch.is_rewound()


class WorkerReceiptWatch(PeriodicService):
    """
    The service of a worker, which looks up the receipts of its own connections.

    :param on_loss: calls :meth:`RewindWatch.note_lost_command` in the main process.
    :param on_uncounted_change: calls :meth:`RewindWatch.note_uncounted_change` there.
    :param hand_over: calls :meth:`RewindWatch.take_over_receipts` there.
    """

    def __init__(
        self,
        context: StorageContext,
        receipts: Receipts,
        on_loss: Callable[[], None],
        on_uncounted_change: Callable[[], None],
        hand_over: Procedure,
    ) -> None:
        super().__init__(_job(context, _RECEIPTS, self._check))
        self._receipts = receipts
        self._on_loss = on_loss
        self._hand_over = hand_over
        receipts.on_feed_bypassed.append(on_uncounted_change)

    @returns_deferred
    async def stopService(self) -> None:
        """Leave the receipts to the main process, and stop the job."""
        await self._hand_over(msgspec.msgpack.encode(self._receipts.outstanding()))
        await super().stopService()

    async def _check(self) -> None:
        if await self._receipts.find_loss():
            self._on_loss()


async def _until_saved(context: StorageContext, update: Callable[[], Awaitable[bool]]) -> None:
    """Repeat the update of a witness while other nodes are faster, so that their evidence is not overwritten."""
    for attempt in range(_MAX_SAVES):
        if attempt > 1:
            await deferLater(context.clock, _BACKOFF_SECONDS * 2**attempt * context.token_bytes(1)[0] / 256)
        if await update():
            return
    raise PeerUnavailable("other nodes keep replacing it")


def _job(context: StorageContext, name: str, work: Callable[[], Awaitable[None]]) -> PeriodicJob:
    async def run() -> None:
        try:
            await work()
        except MetadataUnavailable, OutcomeUnknown, InsufficientStorage:
            raise RunSkipped from None  # the store logs its own outages

    return new_job(context, "janitor", name, "janitor_failed", run, INTERVAL_SECONDS)
