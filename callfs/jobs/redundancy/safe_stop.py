"""
Decides whether a node can be stopped without making a file unreadable or refusing a write.

A *reservation* is a lease on the right to stop a node. The cluster has at most one.
"""

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from callfs.cluster.interfaces import ClusterStatus
from callfs.errors import Conflict
from callfs.jobs.redundancy.status import Survey, count_files, take_survey
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import RecordKind, SetRecord, Stored
from callfs.metadata.storage.layout import BUCKET, UNREADABLE, Group
from callfs.storage.context import MICROSECONDS, StorageContext, microseconds
from callfs.storage.placement.assessment import current_tolerance
from callfs.storage.placement.rules import S3_BACKEND


class Reservation(msgspec.Struct, frozen=True):
    """The node that may be stopped, and until when."""

    node: str
    expires_at: int


_RESERVATIONS = RecordKind("job/stop", Reservation)
_NAME = "node"


def groups_needing(survey: Survey, node: str) -> list[Group]:
    """Return the groups that are unreadable without a node, including those that also need one that is down."""
    return [
        group
        for group in survey.groups
        if node in group.layout.intact
        and sum(group.layout.intact.values()) >= group.layout.needed
        and current_tolerance(group.layout, survey.cluster, without=(node,)) == UNREADABLE
    ]


def cluster_obstacles(survey: Survey, node: str, writes_need_disks: bool = True) -> list[str]:
    """Return the reasons not to stop a node, other than its files."""
    cluster, topology = survey.cluster, survey.cluster.topology
    if cluster.nodes.keys() == {node} or topology.zones.keys() == {node}:
        return [f"{node} is the only node{'' if len(cluster.nodes) == 1 else ' with a disk'}"]
    found = [gap.text for gap in survey.index_gaps()]
    if survey.is_bucket_down and any({node, BUCKET} <= group.layout.intact.keys() for group in survey.groups):
        found.append("S3 is unavailable, so its copies cannot stand in for this node's")
    if survey.quorum is not None and survey.quorum.tolerance(cluster, without=(node,)) == UNREADABLE:
        found.append("Raft would have no majority; 'callfs cluster status' shows the other voters")
    # The groups reveal directories that ask for more than the root does.
    survive = max(each or 0 for each in (survey.policy.survive, *(group.goal.survive for group in survey.groups)))
    needed = topology.required(replace(survey.policy, survive=survive)) + 1
    writable = {
        topology.zone_of(other.id)
        for other in cluster.nodes.values()
        if other.id != node and other.has_disk and other.is_up and other.has_space(0)
    }
    if writes_need_disks and node in topology.zones and len(writable) < needed:
        found.append(f"writes would fail: zones with a writable disk would be {len(writable)}, but {needed} needed")
    return found


async def check_stop(
    context: StorageContext, raft: ClusterStatus | None, node: str, reserve_seconds: float = 0
) -> list[str]:
    """
    Return the reasons not to stop a node now.

    :param reserve_seconds: how long to reserve the stop if there is no such reason, or 0 for no reservation.
    """
    held = await read_reservation(context)
    remaining_seconds = 0 if held is None else (held.value.expires_at - context.now()) / MICROSECONDS
    if held is not None and remaining_seconds > 0 and (reserve_seconds or held.value.node != node):
        return [
            f"the stop of {held.value.node} is reserved until it restarts, at most for {remaining_seconds:.0f} s"
        ]
    if not reserve_seconds:
        return await _obstacles(context, raft, node)
    # Reserve first, so that no other stop can begin and end between the check and the reservation.
    wanted = Reservation(node, context.now() + microseconds(reserve_seconds))
    change = _RESERVATIONS.create(_NAME, wanted) if held is None else held.replace(wanted)
    if not await _write(context, change):
        return ["another stop was reserved at the same time"]
    is_safe = False
    try:
        found = await _obstacles(context, raft, node)
        is_safe = not found
        return found
    finally:
        if not is_safe:
            await _write(context, SetRecord(change.key, change.new, None))


async def _obstacles(context: StorageContext, raft: ClusterStatus | None, node: str) -> list[str]:
    survey = await take_survey(context, raft)
    found = cluster_obstacles(survey, node, context.settings.default_backend != S3_BACKEND)
    if groups := groups_needing(survey, node):
        count = max(1, sum([await count_files(context, group) for group in groups]))
        found.append(
            f"{count} file{'s' if count > 1 else ''} would be unreadable; see 'callfs redundancy status --all'"
        )
    return found


async def read_reservation(context: StorageContext) -> Stored[Reservation] | None:
    """Return the reservation, which may have expired."""
    return await _RESERVATIONS.read(context.metadata, _NAME)


async def release_reservation(context: StorageContext, node: str) -> bool:
    """Release the reservation if it is for this node, and return whether it was."""
    held = await read_reservation(context)
    return held is not None and held.value.node == node and await _write(context, held.delete())


async def _write(context: StorageContext, change: SetRecord) -> bool:
    with suppress(Conflict):
        await context.metadata.apply(WriteRecords(at=context.now(), lock="stop", writes=(change,)))
        return True
    return False
