"""
The period of ``limits.protect_history_for``, within which no shortage purges history or merges its traces.

Any node can purge any item, so the longest period of all registered nodes applies to each. A node that has one
announces it in a record. Only work that a shortage causes reads those records; an ordinary write does not.
"""

from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.periods import NEVER
from callfs.metadata.records import RecordKind
from callfs.storage.context import StorageContext, microseconds

_PERIODS = RecordKind("job/protected-history", int)
"""The period of each node, named by its ID."""


async def protected_period(context: StorageContext) -> int:
    """Return the period in microseconds, or 0 if no node protects history."""
    own = microseconds(context.quotas.protected_seconds)
    longer = {each.name: each.value async for each in _PERIODS.read_all(context.metadata) if each.value > own}
    longer.pop(context.settings.instance_id, None)  # the setting is newer than its record
    if not longer:
        return own
    return max((longer.get(node.id, own) for node in await context.metadata.instances()), default=own)


async def purgeable_until(context: StorageContext) -> int:
    """Return the time after which retained history is protected. A clock that jumps ahead does not advance it."""
    period = await protected_period(context)
    return context.earliest() - period if period else NEVER


async def announce_period(context: StorageContext) -> None:
    """Update this node's record if its setting has changed, and then drop the records of former nodes."""
    own_id, period = context.settings.instance_id, microseconds(context.quotas.protected_seconds)
    # A node with a period calls this regularly. If its view is outdated, the write fails with a conflict.
    stored = await _PERIODS.read((context.recent if period else context).metadata, own_id)
    if period == (0 if stored is None else stored.value):
        return
    others = {node.id for node in await context.metadata.instances()} - {own_id}
    former = [each for each in await _PERIODS.read_page(context.metadata) if each.name not in others]
    writes = [each.delete() for each in former if each.name != own_id]
    if stored is None:
        writes.append(_PERIODS.create(own_id, period))
    else:
        writes.append(stored.replace(period) if period else stored.delete())
    await context.metadata.apply(WriteRecords(at=context.now(), lock="protected history", writes=tuple(writes)))
