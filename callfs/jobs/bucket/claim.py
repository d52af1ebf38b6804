"""
Notices a *second database*: a dump, clone or restore of the metadata store that runs on the same bucket.

Both have the same store ID, and each would delete objects that the other needs. To one node, the other's traces
look like a rewind. The difference is that a second database responds.

A node records a random token in its database, and then writes it to the bucket as the *claim*. A claim whose token
the database lacks is *foreign*. Each check reads the claim:

======================================  ================================================================
Claim                                   Reaction
======================================  ================================================================
None, or released by a stopping node    Write a claim, and proceed.
Own, and this node's seat is confirmed  Proceed.
Own, and the seat is new                Write a claim, and wait. This database may be a fresh copy.
Foreign, from this node's seat          Write a claim, and proceed. The database was restored in place.
Foreign                                 Answer it with a claim, and wait.
Foreign, new, and answers an own token  Likewise, and raise the alarm. No rewind can produce this claim.
======================================  ================================================================

A *seat* is a database's address on one running machine. A node that waits deletes nothing from the bucket, and
only reads its witness. It proceeds once the claim has had no answer for :data:`QUIET_INTERVALS` intervals. An
idle cluster only reads the claim, once per interval.

Silence does not end the alarm, because the other side may only be rebooting. Until a person ends it, the nodes keep
answering, but none proceeds.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import CallFSError, Conflict, InsufficientStorage, PeerUnavailable
from callfs.ids import TokenBytes
from callfs.jobs.maintenance.fsck_hold import extend_hold
from callfs.jobs.services import new_job
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord
from callfs.runtime.deferreds import returns_deferred, with_timeout
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicService
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, warning

ALARM = "second_database"
INTERVAL_SECONDS = 10.0
QUIET_INTERVALS = 3.5
"""The wait covers the other side's next check, even if its maintenance lease must first pass to another node."""
_RELEASE_SECONDS = 1.0
_MAX_REMEMBERED = 64
_log = Logger()


class Claim(msgspec.Struct, frozen=True):
    """
    The content of the object ``callfs-claim``. It is stored as JSON.

    :param node: the writer's ID and URL, for messages.
    :param answers: the token of the foreign claim that this one replaced, if any.
    :param is_released: whether the node that watched the claim has stopped, so that nobody would answer.
    """

    token: str
    seat: str
    node: str
    answers: str = ""
    is_released: bool = False


class _Claims(msgspec.Struct, frozen=True):
    """
    The value of the record ``job/bucket-claims``.

    :param tokens: the tokens of this database's claims, newest first.
    :param seats: the confirmed seats, newest first. A foreign claim voids them.
    :param rival: a node of the second database while the alarm is active, or an empty string.
    """

    tokens: tuple[str, ...] = ()
    seats: tuple[str, ...] = ()
    rival: str = ""


_CLAIMS = SingleRecord(RecordKind("job", _Claims), "bucket-claims", _Claims())


class ClaimedBucket(Protocol):
    """The bucket. The methods raise :class:`callfs.errors.PeerUnavailable`."""

    async def read_claim(self) -> bytes | None:
        """Return the encoded claim, or ``None`` if there is none."""

    async def write_claim(self, data: bytes) -> None:
        """Replace the claim."""


async def check_second_database(store: IMetadataStore) -> list[Finding]:
    """Return the alarm if it is active."""
    if not (rival := (await _CLAIMS.read(store)).rival):
        return []
    text = (
        f"{rival} has used this bucket with a second database, a copy of this one. Nothing is deleted from "
        "the bucket"
    )
    step = (
        "stop the nodes of the database that you do not want to keep, or give them their own copy of the bucket. "
        f"A minute later, run callfs status --acknowledge {ALARM} on a running node of the one that you keep"
    )
    return [Finding(Code.SECOND_DATABASE, about(Kind.S3), text, step, Verdict.AT_RISK, alarm=ALARM)]


async def resume_deletions(store: IMetadataStore, at: int) -> None:
    """
    End the alarm.

    :raises callfs.errors.Conflict: the second database may still be running.
    """

    def change(old: _Claims) -> _Claims:
        if not old.seats:
            raise Conflict(
                "the second database may still be running. Stop it, check that the bucket is reachable, and try "
                "again in a minute"
            )
        return replace(old, rival="")

    await extend_hold(store, at, before_at=at)  # the other database's uploads may be somebody's only copy
    await _CLAIMS.change(store, at, change)


