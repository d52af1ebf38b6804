"""Reports the history that was recently purged before it expired."""

from __future__ import annotations

from callfs.metadata.history.early_purges import EARLY_PURGES, LOST, REPORT_PERIOD
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.quantities import count_text, size_text
from callfs.storage.findings import Finding, Verdict, time_text

_CAUSES = {
    "disk": ("a disk was full", "add space"),
    "metadata": ("the metadata store was full", "add space"),
    "quota": ("a quota was full", "check for ransomware, or raise the quota"),
    LOST: ("the content was lost", "check the disks"),
}


async def check_early_purges(store: IMetadataStore, now: int) -> list[Finding]:
    """Return a finding for each reason. It is an alarm, unless a quota has only taken history that is not fresh."""
    found = []
    for stored in await EARLY_PURGES.read_page(store):
        purges, (cause, step) = stored.value, _CAUSES[stored.name]
        if abs(now - purges.last_at) <= REPORT_PERIOD:
            is_routine = stored.name == "quota" and abs(now - purges.fresh_at) > REPORT_PERIOD
            text = (
                f"{count_text(purges.files, 'file')} ({size_text(purges.bytes)}) purged early since "
                f"{time_text(purges.first_at)} because {cause}; this is reported until "
                f"{time_text(purges.last_at + REPORT_PERIOD)}"
            )
            step = f"list the losses with callfs trash ls --purged, and {step}"
            alarm = "" if is_routine else f"{stored.name}_purge"
            found.append(Finding("history", text, step, Verdict.NEEDS_ATTENTION, alarm=alarm, is_advisory=True))
    return found
