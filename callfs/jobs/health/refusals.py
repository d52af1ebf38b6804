"""The alarms about writes that were refused to keep the history, and the warnings before that."""

from contextlib import suppress

from callfs.errors import FREEING_HISTORY, CallFSError
from callfs.fs.history_allowance import EXEMPTIONS
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.jobs.stored_alarms import read_alarm, store_alarm
from callfs.model import HISTORY_ID
from callfs.runtime.quantities import size_text
from callfs.storage.cluster_state import read_cluster
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text, warning

_REPORT_SECONDS = 3 * 86_400
_REWRITE_SECONDS = 60
_SUFFIX = "_refusal"
_ALARMS = [shortage + _SUFFIX for shortage in ("disk", "metadata", "quota")]
_LOW_FRACTION = 0.1
"""The part of the disks below which their available space is low."""
_MAX_NAMED_USERS = 10


async def check_refusals(context: StorageContext) -> list[Finding]:
    """Return the stored alarms."""
    return [found for alarm in _ALARMS for found in await read_alarm(context, alarm, _REPORT_SECONDS)]


async def check_coming_refusals(context: StorageContext) -> list[Finding]:
    """Warn if the history that does not give way has nearly filled the disks, or a user's allowance."""
    found = []
    users = [each.name async for each in EXEMPTIONS.read_all(context.metadata) if each.value.is_nearly_full]
    if users:
        names = ", ".join(users[:_MAX_NAMED_USERS]) + (" and others" if len(users) > _MAX_NAMED_USERS else "")
        text = f"deleted and overwritten files have nearly used up what the quota of {names} allows"
        found.append(_coming_refusal(text, "raise the quota", "quota"))
    disks = [each.report for each in (await read_cluster(context)).nodes.values() if each.has_disk]
    available = sum(each.available_bytes or 0 for each in disks)
    if available < _LOW_FRACTION * sum((each.free_bytes or 0) + each.used_bytes for each in disks):
        usage = UsageReader(may_write=False)
        reading = await usage.read(context.metadata, context.clock, context.now(), [HISTORY_ID])
        kept = reading.totals[HISTORY_ID].bytes - sum(each.reclaimable_bytes for each in disks)
        if reading.accuracy is Accuracy.CURRENT and kept > available:
            text = f"deleted and overwritten files take {size_text(kept)}, and only {size_text(available)} are left"
            found.append(_coming_refusal(text, "add space", "disk"))
    return found


def _coming_refusal(text: str, remedy: str, shortage: str) -> Finding:
    text += "; they are protected until they expire, so writes may be refused"
    step = f"check that no device is damaging files; then {remedy}, or {FREEING_HISTORY}"
    return warning(Code.HISTORY_NEARLY_FULL, about(Kind.HISTORY), text, step, variant=shortage)


async def report_refusal(context: StorageContext, shortage: str, user: str = "") -> None:
    """
    Raise the alarm for a shortage. While the store cannot record it, it is an alarm of this node.

    :param user: the user whose quota is short.
    """
    alarm, remedy = shortage + _SUFFIX, "add space"
    if await read_alarm(context, alarm, _REWRITE_SECONDS):
        return
    if shortage == "quota":
        full = f"the quota of {user}"
        remedy = "raise the quota"
    elif shortage == "disk":
        full = f"the disk of {context.settings.instance_id}"
    else:
        full = "the metadata store"
    text = (
        f"a write was refused at {time_text(context.now())}, because {full} is full and "
        "the history is protected until it expires; this is reported for three days"
    )
    step = (
        "if a device has damaged files, revoke its key and roll back first; callfs trash empty PATH --key ID "
        f"--since TIME then destroys only what it wrote. Otherwise, to allow writes, {remedy}, or "
        f"{FREEING_HISTORY}. Then run callfs status --acknowledge {alarm}"
    )
    finding = Finding(
        Code.HISTORY_BLOCKS_WRITES,
        about(Kind.HISTORY),
        text,
        step,
        Verdict.NEEDS_ATTENTION,
        is_advisory=True,
        variant=shortage,
    )
    try:
        await store_alarm(context, alarm, finding)
    except CallFSError:
        context.alarms.set(alarm, finding)


async def store_pending_refusals(context: StorageContext) -> None:
    """Store the alarms for which the store had no space, so that they can be acknowledged."""
    for alarm in _ALARMS:
        if (finding := context.alarms.active.get(alarm)) is not None:
            with suppress(CallFSError):
                await store_alarm(context, alarm, finding)
                context.alarms.set(alarm, None)