class Claimant:
    """
    One process's part in the protocol.

    :param seat: returns this process's seat. It is called once the store is open.
    :ivar is_sole: whether the last check found that only this database uses the bucket.
    """

    def __init__(
        self,
        *,
        store: IMetadataStore,
        bucket: ClaimedBucket,
        node: str,
        seat: Callable[[], str],
        now: Callable[[], int],
        clock: IReactorTime,
        token_bytes: TokenBytes,
    ) -> None:
        self.is_sole = False
        self._store = store
        self._bucket = bucket
        self._node = node
        self._seat = seat
        self._now = now
        self._clock = clock
        self._token_bytes = token_bytes
        self._last: Claim | None = None
        """The claim at the end of the last check."""
        self._quiet_since_seconds: float | None = None
        """Since when that claim is unchanged, or ``None`` unless this process has written one and waits."""
        self._owes_claim = False
        """Whether the last write failed, so that another database may not know of this one."""

    async def check(self) -> None:
        """Read the claim, and react to it."""
        try:
            await self._react(await self._read())
        except BaseException:
            self._quiet_since_seconds = None  # the outage may have kept the other side from answering
            raise

    async def require_sole(self) -> None:
        """
        Repeat the check until it has a result. This is for commands.

        :raises callfs.errors.Conflict: a second database uses the bucket.
        """
        while not self.is_sole:
            if found := await check_second_database(self._store):
                raise Conflict(f"{found[0].text}; {found[0].next_step}")
            await deferLater(self._clock, INTERVAL_SECONDS / 10)
            await self.check()

    async def release(self) -> None:
        """Spare the next process its wait."""
        if self.is_sole and self._last is not None and await self._read() == self._last:
            await self._bucket.write_claim(msgspec.json.encode(replace(self._last, is_released=True)))

    async def _read(self) -> Claim | None:
        try:
            return msgspec.json.decode(await self._bucket.read_claim() or b"", type=Claim)
        except msgspec.DecodeError, UnicodeDecodeError:
            return None

    async def _react(self, claim: Claim | None) -> None:
        if self.is_sole and claim is not None and claim == self._last:
            return
        known = await _CLAIMS.read(self._store)  # after the claim, because its token was recorded before it
        if claim is None or claim.is_released or (claim.token not in known.tokens and claim.seat == self._seat()):
            await self._confirm_seat()  # first, or a node on the same seat that saw the claim would wait
            await self._write()
            self._proceed(known)
        elif claim.token not in known.tokens:
            await self._answer(claim, known)
        elif self._seat() in known.seats and not self._owes_claim:
            self._last = claim
            self._proceed(known)
        else:
            await self._wait(claim, known)

    async def _answer(self, claim: Claim, known: _Claims) -> None:
        self.is_sole = False
        # The first claim that a process sees may be from a database that has long since crashed.
        rival = claim.node if self._last is not None and claim.answers in known.tokens else ""
        await self._change(lambda old: replace(old, seats=(), rival=old.rival or rival))
        if rival and not known.rival:
            text = "{other} uses the bucket with a second database; see 'callfs status'"
            _log.critical(text, event="second_database", other=rival)
        await self._write(answers=claim.token)

    async def _wait(self, claim: Claim, known: _Claims) -> None:
        self.is_sole, seconds = False, self._clock.seconds()
        if self._quiet_since_seconds is None:
            await self._write()
        elif claim != self._last:  # another node of this database may have overwritten an answer
            self._last, self._quiet_since_seconds = claim, seconds
        elif seconds - self._quiet_since_seconds >= QUIET_INTERVALS * INTERVAL_SECONDS:
            await self._confirm_seat()
            self._proceed(known)

    async def _write(self, answers: str = "") -> None:
        self._owes_claim = True
        claim = Claim(self._token_bytes(8).hex(), self._seat(), self._node, answers)
        await self._change(lambda old: replace(old, tokens=_remember(claim.token, old.tokens)))
        await self._bucket.write_claim(msgspec.json.encode(claim))
        self._owes_claim = False
        self._last, self._quiet_since_seconds = claim, self._clock.seconds()

    async def _confirm_seat(self) -> None:
        await self._change(lambda old: replace(old, seats=_remember(self._seat(), old.seats)))

    def _proceed(self, known: _Claims) -> None:
        self.is_sole, self._quiet_since_seconds = not known.rival, None

    async def _change(self, change: Callable[[_Claims], _Claims]) -> None:
        await _CLAIMS.change(self._store, self._now(), change)


def _remember(value: str, values: tuple[str, ...]) -> tuple[str, ...]:
    return values if value in values else (value, *values)[:_MAX_REMEMBERED]


class ClaimWatch(PeriodicService):
    """
    The service that repeats the check while this node waits or holds the maintenance lease.

    :param is_verified: returns whether the bucket is known to belong to this store.
    """

    def __init__(self, context: StorageContext, claimant: Claimant, is_verified: Callable[[], bool]) -> None:
        super().__init__(new_job(context, "janitor", "bucket_claim", "janitor_failed", self._run, INTERVAL_SECONDS))
        self._context = context
        self._claimant = claimant
        self._is_verified = is_verified
        self._lock = DeferredLock()
        self._checked_seconds = -math.inf
        self._was_holder = False
        context.maintenance.on_acquired.append(self.job.trigger)

    @property
    def is_sole(self) -> bool:
        """Whether the last check found that only this database uses the bucket."""
        return self._claimant.is_sole

    async def may_delete(self) -> bool:
        """Return whether a recent check has found that only this database uses the bucket."""
        is_recent = self._context.clock.seconds() < self._checked_seconds + 2 * INTERVAL_SECONDS
        return self._is_verified() and (is_recent or await self.check()) and self.is_sole

    async def check(self) -> bool:
        """Check the claim, and return whether that was possible."""
        context = self._context
        try:
            async with self._lock:
                await self._claimant.check()
        except CallFSError as error:  # the store and the bucket log their own outages
            if isinstance(error, PeerUnavailable | InsufficientStorage) and not self.is_sole:
                text = f"the claim cannot be updated, so nothing is deleted from the bucket: {error.message}"
                step = "make the object callfs-claim and the metadata store writable again"
                context.alarms.set("s3_claim", warning(Code.S3_CLAIM_FAILED, about(Kind.S3), text, step))
            return False
        context.alarms.set("s3_claim", None)
        self._checked_seconds = context.clock.seconds()
        return True

    async def _run(self) -> None:
        self._was_holder = self._context.maintenance.is_held
        if self.is_sole and not self._was_holder:
            raise HandledByAnotherNode
        if self._is_verified():
            await self.check()

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the job, and release the claim if this node has watched it. A hung bucket is not awaited."""
        super().stopService()
        if self._was_holder:
            release = Deferred.fromCoroutine(self._claimant.release())
            with suppress(CallFSError, TimeoutError):
                await with_timeout(release, _RELEASE_SECONDS, self._context.clock, TimeoutError)
