"""
Ends the alarms about past events, which no repair can end. The next such event raises the alarm again.

The end of firm retention is not among them: its delay protects against a stolen administrator's key.
"""

from callfs.errors import NotFound
from callfs.jobs.bucket import claim
from callfs.jobs.health import refused_changes
from callfs.jobs.health.early_purges import acknowledge_purges, check_early_purges
from callfs.jobs.health.refusals import check_refusals, store_pending_refusals
from callfs.jobs.stored_alarms import CORRUPTION, CORRUPTION_SECONDS, read_alarm, store_alarm
from callfs.storage.context import StorageContext


async def acknowledge(context: StorageContext, alarm: str) -> None:
    """
    End an alarm on all nodes.

    :raises NotFound: it is not active, or is not about a past event.
    """
    await store_pending_refusals(context)
    stored = await read_alarm(context, CORRUPTION, CORRUPTION_SECONDS) + await check_refusals(context)
    found = stored + await check_early_purges(context.metadata, context.now())
    found += await claim.check_second_database(context.metadata)
    found += await refused_changes.check_refused_changes(context.metadata)
    names = [each.alarm for each in found if each.alarm]
    if alarm not in names:
        raise NotFound(f"that is not an active alarm about a past event; those are: {', '.join(names) or 'none'}")
    if any(each.alarm == alarm for each in stored):
        await store_alarm(context, alarm, None)
    elif alarm == claim.ALARM:
        await claim.resume_deletions(context.metadata, context.now())
    elif alarm == refused_changes.ALARM:
        await refused_changes.acknowledge_refused_changes(context.metadata, context.now())
    else:
        await acknowledge_purges(context.metadata, context.now())
