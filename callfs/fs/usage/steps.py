"""
Storage of the usage totals, step by step.

Each step writes the totals and the feed's cursor in one compare-and-set, so every entry counts exactly once even if
a node is killed or several processes take a step concurrently.
"""

from contextlib import suppress

from msgspec.structs import replace
from twisted.logger import Logger

from callfs.errors import (
    Conflict,
)
from callfs.fs.usage.ledger import Ledger, RecountNeeded
from callfs.fs.usage.records import STATE_NAME, STATES, VERSION, UsageState
from callfs.metadata.commands import MAX_RECORD_WRITES, AddRecords, WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import Stored

MAX_CHANGES = MAX_RECORD_WRITES // 2

_log = Logger()


async def take_step(
    metadata: IMetadataStore, at: int, stored: Stored[UsageState] | None, holder: str = "", recount: str = ""
) -> bool:
    """
    Advance the stored totals by one command, and return whether they are now up to date.

    :param stored: the current state, or ``None`` if the store has never been counted.
    :param holder: the node that takes or renews the lease, or empty to leave the lease as it is.
    :param recount: a reason to discard the totals and start a recount.
    :raises callfs.errors.Conflict: another process took a step first.
    """
    reason = recount or ("its records have changed format" if stored and stored.value.version != VERSION else "")
    ledger = None if stored is None or reason else Ledger(metadata, stored.value, MAX_CHANGES)
    while True:
        ledger = ledger or await Ledger.for_recount(metadata, at, MAX_CHANGES)
        try:
            await ledger.recount()
            is_current = await ledger.catch_up()
            is_transferred = await ledger.transfer()
            break
        except RecountNeeded as needed:
            ledger, reason = None, str(needed)
    writes = ledger.records.writes()
    step = (stored.value.step if stored else 0) + bool(writes)
    state = replace(ledger.state(holder or (stored.value.holder if stored else "")), step=step, version=VERSION)
    progress = STATES.create(STATE_NAME, state) if stored is None else stored.replace(state)
    if progress.new != progress.old:
        # A recount adds records for every directory, and must not use up the space that is reserved for deleting.
        command = AddRecords if ledger.is_recounting else WriteRecords
        try:
            await metadata.apply(command(at=at, lock=STATE_NAME, writes=(*writes, progress)))
        except Conflict:
            if reason or stored is None or await STATES.read(metadata, STATE_NAME) != stored:
                raise
            # No other step came first, so a record exists that should not. Repeating the step would fail forever.
            return await take_step(metadata, at, stored, holder, recount="the stored totals are inconsistent")
    if stored is None and ledger.is_recounting:
        reason = "the store has no totals yet"
    if reason:
        _log.info(
            "recounting the usage because {reason}; quotas are inactive until that has finished",
            event="usage_recount_started",
            reason=reason,
        )
    if not ledger.is_recounting and (reason or (stored and stored.value.recount_started_at is not None)):
        _log.info("the usage has been recounted", event="usage_recount_finished")
    return is_current and is_transferred and not ledger.is_recounting


async def start_recount(metadata: IMetadataStore, at: int) -> None:
    """Discard the totals and take the first step of a recount."""
    while True:
        with suppress(Conflict):
            await take_step(metadata, at, await STATES.read(metadata, STATE_NAME), recount="it was requested")
            return
