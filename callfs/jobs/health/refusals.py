"""The alarms about writes that were refused to keep the history, and the warnings before that."""

from contextlib import suppress

from callfs.errors import FREEING_HISTORY, CallFSError
from callfs.fs.history_allowance import EXEMPTIONS
from callfs.jobs.stored_alarms import read_alarm, store_alarm
from callfs.runtime.quantities import size_text
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text, warning

_REPORT_SECONDS = 3 * 86_400
_REWRITE_SECONDS = 60
_SUFFIX = "_refusal"
_ALARMS = [shortage + _SUFFIX for shortage in ("disk", "metadata", "quota")]
NEARLY_FULL = 0.8
"""The part of its room from which the history that does not give way causes a warning."""
_MAX_NAMED_USERS = 10


async def check_refusals(context: StorageContext) -> list[Finding]:
    """Return the stored alarms."""
    return [found for alarm in _ALARMS for found in await read_alarm(context, alarm, _REPORT_SECONDS)]


async def check_coming_refusals(context: StorageContext) -> list[Finding]:
    """Warn if the history that does not give way has nearly filled a user's allowance."""
    users = [each.name async for each in EXEMPTIONS.read_all(context.metadata) if each.value.is_nearly_full]
    if not users:
        return []
    names = ", ".join(users[:_MAX_NAMED_USERS]) + (" and others" if len(users) > _MAX_NAMED_USERS else "")
    text = f"deleted and overwritten files have nearly used up what the quota of {names} allows"
    return [_coming_refusal(text, "raise the quota", "quota")]


def report_room(context: StorageContext, shortage: str, protected_bytes: int, available_bytes: int) -> None:
    """Raise or clear this node's alarm that the history has nearly filled its disk, or the metadata store."""
    alarm = f"{shortage}_nearly_full"
    if protected_bytes > NEARLY_FULL * (protected_bytes + max(0, available_bytes)):
        full = "the disk" if shortage == "disk" else "the metadata store"
        text = (
            f"deleted and overwritten files take about {size_text(protected_bytes)} of {full}, and only "
            f"{size_text(max(0, available_bytes))} are left"
        )
        context.alarms.set(alarm, _coming_refusal(text, "add space", shortage))
    elif alarm in context.alarms.active:
        context.alarms.set(alarm, None)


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
