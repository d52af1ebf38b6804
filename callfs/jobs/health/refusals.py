"""The alarms about writes that were refused to keep the history within ``limits.protect_history_for``."""

from contextlib import suppress

from callfs.errors import EMPTYING_DESTROYS, CallFSError
from callfs.jobs.stored_alarms import read_alarm, store_alarm
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

_REPORT_SECONDS = 3 * 86_400
_REWRITE_SECONDS = 60
_SUFFIX = "_refusal"
_ALARMS = [shortage + _SUFFIX for shortage in ("disk", "metadata", "quota")]


async def check_refusals(context: StorageContext) -> list[Finding]:
    """Return the stored alarms."""
    return [found for alarm in _ALARMS for found in await read_alarm(context, alarm, _REPORT_SECONDS)]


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
        "limits.protect_history_for keeps the history; this is reported for three days"
    )
    step = (
        "if a device has damaged files, revoke its key and roll back first; callfs trash empty PATH --key ID "
        f"--since TIME then destroys only what it wrote. Otherwise, to allow writes, {remedy}, or run "
        f"callfs trash empty PATH, {EMPTYING_DESTROYS}; then run callfs status --acknowledge {alarm}"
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
