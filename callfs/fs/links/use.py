"""
Accounting of link transfers. A transfer claims a use, renews the claim while it runs, and is counted when it ends.

The claim of an interrupted transfer is released immediately if this node notices the interruption, and after
:data:`CLAIM_SECONDS` if the node has died.

A client whose connection died may reconnect while the old connection still appears open. A transfer that has made
no progress for :data:`STALL_SECONDS` therefore marks its claim as stalled, and is aborted if another transfer takes
the claim over.
"""

from typing import Protocol

from msgspec import UNSET
from msgspec.structs import replace
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError, LinkNotFound, LinkUsed, MetadataUnavailable, OutcomeUnknown
from callfs.fs.context import FileContext
from callfs.metadata.commands import ClaimLink, SettleClaim
from callfs.model import Claim, Delivery
from callfs.runtime.deferreds import Mutex, release_if_cancelled, returns_deferred
from callfs.storage.context import microseconds

CLAIM_SECONDS = 30.0
RENEWAL_SECONDS = 10.0
STALL_SECONDS = 5.0
_POLL_SECONDS = 1.0
_CLAIM_BYTES = 8
_MAX_SETTLE_ATTEMPTS = 30
_log = Logger()


class Transfer(Protocol):
    """The transport that delivers the content to the client."""

    bytes_sent: int

    def acked_bytes(self) -> int:
        """Return a byte count that increases as long as the client's system accepts data."""

    def abort(self) -> None:
        """Abort the transfer."""


class LinkUse:
    """
    One transfer through a link.

    :param token_hash: the hash that identifies the link.
    :param delivery: the part of a file that is sent. Without it, only a completed transfer counts, as one use.
    :ivar claim_id: the ID of the transfer's claim.
    """

    def __init__(self, context: FileContext, token_hash: bytes, delivery: Delivery | None = None) -> None:
        self._delivery = delivery
        self._context = context
        self._token_hash = token_hash
        self.claim_id = context.token_bytes(_CLAIM_BYTES).hex()
        self._poll_timer: IDelayedCall | None = None
        self._renewed_at = self._progressed_at = context.clock.seconds()
        self._transfer: Transfer | None = None
        self._acked_bytes = 0
        self._is_stalled = False
        self._lock = Mutex()
        self._ended = False

    async def begin(self) -> None:
        """
        Claim a use.

        :raises callfs.errors.CallFSError: as for :class:`callfs.metadata.commands.ClaimLink`.
        """
        claiming = self._context.background.shield(self._lock.run(self._claim))
        try:
            await release_if_cancelled(claiming, lambda _: self.end(completed=False))
        except OutcomeUnknown:
            self.end(completed=False)
            raise
        self._schedule_poll()

    @returns_deferred
    async def _claim(self) -> None:
        if self._ended:
            return
        now = self._context.credential_time()
        until_at = now + microseconds(CLAIM_SECONDS)
        claim = Claim(
            self.claim_id, self._context.settings.instance_id, until_at, self._is_stalled, self._progress() or UNSET
        )
        await self._context.metadata.apply(ClaimLink(at=now, token_hash=self._token_hash, claim=claim))

    def _progress(self) -> Delivery | None:
        if self._delivery is None:
            return None
        sent = 0 if self._transfer is None else self._transfer.bytes_sent
        return replace(self._delivery, sent=min(sent, self._delivery.length))  # multipart framing is not content

    def watch(self, transfer: Transfer) -> None:
        """Start monitoring the transfer's progress."""
        self._transfer = transfer
        self._acked_bytes, self._progressed_at = transfer.acked_bytes(), self._context.clock.seconds()

    def _schedule_poll(self) -> None:
        if not self._ended:
            self._poll_timer = self._context.clock.callLater(_POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._poll_timer = None
        now = self._context.clock.seconds()
        acked = 0 if self._transfer is None else self._transfer.acked_bytes()
        if self._transfer is None or acked != self._acked_bytes:
            self._acked_bytes, self._progressed_at = acked, now
        is_stalled = now - self._progressed_at >= STALL_SECONDS
        # A stalled transfer may have been taken over, so it renews its claim on every poll to find out.
        if is_stalled or self._is_stalled or now - self._renewed_at >= RENEWAL_SECONDS:
            self._is_stalled, self._renewed_at = is_stalled, now
            renewing = self._context.background.shield(self._lock.run(self._claim))
            renewing.addErrback(self._on_renewal_failure).addCallback(lambda _: self._schedule_poll())
        else:
            self._schedule_poll()

    def _on_renewal_failure(self, failure: Failure) -> None:
        """
        Abort the transfer if its claim was taken over, and ignore other store errors.

        The next poll retries a transient failure. If the link was revoked, its transfers are allowed to finish.
        """
        failure.trap(CallFSError)
        if failure.check(LinkUsed) and self._transfer is not None:
            self._transfer.abort()

    def end(self, completed: bool) -> None:
        """
        End the transfer and settle its claim in the background.

        :param completed: whether the client received the whole response.
        """
        if self._ended:
            return
        self.abandon()
        settling = self._lock.run(self._settle, completed, self._progress())
        self._context.background.shield(settling).addErrback(_log_settle_failure)

    async def give_back(self) -> None:
        """End a transfer that has not begun, and wait until its use can be claimed again."""
        self.end(completed=False)
        await self._lock.run(lambda: None)

    def abandon(self) -> None:
        """End the transfer, and leave its claim to expire or to be settled by a later request."""
        self._ended = True
        if self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    @returns_deferred
    async def _settle(self, completed: bool, delivery: Delivery | None) -> None:
        """Settle the claim, retrying while the store is unavailable. The command is idempotent."""
        context = self._context
        for _ in range(_MAX_SETTLE_ATTEMPTS):
            command = SettleClaim(
                at=context.credential_time(),
                token_hash=self._token_hash,
                claim_id=self.claim_id,
                used=completed,
                delivery=delivery,
            )
            try:
                await context.metadata.apply(command)
            except LinkNotFound:
                return
            except MetadataUnavailable, OutcomeUnknown:
                await deferLater(context.clock, 1.0)
            else:
                return
        raise MetadataUnavailable("the end of a link transfer could not be recorded")


def _log_settle_failure(failure: Failure) -> None:
    _log.failure("a link transfer could not be counted", failure, event="link_uncounted")
