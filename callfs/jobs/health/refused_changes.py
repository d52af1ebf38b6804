"""The alarm about changes that an upgrade has refused; see :mod:`callfs.metadata.refused_changes`."""

from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.refused_changes import REFUSED_CHANGES, RefusedChanges
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict

ALARM = "changes_refused"


async def check_refused_changes(store: IMetadataStore) -> list[Finding]:
    """Return the alarm, if any upgrade has refused changes that nobody has acknowledged."""
    upgrades = [each.value for each in await REFUSED_CHANGES.read_page(store)]
    if not upgrades:
        return []
    text = "; ".join(map(_describe, upgrades))
    step = f"repeat the changes that are still needed; then run callfs status --acknowledge {ALARM}"
    return [
        Finding(Code.CHANGES_REFUSED, about(Kind.REFUSED_CHANGES), text, step, Verdict.NEEDS_ATTENTION, alarm=ALARM)
    ]


def _describe(changes: RefusedChanges) -> str:
    text = f"the upgrade refused {changes.count} of the last changes before it: {', '.join(changes.examples)}"
    return text if changes.directory is None else f"{text}. The content of the writes is in {changes.directory}"


async def acknowledge_refused_changes(store: IMetadataStore, now: int) -> None:
    """End the alarm. The kept content stays."""
    writes = tuple(each.delete() for each in await REFUSED_CHANGES.read_page(store))
    await store.apply(WriteRecords(at=now, lock="refused changes", writes=writes))
