"""Reports the lag of the directories that ``callfs sync --watch`` keeps up to date."""

from callfs.metadata.sync_targets import SYNC_TARGETS, SyncTarget
from callfs.paths import is_addressable
from callfs.storage.context import MICROSECONDS, StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

MAX_LAG_SECONDS = 15 * 60
_SILENT_SECONDS = 120
"""The time without a report after which a sync counts as stopped. It reports several times a minute."""


async def check_sync_targets(context: StorageContext) -> list[Finding]:
    """Return a finding for each target, and export the largest lag. That of a monitored target takes precedence."""
    found, lags = [], [(False, 0.0)]
    async for stored in SYNC_TARGETS.read_all(context.metadata):
        directory = await context.metadata.get_by_id(stored.name) if stored.value.is_watching else None
        if directory is not None and is_addressable(directory.path):
            found.append(describe(directory.path, stored.value, context.now()))
            lags.append((stored.value.is_monitored, _lag_seconds(stored.value, context.now())))
    context.metrics.sync_lag(max(lags)[1])
    return found


def _lag_seconds(target: SyncTarget, now: int) -> float:
    return max(0, now - (target.started_at if target.current_at is None else target.current_at)) / MICROSECONDS


def describe(path: str, target: SyncTarget, now: int) -> Finding:
    """Return the finding for one target. A first copy may take any time, as long as it has no problem."""
    lag, is_silent = _lag_seconds(target, now), now - target.reported_at > _SILENT_SECONDS * MICROSECONDS
    if target.current_at is None:
        text = f"{path} does not have a complete copy of {target.source} yet"
    elif lag < _SILENT_SECONDS:
        text = f"{path} is at most {int(lag) + 1} s behind {target.source}"
    else:
        text = f"{path} is {int(lag) // 60} minutes behind {target.source}"
    if is_silent:
        text += f"; the sync has not reported since {time_text(target.reported_at)}"
    if target.problem:
        text += f"; {target.problem}"
    # Any user who may write to a directory chooses these texts.
    text = "".join(character if character.isprintable() else "?" for character in text)
    is_late = lag > MAX_LAG_SECONDS and (target.current_at is not None or is_silent or bool(target.problem))
    if not (target.is_monitored and (is_late or target.needs_action)):
        return Finding(Code.OK, about(Kind.SYNC, path), text)
    code = Code.SYNC_BLOCKED
    step = "see the log of callfs sync --watch"
    if not target.needs_action:  # otherwise the state may be all that protects the copy
        code = Code.SYNC_BEHIND
        step += "; if the sync has ended for good, run callfs sync --forget SOURCE TARGET"
    return Finding(
        code, about(Kind.SYNC, path), text, step, Verdict.NEEDS_ATTENTION, alarm="sync_behind", is_advisory=True
    )
