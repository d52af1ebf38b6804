"""Reports the history that was recently purged before it expired."""

from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.early_purges import BURST, CHILD_QUOTA, EARLY_PURGES, LOST, REPORT_PERIOD, EarlyPurges
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.runtime.quantities import count_text, size_text
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

_CAUSES = {
    "disk": ("a disk was full", "add space"),
    "metadata": ("the metadata store was full", "add space"),
    "quota": ("a quota was full", "check for ransomware, or raise the quota"),
    LOST: ("the content was lost", "check the disks"),
}
_ACKNOWLEDGED = RecordKind("job/acknowledged", EarlyPurges)
"""By reason, the totals that an administrator has seen."""


async def check_early_purges(store: IMetadataStore, now: int) -> list[Finding]:
    """Return a finding for each reason. It is an alarm, except for bursts, child quotas and older history."""
    found = []
    for stored in await EARLY_PURGES.read_page(store):
        if stored.name == BURST:
            found += _describe_thinning(stored.value, now)
            continue
        if stored.name == CHILD_QUOTA:  # any customer can fill one, and must not be able to raise an alarm
            if abs(now - stored.value.last_at) <= REPORT_PERIOD:
                text = _describe(stored.value, "a child quota was full")
                found.append(Finding(Code.HISTORY_PURGED_EARLY, about(Kind.HISTORY), text))
            continue
        purges, (cause, step) = stored.value, _CAUSES[stored.name]
        if abs(now - purges.last_at) <= REPORT_PERIOD:
            is_routine = stored.name == "quota" and abs(now - purges.fresh_at) > REPORT_PERIOD
            text = _describe(purges, cause)
            step = f"list the losses with callfs trash ls --purged, and {step}"
            seen = await _ACKNOWLEDGED.read(store, stored.name)
            if seen is not None and seen.value == purges:
                found.append(Finding(Code.HISTORY_PURGED_EARLY, about(Kind.HISTORY), text))
                continue
            if seen is not None and stored.name == "quota" and seen.value.fresh_at == purges.fresh_at:
                is_routine = True
            alarm = ""
            if not is_routine:
                alarm = f"{stored.name}_purge"
                step += f"; then run callfs status --acknowledge {alarm}"
            found.append(
                Finding(
                    Code.HISTORY_PURGED_EARLY,
                    about(Kind.HISTORY),
                    text,
                    step,
                    Verdict.NEEDS_ATTENTION,
                    alarm=alarm,
                    is_advisory=True,
                    variant=stored.name,
                )
            )
    return found


def _describe(purges: EarlyPurges, cause: str) -> str:
    return (
        f"{count_text(purges.files, 'file')} ({size_text(purges.bytes)}) purged early since "
        f"{time_text(purges.first_at)} because {cause}; this is reported until "
        f"{time_text(purges.last_at + REPORT_PERIOD)}"
    )


def _describe_thinning(purges: EarlyPurges, now: int) -> list[Finding]:
    if abs(now - purges.last_at) > REPORT_PERIOD:
        return []
    text = (
        f"{count_text(purges.files, 'version')} ({size_text(purges.bytes)}) from the middle of rapid series of "
        f"saves purged since {time_text(purges.first_at)}, because space or a quota was short"
    )
    return [Finding(Code.HISTORY_THINNED, about(Kind.HISTORY), text)]


async def acknowledge_purges(store: IMetadataStore, reason: str, now: int) -> None:
    """End the alarm for the purges so far."""
    if (purges := await EARLY_PURGES.read(store, reason)) is not None:
        seen = await _ACKNOWLEDGED.read(store, reason)
        write = _ACKNOWLEDGED.create(reason, purges.value) if seen is None else seen.replace(purges.value)
        await store.apply(WriteRecords(at=now, lock="alarm", writes=(write,)))
