"""
The assessment, which compares each group of the layout index, and the Raft membership, with its target.

The functions are pure. :mod:`callfs.jobs.redundancy.status` supplies their input and counts the files.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum

from callfs.metadata.storage.layout import ANY_ZONES, BUCKET, UNREADABLE, Group, Layout, tolerance
from callfs.metadata.storage.stored import COPIES, S3, Goal, shard_counts
from callfs.storage.placement.cluster import Cluster
from callfs.storage.placement.planner import Planner


class Condition(StrEnum):
    """The state of a file, worst first. Only ``DAMAGED`` and ``MISSING_REPLICA`` occur together with others."""

    LOST = "lost"
    """Too few pieces are intact, even if all nodes return."""
    UNREADABLE = "unreadable"
    """Too few pieces are available at present."""
    AT_RISK = "at_risk"
    """The tolerance is 0 and the target is higher."""
    BELOW_TARGET = "below_target"
    UNPROTECTED = "unprotected"
    """The file is in one zone because no policy sets ``survive``."""
    DAMAGED = "damaged"
    """A piece is corrupt or missing, and awaits replacement."""
    MISSING_REPLICA = "missing_replica"
    """The copy on ``ha.replica_backend`` does not exist yet."""
    MOVING = "moving"
    """The file meets its target, and the reconciler will change its layout."""
    SINGLE_COPY = "single_copy"
    """The tolerance is 0, and so is the target."""


FINDINGS = tuple(each for each in Condition if each not in (Condition.MOVING, Condition.SINGLE_COPY))
"""The conditions that are problems."""


@dataclass(frozen=True)
class Verdict:
    """
    The assessment of one group.

    :param conditions: worst first, and empty if there is nothing to report.
    :param is_pending: whether the files are waiting for the reconciler.
    """

    group: Group
    tolerance: int
    target: int
    conditions: tuple[Condition, ...]
    is_pending: bool

    @property
    def is_coded(self) -> bool:
        """Whether the files are erasure-coded, or should be."""
        return self.group.layout.form != COPIES or shard_counts(self.group.goal.form) is not None


def is_usable(cluster: Cluster, location: str) -> bool:
    """Return whether the pieces in a location count. An unchecked disk may have been replaced by an empty one."""
    node = cluster.nodes.get(location)
    return location == BUCKET if node is None else node.is_up and node.has_disk and node.report.is_checked


def current_tolerance(layout: Layout, cluster: Cluster, without: Collection[str] = ()) -> int:
    """Return the tolerance of a layout with the nodes that are usable now, except those in ``without``."""
    unusable = [each for each in layout.intact if each in without or not is_usable(cluster, each)]
    return layout.tolerance(cluster.topology.zone_of, unusable)


def judge(group: Group, cluster: Cluster) -> Verdict:
    """Assess a group."""
    layout, goal = group.layout, group.goal
    current, target = current_tolerance(layout, cluster), cluster.topology.target(goal.survive)
    if sum(layout.intact.values()) < layout.needed:
        return Verdict(group, current, target, (Condition.LOST,), False)
    incomplete = (
        *([Condition.DAMAGED] if _has_damage(layout) else []),
        *([Condition.MISSING_REPLICA] if _lacks_replica(layout, goal) else []),
    )
    conditions = (*_shortfall(group, cluster, current, target), *incomplete)
    silent = [node.id for node in cluster.nodes.values() if not node.is_up and not node.has_heartbeat]
    planner = Planner(cluster=cluster, receivers=cluster.receivers(), lost=silent)
    is_pending = current != UNREADABLE and (bool(incomplete) or planner.plan(layout, goal) is not None)
    if not conditions and (is_pending or current == 0):
        conditions = (Condition.MOVING if is_pending else Condition.SINGLE_COPY,)
    return Verdict(group, current, target, conditions, is_pending)


def _shortfall(group: Group, cluster: Cluster, current: int, target: int) -> tuple[Condition, ...]:
    if current == UNREADABLE:
        return (Condition.UNREADABLE,)
    if current >= target:
        return ()
    if current > 0:
        return (Condition.BELOW_TARGET,)
    layout, goal = group.layout, group.goal
    zones = {cluster.topology.zone_of(each) for each in (*layout.intact, *layout.damaged)}
    has_no_goal = goal.survive is None and goal.form == layout.form == COPIES and goal.replica != S3
    return (Condition.UNPROTECTED if has_no_goal and len(zones) == 1 else Condition.AT_RISK,)


def _has_damage(layout: Layout) -> bool:
    return bool(layout.damaged) or sum(layout.intact.values()) < sum(shard_counts(layout.form) or ())


def _lacks_replica(layout: Layout, goal: Goal) -> bool:
    if goal.replica is None or layout.form != COPIES:
        return False
    return BUCKET not in layout.intact if goal.replica == S3 else layout.intact.keys() == {BUCKET}


def explain(verdict: Verdict, cluster: Cluster) -> str:
    """Return the cause of a group's conditions, for the operator."""
    layout = verdict.group.layout
    parts = [f"damaged on {_names(layout.damaged)}"] if layout.damaged else []
    if unusable := [each for each in layout.intact if not is_usable(cluster, each)]:
        parts.append(f"unavailable on {_names(unusable)}")
    if usable := [each for each in layout.intact if each not in unusable]:
        parts.append(f"intact on {_names(usable)}")
    if UNREADABLE < verdict.tolerance < ANY_ZONES:
        parts.append(f"tolerance {verdict.tolerance}, target {verdict.target}")
    return f"{'copies' if layout.form == COPIES else f'{layout.form} shards'} {'; '.join(parts)}"


def _names(locations: Collection[str]) -> str:
    return ", ".join(sorted("S3" if each == BUCKET else each for each in locations))


@dataclass(frozen=True)
class Quorum:
    """
    The voters of a Raft cluster.

    :param voters: whether each voter takes part at present, by instance ID.
    """

    voters: Mapping[str, bool]

    def tolerance(self, cluster: Cluster, without: Collection[str] = ()) -> int:
        """Return the number of zones that can be lost while a majority remains."""
        active = {node: 1 for node, is_active in self.voters.items() if is_active and node not in without}
        return tolerance(active, len(self.voters) // 2 + 1, cluster.topology.zone_of)

    def critical_zones(self, cluster: Cluster) -> list[str]:
        """Return the zones whose loss leaves no majority even if all other voters are up, if there are several."""
        by_zone = Counter(map(cluster.topology.zone_of, self.voters))
        if len({*by_zone, *cluster.topology.zones.values()}) < 2:
            return []
        return sorted(zone for zone, count in by_zone.items() if 2 * count >= len(self.voters))
