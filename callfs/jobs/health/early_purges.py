"""Reports the history that was recently purged before it expired."""

from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.early_purges import BURST, CHILD_QUOTA, EARLY_PURGES, LOST, REPORT_PERIOD, EarlyPurges
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.runtime.quantities import count_text, size_text
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

_SHORTAGES = {
    "disk": "a disk was full",
    "metadata": "the metadata store was full",
    "quota": "a quota was full",
    CHILD_QUOTA: "a child quota was full",
}
_LOST_ALARM = "lost_purge"
_ACKNOWLEDGED = RecordKind("job/acknowledged", EarlyPurges)
"""By reason, the totals that an administrator has seen."""


async def check_early_purges(store: IMetadataStore, now: int) -> list[Finding]:
    """Return a finding for each reason. A shortage purges only what gives way, so only a loss is an alarm."""
    found = []
    for stored in await EARLY_PURGES.read_page(store):
        purges = stored.value
        if abs(now - purges.last_at) > REPORT_PERIOD:
            continue
        if stored.name == BURST:
            found.append(_describe_thinning(purges))
        elif stored.name == LOST:
            found.append(await _check_losses(store, purges))
        else:
            text = _describe(purges, _SHORTAGES[stored.name])
            found.append(Finding(Code.HISTORY_PURGED_EARLY, about(Kind.HISTORY), text))
    return found


async def _check_losses(store: IMetadataStore, purges: EarlyPurges) -> Finding:
    text = _describe(purges, "the content was lost")
    if (seen := await _ACKNOWLEDGED.read(store, LOST)) is not None and seen.value == purges:
        return Finding(Code.HISTORY_PURGED_EARLY, about(Kind.HISTORY), text)
    return Finding(
        Code.HISTORY_PURGED_EARLY,
        about(Kind.HISTORY),
        text,
        "list the losses with callfs trash ls --purged, and check the disks; then run callfs status --acknowledge "
        + _LOST_ALARM,
        Verdict.NEEDS_ATTENTION,
        alarm=_LOST_ALARM,
        is_advisory=True,
        variant=LOST,
    )


def _describe(purges: EarlyPurges, cause: str) -> str:
    return (
        f"{count_text(purges.files, 'file')} ({size_text(purges.bytes)}) purged early since "
        f"{time_text(purges.first_at)} because {cause}; this is reported until "
        f"{time_text(purges.last_at + REPORT_PERIOD)}"
    )


def _describe_thinning(purges: EarlyPurges) -> Finding:
    text = (
        f"{count_text(purges.files, 'version')} ({size_text(purges.bytes)}) from the middle of rapid series of "
        f"saves purged since {time_text(purges.first_at)}, because space or a quota was short"
    )
    return Finding(Code.HISTORY_THINNED, about(Kind.HISTORY), text)


async def acknowledge_purges(store: IMetadataStore, now: int) -> None:
    """End the alarm for the losses so far."""
    if (purges := await EARLY_PURGES.read(store, LOST)) is not None:
        seen = await _ACKNOWLEDGED.read(store, LOST)
        write = _ACKNOWLEDGED.create(LOST, purges.value) if seen is None else seen.replace(purges.value)
        await store.apply(WriteRecords(at=now, lock="alarm", writes=(write,)))
